//! Converts services, tasks, nodes and ports to elements of nftables sets and maps.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use ipnet::IpNet;
use kernel::{Element, ElementChange, IpFamily, Part, Value, Verdict};
use proto::model::{Port, Protocol, ServiceId, Vni};

use super::{
    Layer, balance,
    rulesets::{MOST_SLOTS, chain, slots_for},
};
use crate::{
    desired::{DnsPorts, Mesh, MeshPeer, NodeDesired},
    services::NetworkTable,
};

mod ports;

pub use ports::{host_ports, mesh_port};

/// Elements by the name of their set or map.
pub type Elements = BTreeMap<String, BTreeSet<Element>>;

/// The changes from `old` to `new`.
pub fn changes(old: &Elements, new: &Elements) -> Vec<ElementChange> {
    let none = BTreeSet::new();
    let sets: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let change = |set: &String| {
        let (old, new) = (old.get(set).unwrap_or(&none), new.get(set).unwrap_or(&none));
        ElementChange {
            set: set.clone(),
            del: old.difference(new).cloned().collect(),
            add: new.difference(old).cloned().collect(),
        }
    };
    sets.into_iter().map(change).filter(|c| !c.del.is_empty() || !c.add.is_empty()).collect()
}

/// Maps that are looked up after a verdict map has been.
const SLOT_SETS: [&str; 6] =
    ["backend4", "backend6", "range_backend4", "range_backend6", "address_backend4", "address_backend6"];

/// Separates the changes that have to follow in a second transaction.
///
/// Each lookup sees the tables as they are at that moment. A packet may be sent to the chain for three slots just before a
/// transaction, and look up the third slot just after it. If that slot were gone, the packet would not be translated. So
/// slots are deleted after the verdicts that lead to them.
pub fn split_off_late(changes: &mut Vec<ElementChange>) -> Vec<ElementChange> {
    let late = |change: &mut ElementChange| {
        let replaced = replaced(change);
        let del = change.del.extract_if(.., |e| !replaced.contains(&e.key)).collect();
        ElementChange { set: change.set.clone(), del, add: Vec::new() }
    };
    let slots = changes.iter_mut().filter(|c| SLOT_SETS.contains(&c.set.as_str()));
    let late: Vec<_> = slots.map(late).filter(|c| !c.del.is_empty()).collect();
    changes.retain(|c| !c.del.is_empty() || !c.add.is_empty());
    late
}

/// Keys of elements that are deleted because others replace them: elements with a new value, and ranges that overlap with a
/// new one, because both cannot exist together.
pub fn replaced(change: &ElementChange) -> BTreeSet<Vec<Part>> {
    let mut replaced: BTreeSet<Vec<Part>> = change.add.iter().map(|e| e.key.clone()).collect();
    if ["range", "shadowed"].iter().any(|kind| change.set.starts_with(kind)) {
        let old: BTreeSet<&[Part]> = change.del.iter().map(|e| e.key.as_slice()).collect();
        let new: Vec<&Vec<Part>> =
            change.add.iter().map(|e| &e.key).filter(|key| !old.contains(key.as_slice())).collect();
        let meets = |key: &[Part]| new.iter().any(|new| new.iter().zip(key).all(|(a, b)| a.overlaps(b)));
        replaced.extend(old.iter().filter(|key| meets(key)).map(|key| key.to_vec()));
    }
    replaced
}

fn put(elements: &mut Elements, set: &str, element: Element) {
    match elements.get_mut(set) {
        Some(set) => _ = set.insert(element),
        None => _ = elements.insert(set.to_owned(), BTreeSet::from([element])),
    }
}

/// The name of a set for the address family.
fn of_family(v4: bool, four: &'static str, six: &'static str) -> &'static str {
    if v4 { four } else { six }
}

