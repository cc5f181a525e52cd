//! The overlay driver. Each overlay has a namespace of its own with a bridge and a VXLAN device.
//!
//! The host's firewall and bridge-netfilter never see its frames, and its subnets may overlap with the host's. Where each
//! address is comes from the gossip view; the device does not learn or flood.
//!
//! Frames of an ESP-encrypted overlay are marked as they enter its VXLAN device, from before it is up. By that mark the
//! host's namespace encrypts them (`plan/encryption.rs`), even while somebody flushes the host's firewall. For WireGuard,
//! the device's UDP socket is in the tunnel's namespace (`plan/tunnel.rs`).

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use kernel::{LinkKind, Links, Ns, Step, Table, Vxlan, alias, features::EgressHook};
use proto::model::{Mac, Network, NetworkDriver, OverlayEncryption, Subnet, SubnetAddr, WorkloadId};

use super::{
    DeviceKey, Forwarding, Layers, Planner, Unit, UnitKey,
    diff::{Diff, disable_ipv6},
    driver::Driver,
    rulesets,
};
use crate::{
    desired::{BridgePort, DesiredNetwork, DriverState, InterfaceLink, LocalFacts, Peers, Sandbox, Swarm},
    services::ServiceTable,
};

pub(super) const DRIVER: Driver = Driver { network, link, scope, plan, update };

/// The bridge in the overlay's namespace.
pub(super) const BRIDGE: &str = "br0";
/// The VXLAN device in the overlay's namespace.
pub(super) const DEVICE: &str = "vxlan0";

/// br_netfilter is disabled in an overlay's namespace: there is nothing to filter, and it costs 5 % of the throughput. In
/// new namespaces it is enabled.
const UNFILTERED: [&str; 3] = ["arptables", "ip6tables", "iptables"];

fn unfiltered() -> impl Iterator<Item = String> {
    UNFILTERED.into_iter().map(|name| format!("net/bridge/bridge-nf-call-{name}"))
}

/// Duplicate address detection for the bridge's link-local address, without which it cannot resolve neighbours.
const DETECTION: &str = "net/ipv6/conf/br0/accept_dad";

fn scope(_: &DesiredNetwork) -> (Links, Vec<String>) {
    (Links::All, unfiltered().chain([DETECTION.to_owned(), disable_ipv6(BRIDGE)]).collect())
}

/// Outside a swarm there are no peers, so the network waits. In one, the caller adds them.
fn network(
    network: &Network,
    swarm: Option<Swarm<'_>>,
    local: &LocalFacts,
    table: &ServiceTable,
) -> Option<DesiredNetwork> {
    let allocation = swarm.and(network.allocation.as_ref())?;
    let gateway = |s: &Subnet| SubnetAddr { addr: s.gateway, prefix: s.subnet.prefix_len() };
    let answered = table.networks.get(&network.id).map(|table| Arc::clone(&table.services.answered));
    let answered = answered.unwrap_or_default();
    Some(DesiredNetwork {
        id: network.id.clone(),
        mtu: allocation.mtu,
        ns: Ns::Path(local.network_netns(&network.id)),
        gateways: allocation.subnets.iter().map(gateway).filter(|own| network.carries(own.addr)).collect(),
        state: DriverState::Overlay {
            vni: allocation.vni,
            peers: Peers::new(),
            answered,
            encryption: encryption(network),
        },
    })
}

/// The encryption of a network. If there is any, frames never leave the node in the clear.
pub(crate) fn encryption(network: &Network) -> Option<OverlayEncryption> {
    match &network.spec.driver {
        NetworkDriver::Overlay(options) => options.encryption,
        _ => None,
    }
}

fn device_key(network: &DesiredNetwork) -> DeviceKey {
    (network.ns.clone(), DEVICE.to_owned())
}

fn forwarding(p: &Planner<'_>, network: &DesiredNetwork) -> Forwarding {
    p.content.overlays.get(&network.id).map(|made| made.value.clone()).unwrap_or_default()
}

/// Updates where endpoints are, and which virtual IPs the bridge answers.
fn update(p: &Planner<'_>, network: &DesiredNetwork) -> Option<Unit> {
    let key = device_key(network);
    let (known, wanted) = (p.known.devices.get(&key)?, forwarding(p, network));
    if *known == wanted {
        return None;
    }
    let mut unit = Unit::new(UnitKey::Network(network.id.clone()));
    let addr = |addr: &IpAddr| (network.ns.clone(), BRIDGE.to_owned(), SubnetAddr::single(*addr));
    if known.answered != wanted.answered {
        unit.steps.extend(
            known.answered.difference(&wanted.answered).map(addr).map(|(ns, link, addr)| Step::DelAddr {
                ns,
                link,
                addr,
            }),
        );
        unit.steps.extend(
            wanted.answered.difference(&known.answered).map(addr).map(|(ns, link, addr)| Step::AddAddr {
                ns,
                link,
                addr,
            }),
        );
    }
    let mut d = Diff { ns: &network.ns, seen: None, steps: &mut unit.steps };
    d.forwarding(DEVICE, known, &wanted);
    unit.known.devices.insert(key, wanted);
    Some(unit)
}

/// Whether an address of the bridge is a virtual IP.
pub(super) fn is_virtual(addr: &SubnetAddr) -> bool {
    *addr == SubnetAddr::single(addr.addr)
}

fn link(network: &Network, workload: &WorkloadId, local: &LocalFacts) -> InterfaceLink {
    InterfaceLink::Veth(BridgePort {
        ns: Ns::Path(local.network_netns(&network.id)),
        name: local.names.overlay_port(workload),
        object: workload.to_string(),
        bridge: BRIDGE.into(),
        isolated: None,
    })
}

