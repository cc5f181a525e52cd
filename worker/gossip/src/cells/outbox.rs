//! Who has yet to acknowledge this node's changes, and by which way they go next. Pure.
//!
//! It keeps versions, not messages: a push has all that its receivers have not acknowledged. Only the owner repeats, and relays
//! never do. Repetitions carry the change itself, however late: it may be the owner that is slow, and pulls would make it slower.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::{Duration, Instant},
};

use proto::model::NodeId;

use super::{
    pace::Pace,
    shard::{CELLS, Scope, cell_of},
};
use crate::{change::Missing, record::Seq};

/// The receiver of a push, and those to which it is to pass it on.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Route {
    pub(super) to: NodeId,
    pub(super) onward: Vec<NodeId>,
}

impl Route {
    fn direct(node: &NodeId) -> Self {
        Self { to: node.clone(), onward: Vec::new() }
    }
}

#[derive(Debug, Default)]
pub(super) struct Due {
    /// With the version from which each scope's delta has to begin.
    pub(super) pushes: BTreeMap<Route, BTreeMap<Scope, Seq>>,
    /// Members that have just run out of time.
    pub(super) overdue: BTreeSet<NodeId>,
}

impl Due {
    fn add(&mut self, route: Route, scope: &Scope, from: Seq) {
        let earliest = self.pushes.entry(route).or_default().entry(scope.clone()).or_insert(from);
        *earliest = from.min(*earliest);
    }
}

/// Which member of a cell is asked first to be its relay.
#[derive(Clone, Copy, Default)]
enum Relays {
    /// The same for all owners, so that it can merge the most.
    #[default]
    Common,
    /// If the cell has a member for each cell of owners, the one for this. A single relay would be buried if all owners send at once.
    OfCell(u8),
}

impl Relays {
    fn rank_among(self, members: usize) -> usize {
        match self {
            Self::OfCell(cell) if members >= usize::from(CELLS) => {
                usize::from(cell) * members / usize::from(CELLS)
            }
            _ => 0,
        }
    }
}

/// Why a push goes out.
#[derive(Clone, Copy)]
enum Occasion {
    /// The push before it had the version `after`.
    News {
        after: Seq,
    },
    Repetition,
}

/// A member that has not acknowledged the latest version.
struct Lag {
    /// The version that it is taken to have.
    from: Seq,
    misses: u32,
    /// None until the next new change goes out. Members share these times, and so their repetitions.
    asked_at: Option<Instant>,
    /// Its last progress.
    since: Instant,
    is_overdue: bool,
}

impl Lag {
    /// The version behind which its delta begins. What an overdue member lacks must not enlarge each new change of its cell.
    fn base(&self, occasion: Occasion) -> Seq {
        match occasion {
            Occasion::News { after } if self.is_overdue => after.max(self.from),
            _ => self.from,
        }
    }

    /// How many relays are passed over. Each gets a second chance, since it knows who has answered.
    fn turn(&self, occasion: Occasion) -> usize {
        match occasion {
            Occasion::News { .. } => 0,
            Occasion::Repetition => self.misses as usize / 2,
        }
    }

    fn retry_at(&self, timeout: Duration, pace: Pace) -> Option<Instant> {
        let asked_at = self.asked_at?;
        let pause = pace.backoff(timeout, self.misses);
        if !self.is_overdue {
            return Some(asked_at + pause);
        }
        let waited = Duration::from_secs(asked_at.saturating_duration_since(self.since).as_secs());
        Some(asked_at + waited.min(pace.timing.round).max(pause))
    }
}

struct Waiter {
    version: Seq,
    missing: Missing,
    end: Instant,
}

/// The changes in one scope.
#[derive(Default)]
struct Delivery {
    version: Seq,
    lagging: BTreeMap<NodeId, Lag>,
    /// Those that may be relays.
    members: BTreeSet<NodeId>,
    /// Dead members get each change once, since it may be only their answers that are lost.
    silent: BTreeMap<NodeId, Seq>,
    /// Members that were waited for in vain. They are not waited for until they acknowledge again.
    stalled: BTreeSet<NodeId>,
    waiters: Vec<Waiter>,
    has_news: bool,
    is_relayed: bool,
    /// Those of the last new change.
    relays: Relays,
    /// When the last new change went out, and its version.
    sent_at: Option<Instant>,
    sent_version: Seq,
    next: Option<Instant>,
}

pub(super) struct Outbox {
    own_cell: u8,
    deliveries: BTreeMap<Scope, Delivery>,
    /// When new changes go out, if there are any.
    news_at: Option<Instant>,
    sent_at: Option<Instant>,
}

