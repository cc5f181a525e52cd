//! Declares silent nodes down. Nothing else causes their tasks to be replaced.

use std::{collections::BTreeMap, time::Duration};

use concurrency::Pacer;
use proto::model::{Node, NodeId, NodeState, NodeStatus, Task, TaskState, TaskStatus, Timestamp};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    BATCH, GRACE_PERIODS, GRACE_PERIODS_NEW_LEADER, Nodes, clock::ClockOffset, faults, grace,
    leader_pause::PauseDetector, sessions::Presence, silence,
};
use crate::{
    backup::stragglers,
    store::{ProposeError, command::Command, state::State},
};

/// Tasks of a node that has been down this long become orphaned (swarmkit `defaultNodeDownPeriod`).
const ORPHAN_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Delay before a failed proposal is repeated.
const RETRY: Duration = Duration::from_millis(500);
/// A pass looks at every node.
const PACER: Pacer = Pacer { factor: 19, longest_pause: RETRY };

impl Nodes {
    /// Watches the nodes until `shutdown`.
    ///
    /// # Errors
    /// An error of the store itself.
    pub(crate) async fn watch(&self, shutdown: CancellationToken) -> Result<(), ProposeError> {
        let store = &self.store;
        tokio::select! {
            biased;
            () = stragglers::arrived(store.clone()) => {}
            () = shutdown.cancelled() => return Ok(()),
            never = self.store_reports() => match never {},
        }
        let state = store.read();
        let deadline = Instant::now() + grace(&state, GRACE_PERIODS_NEW_LEADER);
        {
            let mut sessions = self.sessions();
            for node in state.nodes.values().filter(|n| n.status.state != NodeState::Down) {
                sessions.expect(&node.id, deadline);
            }
        }
        let mut changed = store.watch();
        let mut down_since: BTreeMap<NodeId, Instant> = BTreeMap::new();
        loop {
            changed.mark_unchanged();
            let began = Instant::now();
            let mut commands = self.verdicts();
            commands.extend(self.reports());
            let rest = PACER.pause_after(began.elapsed()).filter(|rest| *rest >= BATCH);
            let (now, state) = (Instant::now(), store.read());
            down_since.retain(|id, _| is_down(&state, id));
            for node in state.nodes.values().filter(|n| n.status.state == NodeState::Down) {
                let since = *down_since.entry(node.id.clone()).or_insert(now);
                if now.duration_since(since) >= ORPHAN_AFTER {
                    commands.extend(orphans(&state, &node.id, Timestamp::now()));
                }
            }
            let mut retry = None;
            if !commands.is_empty() {
                match self.noting_pauses(store.propose(commands)).await {
                    // A registration may have proposed something at the same time: check again.
                    Ok(outcomes) if outcomes.iter().any(Result::is_ok) => continue,
                    Ok(_) => retry = Some(now + RETRY),
                    Err(ProposeError::Unavailable(why)) => {
                        tracing::debug!(%why, "cannot report the state of nodes yet");
                        retry = Some(now + RETRY);
                    }
                    // The term is over, and this loop is about to be stopped.
                    Err(error @ ProposeError::NotLeader { .. }) => {
                        tracing::debug!(%error, "cannot report the state of nodes");
                        retry = Some(now + RETRY);
                    }
                    Err(error) => return Err(error),
                }
            }
            let orphan = down_since.values().map(|since| *since + ORPHAN_AFTER).filter(|at| *at > now).min();
            let next = [self.sessions().next_deadline(), retry, orphan].into_iter().flatten().min();
            let moved = async {
                if let Some(rest) = rest {
                    tokio::time::sleep(rest).await;
                }
                tokio::select! {
                    () = self.deadlines.notified() => true,
                    alive = changed.changed() => alive.is_ok(),
                    () = sleep_until(next) => true,
                }
            };
            match shutdown.run_until_cancelled(self.noting_pauses(moved)).await {
                Some(true) => {}
                Some(false) | None => return Ok(()),
            }
        }
    }

    /// While a restored manager waits for its workers, none is declared down. Those that are back get tasks, however, and the
    /// scheduler must not go by the backup's lists of their volumes.
    async fn store_reports(&self) -> ! {
        loop {
            let commands = self.reports();
            if !commands.is_empty()
                && let Err(error) = self.store.propose(commands).await
            {
                tracing::debug!(%error, "cannot store what nodes report yet");
            }
            let _ = tokio::time::timeout(RETRY, self.deadlines.notified()).await;
        }
    }

