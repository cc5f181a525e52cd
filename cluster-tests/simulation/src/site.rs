//! Where the hosts are, and which way a packet takes between them: over a LAN, through NAT, or inside [`wireguard`](crate::wireguard).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use proto::model::{Mac, Port, VpnNumber};
use rand::RngExt;

use crate::net::Inner;

pub const CONTROL_PORT: Port = 2377;
pub const GOSSIP_PORT: Port = 7946;
pub const VXLAN_PORT: Port = 4789;
pub const WIREGUARD_PORT: Port = 51820;
/// The source port of all connections.
pub const CLIENT_PORT: Port = 40000;
/// The LAN with public addresses. The others are homes.
pub const PUBLIC: usize = 0;
/// How long a router remembers a flow, in microseconds.
const MAPPING_TIME: u64 = 30_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Site {
    Lan,
    /// One public host, and the others in two homes with the same private subnet. The swarm is inside WireGuard.
    Homes,
    /// Like a LAN, but a floating address is a route of the provider, which hooks move.
    Cloud,
}

impl Site {
    pub fn lan_of(self, host: usize) -> usize {
        if self == Self::Homes && host > 0 { 1 + host % 2 } else { PUBLIC }
    }

    pub fn floating_address(self) -> IpAddr {
        match self {
            Self::Lan => [10, 99, 0, 250].into(),
            Self::Homes => [192, 168, 1, 250].into(),
            Self::Cloud => [198, 51, 100, 7].into(),
        }
    }
}

/// The address with this number on a LAN.
pub fn address(lan: usize, number: u8) -> Ipv4Addr {
    if lan == PUBLIC { [10, 99, 0, number].into() } else { [192, 168, 1, number].into() }
}

/// The router of a LAN has this number.
pub const ROUTER: u8 = 254;

pub fn router_mac(lan: usize) -> Mac {
    Mac([2, 1, 0, 0, 0, lan as u8])
}

/// A host's place in the site.
pub struct Place {
    pub lan: usize,
    pub addr: Ipv4Addr,
    pub mac: Mac,
    /// Its firewall drops these ports, in both directions.
    pub closed: BTreeSet<Port>,
}

/// A home's router. It lets in only what answers a flow from inside.
pub struct Router {
    pub public: Ipv4Addr,
    /// It draws a port for each flow, so nobody can guess one.
    pub is_random: bool,
    /// By the inner end and the remote one: the public port, and when the flow was last used.
    pub flows: BTreeMap<(SocketAddr, SocketAddr), (Port, u64)>,
}

/// Where a packet arrives, and the source that it has there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    pub host: usize,
    pub source: SocketAddr,
}

/// A connection, or a call and its answer.
#[derive(Debug, Clone, Copy)]
pub struct Flow {
    pub client: usize,
    pub dialled: SocketAddr,
    pub arrival: Arrival,
}

impl Inner {
    /// The way of a packet from this port of a host; none if it is lost.
    pub fn carry(&mut self, from: usize, port: Port, to: SocketAddr) -> Option<Arrival> {
        let arrival = match VpnNumber::of(to.ip()) {
            Some(_) => self.carry_inside(from, port, to)?,
            None => self.way(from, port, to).filter(|arrival| !self.is_cut(from, arrival.host))?,
        };
        let is_closed =
            |host: usize| [port, to.port()].iter().any(|port| self.hosts[host].place.closed.contains(port));
        (from == arrival.host || !(is_closed(from) || is_closed(arrival.host))).then_some(arrival)
    }

    /// Where the addresses lead, whatever has failed on the way.
    fn way(&mut self, from: usize, port: Port, to: SocketAddr) -> Option<Arrival> {
        let Place { lan, addr, .. } = self.hosts[from].place;
        let mut source = SocketAddr::from((addr, port));
        if to.ip().is_loopback() {
            return Some(Arrival { host: from, source: SocketAddr::new(to.ip(), port) });
        }
        if let Some(host) = self.host_at(lan, to.ip()) {
            return Some(Arrival { host, source });
        }
        let now = self.now;
        if let Some(router) = self.routers.get_mut(&lan) {
            router.flows.retain(|_, (_, used)| now < *used + MAPPING_TIME);
            let is_taken =
                router.flows.iter().any(|((_, remote), (public, _))| *remote == to && *public == port);
            let new = if router.is_random || is_taken { self.rng.random_range(1024..30000) } else { port };
            let (public, used) = router.flows.entry((source, to)).or_insert((new, now));
            *used = now;
            source = (router.public, *public).into();
        }
        if let Some(host) = self.host_at(PUBLIC, to.ip()) {
            return Some(Arrival { host, source });
        }
        let (home, router) =
            self.routers.iter().find(|(home, router)| **home != lan && router.public == to.ip())?;
        let is_answered = |((_, remote), (public, used)): &(&(SocketAddr, SocketAddr), &(Port, u64))| {
            *remote == source && *public == to.port() && now < *used + MAPPING_TIME
        };
        let ((inner, _), _) = router.flows.iter().find(is_answered)?;
        Some(Arrival { host: self.host_at(*home, inner.ip())?, source })
    }

    pub fn host_at(&self, lan: usize, addr: IpAddr) -> Option<usize> {
        self.hosts.iter().position(|host| host.place.lan == lan && host.place.addr == addr)
    }

    /// None while the first packet of a connection is lost.
    pub fn open(&mut self, client: usize, dialled: SocketAddr) -> Option<Flow> {
        Some(Flow { client, dialled, arrival: self.carry(client, CLIENT_PORT, dialled)? })
    }

    /// Whether a packet of a connection arrives now. None does once an end has another address.
    pub fn passes(&mut self, flow: Flow, is_reply: bool) -> bool {
        let Flow { client, dialled, arrival: Arrival { host: server, source } } = flow;
        let is_same = |now: Arrival| now.host == server && now.source.ip() == source.ip();
        match (is_reply, VpnNumber::of(dialled.ip())) {
            (false, _) => self.carry(client, CLIENT_PORT, dialled).is_some_and(is_same),
            (true, Some(_)) => {
                self.carry(server, dialled.port(), source).is_some_and(|now| now.host == client)
            }
            (true, None) => {
                let is_closed = [client, server]
                    .iter()
                    .any(|host| self.hosts[*host].place.closed.contains(&dialled.port()));
                self.way(client, CLIENT_PORT, dialled).is_some_and(is_same)
                    && !self.is_cut(server, client)
                    && (client == server || !is_closed)
            }
        }
    }

    /// An address that no machine on this LAN has had.
    pub fn lease(&mut self, lan: usize) -> Ipv4Addr {
        self.leases += 1;
        address(lan, 100 + self.leases)
    }
}
