//! The dispatcher's RPCs.

use std::{net::IpAddr, sync::Arc, time::Duration};

use certs::RootDigest;
use proto::{
    convert::Malformed,
    error::ApiError,
    model::{IdempotencyKey, InvalidId, NodeDescription, NodeId, NodeState, Revision, TaskStatus, Timestamp},
    pb::{self, dispatcher_server},
};
use rand::RngExt;
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::{
    BATCH, Dispatcher, GRACE_PERIODS, Nodes, assignments::AssignmentSet, attach, clock::ClockOffset,
    endpoints, faults, fragments, grace, heartbeat, holder::Claimant, session, silence, view::View,
};
use crate::{
    api::auth::Caller,
    store::{
        CommandError,
        command::{Command, Rejected},
        state::State,
    },
    term::{Term, no_longer_leads},
};

/// Messages buffered for a slow worker. Beyond that the stream waits, and later changes are combined into one message.
const STREAM_BUFFER: usize = 4;

/// How often an attachment is planned again after its address was assigned to another task.
const ATTEMPTS: u32 = 5;

/// How long an attachment waits for the subnet of a network that was created a moment ago. The node gives up after 5 s.
const NEW_SUBNET: Duration = Duration::from_secs(2);

type Stream<T> = ReceiverStream<Result<T, Status>>;

#[tonic::async_trait]
impl dispatcher_server::Dispatcher for Dispatcher {
    type SessionStream = Stream<pb::SessionMessage>;
    type AssignmentsStream = Stream<pb::AssignmentsMessage>;

    async fn session(
        &self,
        request: Request<pb::SessionRequest>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let caller = Caller::of(&request)?;
        let node = caller.node()?.clone();
        let pb::SessionRequest { description, instance, tenure, .. } = request.into_inner();
        let claimant = Claimant { instance, tenure: Duration::from_millis(tenure) };
        let description = description.map(NodeDescription::try_from).transpose()?;
        let term = self.terms.get().await?;
        let (session, ended) = term.register(&node, claimant, source(&caller), description).await?;
        let (tx, rx) = mpsc::channel(STREAM_BUFFER);
        let nodes = term.clone();
        tokio::spawn(stream(
            term.clone(),
            node.clone(),
            tx,
            ended,
            move |view, sent: &mut Option<pb::SessionMessage>| {
                let holder = nodes.sessions().listening_holder(&node, session.as_str());
                let challenge = holder.map_or(0, |holder| holder.challenge);
                let message = pb::SessionMessage { challenge, ..session::message(view, &node, &session)? };
                let news = sent.as_ref() != Some(&message);
                *sent = Some(message.clone());
                Some(news.then_some(message))
            },
        ));
        Ok(Response::new(ReceiverStream::new(rx)))
    }

    async fn heartbeat(
        &self,
        request: Request<pb::HeartbeatRequest>,
    ) -> Result<Response<pb::HeartbeatReply>, Status> {
        let caller = Caller::of(&request)?;
        let term = self.terms.get().await?;
        let state = term.store.read();
        let (now, grace) = (Instant::now(), grace(&state, GRACE_PERIODS));
        let (node, request) = (caller.node()?, request.into_inner());
        let volumes_pending;
        {
            let mut sessions = term.sessions();
            sessions.hear(node, now, grace);
            sessions.beat(node, &request.session_id, now + grace)?;
            if request.starting {
                sessions.note_starting(node, now + grace);
            }
            sessions.answer(node, request.challenge);
            // Generations of an earlier epoch are not comparable.
            let epoch = state.cluster.as_ref().map_or(0, |c| c.epoch);
            let applied = if request.epoch == epoch { request.applied } else { 0 };
            let mut news = false;
            sessions.progress(node, &request.session_id, |progress| {
                (progress.applied, progress.lag) = (Revision(applied), request.lag);
                let faults = Some(faults::bounded(request.faults));
                let silent = silence::bounded(&request.silent_peers);
                news = progress.faults != faults || progress.silent != silent;
                (progress.faults, progress.silent) = (faults, silent);
                if let Some(volumes) = request.volumes {
                    (progress.volumes, news) = (Some(volumes.into()), true);
                }
            });
            volumes_pending = sessions.unstored_volumes(&state, node).is_some();
            if news {
                term.deadlines.notify_one();
            }
            let ahead = ClockOffset::heard(Timestamp(request.now), Timestamp::now());
            if let Some(remark) = sessions.hear_clock(node, &request.session_id, ahead) {
                match remark.as_str() {
                    "" => tracing::info!(%node, "the node's clock is correct again"),
                    wrong => tracing::warn!(%node, "{wrong}"),
                }
                term.deadlines.notify_one();
            }
        }
        term.note_root(&state, node, &request.root).await;
        // A jitter of 10 %, so that the nodes of a large cluster do not send in step.
        let period = heartbeat(&state).0;
        let jitter = rand::rng().random_range(0..=period / 5);
        Ok(Response::new(pb::HeartbeatReply { period: period - period / 10 + jitter, volumes_pending }))
    }