    /// Declares nodes down whose deadline has passed, unless this manager was not listening, and returns the necessary
    /// updates.
    fn verdicts(&self) -> Vec<Command> {
        self.look();
        let state = self.store.read();
        let (beat, grace) = (grace(&state, 1), grace(&state, GRACE_PERIODS));
        let mut sessions = self.sessions();
        let silence = sessions.expire(Instant::now(), beat, grace);
        for node in silence.down {
            tracing::warn!(%node, "no heartbeat: the node is down");
        }
        if !silence.doubted.is_empty() {
            let nodes = silence.doubted.len();
            tracing::warn!(
                nodes,
                "most nodes stopped sending heartbeats at the same time: this manager or its network is \
                 probably at fault"
            );
        }
        if silence.is_overload_new {
            tracing::warn!(
                "many heartbeats are late, or many daemons are starting, so silent nodes get more time"
            );
        }
        sessions.retain(|id| state.nodes.get(id).is_some());
        let known = |id: &NodeId| NodeLiveness {
            presence: sessions.presence(id),
            clock: sessions.clock_of(id).unwrap_or_default(),
            remark: sessions.remark_of(id).map(str::to_owned),
        };
        plan(&state, known)
    }

    /// The updates for the faults and volumes that nodes have reported.
    fn reports(&self) -> Vec<Command> {
        let state = self.store.read();
        let sessions = self.sessions();
        let blocked = silence::faults(&state, |id| sessions.progress_of(id).map(|p| &p.silent));
        let said = |id: &NodeId| {
            let own = sessions.progress_of(id)?.faults.as_ref()?.iter();
            let cloned = state.nodes.get(id).and_then(|node| sessions.clones.fault(node));
            Some(own.chain(blocked.get(id)).cloned().chain(cloned).collect())
        };
        let mut commands = faults::plan(&state, said, Timestamp::now());
        commands.extend(state.nodes.values().filter_map(|node| {
            let volumes = sessions.unstored_volumes(&state, &node.id)?.clone();
            Some(Command::ReportVolumes { id: node.id.clone(), volumes })
        }));
        commands
    }

    /// Checks whether this manager was paused, and adjusts the deadlines.
    fn look(&self) {
        let state = self.store.read();
        let away = self.sessions().look(Instant::now(), grace(&state, 1), grace(&state, GRACE_PERIODS));
        if let Some(away) = away {
            tracing::warn!(
                ?away,
                "this manager was paused; nodes get time to reconnect before they count as down"
            );
            self.deadlines.notify_one();
        }
    }

    /// Awaits `what`, checking for pauses meanwhile.
    async fn noting_pauses<T>(&self, what: impl Future<Output = T>) -> T {
        tokio::pin!(what);
        loop {
            self.look();
            let pause = PauseDetector::pause(grace(&self.store.read(), 1));
            if let Ok(done) = tokio::time::timeout(pause, &mut what).await {
                return done;
            }
        }
    }
}

/// What the leader knows of a node beyond the replicated state.
#[derive(Debug, Clone, Default)]
struct NodeLiveness {
    presence: Presence,
    clock: ClockOffset,
    remark: Option<String>,
}

/// The updates that make the nodes' states match their sessions. Computed from scratch each time, so that the next pass
/// corrects updates that have crossed.
fn plan(state: &State, known: impl Fn(&NodeId) -> NodeLiveness) -> Vec<Command> {
    let mut commands = Vec::new();
    for node in state.nodes.values() {
        let NodeLiveness { presence, clock, remark } = known(&node.id);
        let remarked = remark.is_some();
        let (wanted, message) = match (presence, node.status.state) {
            // Its first registration is still in raft. Without the description in that, the scheduler would refuse it nothing.
            (Presence::Here, NodeState::Unknown | NodeState::Down) if node.description.is_none() => continue,
            (Presence::Here, _) => (NodeState::Ready, remark.unwrap_or_else(|| clock.remark())),
            (Presence::Silent, _) => (NodeState::Down, "heartbeat failure".to_owned()),
            (Presence::Left, _) => {
                (NodeState::Down, "it has left the swarm, or its machine was shut down".to_owned())
            }
            // Known to an earlier leader; this one cannot tell until the node registers.
            (Presence::Awaited, NodeState::Ready | NodeState::Disconnected) => {
                let waits = || "waiting for the node to register with a new leader".to_owned();
                (NodeState::Unknown, remark.unwrap_or_else(waits))
            }
            (Presence::Awaited, NodeState::Unknown) if remarked => {
                (NodeState::Unknown, remark.unwrap_or_default())
            }
            (Presence::Awaited | Presence::Unheard, _) => continue,
        };
        let says = wanted == NodeState::Ready || remarked;
        if node.status.state != wanted || (says && node.status.message != message) {
            commands.push(report(node, wanted, message));
        }
    }
    commands
}

/// The registration sets the address.
fn report(node: &Node, state: NodeState, message: String) -> Command {
    Command::ReportNode {
        id: node.id.clone(),
        status: Some(NodeStatus { state, message, addr: None }),
        description: None,
    }
}

