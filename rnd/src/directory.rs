//! Reads what this daemon knows of the swarm. A manager has its own copy of the state, so none of this needs a leader.

use std::sync::Arc;

use diagnosis::Directory;
use proto::model::{Task, TaskState, TaskStatus, Timestamp};

use crate::swarm::Swarm;

pub async fn read(swarm: &Swarm) -> Directory {
    let member = swarm.with_member(|member| {
        let state = member.local_manager.store().map(|store| store.read());
        (member.node_id(), state, member.worker.gossip().view().borrow().clone())
    });
    let (me, view) = match member {
        None => return Directory::default(),
        Some((me, Some(state), _)) => return concurrency::blocking(|| member::directory(me, &state)),
        Some((me, None, view)) => (me, view),
    };
    let assigned = swarm.context.engine.assigned();
    // Assignments do not repeat the states that this node has reported. Of a container that runs, this much is certain.
    let containers = swarm.context.engine.containers().list(false).await;
    let running = containers.iter().filter(|c| c.run.state.is_active()).filter_map(|c| {
        let status = TaskStatus { state: TaskState::Starting, ..TaskStatus::default() };
        Some(Arc::new(Task { status, ..Task::clone(assigned.tasks.get(c.task.as_ref()?)?) }))
    });
    Directory {
        now: Timestamp::now(),
        me: Some(me),
        names: view.nodes.values().map(|n| (n.node.clone(), n.hostname.clone())).collect(),
        nodes: assigned.node.iter().map(|n| (n.id.clone(), n.clone())).collect(),
        networks: assigned.networks.clone(),
        outlines: assigned.services.values().cloned().collect(),
        tasks: running.collect(),
        ..Directory::default()
    }
}
