//! Builds a site: connects hosts and clients to the switch, with whatever the site has in between.

use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::Result;
use parking_lot::Mutex;
use skip::Need;

use super::{Site, vpn::Tunnel};
use crate::lan::{Lan, Namespace, Port};

/// A router's setting.
pub(super) const FORWARDING: &str = "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1";
/// The bridge of a site's second segment.
const SECOND: &str = "second";
/// The router of [`Site::Vpc`], on the clients' segment.
const CLIENTS_ROUTER: (Ipv4Addr, Ipv6Addr) =
    (Ipv4Addr::new(10, 0, 1, 1), Ipv6Addr::new(0xfd77, 1, 0, 0, 0, 0, 0, 0xfe));

/// What a site has beside its switch.
#[derive(Debug, Default)]
pub(crate) struct Equipment {
    /// Between the hosts' segment and the clients'.
    router: Option<Namespace>,
    tunnels: Mutex<Vec<Tunnel>>,
    /// The routers that translate a host's address.
    translators: Mutex<Vec<Namespace>>,
    pub(super) homes: Mutex<super::homes::Homes>,
}

impl Equipment {
    /// Sets up what does not belong to a single host.
    pub(crate) fn new(lan: &Lan) -> Result<Self> {
        if matches!(lan.site(), Site::Vpc | Site::TwoNics) {
            lan.ns().shell(&format!("ip link add {SECOND} type bridge; ip link set {SECOND} up"))?;
        }
        if lan.site() == Site::TwoNics {
            // A client may draw 51820 as its own port, so only what is from and to that port is WireGuard.
            lan.ns().shell(
                "nft 'table bridge public { chain forward { type filter hook forward priority 5; \
                 iifname \"p*\" meta l4proto { tcp, udp } th dport { 2377, 4789, 7946 } drop; \
                 iifname \"p*\" udp sport 51820 udp dport 51820 drop; }; }'",
            )?;
        }
        let router = (lan.site() == Site::Vpc).then(|| router(lan)).transpose()?;
        Ok(Self { router, ..Self::default() })
    }
}

fn router(lan: &Lan) -> Result<Namespace> {
    let (router, (v4, v6)) = (Namespace::new("router")?, lan.gateways());
    // Without its link-local address, which would take a second, it cannot ask for neighbours.
    router.shell(&format!("{FORWARDING} net.ipv6.conf.default.accept_dad=0"))?;
    lan.cable("r0", "lan", &router, "eth0")?;
    lan.cable("r1", SECOND, &router, "eth1")?;
    router.address("eth0", Some(v4), v6)?;
    router.address("eth1", Some(CLIENTS_ROUTER.0), CLIENTS_ROUTER.1)?;
    Ok(router)
}

impl Lan {
    /// Connects a host in the way of the site. Its interface towards clients is `eth0`.
    pub fn plug_host(&self, ns: &Namespace) -> Result<Port> {
        if self.site() == Site::Cloud {
            return self.plug_translated(ns);
        }
        if self.site() == Site::Homes {
            return self.plug_at_home(ns);
        }
        let mut port = self.plug(ns)?;
        match self.site() {
            Site::Vpn => {
                let (tunnel, mut others) = (Tunnel::open(ns, &port)?, self.equipment.tunnels.lock());
                others.iter().try_for_each(|other| other.add_peer(&tunnel).and(tunnel.add_peer(other)))?;
                port.advertised = tunnel.inner.into();
                others.push(tunnel);
            }
            Site::Thin => {
                self.ns().shell(&thin_line(&port.device))?;
                ns.shell(&thin_line("eth0"))?;
            }
            Site::TwoNics => {
                let [.., number] = port.v4.octets();
                let (device, private) = (format!("q{number}"), Ipv4Addr::new(192, 168, 77, number));
                self.cable(&device, SECOND, ns, "eth1")?;
                self.ns().shell(&format!("ip link set {device} mtu 1450"))?;
                ns.shell(&format!("ip addr add {private}/24 dev eth1; ip link set eth1 mtu 1450 up"))?;
                (port.advertised, port.second_device) = (private.into(), Some(device));
            }
            Site::Lan | Site::Cloud | Site::Vpc | Site::Ipv6Only | Site::Homes | Site::Front => {}
        }
        Ok(port)
    }