/// The virtual IPs of one service. `earlier` has the slots that its backends keep.
pub fn service(network: &NetworkTable, id: &ServiceId, earlier: &Layer) -> Elements {
    let mut out = Elements::new();
    for vip in network.services.all.get(id).into_iter().flat_map(|service| &service.vips) {
        let v4 = vip.is_ipv4();
        put(&mut out, of_family(v4, "vip4", "vip6"), Element::key([Part::from(*vip)]));
        let backends = network.backend_addrs(id, *vip);
        let Some(slots) = slots_for(backends.len()) else { continue };
        // A jump, so that packets without a backend return and are refused.
        let to = Verdict::Jump(chain(v4, slots));
        put(&mut out, of_family(v4, "service4", "service6"), Element::verdict([Part::from(*vip)], to));
        let backends = backends.into_iter().map(|addr| vec![Part::from(addr)]).collect();
        let key = |slot| vec![Part::from(*vip), Part::U32(slot)];
        put_slots(&mut out, of_family(v4, "backend4", "backend6"), key, backends, Some(earlier));
    }
    out
}

/// Gives each backend a slot, from the first on. One that has a slot in `earlier` keeps it; without that they are taken in order.
fn put_slots(
    out: &mut Elements,
    set: &str,
    key: impl Fn(u32) -> Vec<Part>,
    backends: Vec<Vec<Part>>,
    earlier: Option<&Layer>,
) {
    let keys: Vec<Vec<Part>> = (0..MOST_SLOTS).take(backends.len()).map(key).collect();
    let mut backends: Vec<Value> = backends.into_iter().take(keys.len()).map(Value::Data).collect();
    if let Some(earlier) = earlier {
        backends = balance::keeping_slots(backends, keys.iter().map(|key| earlier.value(set, key)));
    }
    let elements = keys.into_iter().zip(backends).map(|(key, backend)| Element { key, value: Some(backend) });
    out.entry(set.to_owned()).or_default().extend(elements);
}

/// Whether a known caller may open connections to a task: it is accepted or refused. Others are dropped, so that they try again, by
/// The resolver's ports in a sandbox.
pub fn resolver(ports: Option<DnsPorts>) -> Elements {
    let mut out = Elements::new();
    if let Some(DnsPorts { udp, tcp }) = ports {
        for (protocol, port) in [(Protocol::Udp, udp), (Protocol::Tcp, tcp)] {
            let protocol = Part::Proto(protocol.number());
            put(&mut out, "dns", Element::map([protocol.clone()], [Part::Port(port)]));
            put(&mut out, "dns_answers", Element::key([protocol, Part::Port(port)]));
        }
    }
    out
}

fn port_key((protocol, port): (Protocol, Port)) -> [Part; 2] {
    [Part::Proto(protocol.number()), Part::Port(port)]
}

/// The local bridges, what may pass them, and ports that are reachable without translation.
pub fn bridges(desired: &NodeDesired) -> Elements {
    let mut out = Elements::new();
    for bridge in desired.bridges() {
        let device = || Part::IfName(bridge.device.clone());
        put(&mut out, "bridges", Element::key([device()]));
        put(&mut out, "itself", Element::key([device(), device()]));
        // The kernel reports no input device for a frame that was translated while still on the bridge.
        if bridge.frames_are_filtered {
            put(&mut out, "itself", Element::key([Part::IfName(String::new()), device()]));
        }
        if bridge.icc {
            put(&mut out, "within", Element::key([device(), device()]));
        }
        if bridge.internal {
            put(&mut out, "internal", Element::key([device()]));
        }
        for (n, v4) in [true, false].into_iter().enumerate() {
            if bridge.masquerade[n] && !bridge.internal && desired.bridge_settings.filters(v4) {
                put(&mut out, of_family(v4, "masquerade4", "masquerade6"), Element::key([device()]));
                if let Some(source) = bridge.sources[n] {
                    put(
                        &mut out,
                        of_family(v4, "source4", "source6"),
                        Element::map([device()], [Part::from(source)]),
                    );
                }
            }
            if bridge.routed[n] {
                put(&mut out, of_family(v4, "icmp4", "icmp6"), Element::key([device()]));
            }
            if bridge.open[n] && !bridge.internal {
                put(&mut out, of_family(v4, "open4", "open6"), Element::key([device()]));
            }
        }
    }
    for (addr, protocol, port) in &desired.ports.routed {
        let [protocol, port] = port_key((*protocol, *port));
        let element = Element::key([Part::from(*addr), protocol, port]);
        put(&mut out, of_family(addr.is_ipv4(), "routed4", "routed6"), element);
    }
    for (interface, addr, protocol, port) in &desired.ports.trusted {
        let [protocol, port] = port_key((*protocol, *port));
        let element = Element::key([Part::IfName(interface.clone()), Part::from(*addr), protocol, port]);
        put(&mut out, of_family(addr.is_ipv4(), "trusted4", "trusted6"), element);
    }
    for (from, to, protocol, port) in &desired.ports.linked {
        let [protocol, port] = port_key((*protocol, *port));
        let element = Element::key([Part::from(*from), Part::from(*to), protocol, port]);
        put(&mut out, of_family(to.is_ipv4(), "linked4", "linked6"), element);
    }
    out
}

