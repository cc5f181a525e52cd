//! How far this node has applied its assignments, for its heartbeats. Pure.

use std::{collections::BTreeMap, fmt, net::SocketAddr};

use gossip::PeerView;
use network::{
    assigned::{Assigned, Fence},
    error::{Fault, UnitFailure},
};
use proto::model::{ConditionCode, LocalVolumes};

use super::digest;

/// How far this node has applied its assignments.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last assignments that are completely in the kernel, and whose endpoints are all known.
    pub applied: Fence,
    /// Why the newest assignments are not applied yet; none if they are.
    pub lag: Option<Lag>,
    /// Problems that this node cannot solve by itself, for instance a port that another program holds.
    pub faults: Vec<Fault>,
    /// A warning that its disk is full, or nearly.
    pub disk: Option<String>,
    /// The conditions that follow from its own facts.
    pub diagnosed: BTreeMap<ConditionCode, String>,
    /// Gossip addresses that do not answer.
    pub silent_peers: Vec<SocketAddr>,
    /// The first probes of new nodes have not ended.
    pub is_probing: bool,
    /// The volumes whose data is on this node; none until they are listed.
    pub volumes: Option<LocalVolumes>,
}

/// Why the newest assignments are not applied yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lag {
    /// A part of the network could not be configured.
    Unit(UnitFailure),
    /// The endpoints of this network in the gossip view differ from those of the managers.
    Endpoints(String),
    /// The gossip view is older than the roster.
    Roster,
    /// The daemon has just started, and removes nothing from the kernel yet.
    WarmUp,
    /// No packet has shown yet whether they work.
    Probes,
}

impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unit(failure) => failure.fmt(f),
            Self::Endpoints(network) => {
                write!(f, "does not know all endpoints of network {network} yet")
            }
            Self::WarmUp => {
                f.write_str("has restarted, and is still comparing its network with the other nodes")
            }
            Self::Probes => f.write_str("is still probing the paths from other nodes"),
            Self::Roster => f.write_str("still counts a removed node as a member"),
        }
    }
}

impl Progress {
    /// A node that cannot configure its network does not count, because that may last for ever.
    pub(super) fn is_starting(&self) -> bool {
        self.applied == Fence::default() && !matches!(self.lag, Some(Lag::Unit(_)))
    }

    /// Whether it is worth a heartbeat of its own. That gossip is ahead of the roster is not: it is so after every change.
    pub(super) fn is_news_after(&self, told: &Self) -> bool {
        if matches!((&told.lag, &self.lag), (None, Some(Lag::Endpoints(_)))) {
            return *told != Self { lag: None, ..self.clone() };
        }
        self != told
    }

    /// The progress after a pass that has removed nothing, and so has applied no assignments completely.
    pub fn warming_up(self, failed: Option<UnitFailure>, faults: Vec<Fault>) -> Self {
        Self { lag: Some(failed.map_or(Lag::WarmUp, Lag::Unit)), faults, ..self }
    }

    /// The progress after a pass of the reconciler over these assignments and this view; `failed` could not be configured.
    pub fn after(
        self,
        assigned: &Assigned,
        view: &PeerView,
        failed: Option<UnitFailure>,
        faults: Vec<Fault>,
    ) -> Self {
        let unknown = || {
            let network = digest::mismatched(assigned, view)?;
            let name = assigned.networks.get(network).map_or(network.as_str(), |n| n.spec.name.as_str());
            Some(Lag::Endpoints(name.to_owned()))
        };
        let outdated = || {
            let removed = &assigned.roster.as_ref()?.removed;
            removed.iter().any(|node| view.nodes.contains_key(node)).then_some(Lag::Roster)
        };
        match failed.map(Lag::Unit).or_else(unknown).or_else(outdated) {
            None => Self { applied: assigned.fence(), lag: None, faults, ..self },
            lag @ Some(_) => Self { lag, faults, ..self },
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use network::{
        fixture::World,
        plan::{Obstacle, UnitKey},
        reconciler::{ConflictCause, PortConflict},
    };
    use proto::model::{NetworkId, Protocol, endpoint_digest};

    use super::*;

    #[test]
    fn start_ends_with_the_first_applied_assignments_or_a_failure() {
        let mut world = World::new();
        world.assigned.generation = 7;
        let warming_up = Progress::default().warming_up(None, Vec::new());
        assert!(warming_up.is_starting());
        let obstacle = Obstacle::Link { name: "rn_gwbridge".into(), alias: None };
        let failure = UnitFailure { key: UnitKey::Gateway, error: obstacle.into() };
        for failed in [None, Some(failure)] {
            let after = warming_up.clone().after(&world.assigned, &world.view, failed, Vec::new());
            assert!(!after.is_starting());
        }
    }

    #[test]
    fn applied_is_what_is_in_the_kernel_with_all_its_endpoints() {
        let mut world = World::new();
        let network: NetworkId = "app".parse().unwrap();
        let mut digest = endpoint_digest([]);
        world.assigned.generation = 7;
        let seventh = world.assigned.fence();
        let at = Progress::default().after(&world.assigned, &world.view, None, Vec::new());
        assert_eq!(at, Progress { applied: seventh, ..Progress::default() });

        world.assigned.generation = 8;
        let obstacle = Obstacle::Link { name: "rn_gwbridge".into(), alias: None };
        let failure = UnitFailure { key: UnitKey::Gateway, error: obstacle.into() };
        let at = at.after(&world.assigned, &world.view, Some(failure.clone()), Vec::new());
        assert_eq!(at, Progress { applied: seventh, lag: Some(Lag::Unit(failure)), ..Progress::default() });
        let told = at.lag.as_ref().map(ToString::to_string).unwrap_or_default();
        assert!(
            told.starts_with("gateway bridge: this host already has a network interface rn_gwbridge"),
            "{told}"
        );
        digest.add(&"missing".parse().unwrap());
        world.assigned.digests.insert(network, digest);
        let fault = Fault::Port(PortConflict {
            protocol: Protocol::Tcp,
            port: 80,
            wanted_by: "web".into(),
            cause: ConflictCause::InUse(None),
        });
        assert_eq!(fault.kind().to_string(), "port 80/tcp");
        let at = at.after(&world.assigned, &world.view, None, vec![fault.clone()]);
        assert_eq!(at.faults, [fault]);
        assert!(at.applied == seventh && at.lag == Some(Lag::Endpoints("app".into())), "{at:?}");
    }
}
