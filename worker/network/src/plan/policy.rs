//! Policy routing: makes other programs' routing rules hold for containers as they do for the host's own programs.
//!
//! Such rules are written with the host's packets in mind, and go wrong for forwarded ones in three ways:
//!
//! * One that leads to a table with a default route also takes the packets *to* containers. Rules of ours before it send
//!   those to the main table.
//! * One for a source address misses the replies of a published port, which are routed while they still have the container's.
//!   Their connections get a mark for the address that the client has called, and the rule a copy for that mark. So do the
//!   connections from a bridge that has that address as its source.
//! * One for `iif lo` misses containers altogether. It gets a copy for their subnets.
//!
//! A host without such rules gets nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use ipnet::IpNet;
use kernel::{Family, IpFamily, Ns, NsObserved, Rule, observed::ForeignRule, step::MAIN_TABLE};

use super::{Obstacle, Planner, Unit, UnitKey, diff::Diff, rulesets};
use crate::desired::{DriverState, NodeDesired};

/// The preference of the kernel's own rule for the main table.
pub(super) const MAIN_PREF: u32 = 32766;

/// The upper half of a mark, in which the lower byte is an `n` and the other counts from `FIRST_MARK`. The mesh's marks, and those
/// that mwan3, Cilium and kube-proxy test, are in the lower half.
const MARK_MASK: u32 = 0xffff_0000;
const FIRST_MARK: u32 = 0x406e_0000;
const MARK_STEP: usize = 1 << 24;

pub(super) const RP_FILTER: &str = "net/ipv4/conf/*/rp_filter";
const SRC_VALID_MARK: &str = "net/ipv4/conf/*/src_valid_mark";

pub(super) fn sysctls() -> Vec<String> {
    [RP_FILTER, SRC_VALID_MARK].map(str::to_owned).into()
}

pub(super) fn plan(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Policy);
    let desired = p.desired;
    let Some(host) = p.observed.ns(&Ns::Host) else { return unit };
    let subnets = subnets(desired, host);
    let classes = if subnets.is_empty() { BTreeMap::new() } else { address_classes(host) };
    let mut rules = BTreeSet::new();
    for &subnet in &subnets {
        let family = IpFamily::of(subnet.addr());
        let first = rivals(host, family).filter_map(|rule| rule.pref.checked_sub(1)).min();
        rules.extend(first.map(|pref| Rule { to: Some(subnet), ..Rule::lookup(family, pref, MAIN_TABLE) }));
    }
    // Replies of tasks on other nodes come from the mesh's subnets.
    for subnet in
        subnets.into_iter().chain(desired.mesh.iter().flat_map(|mesh| mesh.subnets.iter().map(IpNet::trunc)))
    {
        let family = IpFamily::of(subnet.addr());
        let of_host =
            rivals(host, family).filter(|rule| rule.is_for_host_only).filter_map(|rule| rule.lookup);
        rules.extend(
            of_host.filter(|rule| rule.from.is_none()).map(|rule| Rule { from: Some(subnet), ..rule }),
        );
    }
    let mut marked = BTreeMap::new();
    for (mark, (originals, addrs)) in (FIRST_MARK..=u32::MAX).step_by(MARK_STEP).zip(classes) {
        rules.extend(originals.into_iter().map(|rule| Rule {
            from: None,
            fwmark: Some((mark, MARK_MASK)),
            ..rule
        }));
        marked.insert(mark, addrs);
    }

    let mut d = Diff { ns: &Ns::Host, seen: Some(host), steps: &mut unit.steps };
    d.rules(&rules, |rule| !rule.protected && !desired.names.is_mesh_table(rule.table));
    let table = &desired.names.policy_table;
    if marked.is_empty() {
        d.no_table(Family::Inet, table);
    } else {
        unit.known.tables.extend([d.table(
            &rulesets::policy(table, &marked, &chosen_sources(desired), desired.marks),
            Vec::new(),
            p.known,
            |_| true,
        )]);
    }
    // A strict check of a request's reverse path has to find the way that its replies take.
    if marked.values().flatten().any(IpAddr::is_ipv4) {
        for name in strict_interfaces(host).filter(|name| !matches!(*name, "all" | "default" | "lo")) {
            d.sysctl(SRC_VALID_MARK.replace('*', name), "1");
        }
    }
    unit
}

/// A rule that takes all packets to containers, and before which there is no room.
pub fn obstacle(desired: &NodeDesired, host: &NsObserved) -> Option<Obstacle> {
    let takes_all = |rule: &ForeignRule| rule.pref == 0 && !rule.is_narrow && rule.fwmark.is_none();
    let mut families = desired.routed_subnets().map(|subnet| IpFamily::of(subnet.addr()));
    families.find(|family| rivals(host, *family).any(takes_all)).map(Obstacle::RoutingRule)
}

/// The interfaces whose reverse path filter is strict. The higher of an interface's setting and that of `all` counts.
pub(super) fn strict_interfaces(host: &NsObserved) -> impl Iterator<Item = &str> {
    let of_all =
        host.of_interfaces(RP_FILTER).find(|(name, _)| *name == "all").map_or("0", |(_, value)| value);
    host.of_interfaces(RP_FILTER).filter(move |(_, value)| of_all.max(value) == "1").map(|(name, _)| name)
}

/// Those of our bridges. Rules have no room for a daemon's id, so each daemon keeps those of the others too.
fn subnets(desired: &NodeDesired, host: &NsObserved) -> BTreeSet<IpNet> {
    let of_others = host.links.values().filter(|link| link.is_others(&desired.names.daemon));
    let of_others =
        of_others.filter(|link| link.kind == kernel::LinkKind::Bridge).flat_map(|link| &link.addrs);
    desired.routed_subnets().chain(of_others.map(|addr| addr.subnet())).collect()
}

/// The subnets of bridges that have a source address of their own, with that.
fn chosen_sources(desired: &NodeDesired) -> BTreeMap<IpNet, IpAddr> {
    let mut sources = BTreeMap::new();
    for network in desired.networks.values() {
        let DriverState::Bridge(bridge) = &network.state else { continue };
        for source in bridge.sources.iter().flatten() {
            let of_family = network.gateways.iter().filter(|own| own.addr.is_ipv4() == source.is_ipv4());
            sources.extend(of_family.map(|own| (own.subnet(), *source)));
        }
    }
    sources
}

/// Rules that may keep a packet from the main table.
fn rivals(host: &NsObserved, family: IpFamily) -> impl Iterator<Item = &ForeignRule> {
    let diverts = |rule: &ForeignRule| rule.lookup.is_none_or(|rule| rule.table != MAIN_TABLE);
    host.foreign_rules
        .iter()
        .filter(move |rule| rule.family == family && rule.pref < MAIN_PREF && diverts(rule))
}

/// The host's addresses for which there are rules, grouped by those rules.
fn address_classes(host: &NsObserved) -> BTreeMap<Vec<Rule>, BTreeSet<IpAddr>> {
    let mut classes = BTreeMap::<_, BTreeSet<_>>::new();
    for addr in
        host.links.values().filter(|link| !link.is_rns()).flat_map(|link| &link.addrs).map(|own| own.addr)
    {
        let rules = host.foreign_rules.iter().filter_map(|rule| rule.lookup);
        let rules = Vec::from_iter(rules.filter(|rule| rule.from.is_some_and(|from| from.contains(&addr))));
        if !rules.is_empty() && !addr.is_loopback() {
            classes.entry(rules).or_default().insert(addr);
        }
    }
    classes
}
