//! Authorises each request, and forwards it to the leader if only the leader can answer it.
//!
//! Requests are forwarded as HTTP/2 messages without decoding them, so this works for every RPC, even for bidirectional
//! streams. Headers contain the caller's identity. The leader only accepts them from managers.
//!
//! Users do not notice elections: if a request gets no reply, it is sent again to the next leader.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use certs::{ConnInfo, Connector, SharedIdentity, Target, transport::DialOptions};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use parking_lot::Mutex;
use proto::{
    error::{ApiError, Kind},
    model::{ConditionCode, NodeId},
};
use tokio::time::{Instant, timeout};
use tonic::{body::Body, service::Routes, transport::Channel};
use tower::{Service, ServiceExt};

use super::{
    auth::{self, Caller},
    idempotency::Attempt,
    unauthenticated::{self, UnauthenticatedLimits},
};
use crate::store::{Leadership, PROPOSE_TIMEOUT, ProposeError, Store};

/// gRPC's status `Unavailable`, as in a header.
const UNAVAILABLE: &str = "14";

/// Header of replies that were given without a leader. Its value is the time since one was last heard, in ms.
pub const STALE: &str = "rn-stale";

/// Header: how many managers have forwarded a request.
const HOPS: &str = "rn-forwarded-hops";
/// The most times a request is forwarded. A manager that does not reach the leader forwards to one that does. More hops
/// would be a loop.
const MOST_HOPS: u8 = 2;

/// How many managers have forwarded this request. Stored in the request's extensions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Hops(u8);

/// How long most requests wait for an election: about three election timeouts with the default settings.
const ELECTION: Duration = Duration::from_secs(3);
/// Timeout for connections to the leader. Leaves enough time to try another manager.
const CONNECT: Duration = Duration::from_secs(2);
/// How often a waiting request checks whether there is a leader.
const LOOK_AGAIN: Duration = Duration::from_millis(25);

/// Where requests come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    /// From the TLS listener. Callers are identified by their certificates.
    Network,
    /// From this node's own daemon. Callers are administrators.
    Local,
}

/// The services of a manager, with authorisation and forwarding. Cheap to clone; one per connection.
#[derive(Clone)]
pub struct LeaderProxy {
    exposure: Exposure,
    routes: Routes,
    stale: Option<Routes>,
    shared: Arc<Shared>,
}

/// The manager that a request is forwarded to, and a channel to it.
type Way = (NodeId, Channel);

struct Shared {
    store: Store,
    connector: Connector,
    strangers: UnauthenticatedLimits,
    /// The channel to the last leader.
    leader: Mutex<Option<(NodeId, SocketAddr, Channel)>>,
}

impl LeaderProxy {
    /// Wraps `routes`. This manager connects to the leader with `identity`.
    pub fn new(exposure: Exposure, routes: Routes, store: Store, identity: SharedIdentity) -> Self {
        let options = DialOptions { connect_timeout: CONNECT, ..DialOptions::default() };
        let connector = Connector::member(identity).with_options(options);
        let shared = Arc::new(Shared {
            store,
            connector,
            strangers: UnauthenticatedLimits::default(),
            leader: Mutex::new(None),
        });
        // An idle connection to a former leader, or to its former address, would stay open.
        let (mut leadership, weak) = (shared.store.leadership(), Arc::downgrade(&shared));
        tokio::spawn(async move {
            while leadership.changed().await.is_ok()
                && let Some(shared) = weak.upgrade()
            {
                shared.leader.lock().take();
            }
        });
        Self { exposure, routes, stale: None, shared }
    }

    /// Adds the services that answer reads while there is no leader.
    pub fn or_stale(mut self, stale: Routes) -> Self {
        self.stale = Some(stale);
        self
    }

    async fn pass(self, request: Request<Body>) -> Response<Body> {
        let stranger = match self.exposure {
            Exposure::Network => request.extensions().get::<ConnInfo>().filter(|conn| conn.peer.is_none()),
            Exposure::Local => None,
        };
        let Some(conn) = stranger else { return self.let_in(request).await };
        let place = match self.shared.strangers.admit(conn) {
            Ok(place) => place,
            Err(error) => return tonic::Status::from(error).into_http(),
        };
        let response = match unauthenticated::whole(request).await {
            Ok(request) => self.let_in(request).await,
            Err(error) => tonic::Status::from(error).into_http(),
        };
        drop(place);
        response
    }

