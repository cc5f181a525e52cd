//! The routing mesh: every node answers on a published port, and the task sees the client's own address.
//!
//! The path of a packet, if the client connects to node 1 and the task runs on node 2:
//!
//! 1. Node 1, `published_ports`: a new flow to a published port is marked and translated (DNAT): to the task's ingress
//!    address, or to its gateway bridge address if the task runs on node 1 itself.
//! 2. The mark selects our own routing table, in which the ingress subnet is on the mesh device, a VXLAN used at layer 3. A
//!    permanent neighbour entry maps each task to the MAC of its node.
//! 3. Node 2, `prerouting_raw`: flows from different nodes get different conntrack zones. `new_from_node`: the
//!    connection is marked with the number of the node that the frame's source MAC identifies. Then it is translated to the
//!    task's gateway bridge address. The source is still the client's address.
//! 4. The reply comes from the gateway bridge and gets the connection's mark, which selects our routing table with its
//!    default route. The egress hook of the mesh device writes the MAC of the node that the mark identifies.
//! 5. Node 1 undoes its DNAT, and the client gets an answer from the address that it has connected to.
//!
//! For TCP, the fast path (`fast_path`) usually takes the place of steps 3 and 4.
//!
//! Sources without a meaning on other nodes (127.0.0.1, gateway bridge addresses) are replaced by node 1's ingress address.
//! So are those that the task would take for its neighbours, by the gateway bridge's address (`Sandbox::shadowed`).
//! `::1` is not supported, because packets to it cannot leave the loopback device.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use ipnet::IpNet;
use kernel::{Family, IpFamily, Link, Ns, NsObserved, Route, Step, Table, alias};
use proto::model::{Mac, SubnetAddr};

use super::{
    DeviceKey, Forwarding, Layers, Obstacle, Planner, TableKey, Unit, UnitKey,
    diff::{Diff, disable_ipv6},
    egress_address, elements,
    known::Neighbour,
    mesh_replies, mesh_rules, policy, rulesets,
};
use crate::desired::{Mesh, NodeDesired};

/// Next hops of the mesh's default routes. They exist only as neighbour entries, and `mesh_replies` replaces their MAC.
pub(super) const NEXT_HOPS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(169, 254, 1, 1)), IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1))];
/// The mesh device's IPv4 address, without which the kernel's loose reverse path check would be a strict one. The node's
/// address on `ingress` is only a source for NAT: as a local address it would hide a machine that has the same, such as a
/// cloud's name server at 10.0.0.2.
const DEVICE_ADDR: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 0, 114));
pub(super) const NEXT_HOP_MAC: Mac = Mac([0x02, 0x42, 0, 0, 0, 0]);

/// Whether the mesh has this family. Below an MTU of 1280 the kernel removes IPv6 from its device.
pub(super) fn has(mesh: &Mesh, v4: bool) -> bool {
    mesh.addrs.iter().any(|addr| addr.is_ipv4() == v4)
}

fn next_hops(mesh: &Mesh) -> impl Iterator<Item = IpAddr> {
    NEXT_HOPS.into_iter().filter(|hop| has(mesh, hop.is_ipv4()))
}

fn wanted_sysctls(
    desired: &NodeDesired,
    checks_reverse_paths: bool,
) -> impl Iterator<Item = (String, &'static str)> {
    let dev = &desired.names.mesh_device;
    let v4 = [
        // The higher of this and the machine's setting counts, and 2 is the loose check.
        (format!("net/ipv4/conf/{dev}/rp_filter"), if checks_reverse_paths { "2" } else { "0" }),
        // If the machine filters reverse paths on all devices, ours are found by the packets' marks.
        (format!("net/ipv4/conf/{dev}/src_valid_mark"), "1"),
        (format!("net/ipv4/conf/{dev}/route_localnet"), "1"),
        // With routing rules, checking that a source is not one of this machine's costs a second route lookup per packet.
        (format!("net/ipv4/conf/{dev}/accept_local"), "1"),
    ];
    let v6 = desired.mesh.as_ref().is_none_or(|mesh| has(mesh, false));
    let v6 = [format!("net/ipv6/conf/{dev}/accept_ra"), disable_ipv6(dev)].into_iter().filter(move |_| v6);
    v4.into_iter().chain(v6.map(|key| (key, "0")))
}

pub(super) fn sysctls(desired: &NodeDesired) -> Vec<String> {
    wanted_sysctls(desired, false).map(|(key, _)| key).chain([policy::RP_FILTER.to_owned()]).collect()
}

