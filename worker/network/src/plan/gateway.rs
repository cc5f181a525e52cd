//! The gateway bridge, which connects tasks to the host and the outside.
//!
//! Its ports are isolated from each other, and new flows to a task have to be translated (DNAT). So tasks cannot reach each
//! other through it, unless a user has configured that, and nobody on the LAN can reach a task directly.

use kernel::{
    Family, LinkKind, Ns, NsObserved, Step, alias,
    facts::{BridgeNetfilter, Ipv6},
};
use proto::model::{Mac, WorkloadId};

use super::{
    Layers, Obstacle, Planner, Unit, UnitKey,
    diff::{Diff, disable_ipv6},
    elements,
    names::Names,
    neighbours, rulesets,
};
use crate::desired::{BridgePort, InterfaceLink, LocalFacts, NodeDesired};

/// Prefix of the alias of a bridge port, before the workload's id.
pub(super) const ALIAS: &str = "gw/";

/// A workload's interface on the bridge.
pub(crate) fn link(workload: &WorkloadId, local: &LocalFacts) -> InterfaceLink {
    InterfaceLink::Veth(BridgePort {
        ns: Ns::Host,
        name: local.names.gateway_port(workload),
        object: format!("{ALIAS}{workload}"),
        bridge: local.names.gateway_bridge.clone(),
        isolated: Some(local.bridge_netfilter != BridgeNetfilter::On && !local.gateway_settings.icc),
    })
}

/// Sysctls of a bridge that connects containers to the outside. `localnet`: allow 127.0.0.1:PORT of the host to lead to
/// containers; nftables rules prevent the reverse. `ipv6`: it has an address of that family.
pub(super) fn wanted_sysctls(
    bridge: &str,
    localnet: bool,
    ipv6: bool,
) -> impl Iterator<Item = (String, &'static str)> {
    let of_bridge = [
        (format!("net/ipv4/conf/{bridge}/route_localnet"), if localnet { "1" } else { "0" }),
        (format!("net/ipv6/conf/{bridge}/accept_ra"), "0"),
        // Otherwise the bridge could not resolve neighbours while duplicate address detection for its link-local address
        // runs.
        (format!("net/ipv6/conf/{bridge}/accept_dad"), "0"),
    ];
    of_bridge.into_iter().chain(ipv6.then(|| (disable_ipv6(bridge), "0")))
}

pub(super) fn sysctls(desired: &NodeDesired) -> Vec<String> {
    wanted_sysctls(&desired.names.gateway_bridge, true, true)
        .map(|(key, _)| key)
        .chain(neighbours::sysctls())
        .collect()
}

pub(super) fn plan(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Gateway);
    let desired = p.desired;
    if !desired.has_gateway_bridge() {
        return unit;
    }
    let (names, bridge) = (&desired.names, desired.names.gateway_bridge.as_str());
    let ns = Ns::Host;
    let mut d = Diff { ns: &ns, seen: p.observed.ns(&ns), steps: &mut unit.steps };

    let seen = d.link(bridge);
    if let Some(link) = seen.filter(|l| l.kind != LinkKind::Bridge || l.owned_by(&names.daemon).is_none()) {
        unit.obstacle = Some(Obstacle::Link { name: bridge.into(), alias: link.alias.clone() });
        return unit;
    }
    let own = desired.gateway.host(desired.gateway_settings.own);
    let mtu = desired.gateway_settings.mtu.unwrap_or(desired.underlay.gateway_mtu());
    if seen.is_none_or(|l| l.mac != Mac::of_any(own.map(|a| a.addr))) {
        // Without a fixed address, a bridge uses the lowest MAC of its ports, which changes as they come and go.
        let mac = Mac::of_any(own.map(|a| a.addr));
        match (seen, mac) {
            (Some(_), Some(mac)) => d.steps.push(Step::SetMac { ns: ns.clone(), link: bridge.into(), mac }),
            _ => d.steps.push(Step::CreateBridge {
                ns: ns.clone(),
                name: bridge.into(),
                mac,
                mtu,
                alias: Some(alias(&names.daemon, "gwbridge")),
            }),
        }
    }
    d.mtu(bridge, seen, mtu);
    let ipv6 = desired.ipv6 == Ipv6::On;
    for (key, value) in wanted_sysctls(bridge, true, ipv6) {
        d.sysctl(key, value);
    }
    d.addrs(bridge, seen, &own.into_iter().filter(|own| own.addr.is_ipv4() || ipv6).collect());
    d.up(bridge, seen);
    let ruleset = rulesets::gateway(names, &desired.gateway, desired.gateway_settings);
    let ruleset = p.content.gateway_clients.value.added_to(ruleset);
    let ruleset = rulesets::before_dockerd(ruleset, desired.shares_ports);
    let known = d.table(&ruleset, table_layers(p), p.known, |_| true);
    neighbours::plan(&mut d);
    unit.known.tables.extend([known]);
    unit
}

/// Removes the gateway bridge.
pub(crate) fn removal(names: &Names, host: &NsObserved) -> Vec<Step> {
    let (mut steps, bridge) = (Vec::new(), &names.gateway_bridge);
    let mut d = Diff { ns: &Ns::Host, seen: Some(host), steps: &mut steps };
    if d.link(bridge).is_some_and(|link| link.owned_by(&names.daemon).is_some()) {
        d.steps.push(Step::DeleteLink { ns: Ns::Host, link: bridge.clone() });
    }
    d.no_table(Family::Inet, &names.gateway_table);
    steps
}

fn table_layers(p: &Planner<'_>) -> Layers {
    let (ports, clients) = (elements::host_ports(&p.desired.ports.gateway), &p.content.gateway_clients.value);
    vec![ports.into(), elements::shadowed(p.desired).into(), clients.elements.clone()]
}

/// Updates only the elements.
pub(super) fn update(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Gateway);
    let key = (Ns::Host, Family::Inet, p.desired.names.gateway_table.clone());
    p.known_update(&mut unit, key, table_layers(p));
    unit
}
