//! Determines who a caller is, from its certificate and the replicated state.
//!
//! Either of them may be outdated. A certificate remains valid after its node was demoted or removed. And a manager that
//! has just joined, or was cut off, may not know about a node or its promotion yet, while the certificate proves it.
//! Certificates contain the version of the state from which they were issued, so it is clear which of the two is newer,
//! without comparing clocks. A state that is older than the certificate trusts it; any other state decides itself.

use certs::{Peer, issue::StateVersion};
use proto::{
    error::ApiError,
    model::{ClusterId, NodeId, Role},
};

use super::Origin;
use crate::store::state::State;

/// Whether a node is a Raft member.
pub type IsRaftMember<'a> = &'a dyn Fn(&NodeId) -> bool;

/// The version of a state, which certificates that are issued from it contain.
pub fn version(state: &State) -> StateVersion {
    StateVersion { epoch: state.cluster.as_ref().map_or(0, |c| c.epoch), revision: state.revision }
}

/// What a certificate says about its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CertificateClaim {
    pub(super) node: NodeId,
    pub(super) role: Role,
    pub(super) version: StateVersion,
    /// `None` if another manager has checked the certificate and its cluster.
    pub(super) cluster: Option<ClusterId>,
}

impl CertificateClaim {
    pub(super) fn of(peer: &Peer) -> Self {
        Self {
            node: peer.node_id.clone(),
            role: peer.role,
            version: peer.version,
            cluster: Some(peer.cluster_id.clone()),
        }
    }

    /// The identity that the state confirms.
    ///
    /// # Errors
    /// The node belongs to another cluster, was removed, or is unknown.
    pub(super) fn judged(&self, state: &State, counted: IsRaftMember<'_>) -> Result<Origin, ApiError> {
        let Self { node: id, version: theirs, .. } = self;
        let member = |role| Ok(Origin::Node { id: id.clone(), role, version: *theirs });
        // A manager that has just joined has no state yet. Then the signature is enough, which TLS has checked.
        let Some(cluster) = &state.cluster else { return member(self.role) };
        if let Some(other) = &self.cluster
            && *other != cluster.id
        {
            return Err(ApiError::denied(format!(
                "the certificate of node {id} is from swarm {other}, not from this one ({})",
                cluster.id
            ))
            .help("on that node, leave the other swarm (rnctl swarm leave), then join this one"));
        }
        if cluster.removed_nodes.contains(id) {
            return Err(ApiError::removed(format!("node {id} was removed from the swarm"))
                .help("rnctl swarm leave --force on that node, then join again with a token"));
        }
        let newer = *theirs > version(state);
        match state.nodes.get(id) {
            None if newer => member(self.role),
            None if theirs.epoch < cluster.epoch => Err(ApiError::removed(format!(
                "node {id} has joined after the state that the swarm was restored to, and was removed with that"
            ))
            .help("rnctl swarm leave --force on that node, then join again with a token")),
            None => Err(ApiError::denied(format!("node {id} is not a node of this swarm"))
                .help("rnctl swarm leave --force on that node, then join again with a token")),
            Some(node) => {
                // A demoted manager keeps its role until it has left Raft. Of two managers, the other one could not even
                // remove it otherwise.
                let manages = newer || node.spec.role == Role::Manager || node.raft_id != 0 || counted(id);
                member(if manages { self.role } else { Role::Worker })
            }
        }
    }
}

/// The certificate has expired, or is dated in the future.
pub(super) fn outdated(peer: &Peer) -> ApiError {
    ApiError::denied(format!(
        "the certificate of node {} has expired or is not valid yet: it can only be used to renew it",
        peer.node_id
    ))
    .help("the node renews it automatically; if it does not, compare the clocks of the machines")
}

/// The certificate is a manager's, but the node was demoted since.
pub(super) fn demoted(id: &NodeId, consequence: &str) -> ApiError {
    ApiError::denied(format!("node {id} {consequence}: it was demoted and is no longer a manager"))
        .help("run this on a manager, or promote the node again: rnctl node promote NODE")
}