/// Clients to which a workload cannot reply, each with the workload's address on the gateway bridge.
pub fn shadowed(desired: &NodeDesired) -> Elements {
    let mut out = Elements::new();
    for sandbox in desired.sandboxes.values() {
        for own in sandbox.gateway.iter().flat_map(|gateway| &gateway.addrs) {
            let v4 = own.addr.is_ipv4();
            for subnet in sandbox.shadowed.iter().filter(|subnet| subnet.addr().is_ipv4() == v4) {
                let key = [Part::range(subnet.network(), subnet.broadcast()), Part::just(own.addr)];
                put(&mut out, of_family(v4, "shadowed4", "shadowed6"), Element::key(key));
            }
        }
    }
    out
}

/// Local tasks, and the subnets that may hide clients.
pub fn mesh(desired: &NodeDesired, mesh: &Mesh) -> Elements {
    let mut out = Elements::new();
    // Sets with intervals have keys of several fields.
    let addresses = |subnet: IpNet| Part::range(subnet.network(), subnet.broadcast());
    for subnet in IpNet::aggregate(&desired.bridged_subnets().collect()) {
        put(&mut out, "shadowed4", Element::key([addresses(subnet), addresses(IpFamily::V4.all())]));
    }
    for (mesh_addr, gateway_addr) in &mesh.local_tasks {
        let set = of_family(mesh_addr.is_ipv4(), "task4", "task6");
        put(&mut out, set, Element::map([Part::from(*mesh_addr)], [Part::from(*gateway_addr)]));
    }
    out
}

/// The connections from a task's own node that come back to it through this one, and need source NAT.
pub fn hairpins(task: IpAddr, node: &MeshPeer) -> Elements {
    let mut out = Elements::new();
    for host in node.host_addrs.iter().filter(|host| host.is_ipv4() == task.is_ipv4()) {
        let key = [Part::from(*host), Part::from(task)];
        put(&mut out, of_family(task.is_ipv4(), "hairpin4", "hairpin6"), Element::key(key));
    }
    out
}

/// An address from which VXLAN is accepted.
pub fn member(addr: IpAddr) -> Elements {
    let mut out = Elements::new();
    put(&mut out, of_family(addr.is_ipv4(), "member4", "member6"), Element::key([Part::from(addr)]));
    out
}

/// The bridges from which no VXLAN is accepted. An administrator's bridge may itself carry this node's VXLAN.
pub fn bridges_of_containers(desired: &NodeDesired) -> Elements {
    let local = desired.bridges().map(|bridge| &bridge.device);
    let all = local.chain([&desired.names.gateway_bridge]);
    let bridges = all.filter(|device| desired.underlay.dev.as_ref() != Some(*device));
    let keys = bridges.map(|device| Element::key([Part::IfName(device.clone())])).collect();
    Elements::from([("bridges".to_owned(), keys)])
}

