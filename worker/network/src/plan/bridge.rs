//! Bridge networks of one machine: a Linux bridge each in the host's namespace, and one nftables table for all of them.
//!
//! Containers on the same bridge reach each other directly. All other traffic is routed by the host and filtered by the
//! table. A bridge exists as long as its network, with or without containers.

use kernel::{
    Family, LinkKind, Links, Ns, Step, alias,
    facts::{BridgeNetfilter, Ipv6},
};
use proto::{
    model::{GatewayMode, Mac, Network, NetworkDriver, SubnetAddr, WorkloadId},
    rules::network::V6_LEAST_MTU,
};

use super::{
    Layers, Obstacle, Planner, Unit, UnitKey,
    diff::{Diff, disable_ipv6},
    driver::{Driver, nothing},
    elements, gateway, rulesets,
};
use crate::desired::{
    Bridge, BridgePort, BridgeSettings, DesiredNetwork, DriverState, InterfaceLink, LocalFacts, NodeDesired,
};

pub(super) const DRIVER: Driver = Driver {
    network: |network, _, local, _| self::network(network, local),
    link,
    scope,
    plan,
    update: nothing,
};

/// Prefix of a bridge's alias, before its network's id.
pub(super) const DEVICE_ALIAS: &str = "br/";
/// Prefix of the alias of a bridge's port, before the workload's id.
pub(super) const PORT_ALIAS: &str = "port/";

/// Named like Docker's bridges, unless the user has chosen a name.
fn device(network: &Network) -> String {
    let chosen = match &network.spec.driver {
        NetworkDriver::Bridge(options) => options.device.clone(),
        _ => None,
    };
    chosen.unwrap_or_else(|| format!("br-{}", network.id.short()))
}

fn network(network: &Network, local: &LocalFacts) -> Option<DesiredNetwork> {
    let NetworkDriver::Bridge(options) = &network.spec.driver else { return None };
    let allocation = network.allocation.as_ref()?;
    let has_address = |addr: &SubnetAddr| {
        let v4 = addr.addr.is_ipv4();
        options.mode(v4) != GatewayMode::Isolated && !(v4 && options.inhibit_ipv4)
    };
    let gateways = allocation
        .subnets
        .iter()
        .map(|subnet| SubnetAddr { addr: subnet.gateway, prefix: subnet.subnet.prefix_len() })
        .filter(has_address)
        .collect::<Vec<_>>();
    let has_ipv6 = gateways.iter().any(|gateway| gateway.addr.is_ipv6());
    let is_isolated = options.modes.contains(&Some(GatewayMode::Isolated)) && !has_ipv6;
    let device = device(network);
    Some(DesiredNetwork {
        id: network.id.clone(),
        mtu: allocation.mtu,
        ns: Ns::Host,
        gateways,
        state: DriverState::Bridge(Bridge {
            existing: local.bridge_settings.existing.as_ref() == Some(&device),
            device,
            icc: options.icc.unwrap_or(true),
            internal: network.spec.internal,
            is_isolated,
            frames_are_filtered: local.bridge_netfilter == BridgeNetfilter::On,
            masquerade: [true, false].map(|v4| options.masquerades(v4)),
            sources: options.sources,
            has_trusted: !options.trusted.is_empty(),
            open: [true, false].map(|v4| options.mode(v4) == GatewayMode::NatUnprotected),
            routed: [true, false].map(|v4| options.mode(v4) == GatewayMode::Routed),
        }),
    })
}

/// If the machine's firewall sees bridged frames, a connection to a published port may be translated while still on the
/// bridge, and leave by the port at which it came in (see [`LocalFacts::bridge_netfilter`]).
fn link(network: &Network, workload: &WorkloadId, local: &LocalFacts) -> InterfaceLink {
    let icc = !matches!(&network.spec.driver, NetworkDriver::Bridge(options) if options.icc == Some(false));
    let filtered = local.bridge_netfilter == BridgeNetfilter::On && local.bridge_settings.filters(true);
    InterfaceLink::Veth(BridgePort {
        ns: Ns::Host,
        name: local.names.bridge_port(&network.id, workload),
        object: format!("{PORT_ALIAS}{workload}"),
        bridge: device(network),
        isolated: match icc {
            true => filtered.then_some(false),
            false => Some(!filtered),
        },
    })
}

fn wanted_sysctls(
    device: &str,
    settings: &BridgeSettings,
    ipv6: bool,
) -> impl Iterator<Item = (String, &'static str)> {
    gateway::wanted_sysctls(device, settings.filters(true), ipv6)
}