    fn plug_translated(&self, ns: &Namespace) -> Result<Port> {
        let router = Namespace::new("nat")?;
        router.shell(&format!("{FORWARDING} net.ipv6.conf.default.accept_dad=0"))?;
        let port = self.plug(&router)?;
        let subnet = port.v4.octets()[3] % 2;
        let private = |host: u8| {
            (
                Ipv4Addr::new(192, 168, subnet, host),
                Ipv6Addr::new(0xfd92, subnet.into(), 0, 0, 0, 0, 0, host.into()),
            )
        };
        let ((own4, own6), (via4, via6), Port { v4, v6, .. }) = (private(10), private(1), &port);
        router.shell(&format!(
            "ip link add inside type veth peer name eth0 netns {}
nft 'table inet nat {{
 chain prerouting {{ type nat hook prerouting priority -100; iif eth0 dnat ip to {own4}; iif eth0 dnat ip6 to {own6}; }}
 chain postrouting {{ type nat hook postrouting priority 100; oif eth0 snat ip to {v4}; oif eth0 snat ip6 to {v6}; }}
 chain input {{ type filter hook input priority 0; meta l4proto {{ tcp, udp }} drop; }}
}}'
sysctl -qw net.netfilter.nf_conntrack_tcp_be_liberal=1",
            ns.name()
        ))?;
        router.address("inside", Some(via4), via6)?;
        ns.address("eth0", Some(own4), own6)?;
        ns.route_by_default(Some(via4), via6)?;
        self.equipment.translators.lock().push(router);
        Ok(port)
    }

    /// Connects a client in the way of the site. Its interface is `eth0`.
    pub fn plug_client(&self, ns: &Namespace) -> Result<Port> {
        if self.site() != Site::Vpc {
            return self.plug(ns);
        }
        let (v4, v6) = (Ipv4Addr::new(10, 0, 1, 200), Ipv6Addr::new(0xfd77, 1, 0, 0, 0, 0, 0, 200));
        let port = Port { v4, v6, advertised: v4.into(), ..self.place()? };
        self.cable(&port.device, SECOND, ns, "eth0")?;
        ns.address("eth0", Some(v4), v6)?;
        ns.route_by_default(Some(CLIENTS_ROUTER.0), CLIENTS_ROUTER.1)?;
        Ok(port)
    }

    /// Lets the default routes of the hosts that are connected end at a client.
    pub(crate) fn route_all_to(&self, client: &Namespace, port: &Port) -> Result<()> {
        if let Some(router) = self.router() {
            return router.route_by_default(Some(port.v4), port.v6);
        }
        let (v4, v6) = self.gateways();
        client.address("eth0", self.site().has(true).then_some(v4), v6)?;
        let homes = self.equipment.homes.lock();
        homes.routers.iter().try_for_each(|router| router.shell(&format!("ip route add default via {v4}")))
    }

    /// The router between hosts and clients, if the site has one. The hosts reach it at [`Self::gateways`].
    pub fn router(&self) -> Option<&Namespace> {
        self.equipment.router.as_ref()
    }

    /// The names of the switch's namespace, and of those of the site's routers.
    pub fn namespaces(&self) -> Vec<String> {
        let (translators, homes) = (self.equipment.translators.lock(), self.equipment.homes.lock());
        translators
            .iter()
            .chain(&homes.routers)
            .chain(self.router())
            .chain([self.ns()])
            .map(|ns| ns.name().to_owned())
            .collect()
    }
}

/// The commands that shape what leaves by a device. A packet between two hosts passes two such devices.
fn thin_line(device: &str) -> String {
    let bucket = "tbf rate 2mbit burst 16kb latency 400ms";
    match Need::Netem.met() {
        true => format!(
            "tc qdisc add dev {device} root handle 1: netem delay 75ms loss 0.5%; tc qdisc add dev {device} parent 1: {bucket}"
        ),
        false => format!("tc qdisc add dev {device} root {bucket}"),
    }
}
