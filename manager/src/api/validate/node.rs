//! Validates changes of nodes.

use proto::{
    error::ApiError,
    model::{DRAIN_DEADLINE, Node, NodeSpec, NodeState, Role},
};

use crate::store::state::State;

/// Checks a new spec for `node`. The last manager cannot be demoted.
pub fn update(state: &State, node: &Node, spec: &NodeSpec) -> Result<(), ApiError> {
    super::labels(&format!("node {}", label(node)), &spec.labels)?;
    if let Err(why) = spec.drain_deadline() {
        return Err(ApiError::invalid(format!("node {}: label {DRAIN_DEADLINE}: {why}", label(node))));
    }
    let demoted = node.spec.role == Role::Manager && spec.role == Role::Worker;
    if demoted && node.raft_id != 0 && managers(state) <= 1 {
        return Err(ApiError::precondition(format!(
            "attempting to demote the last manager of the swarm, node {}",
            label(node)
        ))
        .help(format!(
            "promote another node first: rnctl node promote NODE, then rnctl node demote {}",
            label(node)
        )));
    }
    Ok(())
}

/// Checks that `node` can be removed: it must not be a manager and, unless `force` is set, it must be down.
pub fn remove(node: &Node, force: bool) -> Result<(), ApiError> {
    let label = label(node);
    if node.raft_id != 0 {
        return Err(ApiError::precondition(format!(
            "node {label} is a cluster manager and is a member of the raft cluster; it must be demoted to worker before removal"
        ))
        .help(format!(
            "demote it first: rnctl node demote {label}; --force does not help, because the quorum depends \
             on it")));
    }
    if node.status.state == NodeState::Ready && !force {
        return Err(ApiError::precondition(format!("node {label} is not down and can't be removed")).help(format!(
            "let it leave (rnctl swarm leave, on that node) and wait until it is down; or remove it anyway: \
             rnctl node rm --force {label}"
        )));
    }
    Ok(())
}

/// How messages name a node: by its host name, if known.
pub fn label(node: &Node) -> &str {
    if node.hostname().is_empty() { node.id.as_str() } else { node.hostname() }
}

/// The number of managers that remain Raft members. Nodes that left by force keep their role until they are removed, but
/// do not count.
fn managers(state: &State) -> usize {
    state.nodes.values().filter(|n| n.spec.role == Role::Manager && n.raft_id != 0).count()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proto::model::{NodeId, NodeStatus};

    use super::*;

    fn node(role: Role, state: NodeState) -> Node {
        Node {
            status: NodeStatus { state, ..NodeStatus::default() },
            raft_id: u64::from(role == Role::Manager),
            ..Node::new(NodeId::random(), NodeSpec { role, ..NodeSpec::default() })
        }
    }

    #[test]
    fn the_last_manager_stays() {
        let mut state = State::default();
        let first = node(Role::Manager, NodeState::Ready);
        state.put(first.clone());
        let worker = NodeSpec::default();
        assert!(update(&state, &first, &worker).unwrap_err().message.contains("last manager"));
        let second = node(Role::Manager, NodeState::Ready);
        state.put(second);
        assert!(update(&state, &first, &worker).is_ok());
    }

    #[test]
    fn only_a_worker_that_is_down_is_removed_without_force() {
        assert!(remove(&node(Role::Worker, NodeState::Down), false).is_ok());
        assert!(remove(&node(Role::Worker, NodeState::Unknown), false).is_ok());
        assert!(remove(&node(Role::Worker, NodeState::Ready), false).is_err());
        assert!(remove(&node(Role::Worker, NodeState::Ready), true).is_ok());
        assert!(remove(&node(Role::Manager, NodeState::Down), true).is_err());
    }
}
