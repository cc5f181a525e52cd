//! The world beyond a swarm: the cluster's client with many addresses, to which all default routes lead.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::Result;

use crate::Cluster;

/// The last bytes of its addresses in each family.
pub const MACHINES: [u8; 7] = [10, 11, 20, 40, 70, 130, 200];
/// That of the name server.
pub const NAME_SERVER: u8 = 53;
/// It listens on these.
pub const PORTS: [u16; 4] = [443, 8000, 8001, 8002];

pub fn address(machine: u8, v4: bool) -> IpAddr {
    if v4 {
        Ipv4Addr::new(203, 0, 113, machine).into()
    } else {
        Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, machine.into()).into()
    }
}

/// One of many further addresses, for names that have a new one at each question.
pub fn pooled_address(number: u16, v4: bool) -> IpAddr {
    let [high, low] = number.to_be_bytes();
    if v4 {
        Ipv4Addr::new(198, 18, high, low).into()
    } else {
        Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, number).into()
    }
}

pub fn set_up(cluster: &Cluster) -> Result<()> {
    cluster.lan.route_all_to(&cluster.client, &cluster.client_port)?;
    // It has to notice packets with any source.
    let mut script = "sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0\n".to_owned();
    for machine in MACHINES.into_iter().chain([NAME_SERVER]) {
        script += &format!("ip addr add {} dev lo\n", address(machine, true));
        script += &format!("ip addr add {} dev lo nodad\n", address(machine, false));
    }
    script += &format!("ip route add local {}/16 dev lo\n", pooled_address(0, true));
    script += &format!("ip route add local {}/112 dev lo\n", pooled_address(0, false));
    cluster.client.shell(&script)
}
