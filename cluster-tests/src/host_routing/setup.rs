//! What administrators and their programs do to a host's routing, and a seed's choice of it.

use std::fmt;

use crate::chaos::dice::Dice;

/// One change, in the commands that its program runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Change {
    pub name: &'static str,
    pub script: &'static str,
    /// Takes it back, if its program does that.
    pub undo: &'static str,
}

const fn change(name: &'static str, script: &'static str) -> Change {
    Change { name, script, undo: "" }
}

/// rn cannot follow this one, so `doctor` has to name it.
pub const RULE_FOR_PORTS: Change = change(
    "a rule for the replies of some ports",
    "ip route add default via 198.51.100.1 table 103
     ip rule add from 198.51.100.2 ipproto tcp sport 7000-8999 lookup 103 priority 310",
);

/// Each lets replies leave by the uplink that their request came by.
const SECOND_UPLINK: &[Change] = &[
    Change {
        name: "a rule for the second uplink's address, as by netplan",
        script: "ip route add default via 198.51.100.1 table 101; ip rule add from 198.51.100.2 lookup 101 priority 300
                 ip -6 route add default via 2001:db8:b::1 dev up1 table 101; ip -6 rule add from 2001:db8:b::2 lookup 101 priority 300",
        undo: "ip rule del from 198.51.100.2; ip -6 rule del from 2001:db8:b::2",
    },
    change(
        "rules for both uplinks' subnets, without priorities",
        "ip route add default via 192.0.2.1 table 100; ip route add 192.0.2.0/24 dev up0 table 100
         ip route add default via 198.51.100.1 table 101; ip route add 198.51.100.0/24 dev up1 table 101
         ip rule add from 192.0.2.0/24 lookup 100; ip rule add from 198.51.100.0/24 lookup 101
         ip -6 route add default via 2001:db8:b::1 dev up1 table 101; ip -6 rule add from 2001:db8:b::/64 lookup 101",
    ),
    change(
        "a rule for the host's own packets from the second uplink's address",
        "ip route add default via 198.51.100.1 table 10001; ip rule add from 198.51.100.2 iif lo lookup 10001 priority 10001",
    ),
    change(
        "marks on connections from the second uplink",
        "ip route add default via 198.51.100.1 table 2; ip rule add fwmark 0x2000/0x3000 lookup 2 priority 2002
         sysctl -qw net.ipv4.conf.up1.src_valid_mark=1
         nft 'add table ip wan; add chain ip wan pre { type filter hook prerouting priority mangle; }
              add rule ip wan pre iifname up1 ct state new ct mark set ct mark | 0x2000
              add rule ip wan pre ct mark & 0x3000 == 0x2000 meta mark set meta mark | 0x2000
              add chain ip wan out { type route hook output priority mangle; }
              add rule ip wan out ct mark & 0x3000 == 0x2000 meta mark set meta mark | 0x2000'",
    ),
    RULE_FOR_PORTS,
    change("a second default route", "ip route add default via 198.51.100.1 metric 200"),
];

