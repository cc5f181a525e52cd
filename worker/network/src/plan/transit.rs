//! Forwarding on a host that did not forward before. It is switched on for containers, and for nothing else.
//!
//! The kernel forwards with any value but 0. The daemon writes 2 and everybody else 1, so the setting itself tells who has asked
//! for it, also after a restart. While it is 2, a table drops what neither comes from a device of ours nor goes to one.

use kernel::{Element, Family, IpFamily, LinkKind, Ns, NsObserved, Part, Step, sysctl::FOR_CONTAINERS};

use super::{Planner, Unit, UnitKey, diff::Diff, elements::Elements, rulesets, vpn};
use crate::desired::NodeDesired;

/// Its key for each interface, by which IPv4 is forwarded that arrives there.
const OF_INTERFACES: &str = "net/ipv4/conf/*/forwarding";

const fn key(family: IpFamily) -> &'static str {
    match family {
        IpFamily::V4 => "net/ipv4/ip_forward",
        IpFamily::V6 => "net/ipv6/conf/all/forwarding",
    }
}

pub(super) fn sysctls() -> Vec<String> {
    [key(IpFamily::V4), key(IpFamily::V6), OF_INTERFACES].map(str::to_owned).into()
}

pub(super) fn plan(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Transit);
    let desired = p.desired;
    let Some(host) = p.observed.ns(&Ns::Host) else { return unit };
    let value = |family| host.sysctls.get(key(family)).map_or("0", String::as_str);
    let is_off = |family: &IpFamily| is_needed(desired, *family) && value(*family) == "0";
    let settings = &desired.bridge_settings;
    // An administrator who writes the rules also decides what else is forwarded.
    let may_filter = |family| settings.filters(family == IpFamily::V4) && !settings.forwards_all;
    let is_ours =
        |family: &IpFamily| may_filter(*family) && (is_off(family) || value(*family) == FOR_CONTAINERS);
    let closed = Vec::from_iter(IpFamily::BOTH.into_iter().filter(is_ours));

    let mut d = Diff { ns: &Ns::Host, seen: Some(host), steps: &mut unit.steps };
    let table = &desired.names.transit_table;
    if closed.is_empty() {
        d.no_table(Family::Inet, table);
    } else {
        let layers = vec![elements(desired, host).into()];
        unit.known.tables.extend([d.allow_list(&rulesets::transit(table, &closed), layers, p.known)]);
    }
    for family in IpFamily::BOTH.into_iter().filter(is_off) {
        if family == IpFamily::V6 {
            // The machine's own default route may come from a router advertisement.
            d.steps.push(Step::KeepRouterAdvertisements { ns: Ns::Host });
        }
        d.sysctl(key(family), if may_filter(family) { FOR_CONTAINERS } else { "1" });
        // That has overwritten the value of each interface.
        for name in routing_interfaces(host).filter(|_| family == IpFamily::V4) {
            d.steps.push(Step::SetSysctl {
                ns: Ns::Host,
                key: OF_INTERFACES.replace('*', name),
                value: "1".into(),
            });
        }
    }
    unit
}

fn is_needed(desired: &NodeDesired, family: IpFamily) -> bool {
    let has_bridges = desired.has_gateway_bridge() || desired.bridges().next().is_some();
    let has_family = family == IpFamily::V4 || desired.routed_subnets().any(|subnet| subnet.addr().is_ipv6());
    desired.bridge_settings.forwarding && has_bridges && has_family
}

/// Those on which somebody else has enabled forwarding.
fn routing_interfaces(host: &NsObserved) -> impl Iterator<Item = &str> {
    host.of_interfaces(OF_INTERFACES).filter(|(_, value)| *value == "1").map(|(name, _)| name)
}

fn elements(desired: &NodeDesired, host: &NsObserved) -> Elements {
    let device = |name: &str| Part::IfName(name.to_owned());
    let set = |names: Vec<&str>| names.into_iter().map(|name| Element::key([device(name)])).collect();
    let mut own = vec![desired.names.gateway_bridge.as_str(), &desired.names.mesh_device, vpn::LINK];
    own.extend(desired.bridges().map(|bridge| bridge.device.as_str()));
    let mut bridged = Vec::new();
    for (name, link) in host.links.iter().filter(|(_, link)| link.master.is_none()) {
        if link.is_others(&desired.names.daemon) {
            own.push(name);
        } else if link.kind == LinkKind::Bridge && !link.is_rns() {
            bridged.push(Element::key([device(name), device(name)]));
        }
    }
    Elements::from([
        ("own".to_owned(), set(own)),
        ("bridged".to_owned(), bridged.into_iter().collect()),
        ("routing".to_owned(), set(routing_interfaces(host).collect())),
    ])
}