fn is_down(state: &State, id: &NodeId) -> bool {
    state.nodes.get(id).is_some_and(|n| n.status.state == NodeState::Down)
}

/// Marks the tasks of a lost node as orphaned: their outcome will never be known.
fn orphans(state: &State, node: &NodeId, at: Timestamp) -> Vec<Command> {
    let lost =
        |t: &&std::sync::Arc<Task>| (TaskState::Assigned..=TaskState::Running).contains(&t.status.state);
    let tasks = state.tasks_by_node(node).filter(lost);
    tasks
        .map(|t| Command::ReportTask {
            id: t.id.clone(),
            status: TaskStatus {
                state: TaskState::Orphaned,
                at,
                message: "the node has been down for a day".into(),
                ..t.status.clone()
            },
        })
        .collect()
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proto::model::{Availability, Role};

    use super::*;
    use crate::ca::joined;

    #[test]
    fn each_pass_says_what_is_not_said_yet() {
        let mut state = State::default();
        let id = NodeId::random();
        for (presence, from, to) in [
            (Presence::Here, NodeState::Unknown, Some(NodeState::Ready)),
            (Presence::Here, NodeState::Down, Some(NodeState::Ready)),
            (Presence::Here, NodeState::Ready, None),
            (Presence::Silent, NodeState::Ready, Some(NodeState::Down)),
            (Presence::Silent, NodeState::Unknown, Some(NodeState::Down)),
            (Presence::Silent, NodeState::Down, None),
            (Presence::Left, NodeState::Ready, Some(NodeState::Down)),
            (Presence::Left, NodeState::Down, None),
            (Presence::Awaited, NodeState::Ready, Some(NodeState::Unknown)),
            (Presence::Awaited, NodeState::Unknown, None),
            (Presence::Unheard, NodeState::Unknown, None),
            (Presence::Unheard, NodeState::Down, None),
        ] {
            let mut node = joined(&id, Role::Worker, Availability::Active);
            node.status.state = from;
            node.description = Some(Default::default());
            state.put(node);
            let commands = plan(&state, |_| NodeLiveness { presence, ..NodeLiveness::default() });
            let said = commands.first().map(|c| match c {
                Command::ReportNode { status: Some(status), .. } => status.state,
                other => panic!("{other:?}"),
            });
            assert_eq!(said, to, "{presence:?} {from:?}");
        }
    }

    #[test]
    fn new_node_is_not_ready_before_its_description_is_stored() {
        let mut state = State::default();
        state.put(joined(&NodeId::random(), Role::Worker, Availability::Active));
        assert!(
            plan(&state, |_| NodeLiveness { presence: Presence::Here, ..NodeLiveness::default() }).is_empty()
        );
    }

    #[test]
    fn a_clock_that_is_far_off_is_named_and_named_right_again() {
        let mut state = State::default();
        let id = NodeId::random();
        let mut node = joined(&id, Role::Worker, Availability::Active);
        node.status.state = NodeState::Ready;
        state.put(node.clone());
        let off = ClockOffset::heard(Timestamp(1_000_000), Timestamp(400_000));
        let said = |state: &State, clock: ClockOffset| {
            let commands = plan(state, |_| NodeLiveness { presence: Presence::Here, clock, remark: None });
            commands.into_iter().next().map(|c| match c {
                Command::ReportNode { status: Some(status), .. } => status,
                other => panic!("{other:?}"),
            })
        };
        let status = said(&state, off).unwrap();
        assert_eq!(status.state, NodeState::Ready);
        assert_eq!(status.message, "its clock is 10 minutes ahead of the leader's");
        node.status.message = status.message;
        state.put(node);
        assert_eq!(said(&state, off), None);
        assert_eq!(said(&state, ClockOffset::default()).unwrap().message, "");
    }

    #[test]
    fn why_a_nodes_time_began_anew_is_on_the_node() {
        let mut state = State::default();
        let id = NodeId::random();
        let mut node = joined(&id, Role::Worker, Availability::Active);
        for (presence, stands) in
            [(Presence::Here, NodeState::Ready), (Presence::Awaited, NodeState::Unknown)]
        {
            (node.status.state, node.status.message) = (stands, String::new());
            state.put(node.clone());
            let deaf = NodeLiveness { presence, remark: Some("deaf".into()), ..NodeLiveness::default() };
            let [Command::ReportNode { status: Some(status), .. }] = &plan(&state, |_| deaf.clone())[..]
            else {
                panic!("it is said")
            };
            assert_eq!((status.state, status.message.as_str()), (stands, "deaf"));
            node.status.message = "deaf".into();
            state.put(node.clone());
            assert_eq!(plan(&state, |_| deaf.clone()), []);
        }
    }
}
