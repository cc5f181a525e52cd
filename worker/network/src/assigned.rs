//! A node's assignments, as the managers send them.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

pub use gossip::Fence;
use gossip::Roster;
use proto::model::{
    Config, ConfigId, EndpointDigest, Network, NetworkId, Node, Secret, SecretId, ServiceId, ServiceOutline,
    Task, TaskId,
    policy::{self, SwarmPolicy},
};

/// This node's assignments: everything that a worker needs to know about the cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Assigned {
    /// The cluster's epoch, to which `generation` belongs.
    pub epoch: u64,
    /// The Raft index up to which this is complete; 0 = nothing received yet.
    pub generation: u64,
    /// This node.
    pub node: Option<Arc<Node>>,
    /// Its tasks.
    pub tasks: BTreeMap<TaskId, Arc<Task>>,
    /// The networks of its tasks, and `ingress`.
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    /// Services on those networks, and all with mesh ports. There may be thousands, so they are shared while only tasks change.
    pub services: Arc<BTreeMap<ServiceId, Arc<ServiceOutline>>>,
    /// Secrets of its tasks; never stored on disk.
    pub secrets: BTreeMap<SecretId, Arc<Secret>>,
    /// Configs of its tasks; never stored on disk.
    pub configs: BTreeMap<ConfigId, Arc<Config>>,
    /// Digests of the endpoints on those networks.
    pub digests: BTreeMap<NetworkId, EndpointDigest>,
    /// What gossip may not contradict; none from managers that are too old to send it.
    pub roster: Option<Roster>,
    /// The rules that hold for all nodes.
    pub policy: SwarmPolicy,
}

impl Assigned {
    /// Its age.
    pub fn fence(&self) -> Fence {
        Fence { epoch: self.epoch, generation: self.generation }
    }

    /// Whether both have the same objects as tasks. Quick even for many.
    pub fn has_tasks_of(&self, other: &Self) -> bool {
        let mut pairs = self.tasks.values().zip(other.tasks.values());
        self.tasks.len() == other.tasks.len() && pairs.all(|(task, other)| Arc::ptr_eq(task, other))
    }

    /// Whether both certainly allow the same connections.
    pub fn has_rules_of(&self, other: &Self) -> bool {
        fn ruled(assigned: &Assigned) -> impl Iterator<Item = &Arc<ServiceOutline>> {
            assigned.services.values().filter(|service| policy::has_rules(&service.labels, &service.endpoint))
        }
        // Callers are chosen by their names and labels, so any service can matter to another's rule.
        let has_none = || ruled(self).chain(ruled(other)).next().is_none();
        self.policy == other.policy && (Arc::ptr_eq(&self.services, &other.services) || has_none())
    }

    /// Whether this follows `earlier`, and only says more about other nodes and their tasks. The desired state takes those from gossip.
    pub fn changes_only_roster_of(&self, earlier: &Self) -> bool {
        let Self {
            epoch,
            generation,
            node,
            tasks: _,
            networks,
            services,
            secrets: _,
            configs: _,
            digests: _,
            roster: _,
            policy,
        } = self;
        (1..*generation).contains(&earlier.generation)
            && (epoch, node, networks) == (&earlier.epoch, &earlier.node, &earlier.networks)
            && *policy == earlier.policy
            && Arc::ptr_eq(services, &earlier.services)
            && self.has_tasks_of(earlier)
    }

    /// Empty if this node has none.
    pub fn zone(&self) -> &str {
        self.node
            .as_ref()
            .and_then(|node| node.spec.labels.get(proto::model::ZONE_LABEL))
            .map_or("", String::as_str)
    }

    /// This node's addresses on `ingress`.
    pub fn ingress_addrs(&self) -> Vec<IpAddr> {
        self.node.as_ref().map(|node| node.ingress_addrs.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::World;

    #[test]
    fn assignments_need_a_pass_unless_only_their_roster_is_new() {
        let before = Assigned { generation: 7, ..World::new().assigned };
        let next = || Assigned { generation: 8, roster: Some(Roster::default()), ..before.clone() };
        assert!(next().changes_only_roster_of(&before));
        assert!(
            !next().changes_only_roster_of(&Assigned { generation: 0, ..before.clone() }),
            "the first ones"
        );
        for other in [
            Assigned { epoch: before.epoch + 1, ..next() },
            Assigned { node: None, ..next() },
            Assigned { networks: BTreeMap::new(), ..next() },
            Assigned { services: Arc::default(), ..next() },
        ] {
            assert!(!other.changes_only_roster_of(&before));
        }
    }
}