    async fn let_in(self, mut request: Request<Body>) -> Response<Body> {
        let way = match self.admit(&mut request).await {
            Ok(way) => way,
            Err(error) => return self.without_leader(error, request).await,
        };
        let path = request.uri().path();
        match way {
            None if self.stale.is_some() && only_reads(path) => self.read_here(request).await,
            // If this manager no longer leads, the one that forwarded the request tries again.
            None if !is_users(path) || hops_of(&request) != Hops(0) => answer(self.routes, request).await,
            Some((_, leader)) if !is_users(path) => forward(leader, request).await,
            way => self.insist(way, request).await,
        }
    }

    /// Answers a read as the leader. If that shows that this manager has lost its majority, it answers without a leader.
    async fn read_here(self, request: Request<Body>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        let body = match body.collect().await {
            Ok(body) => body.to_bytes(),
            Err(status) => return status.into_http(),
        };
        let again = Request::from_parts(parts.clone(), Body::new(Full::new(body.clone())));
        let response = answer(self.routes.clone(), again).await;
        if !is_unavailable(&response) {
            return response;
        }
        let error = why_no_leader(&self.shared.store);
        self.without_leader(error, Request::from_parts(parts, Body::new(Full::new(body)))).await
    }

    /// Answers reads from this manager's own state, and refuses everything else.
    async fn without_leader(self, error: ApiError, request: Request<Body>) -> Response<Body> {
        // A manager that has not been sent the state yet would say that nothing exists.
        let knows_swarm = self.shared.store.read().cluster.is_some();
        match self.stale.filter(|_| knows_swarm) {
            Some(stale) if error.kind == Kind::Unavailable && only_reads(request.uri().path()) => {
                let silence = self.shared.store.leader_silence().as_millis().to_string();
                let mut response = answer(stale, request).await;
                if let Ok(silence) = silence.parse() {
                    response.headers_mut().insert(STALE, silence);
                }
                response
            }
            _ => tonic::Status::from(error).into_http(),
        }
    }

    /// Gets a reply to a user's request from the leader: this manager (`None`) or another one. If the leader cannot be
    /// reached, the request goes through another manager, since only the connection from here may be broken. If it was
    /// sent but not answered, the next leader gets it. The attempt's key ensures that a change is applied only once.
    async fn insist(self, mut way: Option<Way>, request: Request<Body>) -> Response<Body> {
        let hops = hops_of(&request);
        let (mut parts, body) = request.into_parts();
        let reads = only_reads(parts.uri.path());
        let (deadline, mut unreached) = (Instant::now() + patience(parts.uri.path(), hops), BTreeSet::new());
        let body = match body.collect().await {
            Ok(body) => body.to_bytes(),
            Err(status) => return status.into_http(),
        };
        let mut attempt = Attempt::of(&parts.headers);
        loop {
            attempt.stamp(&mut parts.headers);
            let request = Request::from_parts(parts.clone(), Body::new(Full::new(body.clone())));
            let response = match way {
                None => answer(self.routes.clone(), request).await,
                Some((to, leader)) => match self.shared.ask(leader, request).await {
                    Ok(response) => response,
                    Err(error) => {
                        if certs::transport::never_sent(&error) {
                            unreached.insert(to);
                        }
                        unanswered(&error)
                    }
                },
            };
            if !is_unavailable(&response) || Instant::now() >= deadline {
                return response;
            }
            attempt = attempt.again();
            tokio::time::sleep(LOOK_AGAIN).await;
            way = match self.shared.leader(hops, &unreached, deadline).await {
                Ok(way) => way,
                Err(error) if reads => {
                    let request = Request::from_parts(parts, Body::new(Full::new(body)));
                    return self.without_leader(error, request).await;
                }
                // The last reply says more about what may have happened to the change.
                Err(_) => return response,
            };
        }
    }

