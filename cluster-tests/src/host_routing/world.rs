//! A host with two uplinks, a VPN and a bridge for guests, and the machines at their other ends.
//!
//! | device | the host | the other end |
//! |---|---|---|
//! | `up0`, with the default routes | 192.0.2.2, 2001:db8:a::2 | `outside`, which also has the internet's addresses |
//! | `up1` | 198.51.100.2, 2001:db8:b::2 | `outside` |
//! | `tun0` | 100.64.0.2, fd7a::2 | `vpn`, which has the internet's addresses too, and 100.99.0.9 |
//! | `virbr0` | 192.168.122.1, fd12::1, fe80::1 | two guests, .2 and .3 |

use std::{
    net::{Ipv6Addr, SocketAddrV6},
    process::{Child, Stdio},
    sync::Arc,
};

use anyhow::Result;
use socket2::{Domain, Protocol, Socket, Type};
use tempfile::NamedTempFile;

use super::setup::Change;
use crate::{Namespace, host::binary};

/// Where a plain server listens on each machine.
pub const PLAIN_PORT: u16 = 7000;

const HOST: &str = "
    ip route del default; ip -6 route del default
    ip link add up0 type veth peer name up0 netns $OUTSIDE; ip link add up1 type veth peer name up1 netns $OUTSIDE
    ip link add tun0 type veth peer name tun0 netns $VPN
    ip link add virbr0 type bridge
    ip link add vnet0 master virbr0 up type veth peer name eth0 netns $GUEST
    ip link add vnet1 master virbr0 up type veth peer name eth0 netns $OTHER_GUEST
    give up0 192.0.2.2 2001:db8:a::2; give up1 198.51.100.2 2001:db8:b::2
    give tun0 100.64.0.2 fd7a::2; give virbr0 192.168.122.1 fd12::1; ip address add fe80::1/64 dev virbr0 nodad
    ip route add default via 192.0.2.1 metric 100; ip -6 route add default via 2001:db8:a::1 metric 2000";
/// As providers do, it drops what comes from an uplink with another's address.
const OUTSIDE: &str = "
    give up0 192.0.2.1 2001:db8:a::1; give up1 198.51.100.1 2001:db8:b::1
    ip address add 203.0.113.9 dev lo; ip address add 2001:db8:f::9 dev lo
    ip route add 192.168.122.0/24 via 192.0.2.2; ip route add fd12::/64 via 2001:db8:a::2
    nft 'add table inet provider; add chain inet provider in { type filter hook input priority 0; }
         add rule inet provider in meta l4proto != 6 accept
         add rule inet provider in fib saddr . iif oif missing drop'";
const VPN: &str = "
    give tun0 100.64.0.1 fd7a::1
    for address in 203.0.113.9 2001:db8:f::9 100.99.0.9; do ip address add $address dev lo; done
    ip route add 192.168.122.0/24 via 100.64.0.2";
const GUEST: &str = "
    ip link set eth0 addrgenmode none; ip address add fe80::$NUMBER/64 dev eth0 nodad
    give eth0 192.168.122.$NUMBER fd12::$NUMBER; ip route add default via 192.168.122.1; ip -6 route add default via fd12::1";
const PRELUDE: &str = "
    give() {
        sysctl -qw net.ipv6.conf.$1.accept_dad=0; ip link set $1 up
        ip address add $2/24 dev $1; ip address add $3/64 dev $1 nodad
    }
    ip link set lo up";

pub struct World {
    servers: Vec<Child>,
    /// The host's, which is empty at first.
    pub resolv_conf: NamedTempFile,
    pub host: Arc<Namespace>,
    pub outside: Namespace,
    pub vpn: Namespace,
    pub guest: Namespace,
    other_guest: Namespace,
}

impl World {
    pub fn around(host: Arc<Namespace>) -> Result<Self> {
        let mut world = Self {
            servers: Vec::new(),
            resolv_conf: NamedTempFile::new()?,
            host,
            outside: Namespace::new("outside")?,
            vpn: Namespace::new("vpn")?,
            guest: Namespace::new("guest")?,
            other_guest: Namespace::new("guest")?,
        };
        world.run(&world.host, HOST)?;
        world.run(&world.outside, &format!("sysctl -qw net.ipv6.conf.default.accept_dad=0\n{OUTSIDE}"))?;
        world.run(&world.vpn, VPN)?;
        world.run(&world.guest, &format!("NUMBER=2\n{GUEST}"))?;
        world.run(&world.other_guest, &format!("NUMBER=3\n{GUEST}"))?;
        for machine in [&*world.host, &world.outside, &world.vpn, &world.guest, &world.other_guest] {
            let mut server = machine.command(binary("rn-testd")?);
            world.servers.push(server.arg(PLAIN_PORT.to_string()).stdout(Stdio::null()).spawn()?);
        }
        Ok(world)
    }

    pub fn apply(&self, change: &Change) -> Result<()> {
        self.run(&self.host, change.script)
    }

    /// Tells the host that `outside` is a default router on `ra0`, if there is that link.
    pub fn advertise(&self) -> Result<()> {
        const ADVERTISEMENT: [u8; 16] = [134, 0, 0, 0, 64, 0, 0x07, 0x08, 0, 0, 0, 0, 0, 0, 0, 0];
        self.outside.enter(|| {
            let Ok(link) = nix::net::if_::if_nametoindex("ra0") else { return Ok(()) };
            let socket = Socket::new(Domain::IPV6, Type::from(libc::SOCK_RAW), Some(Protocol::ICMPV6))?;
            socket.set_multicast_hops_v6(255)?;
            let all_nodes = SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), 0, 0, link);
            socket.send_to(&ADVERTISEMENT, &all_nodes.into())?;
            Ok(())
        })?
    }

    fn run(&self, machine: &Namespace, script: &str) -> Result<()> {
        let machines = [
            ("OUTSIDE", &self.outside),
            ("VPN", &self.vpn),
            ("GUEST", &self.guest),
            ("OTHER_GUEST", &self.other_guest),
        ];
        let variables = machines.map(|(name, ns)| format!("{name}={}", ns.path().display())).join(" ");
        let resolv_conf = self.resolv_conf.path().display();
        machine.shell(&format!("{variables} RESOLV_CONF={resolv_conf}{PRELUDE}\n{script}"))
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for server in &mut self.servers {
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}
