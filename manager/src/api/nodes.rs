//! RPCs for nodes.

use proto::{
    error::ApiError,
    model::{ManagerStatus, Node, NodeSpec, Reachability, Revision, Role},
    pb,
};

use super::{Api, Validated, idempotency::Attempt, validate};
use crate::store::{command::Command, state::State};

impl Api {
    /// All nodes.
    pub(super) async fn nodes(&self) -> Result<Vec<Node>, ApiError> {
        let state = self.fresh().await?;
        Ok(state.nodes.values().map(|n| self.shown(n)).collect())
    }

    /// The node that a user means by `key`.
    pub(super) async fn node(&self, key: &str) -> Result<Node, ApiError> {
        let node = self.fresh().await?.find_node(key)?;
        Ok(self.shown(&node))
    }

    /// Replaces a node's spec if it has not changed since `version`.
    pub(super) async fn set_node(
        &self,
        attempt: &Attempt,
        key: &str,
        version: Revision,
        spec: NodeSpec,
    ) -> Result<Node, ApiError> {
        let updated =
            self.once(attempt, async { self.node_update(&*self.fresh().await?, key, version, spec) });
        let id = updated.await?;
        self.node(&id).await
    }

    pub(super) fn node_update(
        &self,
        state: &State,
        key: &str,
        version: Revision,
        spec: NodeSpec,
    ) -> Validated {
        let node = state.find_node(key)?;
        validate::node::update(state, &node, &spec)?;
        if node.raft_id != 0 && spec.role == Role::Worker {
            self.quorum_without(&node)?;
        }
        Ok((node.id.to_string(), Command::SetNodeSpec { id: node.id.clone(), expect: version, spec }))
    }

    /// Removes a node from the swarm.
    pub(super) async fn forget_node(
        &self,
        attempt: &Attempt,
        key: &str,
        force: bool,
    ) -> Result<pb::RemoveReply, ApiError> {
        let removed = self.once(attempt, async {
            let node = self.fresh().await?.find_node(key)?;
            validate::node::remove(&node, force)?;
            Ok((node.id.to_string(), Command::RemoveNode(node.id.clone())))
        });
        Ok(pb::RemoveReply { id: removed.await? })
    }

    /// Refuses to demote a manager if the remaining ones would have no majority.
    fn quorum_without(&self, node: &Node) -> Result<(), ApiError> {
        let members = self.store.metrics().members;
        let stay: Vec<_> = members.iter().filter(|m| m.voter && m.raft_id != node.raft_id).collect();
        let reachable = stay.iter().filter(|m| m.reachability == Reachability::Reachable).count();
        if reachable * 2 > stay.len() {
            return Ok(());
        }
        let label = validate::node::label(node);
        Err(ApiError::precondition(format!(
            "can't remove member from the raft: this would result in a loss of quorum: \
             without node {label} {reachable} of {} managers answer, and more than half must",
            stay.len()
        ))
        .help("start the missing managers again, or promote another node first"))
    }

    /// The node with its current status in Raft.
    fn shown(&self, node: &Node) -> Node {
        let members = self.store.metrics().members;
        let member = members.iter().find(|m| node.raft_id != 0 && m.raft_id == node.raft_id);
        let manager_status = match member {
            Some(member) => {
                // Clients print this address for new nodes, which are not inside the swarm's WireGuard yet.
                let (status, state) = (ManagerStatus::from(member), self.store.read());
                let managers = state.nodes.values().filter(|other| other.raft_id != 0);
                let outers = managers.filter_map(|other| Some(&other.vpn_report()?.outer));
                let outer = node.vpn_report().map(|report| report.outer.join_addr(outers));
                Some(ManagerStatus { addr: outer.or(status.addr), ..status })
            }
            // It left by force, or a new cluster has left it behind. It is not a Raft member, but may come back.
            None if node.role == Role::Manager && node.spec.role == Role::Manager => Some(ManagerStatus {
                raft_id: 0,
                addr: None,
                leader: false,
                reachability: Reachability::Unreachable,
            }),
            None => None,
        };
        // Only the scheduler needs the volumes, which would be most of a list of nodes.
        Node { manager_status, volumes: None, claims: Vec::new(), ..node.clone() }
    }
}
