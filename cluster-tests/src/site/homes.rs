//! The site `homes`. The first host is public; the others go to two homes in turn, so the second and the third have the same
//! private address, and the second and the fourth share a LAN.
//!
//! Nothing but replies gets from one home to a host of the other. For the tests' client, a router has a further public address
//! for each host, at which it passes all ports on except the swarm's own.

use std::net::Ipv4Addr;

use anyhow::{Context, Result};

use super::wiring::FORWARDING;
use crate::lan::{Lan, Namespace, Port};

const HOMES: usize = 2;

#[derive(Debug, Default)]
pub(crate) struct Homes {
    pub(super) routers: Vec<Namespace>,
    hosts: usize,
    /// How many addresses the provider has given to routers.
    leases: u8,
}

impl Homes {
    /// Gives a router a new public address, and lets it forget its translations.
    fn dial(&mut self, home: usize) -> Result<()> {
        self.leases += 1;
        let (addr, flags) =
            (Ipv4Addr::new(10, 77, 0, 200 + self.leases), if home == 1 { "fully-random" } else { "" });
        self.routers.get(home).context("no such home")?.shell(&format!(
            "ip addr flush label eth0:wan; ip addr add {addr}/32 dev eth0 label eth0:wan
             ip route replace 10.77.0.0/24 dev eth0
             nft 'flush chain ip home postrouting; add rule ip home postrouting oif eth0 snat to {addr} {flags}'
             conntrack -F"
        ))
    }
}

impl Lan {
    pub(super) fn plug_at_home(&self, ns: &Namespace) -> Result<Port> {
        let mut homes = self.equipment.homes.lock();
        homes.hosts += 1;
        let Some(index) = homes.hosts.checked_sub(2) else { return self.plug(ns) };
        let (home, private) = (index % HOMES, Ipv4Addr::new(192, 168, 1, u8::try_from(10 + index / HOMES)?));
        if home == homes.routers.len() {
            homes.routers.push(self.home_router(home)?);
            homes.dial(home)?;
        }
        let port = Port { advertised: private.into(), ..self.place()? };
        self.cable(&port.device, &format!("home{home}"), ns, "eth0")?;
        ns.shell(&format!(
            "ip addr add {private}/24 dev eth0; ip link set eth0 up; ip route add default via 192.168.1.1"
        ))?;
        homes.routers[home].shell(&format!(
            "ip addr add {public}/32 dev eth0
             nft 'add rule ip home prerouting iif eth0 ip daddr {public} th dport != {{ 2377, 4789, 7946, 51820 }} dnat to {private}'",
            public = port.v4
        ))?;
        Ok(port)
    }

    fn home_router(&self, home: usize) -> Result<Namespace> {
        let (router, bridge) = (Namespace::new("home")?, format!("home{home}"));
        self.ns().shell(&format!("ip link add {bridge} type bridge; ip link set {bridge} up"))?;
        self.cable(&format!("wan{home}"), "lan", &router, "eth0")?;
        self.cable(&format!("gateway{home}"), &bridge, &router, "inside")?;
        router.shell(&format!(
            "{FORWARDING}; ip link set eth0 up; ip addr add 192.168.1.1/24 dev inside; ip link set inside up
             nft 'table ip home {{
               chain prerouting {{ type nat hook prerouting priority -100; }}
               chain postrouting {{ type nat hook postrouting priority 100; }}
               chain input {{ type filter hook input priority 0; meta l4proto {{ tcp, udp }} drop; }}
             }}'
             sysctl -qw net.netfilter.nf_conntrack_tcp_be_liberal=1"
        ))?;
        Ok(router)
    }

    /// What a provider does to a home every night.
    pub fn reconnect_home(&self, home: usize) -> Result<()> {
        self.equipment.homes.lock().dial(home)
    }
}
