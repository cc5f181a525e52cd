//! The faults that are injected, and how long each lasts.

use std::collections::BTreeSet;

use proto::model::Port;
use rand::{
    RngExt,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};

use crate::site::{CONTROL_PORT, GOSSIP_PORT, VXLAN_PORT, WIREGUARD_PORT};

/// A fault.
#[derive(Debug, Clone, PartialEq)]
pub enum Fault {
    /// The process on this host is killed (SIGKILL).
    Kill(usize),
    /// A manager stops in good order (SIGTERM), and is killed if it has not by the time that it is to start again.
    Terminate(usize),
    /// A host loses power.
    Power(usize),
    /// All hosts lose power at once.
    Blackout,
    /// These hosts are cut off from the others.
    Partition(Vec<usize>),
    /// Messages from the first host do not reach the second.
    OneWay(usize, usize),
    /// All messages from and to this host are delayed by up to this many microseconds.
    Slow(usize, u64),
    /// A fraction of the messages is lost.
    Loss(f64),
    /// A fraction of the messages is delayed by up to this many microseconds, so that later ones overtake them.
    Reorder(f64, u64),
    /// A manager's disk is full.
    Full(usize),
    /// Flushes on a manager's disk take up to this many milliseconds.
    SlowDisk(usize, u64),
    /// A host's clock is wrong by this many milliseconds.
    Skew(usize, i64),
    /// The processes on these hosts are stopped (SIGSTOP) and later continued. Their clocks keep running, and messages to
    /// them wait.
    Freeze(Vec<usize>),
    /// A manager is demoted, and promoted again once it has left raft.
    Demote(usize),
    /// A manager's machine is lost with all data and replaced by a new one.
    Lose(usize),
    /// A worker goes, and a new node joins on its machine.
    Depart(usize, Departure),
    /// A host loses these ports of the swarm, and keeps its LAN.
    HalfCut(usize, BTreeSet<Port>),
    /// A host gets another address.
    Readdress(usize),
    /// A host's router gets another public address, and forgets its flows.
    Reconnect(usize),
}

/// All of the swarm's ports, or some.
pub fn draw_ports(rng: &mut StdRng) -> BTreeSet<Port> {
    let all = [CONTROL_PORT, GOSSIP_PORT, VXLAN_PORT, WIREGUARD_PORT];
    let count = rng.random_range(1..2 * all.len());
    all.sample(rng, count).copied().collect()
}

/// How a worker goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// `swarm leave`, then `node rm`.
    Leaves,
    /// Its machine is lost; `node rm --force`.
    Lost,
    /// `node rm --force` while it runs.
    Removed,
}

/// Which faults a simulation injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultLevel {
    /// All faults, on any host, several at a time.
    Rough,
    /// Only short stops of managers and short network failures of agents, one at a time: never a reason to declare a node
    /// down or to replace a task.
    Mild,
}

