//! Serves the resolver's sockets in the tasks' namespaces.

use std::{
    collections::HashMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use hickory_proto::op::{Message, Query, ResponseCode};
use network::{
    desired::DnsPorts,
    egress::Lookups,
    flows::{Crossing, End, Flows, Remote, Transport, Verdict},
    services::ServiceTable,
};
use parking_lot::Mutex;
use proto::model::{NetworkId, WorkloadId};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest},
    net::{TcpListener, TcpStream, UdpSocket},
    runtime::Handle,
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use super::{
    answer::{self, Answer},
    datagrams::{self, Batch, Datagram},
    hold::Hold,
    links::{self, LinkedName},
    outside, stub,
    unresolved::{UnresolvedCause, UnresolvedNames},
    upstream::{Client, Forwarder, Inside},
};

/// The resolver's address in containers, as in Docker.
pub const ADDR: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// Idle timeout of TCP clients (RFC 7766 section 6.2.3).
const IDLE: Duration = Duration::from_secs(10);
/// Timeout for single-label names while no upstream server is known to answer. So a mistyped container name fails quickly on
/// a machine without a way out.
const SHORT: Duration = Duration::from_millis(300);
/// Concurrent TCP clients per sandbox.
const TCP_CLIENTS: usize = 32;

/// A sandbox's resolver sockets.
#[derive(Debug)]
pub struct DnsSockets {
    /// For datagrams.
    pub udp: std::net::UdpSocket,
    /// For longer answers.
    pub tcp: std::net::TcpListener,
}

impl DnsSockets {
    /// Opens them in the calling thread's network namespace, whose loopback interface must be up.
    pub fn open() -> io::Result<Self> {
        Ok(Self { udp: std::net::UdpSocket::bind((ADDR, 0))?, tcp: std::net::TcpListener::bind((ADDR, 0))? })
    }

    /// The ports chosen by the kernel.
    pub fn ports(&self) -> io::Result<DnsPorts> {
        Ok(DnsPorts { udp: self.udp.local_addr()?.port(), tcp: self.tcp.local_addr()?.port() })
    }

    /// Duplicates the sockets, to be kept by the shim.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { udp: self.udp.try_clone()?, tcp: self.tcp.try_clone()? })
    }
}

/// Settings for the workload that asks through a sandbox's sockets.
#[derive(Debug, Clone)]
pub struct Requester {
    /// What it counts as.
    pub caller: End,
    /// Its networks, in the order in which names are looked up.
    pub networks: Vec<NetworkId>,
    /// Its linked names (`--link`).
    pub links: Vec<LinkedName>,
    /// Name servers to use instead of the host's (`--dns`).
    pub servers: Vec<SocketAddr>,
    /// The workload's network, from which those servers are asked.
    pub inside: Inside,
    /// Whether the host's name servers are used: not for a workload with internal networks only.
    pub forward: bool,
    /// One of `servers` is on its own networks.
    pub has_inner_server: bool,
    /// Its rules for outside names, and the answers that it has got.
    pub lookups: Lookups,
}

impl Requester {
    fn may_ask_for(&self, query: &Query) -> bool {
        let destinations = self.lookups.destinations();
        destinations
            .is_none_or(|all| outside::host_name(query.name()).is_some_and(|name| all.allows_name(&name)))
    }

    /// From where its servers are asked. A rule that let the workload reach an outside server would let it ask for any name.
    fn asks_from(&self) -> Option<&Inside> {
        let can_reach = || self.has_inner_server || self.lookups.destinations().is_none();
        (!self.servers.is_empty() && can_reach()).then_some(&self.inside)
    }

    /// Whether there is any server to forward to.
    fn asks(&self) -> bool {
        self.forward || !self.servers.is_empty()
    }
}

struct Sandbox {
    /// Replaced when the workload's networks change.
    requester: ArcSwap<Requester>,
    client: Client,
    turn: AtomicUsize,
}

/// Sockets that are served until this is dropped.
struct Attached {
    sandbox: Arc<Sandbox>,
    stop: CancellationToken,
}

/// Number of requests since the daemon's start.
#[derive(Debug, Default)]
pub struct Counts {
    /// Answered from the service table, including refusals.
    pub answered: AtomicU64,
    /// Forwarded to upstream servers.
    pub forwarded: AtomicU64,
    /// Those of either kind whose names did not resolve.
    pub unresolved: UnresolvedNames,
    pub shared: crate::SharedNames,
}

