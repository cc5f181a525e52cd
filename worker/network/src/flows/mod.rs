//! Who talks to whom, and what our rules drop.
//!
//! The kernel counts connections by namespace and address. Addresses change hands, so the reconciler takes these counts
//! after each pass, every few seconds, and when somebody asks (`collector`), gives their ends names (`directory`), and adds them to [`Flows`]. A connection counts where it
//! is opened; one from outside, where it is accepted. The counters of rules are read when somebody asks (`drops`).
//!
//! What crosses the `border` is noted by rules instead, with addresses and ports, and kept as `crossings`.

mod border;
mod collector;
mod crossings;
mod directory;
mod drops;
mod history;
mod reason;
mod uncounted;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    num::NonZeroUsize,
    sync::Arc,
};

use parking_lot::Mutex;

pub(crate) use border::BorderCollector;
pub(crate) use collector::Collector;
pub use crossings::{Crossing, MAX_CROSSINGS, Remote, Tally, Transport, Verdict};
use ebpf::mesh::MeshPrograms;
pub use ebpf::{
    connections::{ConnectionCounter, ListenerReports},
    sockets::Cookie,
};
use lru::LruCache;
use proto::model::{Port, Timestamp, Workload};
pub use reason::DropReason;

pub use self::uncounted::leave_uncounted;

use crossings::Crossings;
use drops::Drops;
use history::History;
pub use history::{Failure, KEPT_MINUTES};

/// With more pairs, the one that has been quiet for longest is forgotten.
const PAIRS: NonZeroUsize = NonZeroUsize::new(4096).unwrap();

/// One end of a connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum End {
    /// A service's virtual IP, or one of its tasks.
    Service(String),
    /// A container that is no task.
    Container(String),
    /// An address on this network that neither a service nor a container has.
    Network(String),
    /// Anything beyond the container's networks, including the nodes themselves.
    Outside,
    /// The container itself. These connections are no flows; only their failures are of interest.
    Loopback,
    /// The kernel had no room to tell.
    Other,
}

impl End {
    /// What a workload counts as.
    pub fn of(workload: &Workload) -> Self {
        match workload.task() {
            Some(task) => Self::Service(task.service_name.clone()),
            None => Self::Container(workload.name.clone()),
        }
    }
}

/// TCP connections from one end to another, by how their handshakes have ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flow {
    /// The client.
    pub from: End,
    /// The server.
    pub to: End,
    /// How many.
    pub outcomes: Outcomes,
    /// The server's: the last eight. For clients from outside they are sampled every few seconds.
    pub ports: BTreeSet<Port>,
    last_failed: Option<SocketAddr>,
}

impl Flow {
    fn new(from: End, to: End, outcomes: Outcomes) -> Self {
        Self { from, to, outcomes, ports: BTreeSet::new(), last_failed: None }
    }
}

/// Numbers of connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outcomes {
    /// Established.
    pub opened: u64,
    /// Nobody listens, no task is ready, or the caller is not allowed.
    pub refused: u64,
    /// Timed out, unreachable, or given up by the client.
    pub failed: u64,
}

/// What this node has counted.
pub struct Flows {
    /// When it has begun to.
    pub since: Timestamp,
    pairs: Mutex<LruCache<(End, End), History>>,
    crossings: Mutex<Crossings>,
    drops: Mutex<Drops>,
    fast_path: Option<Arc<MeshPrograms>>,
}

impl Flows {
    fn new(fast_path: Option<Arc<MeshPrograms>>) -> Self {
        Self {
            since: Timestamp::now(),
            pairs: Mutex::new(LruCache::new(PAIRS)),
            crossings: Mutex::new(Crossings::new()),
            drops: Mutex::default(),
            fast_path,
        }
    }

    /// Counts what has crossed the border at this address.
    pub fn cross(&self, crossing: Crossing, addr: Option<IpAddr>, count: u64) {
        self.crossings.lock().add(crossing, addr, count, Timestamp::now());
    }

    /// All since the daemon's start.
    pub fn crossings(&self) -> Vec<(Crossing, Tally)> {
        self.crossings.lock().list()
    }

    /// The connections that rules would have refused.
    pub fn audited(&self) -> u64 {
        self.crossings.lock().totals.get(&Verdict::Audited).copied().unwrap_or_default()
    }

    /// The callers that have had more than [`MAX_CROSSINGS`].
    pub fn incomplete_callers(&self) -> Vec<End> {
        self.crossings.lock().incomplete()
    }

    fn add(&self, flows: impl IntoIterator<Item = Flow>) {
        let mut pairs = self.pairs.lock();
        for flow in flows {
            pairs
                .get_or_insert_mut((flow.from.clone(), flow.to.clone()), History::default)
                .add(&flow, Timestamp::now());
        }
    }

    /// The connections that were collected, from `since` on or from the daemon's start.
    pub fn connections(&self, since: Option<Timestamp>) -> Vec<Flow> {
        let flow = |((from, to), history): (&(End, End), &History)| {
            let (outcomes, ports) = history.since(since);
            Flow { ports, ..Flow::new(from.clone(), to.clone(), outcomes) }
        };
        let is_shown = |flow: &Flow| flow.to != End::Loopback && flow.outcomes != Outcomes::default();
        self.pairs.lock().iter().map(flow).filter(is_shown).collect()
    }

    /// The latest failures, each with its client and its server.
    pub fn failures(&self) -> Vec<(End, End, Failure)> {
        let mut all = Vec::new();
        for ((from, to), history) in self.pairs.lock().iter() {
            all.extend(history.failures.iter().map(|failure| (from.clone(), to.clone(), failure.clone())));
        }
        all
    }

    /// The packets that were dropped or rejected, for every reason. Blocks, since it asks each namespace that has such rules.
    pub fn drops(&self) -> BTreeMap<DropReason, u64> {
        let namespaces = self.drops.lock().namespaces();
        // One at a time, so that a pass does not have to wait for all.
        namespaces.iter().for_each(|ns| self.drops.lock().read(ns));
        let mut all = BTreeMap::from(DropReason::ALL.map(|reason| (reason, 0)));
        all.extend(&self.drops.lock().totals);
        if let Some(dropped) = self.fast_path.as_deref().map(MeshPrograms::dropped) {
            all.insert(DropReason::MeshInvalidReply, dropped.invalid_replies);
            all.insert(DropReason::MeshRewriteFailed, dropped.failed_rewrites);
        }
        all
    }
}

/// By how much a counter of the kernel has grown. It begins again when its table is replaced.
fn growth(before: Option<&u64>, now: u64) -> u64 {
    before.and_then(|before| now.checked_sub(*before)).unwrap_or(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_beyond_the_limit_displace_the_quietest() {
        let flows = Flows::new(None);
        let from = |name: String, opened| {
            Flow::new(End::Container(name), End::Outside, Outcomes { opened, ..Outcomes::default() })
        };
        flows.add((0..5000).flat_map(|n| [from(n.to_string(), 1), from("busy".into(), 1)]));
        let kept = flows.connections(None);
        assert_eq!(kept.len(), PAIRS.get());
        assert!(kept.contains(&from("busy".into(), 5000)) && !kept.contains(&from("0".into(), 1)));
    }
}