    async fn describe(
        &self,
        request: Request<pb::DescribeRequest>,
    ) -> Result<Response<pb::DescribeReply>, Status> {
        let caller = Caller::of(&request)?;
        let node = caller.node()?;
        let pb::DescribeRequest { session_id, description } = request.into_inner();
        let description = description.map(NodeDescription::try_from).transpose()?;
        let term = self.terms.get().await?;
        term.describe(node, &session_id, source(&caller), description).await?;
        Ok(Response::new(pb::DescribeReply {}))
    }

    async fn assignments(
        &self,
        request: Request<pb::AssignmentsRequest>,
    ) -> Result<Response<Self::AssignmentsStream>, Status> {
        let caller = Caller::of(&request)?;
        let node = caller.node()?.clone();
        let pb::AssignmentsRequest { session_id: session, rosters, fragments, members_digest } =
            request.into_inner();
        let term = self.terms.get().await?;
        let ended = term.sessions().check(&node, &session)?;
        let (tx, rx) = mpsc::channel(STREAM_BUFFER);
        let nodes = term.clone();
        let mut count = 0_u64;
        tokio::spawn(stream(term, node.clone(), tx, ended, move |view, sent: &mut Option<AssignmentSet>| {
            let set = AssignmentSet::of(view, &node, sent.as_ref())?;
            let set = if rosters { set.with_roster(view) } else { set.with_digests(view) };
            let message = match sent {
                None => Some(set.complete(members_digest)),
                Some(before) => set.since(before),
            };
            let message = message.map(|m| {
                let applies_to = if count == 0 { String::new() } else { count.to_string() };
                count += 1;
                pb::AssignmentsMessage { applies_to, results_in: count.to_string(), ..m }
            });
            nodes.sessions().progress(&node, &session, |progress| {
                progress.seen = set.generation;
                if message.is_some() {
                    progress.sent = set.generation;
                }
            });
            *sent = Some(set);
            let cut = |message| if fragments { fragments::of(message) } else { vec![message] };
            Some(message.map(cut).unwrap_or_default())
        }));
        Ok(Response::new(ReceiverStream::new(rx)))
    }

    async fn update_task_status(
        &self,
        request: Request<pb::UpdateTaskStatusRequest>,
    ) -> Result<Response<pb::UpdateTaskStatusReply>, Status> {
        let caller = Caller::of(&request)?;
        let node = caller.node()?.clone();
        let request = request.into_inner();
        let term = self.terms.get().await?;
        term.sessions().check(&node, &request.session_id)?;
        let state = term.store.read();
        let ahead = ClockOffset::heard(Timestamp(request.now), Timestamp::now());
        let mut statuses = Vec::with_capacity(request.updates.len());
        for update in request.updates {
            let Some(status) = update.status else { continue };
            let mut status = TaskStatus::try_from(status)?;
            status.at = ahead.translate(status.at);
            match state.tasks.get(update.task_id.as_str()) {
                Some(task) if task.node_id.as_ref() == Some(&node) => {
                    statuses.push((task.id.clone(), status))
                }
                Some(task) => {
                    tracing::warn!(%node, task = %task.id, "a node reported another node's task");
                }
                // Deleted in the meantime.
                None => {}
            }
        }
        if !statuses.is_empty() {
            term.reports.report(statuses).await?;
        }
        Ok(Response::new(pb::UpdateTaskStatusReply {}))
    }

