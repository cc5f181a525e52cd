//! Which hosts are in the swarm, and as what.

use std::fmt;

/// Number of hosts. The first [`MANAGERS`] begin as managers.
pub const HOSTS: usize = 5;
/// The swarm never has fewer managers.
pub const MANAGERS: usize = 3;

/// A host, by its index in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostId(pub usize);

impl HostId {
    pub fn all() -> impl Iterator<Item = Self> {
        (0..HOSTS).map(Self)
    }
}

impl fmt::Display for HostId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "host{}", self.0 + 1)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seat {
    Manager,
    Worker,
    /// It has left the swarm, and runs.
    Outside,
    /// It has no power, and was removed from the swarm.
    Lost,
}

/// The membership that the operator wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Roster {
    pub seats: [Seat; HOSTS],
    pub drained: Option<HostId>,
}

impl Default for Roster {
    fn default() -> Self {
        let seats = std::array::from_fn(|k| if k < MANAGERS { Seat::Manager } else { Seat::Worker });
        Self { seats, drained: None }
    }
}

impl Roster {
    pub fn with(&self, seats: &[Seat]) -> Vec<HostId> {
        HostId::all().filter(|host| seats.contains(&self.seats[host.0])).collect()
    }

    pub fn managers(&self) -> Vec<HostId> {
        self.with(&[Seat::Manager])
    }

    pub fn members(&self) -> Vec<HostId> {
        self.with(&[Seat::Manager, Seat::Worker])
    }

    /// The members that may have tasks.
    pub fn active(&self) -> Vec<HostId> {
        self.members().into_iter().filter(|host| self.drained != Some(*host)).collect()
    }

    pub fn powered(&self) -> Vec<HostId> {
        self.with(&[Seat::Manager, Seat::Worker, Seat::Outside])
    }
}
