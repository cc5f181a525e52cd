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
    sync::Arc,
    time::{Duration, Instant},
};

use gossip::PeerView;
use kernel::{Family, Ns};

use super::{Layers, Planner, TableKey, Unit, UnitKey, diff::Diff, elements, known, rulesets};
use crate::desired::{NodeDesired, vxlan_sources};

/// How long a former member's address is still accepted, for packets that it sent before it left or moved.
pub const LINGER: Duration = Duration::from_secs(60);

/// Addresses that members have had recently, and since when each is gone.
#[derive(Debug, Default)]
pub struct RecentMembers(BTreeMap<IpAddr, Option<Instant>>);

impl RecentMembers {
    /// Processes a new view, and returns the addresses of members and of those that were members less than [`LINGER`] ago.
    pub fn after(&mut self, view: &PeerView, now: Instant) -> BTreeSet<IpAddr> {
        self.0.values_mut().for_each(|left| _ = left.get_or_insert(now));
        self.0.extend(view.nodes.values().flat_map(|node| vxlan_sources(node)).map(|addr| (addr, None)));
        self.0.retain(|_, left| left.is_none_or(|left| now.duration_since(left) < LINGER));
        self.0.keys().copied().collect()
    }
}

fn key(desired: &NodeDesired) -> TableKey {
    (Ns::Host, Family::Inet, desired.names.vxlan_table.clone())
}

fn layers(desired: &NodeDesired, senders: &BTreeSet<IpAddr>) -> Layers {
    known::layers([Arc::new(elements::members(senders)), Arc::new(elements::bridges_of_containers(desired))])
}

pub(super) fn plan(p: &mut Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Underlay);
    let desired = p.desired;
    let (ns, family, table) = key(desired);
    let mut d = Diff { ns: &ns, seen: p.observed.ns(&ns), steps: &mut unit.steps };
    match &desired.senders {
        Some(senders) => {
            let ruleset = rulesets::underlay(&desired.names, desired.underlay.port);
            let layers = layers(desired, senders);
            unit.known.tables.extend([d.allow_list(&ruleset, layers, p.known, &mut p.cache)]);
        }
        None if desired.settled => d.no_table(family, &table),
        None => {}
    }
    unit
}

/// Updates only the members and bridges.
pub(super) fn update(p: &mut Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Underlay);
    if let Some(senders) = &p.desired.senders {
        p.known_update(&mut unit, key(p.desired), layers(p.desired, senders));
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
        let (mut world, mut recent, start) = (World::new(), RecentMembers::default(), Instant::now());
        let addr = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(recent.after(&world.view, start).len(), 3);
        // One node changes its address, another is removed.
        world.node("b", "fd77::2", &["10.0.0.2"]);
        world.view.nodes.remove("c");
        let at = |secs| start + Duration::from_secs(secs);
        let soon = recent.after(&world.view, at(59));
        assert!(soon.contains(&addr("fd77::2")) && soon.contains(&addr("10.77.0.2")), "{soon:?}");
        assert_eq!(recent.after(&world.view, at(119)), [addr("10.77.0.1"), addr("fd77::2")].into());
    }
}