    async fn attach(&self, request: Request<pb::AttachRequest>) -> Result<Response<pb::AttachReply>, Status> {
        let caller = Caller::of(&request)?;
        let node = caller.node()?.clone();
        let request = request.into_inner();
        let term = self.terms.get().await?;
        term.sessions().check(&node, &request.session_id)?;
        let key = match request.idempotency_key.as_str() {
            // Nodes of earlier versions ask once.
            "" => IdempotencyKey::random(),
            key => parse(key)?,
        };
        let place = match request.task_id.as_str() {
            "" => None,
            id => Some(parse(id)?),
        };
        let wanted = attach::Request {
            place,
            container: parse(&request.container_id)?,
            name: request.name,
            networks: request
                .networks
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, Malformed>>()?,
            ports: request.ports.into_iter().map(TryInto::try_into).collect::<Result<_, Malformed>>()?,
        };
        let task_id = term.place(&node, &key, wanted).await?;
        Ok(Response::new(pb::AttachReply { task_id }))
    }

    async fn leave(&self, request: Request<pb::LeaveRequest>) -> Result<Response<pb::LeaveReply>, Status> {
        let caller = Caller::of(&request)?;
        let node = caller.node()?;
        let term = self.terms.get().await?;
        let mut changed = term.store.watch();
        term.sessions().leave(node, &request.get_ref().session_id)?;
        tracing::info!(%node, "the node is leaving");
        term.deadlines.notify_one();
        // The liveness loop proposes it.
        loop {
            changed.mark_unchanged();
            if term.store.read().nodes.get(node).is_none_or(|n| n.status.state == NodeState::Down) {
                return Ok(Response::new(pb::LeaveReply {}));
            }
            match term.over().run_until_cancelled(changed.changed()).await {
                Some(Ok(())) => {}
                Some(Err(_)) | None => return Err(no_longer_leads().into()),
            }
        }
    }

    async fn claim(&self, request: Request<pb::ClaimRequest>) -> Result<Response<pb::ClaimReply>, Status> {
        let caller = Caller::of(&request)?;
        let term = self.terms.get().await?;
        let granted = term.claim(caller.node()?, source(&caller), request.get_ref()).await?;
        Ok(Response::new(pb::ClaimReply { granted }))
    }

    async fn get_vpn(
        &self,
        request: Request<pb::GetVpnRequest>,
    ) -> Result<Response<pb::GetVpnReply>, Status> {
        let caller = Caller::of(&request)?;
        let state = self.terms.get().await?.store.read();
        let table = crate::vpn::table(&state, caller.node()?);
        if table.is_none()
            && state.cluster.as_ref().is_none_or(|cluster| cluster.wants_vpn() || cluster.vpn.is_some())
        {
            return Err(ApiError::unavailable("this node has no address inside WireGuard yet").into());
        }
        Ok(Response::new(pb::GetVpnReply { table: table.map(Into::into) }))
    }

    async fn list_endpoints(
        &self,
        request: Request<pb::ListEndpointsRequest>,
    ) -> Result<Response<pb::ListEndpointsReply>, Status> {
        let caller = Caller::of(&request)?;
        let term = self.terms.get().await?;
        let node = caller.node()?;
        term.sessions().check(node, &request.get_ref().session_id)?;
        let network = parse(&request.get_ref().network_id)?;
        let endpoints = endpoints::told(&term.views.at(term.store.read()), node, &network);
        Ok(Response::new(pb::ListEndpointsReply { endpoints }))
    }
}

fn source(caller: &Caller) -> Option<IpAddr> {
    caller.remote.map(|remote| remote.ip().to_canonical())
}

fn parse<T: std::str::FromStr<Err = InvalidId>>(id: &str) -> Result<T, ApiError> {
    id.parse().map_err(|e: InvalidId| ApiError::invalid(e.to_string()))
}

