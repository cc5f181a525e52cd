//! Whether all changes have taken effect. A pure function.
//!
//! Nodes report in heartbeats what they have applied; the tasks' states tell the rest.

use std::collections::BTreeMap;

use proto::model::{
    ConditionCode, Node, NodeId, NodeState, Revision, Service, ServiceMode, Task, TaskId, TaskState,
    Timestamp,
};

use super::{faults, sessions::Progress};
use crate::{orchestrator, scheduler, store::state::State};

/// Something that has not reached its requested state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unsettled {
    /// A node that has not applied all changes.
    Node {
        /// Its host name.
        name: String,
        /// Why not.
        reason: String,
    },
    /// A service with tasks in transition.
    Service {
        /// Its name.
        name: String,
        /// What its tasks are doing.
        reason: String,
    },
}

/// Everything that has not converged, considering changes up to `revision`. Nodes that are down are ignored.
pub fn unsettled(
    state: &State,
    now: Timestamp,
    revision: Revision,
    progress: impl Fn(&NodeId) -> Option<Progress>,
) -> Vec<Unsettled> {
    let mut all: Vec<_> = state
        .services
        .values()
        .filter_map(|s| Some(Unsettled::Service { name: s.spec.name.clone(), reason: of_service(state, s)? }))
        .collect();
    all.extend(of_removed_services(state));
    // Changes that the orchestrator is about to make are not visible in the tasks yet.
    let is_open = || {
        !orchestrator::plan(state, now, &mut TaskId::random).commands.is_empty()
            || !scheduler::plan(state, now).commands.is_empty()
    };
    if all.is_empty() && is_open() {
        let reason = "the managers are still creating or placing tasks".to_owned();
        all.push(Unsettled::Service { name: "(all)".into(), reason });
    }
    if state.level() >= proto::model::Level::VPN
        && state.cluster.as_ref().is_some_and(|cluster| cluster.is_switching_vpn())
    {
        all.push(Unsettled::Node { name: "(all)".into(), reason: "changing to or from WireGuard".into() });
    }
    for node in state.nodes.values().filter(|n| may_run_tasks(n)) {
        let name = node.description.as_ref().map_or_else(|| node.id.to_string(), |d| d.hostname.clone());
        let blocked = node.conditions.iter().find(|c| c.kind.code() == ConditionCode::GossipBlocked);
        let reason = match progress(&node.id) {
            None => "has no session with the managers".to_owned(),
            Some(at) if faults::first(&at).is_some() => faults::first(&at).unwrap_or_default().to_owned(),
            Some(_) if let Some(blocked) = blocked => blocked.message.clone(),
            // A lag behind what was sent later does not count, but one that has arisen with nothing new does.
            Some(at) if at.has(revision) && (at.lag.is_empty() || at.applied < at.sent) => continue,
            Some(at) if at.lag.is_empty() => {
                format!("has applied changes up to {}, not {}", at.applied, at.sent.max(revision))
            }
            Some(at) => at.lag,
        };
        all.push(Unsettled::Node { name, reason });
    }
    all
}

/// Whether a node is ready, or was and has yet to find a new leader.
fn may_run_tasks(node: &Node) -> bool {
    node.status.state == NodeState::Ready || node.is_reconnecting()
}

fn of_service(state: &State, service: &Service) -> Option<String> {
    if let Some(stall) = orchestrator::stall(state, service) {
        return Some(stall.message);
    }
    if service.update_status.as_ref().is_some_and(|u| u.state.is_in_progress()) {
        return Some("is being updated".to_owned());
    }
    let tasks = || state.tasks_by_service(&service.id);
    let wanted = || tasks().filter(|t| t.desired <= TaskState::Running && !t.is_complete());
    let running = wanted().filter(|t| t.status.state == TaskState::Running).count();
    let left = |total: u64| {
        usize::try_from(total).unwrap_or(usize::MAX).saturating_sub(orchestrator::done(state, service))
    };
    let desired = match service.spec.mode {
        ServiceMode::Replicated(n) => left(n),
        // A job progresses by itself: it has converged when as many tasks run as may.
        ServiceMode::ReplicatedJob(job) => {
            left(job.total).min(usize::try_from(job.concurrent).unwrap_or(usize::MAX))
        }
        ServiceMode::Global | ServiceMode::GlobalJob => wanted().count(),
    };
    if running < desired {
        let late = wanted().find(|t| t.status.state != TaskState::Running);
        let why = late.map(|t| format!(": {}", of_task(t))).unwrap_or_default();
        let held = service.conditions.first().map(|c| format!(" ({})", c.message)).unwrap_or_default();
        return Some(format!("{running} of {desired} tasks are running{why}{held}"));
    }
    let leaving = wanted().filter(|t| orchestrator::is_leaving(t, state)).count();
    if leaving > 0 {
        return Some(format!("{leaving} tasks have yet to leave their nodes"));
    }
    let stopping = tasks().filter(|task| is_stopping(state, task)).count();
    (stopping > 0).then(|| still_stopping(stopping))
}

/// Their tasks outlast them, and hold ports and volumes meanwhile.
fn of_removed_services(state: &State) -> impl Iterator<Item = Unsettled> {
    let mut stopping = BTreeMap::<&str, usize>::new();
    for task in state.tasks.values().filter(|task| is_stopping(state, task)) {
        if task.attached_container.is_none() && state.services.get(&task.service_id).is_none() {
            *stopping.entry(&task.service_name).or_default() += 1;
        }
    }
    stopping
        .into_iter()
        .map(|(name, count)| Unsettled::Service { name: name.to_owned(), reason: still_stopping(count) })
}

/// The state of tasks on a lost node is unknown, so they do not count.
fn is_stopping(state: &State, task: &Task) -> bool {
    let node = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
    let may_run = task.status.state >= TaskState::Assigned && !task.status.state.is_terminal();
    task.desired > TaskState::Running && may_run && node.is_some_and(|node| may_run_tasks(node))
}

fn still_stopping(tasks: usize) -> String {
    format!("{tasks} tasks are still stopping")
}

fn of_task(task: &Task) -> String {
    match task.reason() {
        "" => format!("one is {}", task.status.state),
        why => format!("one is {}: {why}", task.status.state),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    #[test]
    fn a_node_has_what_concerns_it() {
        let at = |seen, sent, applied| Progress {
            seen: Revision(seen),
            sent: Revision(sent),
            applied: Revision(applied),
            ..Progress::default()
        };
        assert!(at(9, 5, 5).has(Revision(9)), "nothing after 5 concerned it");
        assert!(!at(9, 8, 5).has(Revision(9)), "8 is on its way");
        assert!(!at(7, 5, 5).has(Revision(9)), "8 and 9 have not been looked through");
        assert!(at(20, 18, 12).has(Revision(9)), "what came later does not count");
    }
}
