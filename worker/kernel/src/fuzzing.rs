//! Entry points for fuzzing the parsers of netlink messages and of iptables' rules, shared by the fuzz targets and a short test.

use super::{
    Changes, conntrack, esp, forwarding, link,
    netlink::wire::{attrs, messages},
    nft, routing, wireguard,
};

/// A datagram from a netlink socket.
pub fn netlink(bytes: &[u8]) {
    let mut changes = Changes::NONE;
    changes.read(bytes, 1, &mut Default::default());
    for m in messages(bytes) {
        let _ = link::read(m);
        let _ = routing::read_own_addr(m);
        let _ = routing::read_any_route(m, |index| Some(index.to_string()));
        let _ = routing::read_rule(m);
        let _ = forwarding::read(m);
        let _ = super::sockets::read(proto::model::Protocol::Tcp, m.payload);
        conntrack::read_any(m.payload);
        esp::read_any(&m);
        wireguard::netlink::read(m.payload);
        nft::read_any(m.payload);
        let _ = (super::counters::rule(m.payload), super::counters::ports(m.payload));
        let _ = super::counters::flows(m.payload);
        super::packet_trace::Sightings::default().read("", m.payload);
        for (_, value) in attrs(m.payload, 4) {
            attrs(value, 0).for_each(drop);
        }
    }
}

/// What `iptables-save` prints.
pub fn iptables(bytes: &[u8]) {
    let _ = super::iptables::table(&String::from_utf8_lossy(bytes));
}

/// What `nft --version` prints.
pub fn nft_version(bytes: &[u8]) {
    nft::legacy::is_legacy(&String::from_utf8_lossy(bytes));
}

/// Reads any bytes as an answer of `wireguard-go`.
pub fn wireguard_go(bytes: &[u8]) {
    wireguard::userspace::read(&String::from_utf8_lossy(bytes));
}

/// Reads any bytes as a frame of ARP or of neighbour discovery, and as a packet from a raw socket.
pub fn neighbour_frame(bytes: &[u8]) {
    let _ = super::neighbour_discovery::read(bytes);
    let _ = super::shared_port::read(bytes, ([192, 0, 2, 1], 0).into());
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use rtnetlink::{
        LinkBridgePort, LinkVxlan, RouteMessageBuilder,
        packet_route::RouteNetlinkMessage::{NewLink, NewRoute},
    };

    use super::*;
    use crate::netlink::wire::Message;

    #[test]
    fn parsers_survive_damaged_messages() {
        let addr = Ipv4Addr::new(10, 0, 0, 0);
        let link = LinkVxlan::new("eth0", 4096).mtu(1500).port(4789).local(addr);
        let port = LinkBridgePort::new(2).hairpin(true).cost(1);
        let route = RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(addr, 24).output_interface(2);
        let seeds = [NewLink(link.build()), NewLink(port.build()), NewRoute(route.build())];
        smoke::smoke(seeds.map(|seed| Message::route(seed, 0).finish(1).to_vec()), 5000, netlink);
        let saved = ":FORWARD DROP [0:0]\n-A FORWARD -m comment --comment \"rn:a\" -j X\n-A X -j DROP\n";
        smoke::smoke([saved.as_bytes().to_vec()], 1000, iptables);
        smoke::smoke([b"nftables v1.0.2 (Lester Gooch)".to_vec()], 1000, nft_version);
    }
}