fn plan<'a>(p: &Planner<'a>, network: &'a DesiredNetwork) -> Unit {
    let mut unit = Unit::new(UnitKey::Network(network.id.clone()));
    let DriverState::Overlay { vni, answered, encryption, .. } = &network.state else { return unit };
    let desired = p.desired;
    // No device before encryption is ready, or its first frames would leave in the clear.
    let plain = Vxlan { proxy: true, ..desired.underlay.vxlan(*vni) };
    let (after, socket, vxlan) = match encryption {
        None => (None, Ns::Host, plain),
        // A checksum covers the outer addresses, and NAT cannot correct one that is encrypted. ESP has a better one.
        Some(OverlayEncryption::Esp) => {
            let local = desired.underlay.local;
            (Some(UnitKey::ClearText), Ns::Host, Vxlan { local, checksums: local.is_ipv6(), ..plain })
        }
        Some(OverlayEncryption::Wireguard) => {
            let Some(tunnel) = &desired.tunnel else { return unit };
            (
                Some(UnitKey::Tunnel),
                tunnel.ns.clone(),
                Vxlan { local: super::tunnel::addr_of(desired.underlay.addr), ..plain },
            )
        }
    };
    unit.after = after;
    let ns = network.ns.clone();
    let object = Some(alias(&desired.names.daemon, network.id.as_str()));
    let seen = p.observed.ns(&ns);
    let mut d = Diff { ns: &ns, seen, steps: &mut unit.steps };
    d.netns(&p.observed.stale);
    let begins_filtered = |key: &String| match seen {
        None => desired.bridge_netfilter,
        Some(seen) => seen.sysctls.contains_key(key),
    };
    for key in unfiltered().filter(begins_filtered) {
        d.sysctl(key, "0");
    }

    let mut bridge = d.link(BRIDGE);
    if bridge.is_some_and(|l| l.kind != LinkKind::Bridge) {
        d.steps.push(Step::DeleteLink { ns: ns.clone(), link: BRIDGE.into() });
        bridge = None;
    }
    let mac = Mac::of_any(network.gateways.iter().map(|g| g.addr));
    if let Some(mac) = mac.filter(|mac| bridge.is_some_and(|l| l.mac != Some(*mac))) {
        d.steps.push(Step::SetMac { ns: ns.clone(), link: BRIDGE.into(), mac });
    }
    if bridge.is_none() {
        d.steps.push(Step::CreateBridge {
            ns: ns.clone(),
            name: BRIDGE.into(),
            mac,
            mtu: network.mtu,
            alias: object.clone(),
        });
    }
    d.mtu(BRIDGE, bridge, network.mtu);
    if network.gateways.iter().any(|g| g.addr.is_ipv6()) {
        d.sysctl(DETECTION, "0");
        d.sysctl(disable_ipv6(BRIDGE), "0");
    }
    let answered = answered.iter().copied().map(SubnetAddr::single);
    d.addrs(BRIDGE, bridge, &network.gateways.iter().copied().chain(answered).collect());
    d.up(BRIDGE, bridge);

    // An earlier version's device has checksums, which are no reason to interrupt its traffic unless they do harm.
    let crosses_nat = desired.encryption.as_ref().is_some_and(|encryption| encryption.crosses_nat);
    let earlier = Vxlan { checksums: vxlan.checksums || !crosses_nat, ..vxlan.clone() };
    let mut device = d.link(DEVICE);
    if device.is_some_and(|l| !d.keeps_vxlan(DEVICE, l, &vxlan) && !d.keeps_vxlan(DEVICE, l, &earlier)) {
        d.steps.push(Step::DeleteLink { ns: ns.clone(), link: DEVICE.into() });
        device = None;
    }
    if device.is_none() {
        d.steps.push(Step::CreateVxlan {
            ns: ns.clone(),
            name: DEVICE.into(),
            socket,
            vxlan,
            mac: None,
            mtu: network.mtu,
            alias: object,
        });
    }
    if *encryption == Some(OverlayEncryption::Esp) {
        let mark = desired.names.esp;
        match desired.egress_hook {
            EgressHook::Present => {
                // Deleting the device removes its hook, but not the rest of the table.
                let whole = |t: &Table| device.is_some() && t.chains.contains("egress");
                d.table(&rulesets::marking(DEVICE, mark), Layers::new(), p.known, whole)
            }
            EgressHook::Absent => {
                d.table(&rulesets::marking_on_bridge(DEVICE, mark), Layers::new(), p.known, |_| true)
            }
        };
    }
    d.mtu(DEVICE, device, network.mtu);
    d.master(DEVICE, device, BRIDGE);
    d.up(DEVICE, device);

    let wanted = forwarding(p, network);
    d.forwarding(DEVICE, &Forwarding::of(device), &wanted);
    unit.known.devices.insert(device_key(network), wanted);

    // Ports of workloads that no longer exist.
    if desired.settled {
        let on = |s: &&Sandbox| s.networks().any(|n| *n == network.id);
        let ports: BTreeSet<String> =
            desired.sandboxes.values().filter(on).map(|s| desired.names.overlay_port(&s.workload)).collect();
        let links = d.seen.iter().flat_map(|s| &s.links);
        let gone = links.filter(|(name, l)| l.kind == LinkKind::Veth && !ports.contains(*name));
        let steps: Vec<Step> =
            gone.map(|(name, _)| Step::DeleteLink { ns: ns.clone(), link: name.clone() }).collect();
        d.steps.extend(steps);
    }
    unit
}