/// VNIs of encrypted overlays.
pub fn segments(segments: &BTreeSet<Vni>) -> Elements {
    let keys = segments.iter().map(|vni| Element::key([Part::Vni(*vni)])).collect();
    Elements::from([("segments".to_owned(), keys)])
}

/// The mark and the conntrack zone for a node's MAC.
pub fn mesh_peer(peer: &MeshPeer) -> Elements {
    let mut out = Elements::new();
    put(&mut out, "node_mark", Element::map([Part::Mac(peer.mac)], [Part::U32(peer.mark)]));
    put(&mut out, "node_zone", Element::map([Part::Mac(peer.mac)], [Part::U16(peer.zone)]));
    out
}

/// A node's MAC for its mark.
pub fn mesh_egress(peer: &MeshPeer) -> Elements {
    let mut out = Elements::new();
    put(&mut out, "node_mac", Element::map([Part::U32(peer.mark)], [Part::Mac(peer.mac)]));
    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use std::net::Ipv4Addr;

    use gossip::EndpointState;
    use proptest::prelude::*;

    use super::*;
    use crate::{
        fixture::{World, id},
        services::ServiceTable,
    };

    const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 1, 2));

    /// The elements of a service with these backends, after those `before`.
    fn table(backends: &BTreeSet<u8>, before: &Elements) -> Elements {
        let mut w = World::new();
        w.service("web", &["10.0.1.2"], 0, &[]);
        for host in backends {
            w.task("web", u64::from(*host), "b", u32::from(*host), EndpointState::Ready);
        }
        let table = ServiceTable::compute(&w.assigned, &w.view, &w.member.me);
        service(&table.networks["app"], &id("web"), &before.clone().into())
    }

    fn apply(elements: &mut Elements, changes: &[ElementChange]) {
        for change in changes {
            let set = elements.entry(change.set.clone()).or_default();
            set.retain(|e| !change.del.iter().any(|d| d.key == e.key));
            set.extend(change.add.iter().cloned());
        }
        elements.retain(|_, set| !set.is_empty());
    }

    /// For every slot at which a chain from `before` may end, the element that `after` has for it.
    fn lookups(before: &Elements, after: &Elements) -> Vec<Option<Element>> {
        let Some(service) = before.get("service4").and_then(BTreeSet::first) else { return Vec::new() };
        let Some(Value::Verdict(Verdict::Jump(chain))) = &service.value else { panic!("{service:?}") };
        let slots: u32 = chain.strip_prefix("four-").unwrap().parse().unwrap();
        let find = |slot| {
            let key = vec![Part::from(VIP), Part::U32(slot)];
            after.get("backend4").and_then(|set| set.iter().find(|e| e.key == key).cloned())
        };
        (0..*crate::plan::rulesets::moduli(slots).last().unwrap()).map(find).collect()
    }

    proptest! {
        #[test]
        fn a_verdict_from_before_a_transaction_leads_somewhere_after_it(
            old in proptest::collection::btree_set(any::<u8>(), 0..80),
            new in proptest::collection::btree_set(any::<u8>(), 0..80),
        ) {
            let (come, gone) = (new.difference(&old).count(), old.difference(&new).count());
            let old = table(&old, &Elements::new());
            let new = table(&new, &old);
            let slots = changes(&old, &new).into_iter().filter(|change| change.set == "backend4");
            prop_assert!(slots.map(|change| change.add.len()).sum::<usize>() <= come + gone);
            let mut first = changes(&old, &new);
            let late = split_off_late(&mut first);
            let mut states = vec![old];
            for transaction in [&first, &late] {
                let mut next = states.last().unwrap().clone();
                apply(&mut next, transaction);
                states.push(next);
            }
            prop_assert_eq!(states.last().unwrap(), &new);
            for pair in states.windows(2) {
                prop_assert!(lookups(&pair[0], &pair[1]).iter().all(Option::is_some));
            }
        }
    }
}
