//! How well a node serves an address. Nodes that do not hear each other's claims go by this. Pure.

use std::net::IpAddr;

use gossip::PeerView;
use proto::model::{Port, Protocol, PublishMode};

/// So many ports are enough to tell whether an address is served.
const MAX_CHECKED_PORTS: usize = 32;

/// One published port of a service, which stands for all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublishedPort {
    pub port: Port,
    pub protocol: Protocol,
    pub host_ip: Option<IpAddr>,
    pub mode: PublishMode,
    /// It has a task on a node that this one hears.
    pub is_served: bool,
    /// The nodes may not be among its clients, so they cannot check it.
    pub is_restricted: bool,
}

/// How sure a node is that it is the silent ones who are cut off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Side {
    #[default]
    Minority,
    /// It hears no more than half of the nodes, but its managers say that the others are down.
    WithManagers,
    Majority,
}

impl Side {
    pub fn of(view: &PeerView, has_session: bool) -> Self {
        let silent = Vec::from_iter(view.nodes.values().filter(|node| !node.alive));
        if 2 * silent.len() < view.nodes.len() {
            Self::Majority
        } else if has_session && silent.iter().all(|node| view.down.contains(&node.node)) {
            Self::WithManagers
        } else {
            Self::Minority
        }
    }
}

#[derive(Debug, Default)]
pub struct Fitness {
    ports: Vec<PublishedPort>,
    side: Side,
}

impl Fitness {
    pub fn new(addr: IpAddr, ports: &[PublishedPort], side: Side) -> Self {
        let is_here = |port: &&PublishedPort| port.host_ip.is_none_or(|ip| ip == addr || ip.is_unspecified());
        Self { ports: ports.iter().filter(is_here).copied().collect(), side }
    }

    fn served_ports(&self) -> u16 {
        self.ports.iter().filter(|port| port.is_served).count().try_into().unwrap_or(u16::MAX)
    }

    /// Nodes that hear each other differ only in these.
    pub fn host_ports(&self) -> u64 {
        self.ports.iter().filter(|port| port.mode == PublishMode::Host).count() as u64
    }

    /// What a bid carries. Serving anything counts first, then the majority, then the number of ports, then the managers.
    pub fn score(&self) -> u32 {
        let [high, low] = self.served_ports().to_be_bytes();
        let rank = 2 * u8::from(self.served_ports() > 0) + u8::from(self.is_in_majority());
        u32::from_be_bytes([rank, high, low, u8::from(self.side == Side::WithManagers)])
    }

    pub fn serves_nothing(&self) -> bool {
        !self.ports.is_empty() && self.served_ports() == 0
    }

    pub fn is_in_majority(&self) -> bool {
        self.side == Side::Majority
    }

    /// Whether no silent node can be fitter.
    pub fn is_full(&self) -> bool {
        self.is_in_majority() && !self.serves_nothing()
    }

    /// Whether it has probably lost the swarm, and all tasks with it.
    pub fn is_isolated(&self) -> bool {
        !self.is_in_majority() && self.serves_nothing()
    }

    fn checked(&self) -> impl Iterator<Item = &PublishedPort> {
        self.ports
            .iter()
            .filter(|port| port.protocol == Protocol::Tcp && !port.is_restricted)
            .take(MAX_CHECKED_PORTS)
    }

    pub fn checked_ports(&self) -> Vec<Port> {
        self.checked().map(|port| port.port).collect()
    }

    /// Whether it would do better than a holder that has `answered` at so many of the checked ports.
    pub fn exceeds(&self, answered: usize) -> bool {
        let served = self.checked().filter(|port| port.is_served).count();
        answered == 0 || (self.side == Side::WithManagers && served > answered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fitness(served: u16, side: Side) -> Fitness {
        let port = |port| PublishedPort {
            is_restricted: false,
            port,
            protocol: Protocol::Tcp,
            host_ip: None,
            mode: PublishMode::Ingress,
            is_served: port <= served,
        };
        Fitness::new([192, 0, 2, 80].into(), &[1, 2, 3].map(port), side)
    }

    #[test]
    fn majority_wins_unless_it_serves_nothing() {
        let ascending = [
            (0, Side::Minority),
            (0, Side::Majority),
            (1, Side::Minority),
            (1, Side::WithManagers),
            (3, Side::Minority),
            (1, Side::Majority),
        ];
        assert!(ascending.map(|(served, side)| fitness(served, side).score()).is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn minority_leaves_an_address_that_answers_unless_the_managers_agree() {
        assert!(fitness(1, Side::Minority).exceeds(0) && !fitness(3, Side::Minority).exceeds(1));
        assert!(fitness(3, Side::WithManagers).exceeds(1) && !fitness(1, Side::WithManagers).exceeds(1));
    }
}