/// The node's resolver. It runs on a thread of its own, since answers take microseconds and should neither wait for the
/// daemon's other work nor wake several threads.
pub struct DnsServer {
    flows: Arc<Flows>,
    counts: Arc<Counts>,
    table: Arc<ArcSwap<ServiceTable>>,
    forwarder: Arc<Forwarder>,
    attached: Mutex<HashMap<WorkloadId, Attached>>,
    hold: Hold,
    thread: Handle,
    ended: CancellationToken,
}

impl DnsServer {
    /// A resolver for the current content of `table`. Fails if its thread cannot be started.
    pub fn new(
        table: Arc<ArcSwap<ServiceTable>>,
        forwarder: Arc<Forwarder>,
        flows: Arc<Flows>,
    ) -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (thread, ended) = (runtime.handle().clone(), CancellationToken::new());
        let end = ended.clone().cancelled_owned();
        std::thread::Builder::new().name("dns".to_owned()).spawn(move || runtime.block_on(end))?;
        let (counts, attached, hold) = Default::default();
        Ok(Self { flows, counts, table, forwarder, attached, hold, thread, ended })
    }

    /// The request counters.
    pub fn counts(&self) -> Arc<Counts> {
        self.counts.clone()
    }

    /// Lets questions wait while names are missing.
    pub fn hold(&self) -> Hold {
        self.hold.clone()
    }

    /// Serves a sandbox's sockets until [`Self::detach`]. Replaces earlier ones of the same workload.
    pub fn attach(&self, workload: WorkloadId, sockets: DnsSockets, requester: Requester) -> io::Result<()> {
        sockets.udp.set_nonblocking(true)?;
        sockets.tcp.set_nonblocking(true)?;
        let _there = self.thread.enter();
        let udp = UdpSocket::from_std(sockets.udp)?;
        let tcp = TcpListener::from_std(sockets.tcp)?;
        let requester = ArcSwap::from_pointee(requester);
        let sandbox = Arc::new(Sandbox { requester, client: Client::default(), turn: AtomicUsize::new(0) });
        let stop = CancellationToken::new();
        let attached = Attached { sandbox: sandbox.clone(), stop: stop.clone() };
        let old = self.attached.lock().insert(workload, attached);
        if let Some(old) = old {
            old.stop.cancel();
        }
        let service = Service {
            flows: self.flows.clone(),
            counts: self.counts.clone(),
            table: self.table.clone(),
            forwarder: self.forwarder.clone(),
            sandbox,
        };
        let udp = self.hold().then(serve_udp(service.clone(), Arc::new(udp)));
        tokio::spawn(stop.clone().run_until_cancelled_owned(udp));
        tokio::spawn(stop.run_until_cancelled_owned(self.hold().then(serve_tcp(service, tcp))));
        Ok(())
    }

    /// Changes the settings of a workload; returns whether it is being served.
    pub fn change(&self, workload: &WorkloadId, requester: Requester) -> bool {
        let attached = self.attached.lock();
        let found = attached.get(workload);
        if let Some(attached) = found {
            attached.sandbox.requester.store(Arc::new(requester));
        }
        found.is_some()
    }

    /// Stops serving a workload, and closes this process' copies of its sockets.
    pub fn detach(&self, workload: &WorkloadId) {
        if let Some(attached) = self.attached.lock().remove(workload) {
            attached.stop.cancel();
        }
    }

    /// Stops serving all workloads except those for which `keep` is true.
    pub fn retain(&self, keep: impl Fn(&WorkloadId) -> bool) {
        self.attached.lock().retain(|workload, attached| {
            let kept = keep(workload);
            if !kept {
                attached.stop.cancel();
            }
            kept
        });
    }
}

impl Drop for DnsServer {
    fn drop(&mut self) {
        for attached in self.attached.lock().values() {
            attached.stop.cancel();
        }
        self.ended.cancel();
    }
}

#[derive(Clone)]
struct Service {
    flows: Arc<Flows>,
    counts: Arc<Counts>,
    table: Arc<ArcSwap<ServiceTable>>,
    forwarder: Arc<Forwarder>,
    sandbox: Arc<Sandbox>,
}