impl Outbox {
    pub(super) fn new(me: &NodeId) -> Self {
        Self { own_cell: cell_of(me), deliveries: BTreeMap::new(), news_at: None, sent_at: None }
    }

    /// These members have version `from` at best, and need `version`.
    pub(super) fn post(
        &mut self,
        scope: &Scope,
        from: Seq,
        version: Seq,
        members: Vec<NodeId>,
        now: Instant,
    ) {
        let delivery = self.deliveries.entry(scope.clone()).or_default();
        for node in members {
            let lag = Lag { from, misses: 0, asked_at: None, since: now, is_overdue: false };
            delivery.lagging.entry(node.clone()).or_insert(lag);
            delivery.members.insert(node);
        }
        delivery.version = version;
        delivery.has_news = true;
    }

    /// Has all that was posted go out by then, unless the last push is too recent.
    pub(super) fn send_by(&mut self, latest: Instant, pace: Pace) {
        let at = self.sent_at.map_or(latest, |sent| latest.max(sent + pace.owner_pause()));
        self.news_at = self.news_at.into_iter().chain([at]).min();
    }

    pub(super) fn post_to_dead(&mut self, scope: &Scope, from: Seq, nodes: impl Iterator<Item = NodeId>) {
        let delivery = self.deliveries.entry(scope.clone()).or_default();
        nodes.for_each(|node| _ = delivery.silent.entry(node).or_insert(from));
    }

    /// Removes nodes from `missing` as they acknowledge the last version that was posted.
    pub(super) fn watch(&mut self, scope: &Scope, missing: Missing, end: Instant) {
        let delivery = self.deliveries.entry(scope.clone()).or_default();
        missing.send_modify(|missing| missing.retain(|node| !delivery.stalled.contains(node)));
        delivery.waiters.push(Waiter { version: delivery.version, missing, end });
    }

    /// A member has acknowledged a version, itself or through a relay.
    pub(super) fn acked(&mut self, scope: &Scope, node: &NodeId, version: Seq, now: Instant) {
        let Some(delivery) = self.deliveries.get_mut(scope) else { return };
        delivery.stalled.remove(node);
        let is_progress = |lag: &&mut Lag| version > lag.from || version >= delivery.version;
        if let Some(lag) = delivery.lagging.get_mut(node).filter(is_progress) {
            let asked_at = delivery.sent_at.filter(|_| !delivery.has_news);
            *lag = Lag { from: version, misses: 0, asked_at, since: now, is_overdue: false };
            if version >= delivery.version {
                delivery.lagging.remove(node);
            }
        }
        delivery.settle(node, version);
    }

    /// Neither sends to a node nor waits for it any more.
    pub(super) fn drop_node(&mut self, node: &NodeId) {
        for delivery in self.deliveries.values_mut() {
            delivery.lagging.remove(node);
            delivery.members.remove(node);
            delivery.stalled.remove(node);
            delivery.settle(node, Seq::MAX);
        }
    }

    pub(super) fn close(&mut self, scope: &Scope) {
        self.deliveries.remove(scope);
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.deliveries.values().filter_map(|delivery| delivery.next).chain(self.news_at).min()
    }

    pub(super) fn schedule(&mut self, pace: Pace) {
        self.deliveries.values_mut().for_each(|delivery| delivery.schedule(pace));
    }

    /// Whether every member has the latest version, or has run out of time.
    pub(super) fn has_delivered(&self, scope: &Scope) -> bool {
        self.deliveries.get(scope).is_none_or(|delivery| delivery.lagging.values().all(|lag| lag.is_overdue))
    }

    pub(super) fn due(&mut self, pace: Pace, now: Instant) -> Due {
        let mut due = Due::default();
        let sends_news = self.news_at.take_if(|at| *at <= now).is_some();
        // Nodes seldom change their facts alone, and after a restart all do.
        let first_choice =
            if self.has_delivered(&Scope::Cluster) { Relays::Common } else { Relays::OfCell(self.own_cell) };
        for (scope, delivery) in &mut self.deliveries {
            let is_late = delivery.next.is_some_and(|at| at <= now);
            if is_late {
                delivery.repeat(scope, pace, now, &mut due);
            }
            let is_new = sends_news && mem::take(&mut delivery.has_news);
            if is_new {
                delivery.relays = first_choice;
                delivery.send_news(scope, pace, now, &mut due);
            }
            if is_late || is_new {
                delivery.schedule(pace);
            }
        }
        if sends_news {
            self.sent_at = Some(now);
        }
        // A record is of no use without the address and the key of its node.
        let facts = self.deliveries.get(&Scope::Cluster).map(|delivery| &delivery.lagging);
        for (route, scopes) in &mut due.pushes {
            if facts.is_some_and(|lagging| {
                route.onward.iter().chain([&route.to]).any(|n| lagging.contains_key(n))
            }) {
                scopes.insert(Scope::Cluster, 0);
            }
        }
        due
    }
}