/// Whether two states differ only in elements and forwarding entries.
pub(super) fn same_shape(old: &NodeDesired, new: &NodeDesired) -> bool {
    let same_bridges = old.bridged_subnets().eq(new.bridged_subnets());
    let (Some(old), Some(new)) = (&old.mesh, &new.mesh) else { return old.mesh == new.mesh };
    (&old.id, old.vni, old.mtu, old.mac, &old.addrs, &old.subnets)
        == (&new.id, new.vni, new.mtu, new.mac, &new.addrs, &new.subnets)
        && same_bridges
        && old.needs_ranges() == new.needs_ranges()
        && old.restricted() == new.restricted()
        && old.egress_addrs.is_empty() == new.egress_addrs.is_empty()
}

fn device_key(desired: &NodeDesired) -> DeviceKey {
    (Ns::Host, desired.names.mesh_device.clone())
}

pub(super) fn table_key(desired: &NodeDesired, family: Family) -> TableKey {
    (Ns::Host, family, desired.names.mesh_table.clone())
}

fn forwarding(p: &Planner<'_>, mesh: &Mesh) -> Forwarding {
    let mut forwarding = p.content.mesh.forwarding.clone();
    for hop in next_hops(mesh) {
        forwarding.neighbours.insert(hop, Neighbour::of_node(NEXT_HOP_MAC));
    }
    if let Some(destination) = mesh_replies::destination(p.desired) {
        forwarding.fdb.insert(NEXT_HOP_MAC, destination);
    }
    forwarding
}

fn egress_layers(p: &Planner<'_>) -> Layers {
    vec![p.content.mesh.egress.clone()]
}

/// The elements of the `inet` table.
fn layers(p: &Planner<'_>, mesh: &Mesh) -> Layers {
    let content = &p.content.mesh;
    let own = elements::mesh(p.desired, mesh).into();
    let (exits, clients) =
        (egress_address::elements(mesh).into(), p.content.mesh_clients.value.elements.clone());
    vec![
        own,
        content.peer_elements.clone(),
        content.hairpins.clone(),
        content.port_elements.clone(),
        exits,
        clients,
    ]
}

fn routes(desired: &NodeDesired, mesh: &Mesh) -> BTreeSet<Route> {
    let names = &desired.names;
    let on = |dst: IpNet, dev: &str| Route { table: names.mesh_routes, ..Route::on_link(dst, dev) };
    let ingress = mesh.subnets.iter().map(|net| on(*net, &names.mesh_device));
    // A marked flow may also lead to a task on this node.
    let here = desired.gateway.nets().into_iter().filter(|net| has(mesh, net.addr().is_ipv4()));
    let here = here.map(|net| on(net.trunc(), &names.gateway_bridge));
    let default = next_hops(mesh).map(|via| Route {
        via: Some(via),
        onlink: true,
        ..on(IpFamily::of(via).all(), &names.mesh_device)
    });
    let default: Vec<Route> = default.collect();
    let to_peers = default.iter().filter(|route| route.dst.addr().is_ipv4());
    let to_peers = to_peers.map(|route| Route { table: names.peer_routes, ..route.clone() });
    ingress.chain(here).chain(to_peers).chain(default.iter().cloned()).collect()
}

/// The machine's own routes to the subnets that our bridges hide.
fn client_routes(desired: &NodeDesired, seen: Option<&NsObserved>) -> BTreeSet<Route> {
    let table = desired.names.client_routes;
    let hidden = seen.into_iter().flat_map(|seen| &seen.hidden_routes);
    hidden.map(|route| Route { table, onlink: route.via.is_some(), ..route.clone() }).collect()
}

/// Gives the device its addresses. The new ones come first, since it would lose its routes and neighbours with its last.
fn addresses(d: &mut Diff<'_>, dev: &str, seen: Option<&Link>, mesh: &Mesh) {
    let addrs = mesh.addrs.iter().map(|addr| if addr.is_ipv4() { DEVICE_ADDR } else { *addr });
    let first = d.steps.len();
    d.addrs(dev, seen, &addrs.map(SubnetAddr::single).collect());
    d.steps[first..].sort_by_key(Step::removes);
}