    /// Authorises the caller, and decides who answers: this manager (`None`) or another one.
    async fn admit(&self, request: &mut Request<Body>) -> Result<Option<Way>, ApiError> {
        let path = request.uri().path();
        let caller = match self.exposure {
            Exposure::Local => Caller::LOCAL,
            Exposure::Network => {
                let conn = request.extensions().get::<ConnInfo>();
                let store = &self.shared.store;
                auth::authorize(&store.read(), &|id| store.counts_on(id), conn, path, request.headers())?
            }
        };
        let hops = if caller.forwarded { hops(request.headers()) } else { Hops(0) };
        let rpc = auth::rpc(path).unwrap_or_default();
        let leader = match auth::is_leaders(rpc) {
            true => self.shared.leader(hops, &BTreeSet::new(), Instant::now() + patience(path, hops)).await?,
            false => None,
        };
        // A user's request may have to be forwarded later, even if this manager answers it now.
        if leader.is_some() || (is_users(path) && hops == Hops(0)) {
            auth::stamp(&caller, request.headers_mut())?;
            request.headers_mut().insert(HOPS, http::HeaderValue::from(u16::from(hops.0) + 1));
        }
        request.extensions_mut().insert(hops);
        request.extensions_mut().insert(caller);
        Ok(leader)
    }
}

impl Shared {
    /// Where to send a request; `None` if this manager leads. Without a leader, this waits until `deadline`. If this
    /// manager does not hear the leader but knows a manager that does, it returns that one. If the leader is in
    /// `unreached`, it returns any other manager.
    async fn leader(
        &self,
        hops: Hops,
        unreached: &BTreeSet<NodeId>,
        deadline: Instant,
    ) -> Result<Option<Way>, ApiError> {
        let mut leadership = self.store.leadership();
        // The common case, without looking up the other managers.
        if leadership.borrow().is_leader() {
            return Ok(None);
        }
        let (id, addr) = loop {
            let mut relay_peers = if hops == Hops(0) { self.store.relay_peers() } else { Vec::new() };
            if hops == Hops(0) && !unreached.is_empty() {
                relay_peers.extend(self.store.other_managers());
            }
            let relay_peer = relay_peers.into_iter().find(|(id, _)| !unreached.contains(id));
            // If there has been no leader for long, waiting a little longer does not help.
            let over = Instant::now() >= deadline || self.store.leader_silence() > ELECTION * 2;
            match leadership.borrow_and_update().clone() {
                Leadership::Leader { .. } => return Ok(None),
                // Not if it has missed heartbeats: if it has failed, whatever is sent to it is lost.
                Leadership::Follower { leader: Some(leader) }
                    if !self.store.leader_is_late()
                        && (relay_peer.is_none() || !unreached.contains(&leader.0)) =>
                {
                    break leader;
                }
                Leadership::Follower { .. } | Leadership::None if relay_peer.is_some() => {
                    if let Some(relay_peer) = relay_peer {
                        break relay_peer;
                    }
                }
                Leadership::Follower { leader: Some(leader) } if over => break leader,
                Leadership::Follower { .. } | Leadership::None if over => {
                    return Err(why_no_leader(&self.store));
                }
                Leadership::Follower { .. } | Leadership::None => {}
            }
            if let Ok(Err(_)) = timeout(LOOK_AGAIN, leadership.changed()).await {
                return Err(why_no_leader(&self.store));
            }
        };
        if hops.0 >= MOST_HOPS {
            // Two managers that each take the other one for the leader would forward it back and forth.
            return Err(
                ApiError::unavailable("the leader of the swarm is changing").help("try again in a second")
            );
        }
        let channel = self.channel(&id, addr);
        Ok(Some((id, channel)))
    }

    /// Sends a request to another manager and waits for the complete reply. Gives up when there is a new leader, because
    /// the old one may hang or be cut off.
    async fn ask(&self, leader: Channel, request: Request<Body>) -> Result<Response<Body>, tonic::Status> {
        let mut leadership = self.store.leadership();
        let before = leadership.borrow_and_update().clone();
        let is_new = |now: &Leadership| match (&before, now) {
            (_, Leadership::Leader { .. }) => true,
            (
                Leadership::Follower { leader: Some((before, _)) },
                Leadership::Follower { leader: Some((now, _)) },
            ) => before != now,
            _ => false,
        };
        let replaced = async { drop(leadership.wait_for(is_new).await) };
        let answered = async {
            let response = leader.oneshot(request).await;
            let (head, body) = response.map_err(|e| tonic::Status::from_error(e.into()))?.into_parts();
            Ok::<_, tonic::Status>(Response::from_parts(head, Body::new(body.collect().await?)))
        };
        tokio::select! {
            biased;
            answered = answered => answered,
            () = replaced => Err(tonic::Status::unavailable("another manager is the leader now")),
        }
    }