impl Delivery {
    fn settle(&mut self, node: &NodeId, version: Seq) {
        for waiter in self.waiters.iter().filter(|waiter| waiter.version <= version) {
            waiter.missing.send_if_modified(|missing| missing.remove(node) && missing.is_empty());
        }
        self.waiters.retain(|waiter| !waiter.missing.borrow().is_empty());
        if self.lagging.is_empty() {
            self.members.clear();
            self.next = self.waiters.first().map(|waiter| waiter.end);
        }
    }

    fn schedule(&mut self, pace: Pace) {
        let timeout = pace.push_timeout(self.is_relayed);
        let retries = self.lagging.values().filter_map(|lag| lag.retry_at(timeout, pace));
        self.next = retries.chain(self.waiters.iter().map(|waiter| waiter.end)).min();
    }

    fn send_news(&mut self, scope: &Scope, pace: Pace, now: Instant, due: &mut Due) {
        self.is_relayed = self.lagging.len() > pace.fanout();
        self.sent_at = Some(now);
        let after = mem::replace(&mut self.sent_version, self.version);
        let is_changed = after != self.version;
        let mut receivers = Vec::new();
        for (node, lag) in self.lagging.iter_mut().filter(|(_, lag)| is_changed || lag.asked_at.is_none()) {
            lag.asked_at.get_or_insert(now);
            receivers.push(node.clone());
        }
        self.route(scope, &receivers, Occasion::News { after }, pace, due);
        for (to, from) in mem::take(&mut self.silent) {
            due.add(Route::direct(&to), scope, from);
        }
    }

    fn repeat(&mut self, scope: &Scope, pace: Pace, now: Instant, due: &mut Due) {
        for waiter in self.waiters.extract_if(.., |waiter| waiter.end <= now) {
            self.stalled.extend(waiter.missing.borrow().iter().cloned());
        }
        let (timeout, mut late) = (pace.push_timeout(self.is_relayed), Vec::new());
        let is_late = |lag: &Lag| lag.retry_at(timeout, pace).is_some_and(|at| at <= now);
        for (node, lag) in self.lagging.iter_mut().filter(|(_, lag)| is_late(lag)) {
            lag.misses += 1;
            lag.asked_at = Some(now);
            if !lag.is_overdue && now - lag.since >= pace.timing.give_up.max(timeout * 5) {
                lag.is_overdue = true;
                due.overdue.insert(node.clone());
            }
            late.push(node.clone());
        }
        self.route(scope, &late, Occasion::Repetition, pace, due);
    }

    /// Few receivers get a push directly. Others get it through a member of their cell, which is the same for all owners.
    fn route(&self, scope: &Scope, nodes: &[NodeId], occasion: Occasion, pace: Pace, due: &mut Due) {
        let group = |node: &NodeId| usize::from(cell_of(node)) % pace.fanout();
        let is_direct = nodes.len() <= pace.fanout();
        let mut groups: BTreeMap<usize, Vec<(&NodeId, &Lag)>> = BTreeMap::new();
        for (node, lag) in nodes.iter().filter_map(|node| self.lagging.get_key_value(node)) {
            if is_direct {
                due.add(Route::direct(node), scope, lag.base(occasion));
            } else {
                groups.entry(group(node)).or_default().push((node, lag));
            }
        }
        for (number, receivers) in groups {
            let turn = receivers.iter().map(|(_, lag)| lag.turn(occasion)).max().unwrap_or_default();
            let from = receivers.iter().map(|(_, lag)| lag.base(occasion)).min().unwrap_or_default();
            let members: Vec<&NodeId> = self.members.iter().filter(|node| group(node) == number).collect();
            let mut candidates = members.iter().copied().cycle().skip(self.relays.rank_among(members.len()));
            // A relay reports when all have answered, and those that were silent as relays are probably dead.
            let passed_over: Vec<&NodeId> = candidates.by_ref().take(turn).collect();
            let Some(relay) = candidates.next() else { continue };
            let mut onward = Vec::new();
            for (node, lag) in receivers.into_iter().filter(|(node, _)| *node != relay) {
                if passed_over.contains(&node) {
                    due.add(Route::direct(node), scope, lag.base(occasion));
                } else {
                    onward.push(node.clone());
                }
            }
            due.add(Route { to: relay.clone(), onward }, scope, from);
        }
    }
}