fn scope(network: &DesiredNetwork) -> (Links, Vec<String>) {
    match &network.state {
        DriverState::Bridge(Bridge { device, .. }) => {
            // The keys do not depend on the settings.
            let sysctls =
                wanted_sysctls(device, &BridgeSettings::default(), true).map(|(key, _)| key).collect();
            (Links::Named([device.clone()].into()), sysctls)
        }
        DriverState::Overlay { .. } | DriverState::Lan(_) => (Links::NONE, Vec::new()),
    }
}

fn plan<'a>(p: &Planner<'a>, network: &'a DesiredNetwork) -> Unit {
    let mut unit = Unit::new(UnitKey::Network(network.id.clone()));
    let DriverState::Bridge(Bridge { device, existing, is_isolated, .. }) = &network.state else {
        return unit;
    };
    let settings = &p.desired.bridge_settings;
    let (daemon, ns) = (&p.desired.names.daemon, Ns::Host);
    let object = format!("{DEVICE_ALIAS}{}", network.id);
    let mut d = Diff { ns: &ns, seen: p.observed.ns(&ns), steps: &mut unit.steps };

    let ipv6 = network.gateways.iter().any(|gateway| gateway.addr.is_ipv6());
    if ipv6 && p.desired.ipv6 == Ipv6::Absent {
        unit.obstacle = Some(Obstacle::NoIpv6);
        return unit;
    }
    let seen = d.link(device);
    if *existing {
        match seen {
            Some(link) if link.kind == LinkKind::Bridge => {
                for (key, value) in wanted_sysctls(device, settings, ipv6) {
                    d.sysctl(key, value);
                }
                d.up(device, seen);
            }
            _ => unit.obstacle = Some(Obstacle::NoBridge { name: device.clone() }),
        }
        return unit;
    }
    let is_ours =
        |l: &kernel::Link| l.kind == LinkKind::Bridge && l.owned_by(daemon) == Some(object.as_str());
    if let Some(other) = seen.filter(|l| !is_ours(l)) {
        unit.obstacle = Some(Obstacle::Link { name: device.clone(), alias: other.alias.clone() });
        return unit;
    }
    if seen.is_none() {
        d.steps.push(Step::CreateBridge {
            ns: ns.clone(),
            name: device.clone(),
            // Without a fixed address, a bridge uses the lowest MAC of its ports, which changes as they come and go.
            mac: Mac::of_any(network.gateways.iter().map(|g| g.addr)),
            mtu: network.mtu,
            alias: Some(alias(daemon, &object)),
        });
    }
    d.mtu(device, seen, network.mtu);
    // The kernel takes IPv6 from a link whose MTU is too small for it, with its sysctls.
    let exists = |key: &str| network.mtu >= V6_LEAST_MTU || !key.starts_with("net/ipv6/");
    let no_link_local = is_isolated.then(|| (disable_ipv6(device), "1"));
    for (key, value) in
        wanted_sysctls(device, settings, ipv6).chain(no_link_local).filter(|(key, _)| exists(key))
    {
        d.sysctl(key, value);
    }
    d.addrs(device, seen, &network.gateways.iter().copied().collect());
    d.up(device, seen);
    unit
}

fn layers(p: &Planner<'_>) -> Layers {
    let (ports, clients) = (elements::host_ports(&p.desired.ports.bridges), &p.content.bridge_clients.value);
    vec![elements::bridges(p.desired).into(), ports.into(), clients.elements.clone()]
}

/// Whether there are bridges, and rules for them are ours to make.
fn has_table(desired: &NodeDesired) -> bool {
    desired.bridges().next().is_some() && desired.bridge_settings.has_rules()
}

/// Whether a bridge needs the rules for links, trusted interfaces, pings from outside or chosen source addresses.
pub(super) fn has_exceptions(desired: &NodeDesired) -> bool {
    desired.bridges().any(|bridge| {
        !bridge.icc || bridge.has_trusted || bridge.sources != [None; 2] || bridge.routed != [false; 2]
    })
}

/// The table for all bridges; removed if there are none.
pub(super) fn plan_table(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Bridges);
    let (desired, ns) = (p.desired, Ns::Host);
    let mut d = Diff { ns: &ns, seen: p.observed.ns(&ns), steps: &mut unit.steps };
    if has_table(desired) {
        let ruleset = rulesets::bridges(&desired.names, &desired.bridge_settings, has_exceptions(desired));
        let ruleset = p.content.bridge_clients.value.added_to(ruleset);
        let ruleset = rulesets::before_dockerd(ruleset, desired.shares_ports);
        unit.known.tables.extend([d.table(&ruleset, layers(p), p.known, |_| true)]);
    } else if desired.settled {
        d.no_table(Family::Inet, &desired.names.bridge_table);
    }
    unit
}

/// Updates only the table's elements.
pub(super) fn update_table(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Bridges);
    if has_table(p.desired) {
        let key = (Ns::Host, Family::Inet, p.desired.names.bridge_table.clone());
        p.known_update(&mut unit, key, layers(p));
    }
    unit
}
