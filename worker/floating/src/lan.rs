//! The LAN of floating addresses: who answers for them there, and whether this node hears anybody at all.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::{Duration, Instant},
};

use kernel::{
    facts,
    lease::Interface,
    neighbour_discovery::{Heard, NeighbourSocket},
};
use proto::model::Mac;

/// After so long without a frame, neighbours are asked for one.
const QUIET_TIME: Duration = Duration::from_millis(1500);
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// The node is cut off after so many questions without any frame.
const MAX_UNANSWERED: u32 = 4;
/// How many other nodes are asked. If a single one were silent, it could be the one that is cut off.
const WITNESSES: usize = 2;

pub struct Lan {
    pub socket: NeighbourSocket,
    heard: Vec<Heard>,
    router: Option<IpAddr>,
    has_router_answered: bool,
    next_question: Instant,
    unanswered: u32,
}

impl Lan {
    pub fn open(interface: &Interface, now: Instant) -> io::Result<Self> {
        // Nothing is sent to these addresses, which are reserved for documents. They only find the default route.
        let far = match interface.addr {
            IpAddr::V4(_) => Ipv4Addr::new(203, 0, 113, 1).into(),
            IpAddr::V6(_) => Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1).into(),
        };
        let router =
            facts::route_to(far).filter(|route| route.dev == interface.name).and_then(|route| route.via);
        let socket = NeighbourSocket::open(interface)?;
        router.into_iter().for_each(|router| socket.solicit(router));
        Ok(Self {
            socket,
            heard: Vec::new(),
            router,
            has_router_answered: false,
            next_question: now + QUIET_TIME,
            unanswered: 0,
        })
    }

    /// Reads what has arrived. `peers`: the addresses here of the other live nodes.
    pub fn listen(&mut self, peers: &BTreeSet<IpAddr>, now: Instant) {
        self.heard = self.socket.receive();
        self.has_router_answered |=
            self.router.is_some_and(|router| self.answers_for(router).next().is_some());
        if !self.heard.is_empty() || !(self.has_router_answered || peers.len() >= WITNESSES) {
            (self.unanswered, self.next_question) = (0, now + QUIET_TIME);
        } else if now >= self.next_question {
            self.router
                .iter()
                .chain(peers.iter().take(WITNESSES))
                .for_each(|witness| self.socket.solicit(*witness));
            (self.unanswered, self.next_question) = (self.unanswered.saturating_add(1), now + ASK_INTERVAL);
        }
    }

    pub fn is_silent(&self) -> bool {
        self.unanswered > MAX_UNANSWERED
    }

    /// Who has just said that it has this address.
    pub fn answers_for(&self, addr: IpAddr) -> impl Iterator<Item = Mac> {
        self.heard.iter().filter(move |heard| heard.addr == Some(addr)).map(|heard| heard.from)
    }
}