/// The swarm's LAN, `eth0`, stays outside of each.
const VPN: &[Change] = &[
    Change {
        name: "a Tailscale exit node",
        script: "for ip in 'ip -4' 'ip -6'; do
                   $ip route add default dev tun0 table 52 via $([ \"$ip\" = 'ip -4' ] && echo 100.64.0.1 || echo fd7a::1)
                   $ip route add throw $($ip route show dev eth0 proto kernel | awk '!/^fe80/ { print $1 }') table 52
                   $ip rule add fwmark 0x80000/0xff0000 lookup main priority 5210
                   $ip rule add fwmark 0x80000/0xff0000 lookup default priority 5230
                   $ip rule add fwmark 0x80000/0xff0000 unreachable priority 5250
                   $ip rule add lookup 52 priority 5270
                 done",
        undo: "ip route flush table 52; ip -6 route flush table 52",
    },
    change(
        "a Tailscale subnet route that covers the bridges",
        "ip route add 172.16.0.0/12 via 100.64.0.1 table 52; ip route add 100.99.0.0/16 via 100.64.0.1 table 52
         ip rule add lookup 52 priority 5270",
    ),
    Change {
        name: "wg-quick with all addresses",
        script: "ip route add default via 100.64.0.1 table 51820; ip -6 route add default via fd7a::1 dev tun0 table 51820
                 for ip in 'ip -4' 'ip -6'; do
                   $ip rule add not fwmark 51820 table 51820; $ip rule add table main suppress_prefixlength 0
                 done
                 sysctl -qw net.ipv4.conf.all.src_valid_mark=1",
        undo: "for ip in 'ip -4' 'ip -6'; do $ip rule del table 51820; $ip rule del table main suppress_prefixlength 0; done",
    },
    change(
        "wg-quick, but not for replies from the public address",
        "ip route add default via 100.64.0.1 table 51820; ip rule add not fwmark 51820 table 51820
         ip rule add table main suppress_prefixlength 0; ip rule add from 192.0.2.2 table main
         sysctl -qw net.ipv4.conf.all.src_valid_mark=1",
    ),
    Change {
        name: "OpenVPN with redirect-gateway def1",
        script: "ip route add 0.0.0.0/1 via 100.64.0.1; ip route add 128.0.0.0/1 via 100.64.0.1",
        undo: "ip route del 0.0.0.0/1; ip route del 128.0.0.0/1",
    },
    change(
        "a table for the host's own packets",
        "ip route add 100.99.0.0/16 via 100.64.0.1 table 220; ip rule add iif lo lookup 220 priority 220",
    ),
];

const REVERSE_PATH: &[Change] = &[
    change("a strict filter by all", "sysctl -qw net.ipv4.conf.all.rp_filter=1"),
    change("a loose filter by all", "sysctl -qw net.ipv4.conf.all.rp_filter=2"),
    change(
        "a strict filter on each device, as in RHEL",
        "for name in default eth0 up0 up1 tun0 virbr0; do sysctl -qw net.ipv4.conf.$name.rp_filter=1; done",
    ),
];

const GUESTS: &[Change] = &[
    Change {
        name: "forwarding and NAT for guests, as by libvirt",
        script: "sysctl -qw net.ipv4.ip_forward=1
                 nft 'add table ip guests; add chain ip guests out { type nat hook postrouting priority srcnat; }
                      add rule ip guests out ip saddr 192.168.122.0/24 ip daddr != 192.168.122.0/24 masquerade'",
        undo: "sysctl -qw net.ipv4.ip_forward=0",
    },
    change("a router, which still listens to its own", "sysctl -qew net.ipv6.conf.default.accept_ra=2 net.ipv6.conf.ra0.accept_ra=2
         sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1"),
    change("forwarding on two devices", "sysctl -qw net.ipv4.conf.up0.forwarding=1 net.ipv4.conf.virbr0.forwarding=1"),
];

/// As a DHCP client or a VPN writes them, when the containers may run already.
const NAME_SERVERS: &[Change] = &[
    change(
        "a name server and a search domain",
        "printf 'nameserver 192.0.2.1\\nsearch corp.example\\n' >$RESOLV_CONF",
    ),
    Change {
        name: "the name server of a VPN",
        script: "printf 'search vpn.example\\nnameserver 100.64.0.1\\n' >$RESOLV_CONF",
        undo: "echo nameserver 198.51.100.1 >$RESOLV_CONF",
    },
];

/// The world sends it advertisements as soon as it exists.
const ADVERTISED: &[Change] = &[change(
    "an interface that gets router advertisements",
    "ip link add ra0 type veth peer name ra0 netns $OUTSIDE
     sysctl -qw net.ipv6.conf.ra0.accept_dad=0; ip address add 2001:db8:c::2/64 dev ra0 nodad; ip link set ra0 up
     nsenter --net=$OUTSIDE sh -ec 'ip link set ra0 up; ip address add 2001:db8:c::1/64 dev ra0 nodad'",
)];

/// Where the routing mesh has its task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Swarm {
    None,
    TaskHere,
    TaskOnAnotherNode,
}

pub struct Setup {
    pub swarm: Swarm,
    pub before_start: Vec<Change>,
    /// The host is judged after each.
    pub while_running: Vec<Change>,
}

impl Setup {
    pub fn new(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let swarm = dice.choose(&[Swarm::None, Swarm::None, Swarm::TaskHere, Swarm::TaskOnAnotherNode]);
        let mut setup = Self { swarm, before_start: Vec::new(), while_running: Vec::new() };
        let mut kinds = vec![SECOND_UPLINK, VPN, REVERSE_PATH, GUESTS, NAME_SERVERS, ADVERTISED];
        let mut undone = Vec::new();
        while !kinds.is_empty() {
            let kind = kinds.swap_remove(dice.below(kinds.len()));
            let chosen = dice.choose(kind);
            match dice.below(3) {
                0 => continue,
                1 => setup.before_start.push(chosen),
                _ => setup.while_running.push(chosen),
            }
            if !chosen.undo.is_empty() && dice.one_in(2) {
                undone.push(change("the end of one of those", chosen.undo));
            }
        }
        setup.while_running.extend(undone);
        setup
    }

    pub fn has(&self, change: &Change) -> bool {
        self.before_start.contains(change) || self.while_running.contains(change)
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |changes: &[Change]| Vec::from_iter(changes.iter().map(|change| change.name)).join("; ");
        let Self { swarm, before_start, while_running } = self;
        write!(
            f,
            "swarm: {swarm:?}\nbefore the start: {}\nthen: {}",
            names(before_start),
            names(while_running)
        )
    }
}