pub(super) fn plan(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Mesh);
    let desired = p.desired;
    let names = &desired.names;
    let (ns, dev) = (Ns::Host, names.mesh_device.as_str());
    let mut d = Diff { ns: &ns, seen: p.observed.ns(&ns), steps: &mut unit.steps };
    let mut seen = d.link(dev);
    if let Some(link) = seen.filter(|l| l.owned_by(&names.daemon).is_none()) {
        // Another daemon's mesh device is only a problem if this node needs one.
        let obstacle = || Obstacle::Link { name: dev.into(), alias: link.alias.clone() };
        unit.obstacle = desired.mesh.as_ref().map(|_| obstacle());
        return unit;
    }

    let Some(mesh) = &desired.mesh else {
        if desired.settled {
            remove(&mut d, desired);
        }
        return unit;
    };

    let (vxlan, checks_reverse_paths) =
        (desired.underlay.vxlan(mesh.vni), mesh_rules::checks_reverse_paths(d.seen));
    if let Some(other) = seen.filter(|l| l.mac != Some(mesh.mac) || !d.keeps_vxlan(dev, l, &vxlan)) {
        tracing::debug!(?other, "replacing the mesh device, whose settings are wrong");
        d.steps.push(Step::DeleteLink { ns: ns.clone(), link: dev.into() });
        seen = None;
    }
    let fresh = seen.is_none();
    if fresh {
        d.steps.push(Step::CreateVxlan {
            ns: ns.clone(),
            name: dev.into(),
            socket: ns.clone(),
            vxlan,
            mac: Some(mesh.mac),
            mtu: mesh.mtu,
            alias: Some(alias(&names.daemon, mesh.id.as_str())),
        });
    }
    d.mtu(dev, seen, mesh.mtu);
    if fresh {
        // Its sysctls were deleted with the device.
        for (key, value) in wanted_sysctls(desired, checks_reverse_paths) {
            d.steps.push(Step::SetSysctl { ns: ns.clone(), key, value: value.into() });
        }
    } else {
        for (key, value) in wanted_sysctls(desired, checks_reverse_paths) {
            d.sysctl(key, value);
        }
    }
    addresses(&mut d, dev, seen, mesh);
    d.up(dev, seen);

    let wanted = forwarding(p, mesh);
    d.forwarding(dev, &Forwarding::of(seen), &wanted);
    unit.known.devices.insert(device_key(desired), wanted);

    let want = routes(desired, mesh);
    if fresh {
        // Routes were deleted with the device, whatever was observed.
        d.steps.extend(want.into_iter().map(|route| Step::AddRoute { ns: ns.clone(), route }));
    } else {
        d.routes(&want, |r| [names.mesh_routes, names.peer_routes].contains(&r.table));
    }
    d.rules(&mesh_rules::wanted(desired, mesh, d.seen), |r| names.is_mesh_table(r.table));

    let (inet, netdev) = (layers(p, mesh), egress_layers(p));
    // Deleting the device removes its hook, but not the rest of the table.
    let ruleset = mesh_replies::ruleset(desired);
    let is_whole = |t: &Table| !fresh && t.chains.contains(mesh_replies::base_chain(desired));
    let egress = d.table(&ruleset, netdev, p.known, is_whole);
    let ruleset =
        rulesets::mesh(names, &desired.gateway, mesh, desired.marks, &desired.underlay, checks_reverse_paths);
    let ruleset = p.content.mesh_clients.value.added_to(ruleset);
    let ruleset = mesh_replies::with_unmarking(ruleset, desired);
    let ruleset = rulesets::before_dockerd(ruleset, desired.shares_ports);
    let table = d.table(&ruleset, inet, p.known, |_| true);
    // Last, because they lead over the machine's own devices, which may go down at any moment.
    d.routes(&client_routes(desired, d.seen), |r| r.table == names.client_routes);
    unit.known.tables.extend([egress, table]);
    unit
}

fn remove(d: &mut Diff<'_>, desired: &NodeDesired) {
    let names = &desired.names;
    let Some(seen) = d.seen else { return };
    for family in [Family::Inet, Family::Netdev] {
        d.no_table(family, &names.mesh_table);
    }
    let rules = seen.rules.iter().filter(|r| names.is_mesh_table(r.table));
    d.steps.extend(rules.map(|rule| Step::DelRule { ns: Ns::Host, rule: *rule }));
    let routes = seen.routes.iter().filter(|r| names.is_mesh_table(r.table));
    d.steps.extend(routes.map(|route| Step::DelRoute { ns: Ns::Host, route: route.clone() }));
    if seen.links.contains_key(&names.mesh_device) {
        d.steps.push(Step::DeleteLink { ns: Ns::Host, link: names.mesh_device.clone() });
    }
}

/// Updates only published ports, and where nodes and tasks are.
pub(super) fn update(p: &Planner<'_>) -> Unit {
    let mut unit = Unit::new(UnitKey::Mesh);
    if let Some(mesh) = &p.desired.mesh {
        let key = device_key(p.desired);
        if let Some(known) = p.known.devices.get(&key) {
            let wanted = forwarding(p, mesh);
            let mut d = Diff { ns: &Ns::Host, seen: None, steps: &mut unit.steps };
            d.forwarding(&key.1, known, &wanted);
            unit.known.devices.insert(key, wanted);
        }
        // The way back to a new node comes first.
        p.known_update(&mut unit, table_key(p.desired, Family::Netdev), egress_layers(p));
        p.known_update(&mut unit, table_key(p.desired, Family::Inet), layers(p, mesh));
    }
    unit
}
