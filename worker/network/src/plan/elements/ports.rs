//! Published ports, of workloads on this machine and of the routing mesh.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use kernel::{Element, Part, Verdict};
use proto::model::{Port, Protocol};

use super::{Elements, of_family, port_key, put, put_slots};
use crate::{
    desired::{HostPort, MeshBackend, MeshPort, MeshTargets, PortTargets},
    plan::{
        Layer, balance,
        rulesets::{chain, client_chain, range_chain, slots_for},
    },
    services::{PortRange, published::runs},
};

/// Matches one address, or all of a family.
fn addresses(on: Option<IpAddr>, v4: bool) -> Part {
    match on.filter(|addr| !addr.is_unspecified()) {
        Some(addr) => Part::just(addr),
        None if v4 => Part::range(IpAddr::from(Ipv4Addr::UNSPECIFIED), IpAddr::from(Ipv4Addr::BROADCAST)),
        None => Part::range(IpAddr::from(Ipv6Addr::UNSPECIFIED), IpAddr::from(Ipv6Addr::from(u128::MAX))),
    }
}

/// The key of a port in an interval map.
fn range_key(on: Option<IpAddr>, v4: bool, ports: PortRange) -> Vec<Part> {
    let numbers = Part::range(Part::Port(ports.first), Part::Port(ports.last));
    vec![addresses(on, v4), Part::just(Part::Proto(ports.protocol.number())), numbers]
}

/// A published port, and the address and port that it leads to.
type Published = (Port, (IpAddr, Port));

/// Host-mode ports, published at one address or at all.
pub fn host_ports(ports: &PortTargets) -> Elements {
    let mut out = Elements::new();
    for v4 in [true, false] {
        let mut places: BTreeMap<(Protocol, Option<IpAddr>), Vec<Published>> = BTreeMap::new();
        for (HostPort { protocol, port, addr }, to) in ports {
            // Two workloads cannot have the same port; if they did, the first would win.
            let target = to.iter().find(|(a, _)| a.is_ipv4() == v4);
            if let Some(target) = target.filter(|_| addr.is_none_or(|a| a.is_ipv4() == v4)) {
                let on = addr.filter(|a| !a.is_unspecified());
                places.entry((*protocol, on)).or_default().push((*port, *target));
            }
        }
        for ((protocol, on), mut ports) in places {
            ports.sort_by_key(|(port, _)| *port);
            // Both ports lead to the same port numbers of one workload.
            let alike = |(port, (addr, at)): &Published, (next_port, (next_addr, next_at)): &Published| {
                port == at && next_port == next_at && addr == next_addr
            };
            for (first, last, (addr, at)) in runs(&ports, alike) {
                let data = [Part::from(*addr), Part::Port(*at)];
                let key = port_key((protocol, first));
                match on {
                    _ if first != last => {
                        let key = range_key(on, v4, PortRange { protocol, first, last });
                        put(
                            &mut out,
                            of_family(v4, "range4", "range6"),
                            Element::map(key, [Part::from(*addr)]),
                        );
                    }
                    None => put(&mut out, of_family(v4, "host4", "host6"), Element::map(key, data)),
                    Some(on) => {
                        let [protocol, port] = key;
                        let element = Element::map([Part::from(on), protocol, port], data);
                        put(&mut out, of_family(v4, "address4", "address6"), element);
                    }
                }
            }
        }
    }
    out
}

/// A mesh port: its balancing chain, and the backend of each slot. `earlier` has the slots that backends keep.
pub fn mesh_port(port: &MeshPort, to: &MeshTargets, earlier: &Layer) -> Elements {
    let mut out = Elements::new();
    // With affinity, all nodes have to agree on each slot. With weights, a backend has many.
    let earlier = (!to.client_affinity && to.shares.len() == 1).then_some(earlier);
    for v4 in [true, false].into_iter().filter(|v4| port.1.is_none_or(|a| a.is_ipv4() == *v4)) {
        if to.needs_ranges(port) {
            ranged(port, to, v4, earlier, &mut out);
        } else {
            plain(port.0, to, v4, earlier, &mut out);
        }
    }
    out
}

fn addrs_and_ports(backends: &[&MeshBackend]) -> Vec<Vec<Part>> {
    backends.iter().map(|to| vec![Part::from(to.addr), Part::Port(to.port)]).collect()
}

/// A single port, published at all addresses.
fn plain(port: PortRange, to: &MeshTargets, v4: bool, earlier: Option<&Layer>, out: &mut Elements) {
    let key = port_key((port.protocol, port.first));
    let backends = balance::slots(to, v4);
    let Some(slots) = slots_for(backends.len()) else {
        // Reserved on this node but without a backend: refused at once.
        put(out, of_family(v4, "no_backend4", "no_backend6"), Element::key(key));
        return;
    };
    put(out, of_family(v4, "port4", "port6"), Element::verdict(key.clone(), Verdict::Goto(chain(v4, slots))));
    let slot_key = |slot| [key.as_slice(), &[Part::U32(slot)]].concat();
    put_slots(out, of_family(v4, "backend4", "backend6"), slot_key, addrs_and_ports(&backends), earlier);
}

