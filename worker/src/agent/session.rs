//! Sessions with managers, one after the other.

use std::{
    future::pending,
    net::SocketAddr,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use certs::{ConnectError, Connector, SharedIdentity, Target, transport::explain};
use concurrency::Backoff;
use futures::FutureExt;
use gossip::{Gossip, KeyRing};
use membership::{SILENCE, Scope};
use network::assigned::Assigned;
use node::{
    images::Images,
    managers::{AgentStatus, Reports, TaskLogs, attachments, moves::Mover},
};
use prost::Message;
use proto::{
    convert::Malformed,
    error::{ApiError, Kind, Reason},
    model::{
        ConditionCode, Level, LocalVolumes, Millis, NetworkKey, NodeDescription, TaskId, TaskStatus,
        Timestamp, VpnNumber, VpnStage, VpnTable, members_digest,
    },
    pb::{self, dispatcher_client::DispatcherClient},
};
use rand::RngExt;
use tokio::{
    sync::{mpsc, watch},
    time::{MissedTickBehavior, interval, sleep, timeout, timeout_at},
};
use tonic::{Status, transport::Channel};

use super::{
    assignments::{Fold, FoldError},
    attach,
    counts::AgentCounts,
    digest::{self, Mismatches},
    images::{self, ImageLink},
    leave_notice, logs, moves,
    persist::{self, Urgency, WorkerDir},
    progress::{Lag, Progress},
    round_robin::RoundRobin,
    tenure::Tenure,
    timeouts::{BACKOFF, CALL, PATIENT_CALL, RequestTimeouts, early_beat},
    tunnels::{self, InboundTunnel},
};
use crate::managers::Managers;

/// Interval at which endpoint digests are compared.
const DIGEST_TICK: Duration = Duration::from_secs(1);
/// Task statuses per call, and their bytes: well below the 4 MiB that managers read.
const REPORT_BATCH: usize = 1000;
const REPORT_BYTES: usize = 1 << 20;
/// Longest text in a task's status, in bytes. It may quote a registry or a health check.
const STATUS_TEXT: usize = 16 << 10;
/// Faults per heartbeat; the managers keep fewer.
const FAULTS: usize = 256;

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// No manager's address is known.
    #[error("no manager is known")]
    NoManagers,
    /// The manager could not be reached.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A call was refused or interrupted.
    #[error("{0}")]
    Call(ApiError),
    /// The manager did not answer.
    #[error("the manager did not answer {0} in time")]
    Timeout(&'static str),
    /// This node's description has changed, and the manager has not taken it. Those of earlier releases only do so at a registration.
    #[error("this node's description has changed")]
    Described,
    #[error("the managers have moved into WireGuard, or out of it")]
    OtherSide,
    /// A bug. The next session starts afresh.
    #[error("an internal error has ended the session; see the daemon's log")]
    Panicked,
    /// A stream ended.
    #[error("the manager has closed the {0} stream")]
    Ended(&'static str),
    /// Assignments that cannot be applied.
    #[error(transparent)]
    Fold(#[from] FoldError),
    /// A message that cannot be parsed.
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

impl From<Status> for SessionError {
    fn from(status: Status) -> Self {
        SessionError::Call(explain(&status))
    }
}

/// What all sessions share.
pub(super) struct Sessions {
    pub(super) dir: WorkerDir,
    pub(super) identity: SharedIdentity,
    pub(super) description: watch::Receiver<NodeDescription>,
    pub(super) managers: Managers,
    pub(super) assigned: watch::Sender<Arc<Assigned>>,
    /// The stored assignments that are to be synced.
    pub(super) durable: watch::Sender<Arc<Assigned>>,
    pub(super) counts: Arc<AgentCounts>,
    pub(super) session: watch::Sender<Option<Arc<pb::SessionMessage>>>,
    pub(super) keys: watch::Sender<KeyRing>,
    pub(super) status: watch::Sender<AgentStatus>,
    pub(super) reports: Reports,
    pub(super) attachments: attachments::Inbox,
    pub(super) leave_notice: leave_notice::Inbox,
    pub(super) gossip: Gossip,
    pub(super) logs: Arc<dyn TaskLogs>,
    pub(super) tunnels: Option<mpsc::Sender<InboundTunnel>>,
    pub(super) images: Option<Images>,
    pub(super) mover: Option<Arc<dyn Mover>>,
    pub(super) image_link: Arc<ImageLink>,
    pub(super) tenure: Tenure,
    pub(super) reported_volumes: watch::Sender<LocalVolumes>,
    pub(super) progress: watch::Receiver<Progress>,
    pub(super) pace: RequestTimeouts,
}

/// Attempts since the last session.
struct Attempts {
    backoff: Backoff,
    order: RoundRobin,
    /// Since when there has been no session.
    since: Option<tokio::time::Instant>,
    /// Tells this agent from one on another machine with the same certificate.
    instance: u64,
}

impl Sessions {
    /// Runs sessions for ever.
    pub(super) async fn run(self) -> ! {
        let mut attempts = Attempts {
            backoff: Backoff::new(BACKOFF.0, BACKOFF.1),
            order: RoundRobin::default(),
            since: None,
            instance: rand::random_range(1..=u64::MAX),
        };
        loop {
            let silence = attempts.since.get_or_insert_with(tokio::time::Instant::now).elapsed();
            let candidates =
                self.managers.addresses(if silence < SILENCE { Scope::Current } else { Scope::Any });
            let manager = attempts.order.next(&candidates);
            let Err(error) = match manager {
                Some(addr) => {
                    let session = AssertUnwindSafe(self.session(addr, &mut attempts)).catch_unwind();
                    session.await.unwrap_or(Err(SessionError::Panicked))
                }
                None => Err(SessionError::NoManagers),
            };
            self.managers.list().connected = None;
            if matches!(error, SessionError::Described) {
                // The manager may be well, so the next session starts at once.
                continue;
            }
            let refusal = match &error {
                SessionError::Call(refusal) => Some(refusal),
                _ => None,
            };
            if let Some(refusal) = refusal.filter(|refusal| refusal.kind == Kind::Removed) {
                self.end_tasks(refusal);
                self.status.send_if_modified(|status| !std::mem::replace(&mut status.is_removed, true));
            }
            if let Some(refusal) = refusal.filter(|refusal| refusal.is(Reason::Cloned)) {
                self.end_tasks(refusal);
                self.status
                    .send_modify(|status| (status.manager, status.refusal) = (None, Some(refusal.clone())));
                // Another attempt would succeed whenever the other machine restarts its daemon.
                pending::<!>().await;
            }
            if matches!(error, SessionError::Timeout(_)) {
                self.pace.timed_out();
            }
            if let Some(addr) = manager {
                attempts.order.failed(addr);
            }
            let text = error.to_string();
            self.status.send_modify(|status| {
                if status.error != text {
                    tracing::warn!(manager = ?manager, error = %text, "no session with the managers");
                }
                (status.manager, status.error) = (None, text);
                status.lost_at.get_or_insert_with(tokio::time::Instant::now);
            });
            let longest = attempts.backoff.next_delay().min(self.pace.pause(candidates.len()));
            // Randomised, so that the nodes of a cluster do not reconnect at the same moment.
            let delay = longest.mul_f64(rand::rng().random_range(0.1..1.0));
            sleep(delay).await;
        }
    }

    /// Ends this node's tasks, because the managers refuse it and run them elsewhere, under the same addresses.
    fn end_tasks(&self, refusal: &ApiError) {
        let assigned = self.assigned.borrow().clone();
        if !assigned.tasks.is_empty() {
            tracing::warn!(tasks = assigned.tasks.len(), "{}: stopping the tasks here", refusal.message);
            let (tasks, secrets, configs) = Default::default();
            let without = Arc::new(Assigned { tasks, secrets, configs, ..Assigned::clone(&assigned) });
            self.store(&without, &mut None);
            self.assigned.send_replace(without);
        }
        // Also those of an earlier run of the daemon.
        self.status.send_if_modified(|status| {
            let first = !status.synced;
            if first {
                (status.synced, status.since) = (true, assigned.fence());
            }
            first
        });
    }

    async fn session(&self, addr: SocketAddr, attempts: &mut Attempts) -> Result<!, SessionError> {
        let connector = Connector::member(self.identity.clone()).with_progress(self.pace.progress());
        let connecting = timeout(self.pace.entry(), connector.connect(Target::manager(addr))).await;
        let channel = connecting.map_err(|_| SessionError::Timeout("the connection"))??;
        // Without a limit: managers of earlier releases send all assignments in one message.
        let mut client = DispatcherClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        let previous = self.session.borrow().as_ref().map(|s| s.session_id.clone()).unwrap_or_default();
        let mut description = self.description.clone();
        let described = (&*description.borrow_and_update()).into();
        let node = self.identity.current().node_id().clone();
        let request = pb::SessionRequest {
            description: Some(described),
            previous_session: previous,
            instance: attempts.instance,
            tenure: Millis::from(self.tenure.of(&node).unwrap_or_default()).0,
        };
        let (limit, began) = (self.pace.registration(), tokio::time::Instant::now());
        let mut stream =
            within(&self.pace, limit, "the registration", client.session(request)).await?.into_inner();
        let first = within(&self.pace, limit, "the registration", stream.message()).await?;
        self.pace.answered(began.elapsed());
        let first = first.ok_or(SessionError::Ended("session"))?;
        let session = first.session_id.clone();
        // This manager may hang before it answers a heartbeat. Those of earlier releases do not send the period.
        if first.heartbeat_period != 0 {
            self.pace.set(Duration::from_millis(first.heartbeat_period));
        }
        self.learn(first)?;
        tracing::info!(manager = %addr, "connected to the managers");
        self.managers.list().connected = Some(addr);
        self.status.send_modify(|status| {
            (status.manager, status.error, status.lost_at) = (Some(addr), String::new(), None);
            status.is_removed = false;
        });
        attempts.backoff.reset();
        attempts.order = RoundRobin::default();
        attempts.since = None;
        self.tenure.extend(&node);
        let news = async {
            // A session from the time of the change may pass between two managers on the old side.
            let began_in_change = self.is_changing_sides();
            while !self.is_on_other_side(addr) && (!began_in_change || self.is_changing_sides()) {
                self.learn(stream.message().await?.ok_or(SessionError::Ended("session"))?)?;
            }
            Err(SessionError::OtherSide)
        };
        let _linked = self.image_link.connect(channel.clone());
        let is_assigned = AtomicBool::new(false);
        // If one of them fails, the whole session ends and the next one starts afresh.
        let work = async {
            let (never, ..) = tokio::try_join!(
                news,
                self.heartbeats(client.clone(), &session, self.progress.clone(), &is_assigned),
                self.assignments(client.clone(), &session, &is_assigned),
                self.report(client.clone(), &session),
                attach::serve(&self.attachments, client.clone(), &session, PATIENT_CALL)
                    .map(|ended| ended.map_err(SessionError::from)),
                self.settle_doubts(client.clone(), &session),
                tunnels::serve(channel.clone(), self.tunnels.as_ref()).map(Ok),
                images::serve(channel.clone(), self.images.as_ref()).map(Ok),
                moves::serve(channel.clone(), &node, self.session.subscribe(), self.mover.as_ref()).map(Ok),
                logs::serve(channel, session.clone(), self.logs.clone()),
                self.describe(client.clone(), &session, description),
            )?;
            never
        };
        self.leave_notice.serve(client.clone(), &session, CALL, pin!(work)).await
    }

    fn is_changing_sides(&self) -> bool {
        let table = self.session.borrow().as_ref().and_then(|session| session.vpn.clone());
        table
            .and_then(|table| VpnTable::try_from(table).ok())
            .is_some_and(|table| table.stage != VpnStage::Complete)
    }

    /// Whether this node and all managers have left the side of the swarm's WireGuard that `addr` is on. Managers listen on both.
    fn is_on_other_side(&self, addr: SocketAddr) -> bool {
        let has_left = |now| !VpnNumber::are_on_one_side(now, addr.ip());
        let session = self.session.borrow();
        let mut managers =
            session.iter().flat_map(|s| &s.managers).filter_map(|m| m.addr.parse::<SocketAddr>().ok());
        self.managers.list().own != Some(addr)
            && self.description.borrow().advertise_addr.is_some_and(has_left)
            && managers.all(|manager| has_left(manager.ip()))
    }

    /// Sends each change of the description. A new session would do too, but it ends tunnels and streams of logs.
    async fn describe(
        &self,
        mut client: DispatcherClient<Channel>,
        session: &str,
        mut description: watch::Receiver<NodeDescription>,
    ) -> Result<!, SessionError> {
        while description.changed().await.is_ok() {
            let described = (&*description.borrow_and_update()).into();
            let request =
                pb::DescribeRequest { session_id: session.to_owned(), description: Some(described) };
            let answer = within(&self.pace, PATIENT_CALL, "the description", client.describe(request)).await;
            answer.map_err(|_| SessionError::Described)?;
        }
        pending().await
    }

    /// Publishes what a session message says about the cluster.
    fn learn(&self, message: pb::SessionMessage) -> Result<(), SessionError> {
        let keys: Vec<NetworkKey> =
            message.network_keys.iter().cloned().map(NetworkKey::try_from).collect::<Result<_, _>>()?;
        self.gossip.set_level(Level(message.level));
        let before = self.session.borrow().clone();
        if before.as_ref().is_none_or(|b| b.network_keys != message.network_keys) {
            self.keys.send_replace(KeyRing::new(&keys));
        }
        self.gossip.set_seeds(message.gossip_seeds.iter().filter_map(|s| s.parse().ok()).collect());
        if !message.root_ca_pem.is_empty() && message.root_ca_pem != self.identity.current().root_pem() {
            match self.identity.current().with_roots(&message.root_ca_pem) {
                Ok(identity) => self.identity.replace(identity),
                Err(error) => tracing::error!(%error, "the managers sent an invalid root certificate"),
            }
        }
        self.managers.learn(self.identity.current().node_id(), &message);
        self.session.send_replace(Some(Arc::new(message)));
        self.gossip.set_changing_sides(self.is_changing_sides());
        Ok(())
    }

    async fn assignments(
        &self,
        mut client: DispatcherClient<Channel>,
        session: &str,
        is_assigned: &AtomicBool,
    ) -> Result<!, SessionError> {
        let mut fold = Fold::new(Assigned::clone(&self.assigned.borrow()));
        let members_digest = fold.assigned().roster.as_ref().map(|roster| members_digest(&*roster.members));
        let request = pb::AssignmentsRequest {
            session_id: session.to_owned(),
            rosters: true,
            fragments: true,
            members_digest,
        };
        let mut stream = within(&self.pace, PATIENT_CALL, "the assignments", client.assignments(request))
            .await?
            .into_inner();
        let mut stored: Option<Arc<Assigned>> = None;
        // When to store changes that can wait.
        let mut due = None;
        let mut is_first = true;
        loop {
            let next = stream.message();
            let message = match due {
                None => next.await?,
                Some(at) => match timeout_at(at, next).await {
                    Ok(message) => message?,
                    Err(_) => {
                        let assigned = self.assigned.borrow().clone();
                        due = self.store(&assigned, &mut stored);
                        continue;
                    }
                },
            };
            let Some(message) = message else { break };
            self.counts.messages.fetch_add(1, Ordering::Relaxed);
            if !fold.receive(message)? {
                continue;
            }
            // With thousands of services, each step below takes milliseconds, so messages that are already here share it.
            while let Some(message) = stream.message().now_or_never() {
                let Some(message) = message? else { break };
                self.counts.messages.fetch_add(1, Ordering::Relaxed);
                fold.receive(message)?;
            }
            let assigned = Arc::new(fold.assigned().clone());
            if let Some(node) = &assigned.node {
                self.gossip.set_ingress_addrs(node.ingress_addrs.clone());
            }
            // Before any task starts, whose records refer to it.
            self.gossip.set_roster(assigned.roster.clone());
            is_assigned.store(true, Ordering::Relaxed);
            if std::mem::take(&mut is_first) {
                self.reports.repeat_lost(&self.assigned.borrow(), &assigned);
            }
            self.reports.retain(&assigned);
            let fence = assigned.fence();
            let urgency =
                stored.as_ref().map_or(Urgency::AtOnce, |stored| Urgency::between(stored, &assigned));
            if urgency == Urgency::AtOnce {
                due = self.store(&assigned, &mut stored);
            } else {
                due = due.into_iter().chain([tokio::time::Instant::now() + urgency.delay()]).min();
            }
            self.assigned.send_replace(assigned);
            self.status.send_if_modified(|status| {
                let first = !status.synced;
                if first {
                    (status.synced, status.since) = (true, fence);
                }
                first
            });
        }
        Err(SessionError::Ended("assignment"))
    }

    /// Stores the assignments in place of those that are `stored`. If that fails, returns when to try again.
    fn store(
        &self,
        assigned: &Arc<Assigned>,
        stored: &mut Option<Arc<Assigned>>,
    ) -> Option<tokio::time::Instant> {
        if let Err(error) = self.dir.save_assigned(assigned) {
            tracing::error!(%error, "cannot store the assignments yet: after a reboot, this node needs a manager");
            return Some(tokio::time::Instant::now() + persist::RETRY);
        }
        let before = stored.replace(Arc::clone(assigned));
        if before.is_none_or(|before| Urgency::between(&before, assigned) != Urgency::Eventually) {
            self.durable.send_replace(Arc::clone(assigned));
        }
        None
    }

    async fn report(&self, mut client: DispatcherClient<Channel>, session: &str) -> Result<!, SessionError> {
        loop {
            let mut batch = self.reports.next().await;
            let updates = updates(&batch);
            batch.truncate(updates.len());
            let request = pb::UpdateTaskStatusRequest {
                session_id: session.to_owned(),
                updates,
                now: Timestamp::now().0,
            };
            within(&self.pace, PATIENT_CALL, "the status report", client.update_task_status(request)).await?;
            self.reports.taken(&batch);
        }
    }

    async fn heartbeats(
        &self,
        mut client: DispatcherClient<Channel>,
        session: &str,
        mut progress: watch::Receiver<Progress>,
        is_assigned: &AtomicBool,
    ) -> Result<!, SessionError> {
        let (mut told, mut messages) = (None, self.session.subscribe());
        let challenge_in =
            |message: &Option<Arc<pb::SessionMessage>>| message.as_ref().map_or(0, |m| m.challenge);
        loop {
            let challenge = challenge_in(&messages.borrow());
            let root = self.identity.current().issuer().map(|d| d.to_string()).unwrap_or_default();
            let reported = progress.borrow_and_update().clone();
            let Progress { applied, lag, faults, disk, diagnosed, silent_peers, is_probing, volumes } =
                reported.clone();
            let lag = lag.or(is_probing.then_some(Lag::Probes));
            let diagnosed = diagnosed.into_iter().map(|(code, message)| (code.into(), message));
            let faults = faults.into_iter().map(|f| (f.kind(), f.to_string()));
            let disk = disk.map(|message| (ConditionCode::DiskPressure.into(), message));
            let faults = disk.into_iter().chain(diagnosed).chain(faults).take(FAULTS);
            let request = pb::HeartbeatRequest {
                session_id: session.to_owned(),
                root,
                applied: applied.generation,
                epoch: applied.epoch,
                lag: lag.as_ref().map(ToString::to_string).unwrap_or_default(),
                now: Timestamp::now().0,
                faults: faults.map(|(kind, message)| pb::Fault { kind: kind.into(), message }).collect(),
                silent_peers: silent_peers.iter().map(ToString::to_string).collect(),
                volumes: volumes.clone().filter(|_| volumes != told).map(Into::into),
                challenge,
                starting: reported.is_starting(),
            };
            told = volumes;
            self.counts.heartbeats.fetch_add(1, Ordering::Relaxed);
            let (limit, sent) = (self.pace.beat(), tokio::time::Instant::now());
            let repetitions = repeat_heartbeat(client.clone(), request.clone(), self.pace.period());
            let reply = tokio::select! {
                biased;
                reply = within(&self.pace, limit, "a heartbeat", client.heartbeat(request)) => reply?.into_inner(),
                never = repetitions => match never {},
            };
            if !reply.volumes_pending {
                self.reported_volumes.send_replace(told.clone().unwrap_or_default());
            }
            // Until then the roster may be that of other managers.
            if is_assigned.load(Ordering::Relaxed) {
                self.gossip.confirm_roster();
            }
            let period = Duration::from_millis(reply.period.max(10));
            self.pace.set(period);
            self.pace.answered(sent.elapsed());
            let nodes = self.assigned.borrow().roster.as_ref().map_or(0, |roster| roster.members.len());
            // Report progress early, since somebody may be waiting for this node.
            let news = async {
                sleep(early_beat(nodes).min(period)).await;
                let is_due = |now: &Progress| reply.volumes_pending || now.is_news_after(&reported);
                if progress.wait_for(is_due).await.is_err() {
                    pending().await
                }
            };
            tokio::select! {
                _ = timeout(period, news) => {}
                _ = messages.wait_for(|message| challenge_in(message) != challenge).map(drop) => {}
            }
        }
    }

    async fn settle_doubts(
        &self,
        mut client: DispatcherClient<Channel>,
        session: &str,
    ) -> Result<!, SessionError> {
        let mut mismatches = Mismatches::default();
        let mut tick = interval(DIGEST_TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut view, mut assignments) = (self.gossip.view(), self.assigned.subscribe());
        view.mark_changed();
        loop {
            if mismatches.is_empty() {
                tokio::select! {
                    Ok(()) = view.changed() => {}
                    _ = assignments.changed() => {}
                }
            }
            tick.tick().await;
            let (assigned, now) = (assignments.borrow_and_update().clone(), view.borrow_and_update().clone());
            for network in mismatches.check(&assigned, &now, Instant::now()) {
                let request = pb::ListEndpointsRequest {
                    session_id: session.to_owned(),
                    network_id: network.to_string(),
                };
                let reply =
                    within(&self.pace, PATIENT_CALL, "the list of endpoints", client.list_endpoints(request))
                        .await?
                        .into_inner();
                tracing::debug!(%network, endpoints = reply.endpoints.len(), "gossip differs from the managers' list of endpoints; using the list");
                let records = digest::records(&network, reply, &assigned);
                self.gossip.listed(network, records);
            }
        }
    }
}

/// The first of these statuses, as many as fit into one call.
fn updates(statuses: &[(TaskId, TaskStatus)]) -> Vec<pb::update_task_status_request::Update> {
    let (mut updates, mut bytes) = (Vec::new(), 0);
    for (task, status) in statuses.iter().take(REPORT_BATCH) {
        let mut status = pb::TaskStatus::from(status);
        for text in [&mut status.message, &mut status.err] {
            text.truncate(text.floor_char_boundary(STATUS_TEXT));
        }
        bytes += status.encoded_len();
        updates
            .push(pb::update_task_status_request::Update { task_id: task.to_string(), status: Some(status) });
        if bytes >= REPORT_BYTES {
            break;
        }
    }
    updates
}

async fn within<T>(
    pace: &RequestTimeouts,
    limit: Duration,
    what: &'static str,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, SessionError> {
    Ok(pace.within(limit, call).await.map_err(|_| SessionError::Timeout(what))??)
}

/// Sends an unanswered heartbeat again in each period. Its answer may wait behind what the leader sends to all nodes, and the leader must
/// not take that time for this node's silence.
async fn repeat_heartbeat(
    mut client: DispatcherClient<Channel>,
    request: pb::HeartbeatRequest,
    period: Duration,
) -> ! {
    sleep(period).await;
    loop {
        let again = pb::HeartbeatRequest { now: Timestamp::now().0, ..request.clone() };
        // The answer to the first one decides about the session.
        let _ = futures::future::join(timeout(period, client.heartbeat(again)), sleep(period)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_reports_fit_into_a_call_whatever_they_quote() {
        let status = TaskStatus { err: "é".repeat(40_000), ..TaskStatus::default() };
        let statuses: Vec<_> = (0..200).map(|_| (TaskId::random(), status.clone())).collect();
        let updates = updates(&statuses);
        assert!(!updates.is_empty());
        assert!(pb::UpdateTaskStatusRequest { updates, ..Default::default() }.encoded_len() < 4 << 20);
    }
}
