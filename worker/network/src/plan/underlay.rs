//! Restricts who may send VXLAN to this node.
//!
//! The kernel's VXLAN sockets accept frames from anybody who can reach the port and knows, or guesses, a VNI. So a table in
//! the host's namespace accepts only packets from other members' data-path addresses. Members are elements of a set, so
//! rules are not rewritten when they come and go, and a former member's address stays for [`LINGER`].
//!
//! Tasks and containers leave through our bridges with this node's address, which other members trust. So their packets to
//! any member's VXLAN port are dropped here, as are those to this node's own port, whatever their source address is.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::{Duration, Instant},
};

use gossip::{Nodes, PeerView};
use kernel::{Family, Ns};

use super::{Layers, Planner, TableKey, Unit, UnitKey, diff::Diff, elements, rulesets};
use crate::desired::{NodeDesired, vxlan_sources};

/// How long a former member's address is still accepted, for packets that it sent before it left or moved.
pub const LINGER: Duration = Duration::from_secs(60);

/// Addresses that members have given up recently.
#[derive(Debug, Default)]
pub struct FormerMembers {
    nodes: Nodes,
    left_at: BTreeMap<IpAddr, Instant>,
}

impl FormerMembers {
    /// Processes a new view, and returns the addresses that were given up less than [`LINGER`] ago.
    pub fn after(&mut self, view: &PeerView, now: Instant) -> BTreeSet<IpAddr> {
        for change in persistent::changes(&self.nodes, &view.nodes) {
            let stays =
                |addr: IpAddr| change.new.is_some_and(|node| vxlan_sources(node).any(|own| own == addr));
            let gone =
                change.old.into_iter().flat_map(|node| vxlan_sources(node)).filter(|addr| !stays(*addr));
            self.left_at.extend(gone.map(|addr| (addr, now)));
        }
        self.nodes = view.nodes.clone();
        self.left_at.retain(|_, left| now.duration_since(*left) < LINGER);
        self.left_at.keys().copied().collect()
    }
}

fn key(desired: &NodeDesired) -> TableKey {
    (Ns::Host, Family::Inet, desired.names.vxlan_table.clone())
}

fn layers(p: &Planner<'_>) -> Layers {
    vec![p.content.members.value.clone(), elements::bridges_of_containers(p.desired).into()]
}

pub(super) fn plan(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Underlay);
    let desired = p.desired;
    let (ns, family, table) = key(desired);
    let mut d = Diff { ns: &ns, seen: p.observed.ns(&ns), steps: &mut unit.steps };
    match &desired.senders {
        Some(_) => {
            let ruleset = rulesets::underlay(&desired.names, desired.underlay.port);
            unit.known.tables.extend([d.allow_list(&ruleset, layers(p), p.known)]);
        }
        None if desired.settled => d.no_table(family, &table),
        None => {}
    }
    unit
}

/// Updates only the members and bridges.
pub(super) fn update(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Underlay);
    if p.desired.senders.is_some() {
        p.known_update(&mut unit, key(p.desired), layers(p));
    }
    unit
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;
    use crate::fixture::World;

    #[test]
    fn an_address_that_goes_stays_for_a_while() {
        let (mut world, mut recent, start) = (World::new(), FormerMembers::default(), Instant::now());
        let addr = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(recent.after(&world.view, start).len(), 0);
        // One node changes its address, another is removed.
        world.node("b", "fd77::2", &["10.0.0.2"]);
        world.view.nodes.remove("c");
        let at = |secs| start + Duration::from_secs(secs);
        assert_eq!(recent.after(&world.view, at(1)), [addr("10.77.0.2"), addr("10.77.0.3")].into());
        assert_eq!(recent.after(&world.view, at(60)).len(), 2);
        assert_eq!(recent.after(&world.view, at(61)).len(), 0);
    }
}