    fn channel(&self, id: &NodeId, addr: SocketAddr) -> Channel {
        let mut cached = self.leader.lock();
        match &*cached {
            Some((known, at, channel)) if known == id && *at == addr => channel.clone(),
            _ => {
                tracing::debug!(leader = %id, %addr, "forwarding requests to the leader");
                let channel = self.connector.channel(Target::manager_node(addr, id.clone()));
                *cached = Some((id.clone(), addr, channel.clone()));
                channel
            }
        }
    }
}

/// The error while there is no leader, in Docker's words.
pub fn no_leader() -> ApiError {
    ApiError::from(ProposeError::no_quorum()).help(
        "start the missing managers again, or see rnctl info on them: one whose disk is full goes on by itself \
         when there is room. Meanwhile, running tasks keep running. Only if those managers are lost for good, \
         continue with this one alone: rnctl swarm init --force-new-cluster",
    )
}

/// [`no_leader`], unless a cause is known that passes: then it names that, and does not mention a new cluster.
pub fn why_no_leader(store: &Store) -> ApiError {
    if let Some(failure) = store.failure() {
        return failure.into();
    }
    let state = store.read();
    let others = state.nodes.values().filter(|node| node.raft_id != 0 && node.id != *store.node_id());
    let short =
        others.filter(|node| node.conditions.iter().any(|c| c.kind.code() == ConditionCode::DiskPressure));
    let short: Vec<&str> = short.map(|node| node.hostname()).collect();
    if short.is_empty() {
        return no_leader();
    }
    no_leader().help(format!(
        "the disk of {} was full or nearly so: a manager goes on by itself when there is room. rnctl info on \
         the missing managers says why they are away. Meanwhile, running tasks keep running",
        short.join(", ")
    ))
}

/// Answers a request on this manager. A user's change runs in a task of its own, so that it is completed even if the
/// client disconnects between two of its steps.
async fn answer(routes: Routes, request: Request<Body>) -> Response<Body> {
    let path = request.uri().path();
    let changes = is_users(path) && !only_reads(path);
    let answered = routes.oneshot(request);
    if !changes {
        let Ok(response) = answered.await;
        return response;
    }
    match tokio::spawn(answered).await {
        Ok(Ok(response)) => response,
        Err(panic) => tonic::Status::from(ApiError::internal(panic.to_string())).into_http(),
    }
}

/// How long a request waits for the next leader.
fn patience(path: &str, hops: Hops) -> Duration {
    // If another manager has forwarded the request, that one does the waiting.
    if is_users(path) && !only_reads(path) && hops == Hops(0) { PROPOSE_TIMEOUT } else { ELECTION }
}

/// Whether nobody could answer the request.
fn is_unavailable(response: &Response<Body>) -> bool {
    response.headers().get("grpc-status").is_some_and(|status| status == UNAVAILABLE)
}

/// How many managers have forwarded a request that was already authorised.
fn hops_of(request: &Request<Body>) -> Hops {
    request.extensions().get().copied().unwrap_or_default()
}

/// How many managers have forwarded a request that another manager has sent: at least that one.
fn hops(headers: &http::HeaderMap) -> Hops {
    let said = headers.get(HOPS).and_then(|v| v.to_str().ok()?.parse().ok());
    Hops(said.unwrap_or(1).max(1))
}

/// Whether requests with this path change nothing.
fn only_reads(path: &str) -> bool {
    let method = auth::rpc(path).and_then(|rpc| rpc.strip_prefix("Control/")).unwrap_or_default();
    ["Get", "List", "Check"].iter().any(|verb| method.starts_with(verb))
}

async fn forward(leader: Channel, request: Request<Body>) -> Response<Body> {
    match leader.oneshot(request).await {
        Ok(response) => response,
        Err(error) => unanswered(&tonic::Status::from_error(error.into())),
    }
}

fn unanswered(status: &tonic::Status) -> Response<Body> {
    let cause = certs::transport::explain(status);
    let error = ApiError::unavailable(format!("the leader of the swarm does not answer: {}", cause.message));
    tonic::Status::from(
        error.help("try again in a few seconds: if the leader stays away, the managers elect another one"),
    )
    .into_http()
}

/// Whether this is a user's request. Those have a single message in each direction.
fn is_users(path: &str) -> bool {
    auth::rpc(path).is_some_and(|rpc| rpc.starts_with("Control/"))
}

impl Service<Request<Body>> for LeaderProxy {
    type Response = Response<Body>;
    type Error = !;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, !>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let gate = self.clone();
        Box::pin(async move { Ok(gate.pass(request).await) })
    }
}
