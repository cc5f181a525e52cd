//! The LAN of floating addresses: who answers for them there, and whether this node hears anybody at all.

use std::{
    collections::BTreeSet,
    io,
    net::IpAddr,
    time::{Duration, Instant},
};

use kernel::{
    lease::Interface,
    neighbour_discovery::{Bid, Heard, Message},
};
use proto::model::Mac;

use crate::{Neighbours, Platform};

/// After so long without a frame, neighbours are asked for one.
const QUIET_TIME: Duration = Duration::from_millis(1500);
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// The node is cut off after so many questions without any frame.
const MAX_UNANSWERED: u32 = 4;
/// How many other nodes are asked. If a single one were silent, it could be the one that is cut off.
const WITNESSES: usize = 2;

pub struct Lan {
    pub socket: Box<dyn Neighbours>,
    heard: Vec<Heard>,
    router: Option<IpAddr>,
    router_mac: Option<Mac>,
    next_question: Instant,
    unanswered: u32,
}

impl Lan {
    pub fn open(platform: &dyn Platform, interface: &Interface, now: Instant) -> io::Result<Self> {
        let (socket, router) = (platform.open(interface)?, platform.router(interface));
        router.into_iter().for_each(|router| socket.send(Message::Solicit(router)));
        Ok(Self {
            socket,
            heard: Vec::new(),
            router,
            router_mac: None,
            next_question: now + QUIET_TIME,
            unanswered: 0,
        })
    }

    /// Reads what has arrived. `peers`: the addresses here of the other live nodes.
    pub fn listen(&mut self, peers: &BTreeSet<IpAddr>, now: Instant) {
        self.heard = self.socket.receive();
        if let Some(router) = self.router {
            let heard = self.answers_for(router).next();
            self.router_mac = heard.or(self.router_mac);
            if self.router_mac.is_none() {
                self.socket.send(Message::Solicit(router));
            }
        }
        if !self.heard.is_empty() || !(self.router_mac.is_some() || peers.len() >= WITNESSES) {
            (self.unanswered, self.next_question) = (0, now + QUIET_TIME);
        } else if now >= self.next_question {
            self.router
                .iter()
                .chain(peers.iter().take(WITNESSES))
                .for_each(|witness| self.socket.send(Message::Solicit(*witness)));
            (self.unanswered, self.next_question) = (self.unanswered.saturating_add(1), now + ASK_INTERVAL);
        }
    }

    pub fn router_mac(&self) -> Option<Mac> {
        self.router_mac
    }

    pub fn bids(&self) -> impl Iterator<Item = Bid> {
        self.heard.iter().filter_map(|heard| heard.bid)
    }

    pub fn is_silent(&self) -> bool {
        self.unanswered > MAX_UNANSWERED
    }

    /// Who has just said that it has this address.
    pub fn answers_for(&self, addr: IpAddr) -> impl Iterator<Item = Mac> {
        self.heard.iter().filter(move |heard| heard.addr == Some(addr)).map(|heard| heard.from)
    }
}