/// The result of handling a request without asking other servers.
enum Now {
    Reply(Message),
    Forward,
}

impl Service {
    fn now(&self, request: &Message) -> Now {
        let now = self.decide(request);
        let count = match &now {
            Now::Reply(_) => &self.counts.answered,
            Now::Forward => &self.counts.forwarded,
        };
        count.fetch_add(1, Ordering::Relaxed);
        now
    }

    fn decide(&self, request: &Message) -> Now {
        let query = match answer::question(request) {
            Ok(query) => query,
            Err(code) => return Now::Reply(answer::reply(request, code)),
        };
        let turn = self.sandbox.turn.fetch_add(1, Ordering::Relaxed);
        let requester = self.sandbox.requester.load();
        let table = self.table.load();
        let linked = links::answer(&table, &requester.links, query, turn);
        match linked.unwrap_or_else(|| answer::answer(&table, &requester.networks, query, turn)) {
            Answer::Records(data) => {
                if data.is_empty() && answer::has_no_address(&table, &requester.networks, query) {
                    self.note_unresolved(&requester, request, UnresolvedCause::NoTask);
                }
                if data.len() > 1 && !stub::is_uncounted(request) {
                    self.counts.shared.note(&requester.caller, answer::key(query.name()));
                }
                Now::Reply(answer::records(request, data))
            }
            Answer::Forward if !requester.asks() => {
                self.note_unresolved(&requester, request, UnresolvedCause::NoServer);
                // Other servers would not know a container's name anyway.
                let code =
                    if answer::is_short(request) { ResponseCode::NXDomain } else { ResponseCode::ServFail };
                Now::Reply(answer::reply(request, code))
            }
            Answer::Forward if !requester.may_ask_for(query) => {
                // A single label is more likely meant for a container than for the outside.
                let cause = if answer::is_short(request) {
                    UnresolvedCause::NotFound
                } else {
                    UnresolvedCause::NotAllowed
                };
                self.note_unresolved(&requester, request, cause);
                Now::Reply(answer::reply(request, ResponseCode::NXDomain))
            }
            Answer::Forward => Now::Forward,
        }
    }

    fn note_unresolved(&self, requester: &Requester, request: &Message, cause: UnresolvedCause) {
        if let Some(query) = request.queries.first().filter(|_| !stub::is_uncounted(request)) {
            self.counts.unresolved.note(&requester.caller, query, cause);
        }
    }

    /// Answers waiting requests; returns whether more may be waiting.
    fn round(&self, socket: &Arc<UdpSocket>, batch: &mut Batch) -> bool {
        let Ok(requests) = socket.try_io(Interest::READABLE, || batch.receive(socket)) else { return false };
        let full = Batch::is_full(requests.len());
        let mut answers = Vec::with_capacity(requests.len());
        for (peer, bytes) in requests {
            let Ok(request) = Message::from_vec(bytes) else { continue };
            match self.now(&request) {
                Now::Reply(reply) => {
                    answers
                        .extend(answer::encode_udp(&request, &reply).map(|bytes| Datagram { peer, bytes }));
                }
                Now::Forward => {
                    let (service, socket) = (self.clone(), socket.clone());
                    tokio::spawn(async move {
                        let reply = service.later(&request).await;
                        if let Some(bytes) = answer::encode_udp(&request, &reply) {
                            let _ = socket.send_to(&bytes, SocketAddr::V4(peer)).await;
                        }
                    });
                }
            }
        }
        batch.send(socket, &answers);
        full
    }

    /// The workload's own name servers. If one is a service of the swarm, its virtual IP is replaced by a task's address,
    /// because virtual IPs only work in containers.
    fn reachable(&self, requester: &Requester) -> Vec<SocketAddr> {
        let (table, turn) = (self.table.load(), self.sandbox.turn.load(Ordering::Relaxed));
        let task = |server: &SocketAddr| table.backend_for(&requester.networks, server.ip(), turn);
        requester.servers.iter().map(|server| SocketAddr::new(task(server), server.port())).collect()
    }