/// A range, a port at one address, or a port with client affinity.
fn ranged((ports, on): &MeshPort, to: &MeshTargets, v4: bool, earlier: Option<&Layer>, out: &mut Elements) {
    let key = range_key(*on, v4, *ports);
    let backends = balance::slots(to, v4);
    let Some(slots) = slots_for(backends.len()) else {
        put(out, of_family(v4, "range_none4", "range_none6"), Element::key(key));
        return;
    };
    let chain = if to.client_affinity { client_chain(v4, slots) } else { range_chain(v4, slots) };
    put(out, of_family(v4, "range4", "range6"), Element::verdict(key.clone(), Verdict::Goto(chain)));
    if !ports.is_one() {
        let slot_key = |slot| [key.as_slice(), &[Part::just(Part::U32(slot))]].concat();
        let addrs = backends.iter().map(|to| vec![Part::from(to.addr)]).collect();
        return put_slots(out, of_family(v4, "range_backend4", "range_backend6"), slot_key, addrs, earlier);
    }
    let on = on.filter(|addr| !addr.is_unspecified()).map(Part::from);
    let set = match on {
        Some(_) => of_family(v4, "address_backend4", "address_backend6"),
        None => of_family(v4, "backend4", "backend6"),
    };
    let port = port_key((ports.protocol, ports.first));
    let slot_key = |slot| on.iter().chain(&port).cloned().chain([Part::U32(slot)]).collect();
    put_slots(out, set, slot_key, addrs_and_ports(&backends), earlier);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// The elements in nft's syntax, with their sets.
    fn shown(elements: &Elements) -> Vec<String> {
        let all = elements.iter().flat_map(|(set, list)| list.iter().map(move |e| format!("{set} {e}")));
        all.collect()
    }

    fn to(ports: impl Iterator<Item = Port>, addr: &str) -> PortTargets {
        let key = |port| HostPort { protocol: Protocol::Tcp, port, addr: None };
        ports.map(|port| (key(port), vec![(addr.parse().unwrap(), port)])).collect()
    }

    #[test]
    fn a_long_range_of_the_machine_is_one_element() {
        assert_eq!(
            shown(&host_ports(&to(7000..=7999, "172.17.0.2"))),
            ["range4 0.0.0.0-255.255.255.255 . tcp . 7000-7999 : 172.17.0.2"]
        );
        assert_eq!(shown(&host_ports(&to(80..=82, "fd17::2"))).len(), 3);
        let mut two = to(7000..7020, "172.17.0.2");
        two.extend(to(7020..7040, "172.17.0.3"));
        assert_eq!(shown(&host_ports(&two)).len(), 2);
    }

    #[test]
    fn ports_of_the_mesh_take_the_cheapest_way() {
        let backend = MeshBackend { replica_key: 1, addr: [10, 0, 0, 11].into(), port: 80 };
        let to = MeshTargets { shares: vec![(0, vec![backend])], client_affinity: false };
        let one = |port| PortRange::one(Protocol::Tcp, port);
        let range = PortRange { protocol: Protocol::Udp, first: 7000, last: 7999 };
        let on = Some([10, 77, 0, 1].into());
        let ports = [(one(80), None), (one(81), on), (range, None)];
        let mut elements: Vec<String> =
            ports.iter().flat_map(|port| shown(&mesh_port(port, &to, &Layer::default()))).collect();
        elements.sort();
        assert_eq!(
            elements,
            [
                "address_backend4 10.77.0.1 . tcp . 81 . 0 : 10.0.0.11 . 80",
                "backend4 tcp . 80 . 0 : 10.0.0.11 . 80",
                "no_backend6 tcp . 80",
                "port4 tcp . 80 : goto four-1",
                "range4 0.0.0.0-255.255.255.255 . udp . 7000-7999 : goto four-range-1",
                "range4 10.77.0.1 . tcp . 81 : goto four-range-1",
                "range_backend4 0.0.0.0-255.255.255.255 . udp . 7000-7999 . 0 : 10.0.0.11",
                "range_none6 ::-ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff . udp . 7000-7999",
            ]
        );
    }

    #[test]
    fn client_affinity_keeps_its_slots_out_of_interval_maps() {
        let backend = MeshBackend { replica_key: 1, addr: [10, 0, 0, 11].into(), port: 80 };
        let to = MeshTargets { shares: vec![(0, vec![backend])], client_affinity: true };
        for on in [None, Some([0, 0, 0, 0].into()), Some([10, 77, 0, 1].into())] {
            let elements =
                shown(&mesh_port(&(PortRange::one(Protocol::Tcp, 80), on), &to, &Layer::default()));
            let with_intervals = elements.iter().filter(|element| element.starts_with("range")).count();
            assert!(elements.len() > 1024 && with_intervals <= 2, "{on:?}: {with_intervals}");
        }
    }
}