impl Nodes {
    /// Attaches a container to its networks. A repeated request gets the same result. If a planned address was assigned
    /// to somebody else in the meantime, another one is chosen.
    async fn place(
        &self,
        node: &NodeId,
        key: &IdempotencyKey,
        wanted: attach::Request,
    ) -> Result<String, ApiError> {
        let mut changed = self.store.watch();
        let has_subnets = changed.wait_for(|_| !attach::lacks_subnet(&self.store.read(), &wanted));
        // If there is still none, the refusal below says so.
        let _ = tokio::time::timeout(NEW_SUBNET, has_subnets).await;
        let mut attempts = 0;
        loop {
            let state = self.store.read_index().await?;
            if let Some(given) = state.idempotency_records.get(key) {
                return Ok(given.object.clone());
            }
            let task = match attach::plan(&state, node, wanted.clone()) {
                Ok(task) => task,
                Err(refusal) => {
                    let room = attach::room(&state, &wanted);
                    if room.is_empty() || attempts >= ATTEMPTS {
                        return Err(refusal);
                    }
                    // If these are refused, somebody else has taken the subnet, or made room.
                    self.store.propose(room).await?;
                    attempts += 1;
                    continue;
                }
            };
            let id = task.id.to_string();
            match self.store.propose_once(key, id, Command::Attach(Box::new(task))).await {
                Err(CommandError::Rejected(Rejected::Taken { .. })) if attempts < ATTEMPTS => attempts += 1,
                placed => return Ok(placed?),
            }
        }
    }

    /// During a root rotation, records that the node has a certificate from the new root.
    async fn note_root(&self, state: &State, node: &NodeId, root: &str) {
        let Some(rotation) = state.cluster.as_ref().and_then(|c| c.root_ca.rotation.as_ref()) else { return };
        let next = RootDigest::of_pem(&rotation.cert_pem).map(|d| d.to_string());
        if rotation.moved.contains(node) || next.ok().as_deref() != Some(root) {
            return;
        }
        let command = Command::MoveToRoot { id: node.clone(), root: root.to_owned() };
        if let Err(error) = self.store.propose_one(command).await {
            tracing::debug!(%node, %error, "cannot record the node's new root CA yet");
        }
    }
}

/// Sends what `next` derives from each view that concerns the node, until the session ends or the worker disconnects. `next` returns `None` if
/// the node no longer exists, and no messages if there is nothing new for it.
async fn stream<T, S: Default, M: IntoIterator<Item = T>>(
    term: Arc<Term<Nodes>>,
    node: NodeId,
    tx: mpsc::Sender<Result<T, Status>>,
    ended: CancellationToken,
    mut next: impl FnMut(&View, &mut S) -> Option<M>,
) {
    let mut changed = term.sessions().wakeups(&node);
    let (mut sent, mut is_first) = (S::default(), true);
    loop {
        changed.mark_unchanged();
        // Read before the state, so that if the session ended because the node was removed, the worker is told so.
        let over = ended.is_cancelled();
        let is_fresh = std::mem::take(&mut is_first) || over;
        let view = if is_fresh { term.views.at(term.store.read()) } else { term.views.newest() };
        let news = next(&view, &mut sent);
        drop(view);
        let messages = match news {
            Some(messages) if !over => messages,
            known => {
                let why = if known.is_some() {
                    ApiError::unavailable("the session has ended").help("register again")
                } else {
                    ApiError::denied("this node was removed from the swarm")
                };
                // The worker may be gone already.
                let _ = tokio::time::timeout(Duration::from_secs(1), tx.send(Err(why.into()))).await;
                return;
            }
        };
        for message in messages {
            if tx.send(Ok(message)).await.is_err() {
                return;
            }
        }
        let pause = tokio::time::sleep(BATCH);
        tokio::select! {
            () = tx.closed() => return,
            () = ended.cancelled() => continue,
            // It only fails when the session has ended.
            Ok(()) = changed.changed() => {}
        }
        pause.await;
    }
}

pub(super) fn gone(node: &NodeId) -> ApiError {
    ApiError::denied(format!("node {node} is not a node of this swarm"))
        .help("rnctl swarm leave --force on that node, then join again with a token")
}