    async fn later(&self, request: &Message) -> Message {
        let requester = self.sandbox.requester.load_full();
        let inside = requester.asks_from();
        let servers = self.reachable(&requester);
        let forwarded = stub::for_upstream(request);
        let asked = self.forwarder.ask(&self.sandbox.client, &servers, inside, &forwarded);
        let is_short = answer::is_short(request);
        let reply = match !is_short || self.forwarder.is_reachable(&servers, inside) {
            true => Some(asked.await),
            false => tokio::time::timeout(SHORT, asked).await.ok(),
        };
        let code = reply.as_ref().map_or(ResponseCode::ServFail, |reply| reply.metadata.response_code);
        if let Some(cause) = UnresolvedCause::of(code) {
            self.note_unresolved(&requester, request, cause);
        }
        match reply {
            Some(reply) if !is_short || code != ResponseCode::ServFail => {
                self.pass_on(&requester, request, reply).await
            }
            _ => answer::reply(request, ResponseCode::NXDomain),
        }
    }

    /// Returns an upstream server's reply once the workload can reach the addresses in it.
    async fn pass_on(&self, requester: &Requester, request: &Message, reply: Message) -> Message {
        let Some(query) = request.queries.first() else { return reply };
        let Some(name) = outside::host_name(query.name()) else { return reply };
        if outside::has_other_records(query, &reply) {
            self.note_lookup(requester, &name);
        }
        let addrs = outside::addresses(&reply);
        if addrs.is_empty() || requester.lookups.try_note(&name, &addrs) {
            return reply;
        }
        let lookups = requester.lookups.clone();
        match tokio::task::spawn_blocking(move || lookups.allow(&name, &addrs)).await {
            Ok(Ok(())) => return reply,
            Ok(Err(error)) => tracing::warn!(%error, "cannot let a container reach the addresses of a name"),
            // The daemon is ending.
            Err(_) => {}
        }
        answer::reply(request, ResponseCode::ServFail)
    }

    fn note_lookup(&self, requester: &Requester, name: &str) {
        let destinations = requester.lookups.policy().and_then(|policy| policy.destinations.clone());
        let is_allowed = destinations.is_none_or(|all| all.allows_name(name));
        let crossing = Crossing {
            from: requester.caller.clone(),
            to: End::Outside,
            remote: Some(Remote::Name(name.to_owned())),
            transport: Transport::Lookup,
            verdict: if is_allowed { Verdict::Allowed } else { Verdict::Audited },
        };
        self.flows.cross(crossing, None, 1);
    }
}

async fn serve_udp(service: Service, socket: Arc<UdpSocket>) {
    while socket.readable().await.is_ok() {
        // Usually the socket is empty now and waiting for it yields anyway, so yielding first would only cost time.
        if datagrams::with(|batch| service.round(&socket, batch)) {
            tokio::task::yield_now().await;
        }
    }
}

async fn serve_tcp(service: Service, listener: TcpListener) {
    let mut clients = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if clients.len() < TCP_CLIENTS => {
                if let Ok((stream, _)) = accepted {
                    let service = service.clone();
                    clients.spawn(async move {
                        if let Err(error) = serve_stream(service, stream).await {
                            tracing::debug!(%error, "DNS over TCP");
                        }
                    });
                } else {
                    // For instance no file descriptors are left: wait instead of spinning.
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            }
            Some(_) = clients.join_next() => {}
        }
    }
}

async fn serve_stream(service: Service, mut stream: TcpStream) -> io::Result<()> {
    loop {
        let length = match tokio::time::timeout(IDLE, stream.read_u16()).await {
            Ok(Ok(length)) => length,
            Ok(Err(e)) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Ok(Err(e)) => return Err(e),
            Err(_) => return Ok(()),
        };
        let mut buffer = vec![0; length.into()];
        tokio::time::timeout(IDLE, stream.read_exact(&mut buffer)).await??;
        let Ok(request) = Message::from_vec(&buffer) else { return Ok(()) };
        let reply = match service.now(&request) {
            Now::Reply(reply) => reply,
            Now::Forward => service.later(&request).await,
        };
        let Some(bytes) = answer::encode_tcp(&request, &reply) else { return Ok(()) };
        let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
        let mut framed = Vec::with_capacity(bytes.len() + 2);
        framed.extend_from_slice(&length.to_be_bytes());
        framed.extend_from_slice(&bytes);
        stream.write_all(&framed).await?;
    }
}