impl Fault {
    /// Its name in statistics.
    pub fn kind(&self) -> &'static str {
        match self {
            Fault::Kill(_) => "fault: crash (kill -9)",
            Fault::Terminate(_) => "fault: manager stopped",
            Fault::Power(_) => "fault: crash (power)",
            Fault::Blackout => "fault: crash (power, all hosts)",
            Fault::Partition(_) => "fault: partition",
            Fault::OneWay(..) => "fault: partition (one way)",
            Fault::Slow(..) => "fault: delay",
            Fault::Loss(_) => "fault: loss",
            Fault::Reorder(..) => "fault: reorder",
            Fault::Full(_) => "fault: disk full",
            Fault::SlowDisk(..) => "fault: slow disk",
            Fault::Skew(..) => "fault: clock skew",
            Fault::Freeze(_) => "fault: freeze",
            Fault::HalfCut(..) => "fault: half cut",
            Fault::Readdress(_) => "fault: new address",
            Fault::Reconnect(_) => "fault: new address of a router",
            Fault::Demote(_) => "fault: manager demoted",
            Fault::Lose(_) => "fault: manager lost for good",
            Fault::Depart(_, Departure::Leaves) => "fault: worker leaves",
            Fault::Depart(_, Departure::Lost) => "fault: worker lost for good",
            Fault::Depart(_, Departure::Removed) => "fault: worker removed",
        }
    }

    /// Draws the next fault, and how long it lasts in microseconds.
    pub fn draw(rng: &mut StdRng, managers: usize, hosts: usize) -> (Self, u64) {
        // Managers are hit more often, because more depends on them.
        let any = |rng: &mut StdRng| {
            if rng.random_bool(0.7) { rng.random_range(0..managers) } else { rng.random_range(0..hosts) }
        };
        let fault = match rng.random_range(0..128) {
            0..11 => Fault::Kill(any(rng)),
            11..16 => Fault::Terminate(rng.random_range(0..managers)),
            16..32 => Fault::Power(any(rng)),
            32..34 => Fault::Blackout,
            34..50 => {
                let mut all: Vec<usize> = (0..hosts).collect();
                all.shuffle(rng);
                all.truncate(rng.random_range(1..hosts));
                all.sort_unstable();
                Fault::Partition(all)
            }
            50..57 => Fault::OneWay(rng.random_range(0..managers), rng.random_range(0..managers)),
            57..66 => Fault::Slow(any(rng), rng.random_range(20_000..600_000)),
            66..74 => Fault::Loss(rng.random_range(0.02..0.3)),
            74..82 => Fault::Reorder(rng.random_range(0.05..0.5), rng.random_range(20_000..1_500_000)),
            82..87 => Fault::Full(rng.random_range(0..managers)),
            87..90 => Fault::SlowDisk(rng.random_range(0..managers), rng.random_range(50..800)),
            90..93 => Fault::Skew(any(rng), rng.random_range(-600_000..600_000)),
            93..96 => Fault::Freeze(vec![any(rng)]),
            96..98 => Fault::Demote(rng.random_range(0..managers)),
            98..100 => Fault::Lose(rng.random_range(0..managers)),
            100..105 => Fault::OneWay(rng.random_range(managers..hosts), rng.random_range(managers..hosts)),
            105..108 => Fault::Depart(rng.random_range(managers..hosts), Departure::Leaves),
            108..111 => Fault::Depart(rng.random_range(managers..hosts), Departure::Lost),
            114..121 => Fault::HalfCut(any(rng), draw_ports(rng)),
            121..125 => Fault::Readdress(any(rng)),
            125..128 => Fault::Reconnect(any(rng)),
            _ => Fault::Depart(rng.random_range(managers..hosts), Departure::Removed),
        };
        let lasts = match fault {
            Fault::Kill(_) | Fault::Power(_) | Fault::Blackout => rng.random_range(50_000..4_000_000),
            _ => rng.random_range(200_000..5_000_000),
        };
        (fault, lasts)
    }

    /// Draws the next mild fault, and how long it lasts in microseconds. `leader` is the current leader.
    pub fn draw_mild(rng: &mut StdRng, leader: Option<usize>, managers: usize, hosts: usize) -> (Self, u64) {
        match rng.random_range(0..100) {
            // Hits the current leader each time, so that finally one is hit that has led before.
            0..65 => {
                let who = leader.unwrap_or_else(|| rng.random_range(0..managers));
                (Fault::Freeze(vec![who]), rng.random_range(300_000..5_000_000))
            }
            65..75 => {
                (Fault::Freeze(vec![rng.random_range(0..managers)]), rng.random_range(300_000..5_000_000))
            }
            // As if the machine on which all of them run was suspended.
            75..85 => (Fault::Freeze((0..managers).collect()), rng.random_range(300_000..9_000_000)),
            85..93 => {
                let agent = rng.random_range(managers..hosts);
                (Fault::Partition(vec![agent]), rng.random_range(100_000..700_000))
            }
            _ => {
                let who = rng.random_range(0..hosts);
                (Fault::Skew(who, rng.random_range(-600_000..600_000)), rng.random_range(200_000..5_000_000))
            }
        }
    }
}
