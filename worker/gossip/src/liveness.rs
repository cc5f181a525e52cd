//! Detects which nodes this one can reach, with the same few probes a second in a cluster of any size. Pure; callers pass in the
//! time.
//!
//! Only this node's own probes decide, because a link may fail between two nodes, and in one direction. That rules out SWIM, whose
//! verdict is the whole cluster's, and chitchat's detector, which believes relayed heartbeats.
//!
//! Each round probes the next nodes by id, so that every node is watched, and others in turn. Whoever misses an answer tells all
//! nodes, and they probe for themselves. So a wrong suspicion costs one probe each, and kills nobody. A watcher tells of a return
//! in the same way, so the others ask a dead node ever more seldom: it may only be slow, and must not get a probe a second from each.
//!
//! Overload must not feed itself. A node whose answers come late gets more time and fewer tries. So do all, if most answers are
//! late. And no suspicion is told while most answers take longer than it does, or after several that were wrong.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
    time::{Duration, Instant},
};

use proto::model::NodeId;

/// Nodes that are probed in every round.
const WATCHED: usize = 2;
/// Live nodes that a round probes in all, and dead ones.
const PER_ROUND: usize = 4;
/// The most tries of a probe that is not a watcher's, unless it gets extra time.
const TRIES: u32 = 6;
/// How often a suspicion is told, since it is not acknowledged.
const SUSPICION_BROADCASTS: u8 = 2;
/// After so many wrong suspicions, none is told. One is forgiven in each [`Liveness::pause_of_all`].
const FALSE_ALARMS: u8 = 4;
/// If most of so many answers are late, the cause is this node or all.
const RECENT: usize = 6;
/// Many probes are under way after a start, and their answers queue up. Each time that there are so many more, a new probe gets its
/// usual time once more.
const PROBES_PER_EXTENSION: usize = 8;
const MAX_EXTENSIONS: usize = 15;
/// Beyond this number of probes, none is added that can wait.
const MAX_OPTIONAL_PROBES: usize = 32;
/// A node whose answers are late gets time for so many of them.
const LATE_ROUND_TRIPS: u32 = 3;

/// Parameters of the detector. Its other times are shares of `dead_after`; their comments give them for 3 s.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// See [`Timing::dead_after`](crate::Timing::dead_after).
    pub dead_after: Duration,
    /// Time without a sign of life after which a dead node is forgotten.
    pub forget_after: Duration,
    /// In a cluster of up to so many, each node probes a new one.
    pub small_cluster_nodes: usize,
}

impl From<crate::Timing> for Limits {
    fn from(timing: crate::Timing) -> Self {
        Self {
            dead_after: timing.dead_after,
            forget_after: timing.forget_after,
            small_cluster_nodes: timing.threshold,
        }
    }
}

impl Limits {
    /// Between rounds: 1 s.
    pub fn round(self) -> Duration {
        self.dead_after / 3
    }

    /// If so many nodes all ask one with this many rounds in between, it is asked as often as in a small cluster.
    pub fn rounds_among(self, nodes: usize) -> u32 {
        u32::try_from(nodes / self.small_cluster_nodes.max(1)).unwrap_or(u32::MAX)
    }

    /// Between the tries of a probe: 150 ms.
    fn retry(self) -> Duration {
        self.dead_after / 20
    }

    /// From the suspicion to the verdict: 1.25 s.
    fn doubt(self) -> Duration {
        self.dead_after * 5 / 12
    }

    /// From the first try to the suspicion: 0.75 s.
    fn suspicion(self) -> Duration {
        self.probe_timeout() - self.doubt()
    }

    /// The most time that lateness adds: 15 s.
    fn max_extra_time(self) -> Duration {
        self.dead_after * 5
    }

    /// The most time between two tries, so that a few lost ones kill nobody: 2.5 s.
    fn longest_pause(self) -> Duration {
        self.max_extra_time() / 6
    }

    /// From the first try to the verdict: 2 s.
    fn probe_timeout(self) -> Duration {
        self.dead_after - self.round()
    }

    /// The same for a node that is seldom asked: 4.5 s. The kernel may have to find its MAC first, and tries that once a second.
    fn first_contact(self) -> Duration {
        self.dead_after * 3 / 2
    }
}

/// What a tick has decided.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verdicts {
    /// A round has begun.
    pub is_round: bool,
    /// Nodes to probe.
    pub ask: Vec<NodeId>,
    /// Nodes that all others should probe.
    pub suspects: Vec<NodeId>,
    /// Nodes that answer again, of which all others should hear.
    pub returned: Vec<NodeId>,
    /// Nodes that have not answered in time.
    pub died: Vec<NodeId>,
    /// Dead nodes of which nothing was heard for long.
    pub expired: Vec<NodeId>,
}

/// A live node whose answer is awaited.
#[derive(Debug)]
struct Probe {
    since: Instant,
    next_try: Instant,
    pause: Duration,
    deadline: Instant,
    /// How often the others are still to be told, once it is suspect.
    broadcasts: u8,
    /// Somebody has told all nodes of it.
    is_told_of: bool,
}

impl Probe {
    fn is_suspect(&self, limits: Limits, now: Instant) -> bool {
        now + limits.doubt() >= self.deadline
    }
}

#[derive(Debug)]
struct Dead {
    /// Its last sign of life, direct or not.
    heard: Instant,
    heard_directly: Option<Instant>,
    /// It was silent and is heard again: until then its answer is expected.
    returning: Option<Instant>,
    since: Instant,
    /// It has no turn before then.
    next_try: Instant,
}

/// The detector. It keeps nothing for a node that answers, beside its id.
#[derive(Debug)]
pub struct Liveness {
    me: NodeId,
    limits: Limits,
    nodes: Arc<BTreeSet<NodeId>>,
    probes: BTreeMap<NodeId, Probe>,
    dead: BTreeMap<NodeId, Dead>,
    /// The live and the dead node whose turn it was last.
    turn: NodeId,
    dead_turn: NodeId,
    /// Dead nodes to probe at once.
    urgent: Vec<NodeId>,
    /// Watched nodes that were dead, of which the others are still to be told.
    returned: Vec<NodeId>,
    next_round: Instant,
    /// When the next tick is due.
    next: Instant,
    last_answer: Instant,
    /// How long the last answers took, the latest first.
    recent: [Duration; RECENT],
    /// The same for each node whose last answer was late.
    slow: BTreeMap<NodeId, Duration>,
    false_alarms: u8,
    forgiven_at: Instant,
}

impl Liveness {
    /// A detector for `me`, to which `nodes` are alive.
    pub fn new(me: NodeId, nodes: Arc<BTreeSet<NodeId>>, limits: Limits, now: Instant) -> Self {
        let (probes, dead, urgent, recent, slow, false_alarms) = Default::default();
        let (turn, dead_turn) = (me.clone(), me.clone());
        Self {
            me,
            limits,
            nodes,
            probes,
            dead,
            turn,
            dead_turn,
            urgent,
            returned: Vec::new(),
            next_round: now,
            next: now,
            last_answer: now,
            recent,
            slow,
            false_alarms,
            forgiven_at: now,
        }
    }

    /// When [`Self::tick`] has to be called next.
    pub fn next(&self) -> Instant {
        self.next
    }

    /// A node, or a new start of it, has become known and was just sent a message that it has to answer.
    pub fn add(&mut self, node: &NodeId, now: Instant) {
        Arc::make_mut(&mut self.nodes).insert(node.clone());
        // It is meeting all other nodes too. In a large cluster, those that watch it are enough.
        if self.nodes.len() <= self.limits.small_cluster_nodes {
            self.probe(node, now + self.limits.round(), self.limits.probe_timeout(), 0);
        }
    }

    /// Removes a node that has left, or is forgotten.
    pub fn remove(&mut self, node: &NodeId) {
        Arc::make_mut(&mut self.nodes).remove(node);
        self.probes.remove(node);
        self.dead.remove(node);
        self.slow.remove(node);
    }

    /// There is a reason to think that the node does not answer.
    pub fn doubt(&mut self, node: &NodeId, now: Instant) {
        self.probe(node, now, self.limits.doubt(), 0);
    }

    /// Doubts as many of these nodes as there is room for. The caller names the others again later.
    pub fn doubt_some<'a>(&mut self, nodes: impl IntoIterator<Item = &'a NodeId>, now: Instant) {
        for node in nodes {
            if self.probes.len() >= MAX_OPTIONAL_PROBES {
                return;
            }
            self.doubt(node, now);
        }
    }

    fn probe(&mut self, node: &NodeId, since: Instant, timeout: Duration, broadcasts: u8) {
        if *node == self.me || self.dead.contains_key(node) || !self.nodes.contains(node) {
            return;
        }
        let lateness = self.lateness(node);
        let extensions = (self.probes.len() / PROBES_PER_EXTENSION).min(MAX_EXTENSIONS) as u32;

        // Any of thousands may begin the other probes, and a slow node has to answer all their tries.
        let is_regular = broadcasts > 0 || self.nodes.len() <= PER_ROUND;
        let usual_pause =
            if is_regular { self.limits.retry() } else { (self.limits.retry() * 2).max(timeout / TRIES) };
        let pause = (usual_pause * (1 + extensions) + lateness).min(self.limits.longest_pause());

        let time_for_late_answers = lateness * LATE_ROUND_TRIPS;
        let time_for_queues = timeout * extensions;
        let extra_time = (time_for_late_answers + time_for_queues).min(self.limits.max_extra_time());
        let deadline = since + timeout + extra_time;

        let probe = self.probes.entry(node.clone()).or_insert(Probe {
            since,
            next_try: since,
            pause,
            deadline,
            broadcasts,
            is_told_of: false,
        });
        // A further reason to probe only ever brings the verdict forward.
        probe.deadline = probe.deadline.min(deadline);
        probe.next_try = probe.next_try.min(since + pause);
        self.next = self.next.min(probe.next_try);
    }

    /// How long an answer of this node has to be expected to take, if that is long.
    fn lateness(&self, node: &NodeId) -> Duration {
        self.slow.get(node).copied().max(self.lateness_of_all()).unwrap_or_default()
    }

    fn lateness_of_all(&self) -> Option<Duration> {
        Some(self.round_trip()).filter(|took| *took > self.limits.retry())
    }

    /// The median of the last probes. It grows with the queues of this node's line and of its processors.
    pub fn round_trip(&self) -> Duration {
        let mut recent = self.recent;
        recent.sort();
        recent[(RECENT - 1) / 2]
    }

    /// The answer to a probe took this long. [`Self::answered`] has to follow.
    pub fn timed(&mut self, node: &NodeId, took: Duration) {
        // A slow node answers every try, and would pass for the majority.
        if self.probes.contains_key(node) || self.is_dead(node) {
            self.recent.rotate_right(1);
            self.recent[0] = took;
        }
        if took > self.limits.retry() && self.nodes.contains(node) {
            self.slow.insert(node.clone(), took);
        } else {
            self.slow.remove(node);
        }
    }

    /// Others have told of a node that they suspect.
    pub fn suspected(&mut self, node: &NodeId, now: Instant) {
        self.doubt(node, now);
        self.probes.entry(node.clone()).and_modify(|probe| probe.is_told_of = true);
    }

    /// The node has answered, so both directions work. Returns whether it was dead.
    pub fn answered(&mut self, node: &NodeId, now: Instant) -> bool {
        self.last_answer = now;
        let probe = self.probes.remove(node);
        // The late answer of a dead node shows that it was only slow.
        let was_slow = self.is_dead(node) && self.slow.contains_key(node);
        if was_slow || probe.as_ref().is_some_and(|probe| probe.is_told_of) {
            self.false_alarms = (self.false_alarms + 1).min(FALSE_ALARMS * 2);
        }
        if self.dead.remove(node).is_some() {
            // A late answer only says that one of the two nodes has a long queue, which more probes would lengthen.
            if !self.slow.contains_key(node) {
                self.follow_up_return(node, now);
            }
            return true;
        }
        if probe.is_some() && self.probes.is_empty() && self.urgent.is_empty() {
            self.next = self.next_round;
        }
        false
    }

    fn follow_up_return(&mut self, node: &NodeId, now: Instant) {
        let is_watched = self.successors().any(|next| next == node);
        if is_watched && self.nodes.len() > self.limits.small_cluster_nodes {
            self.returned.push(node.clone());
        }
        // What has brought one back may have brought back thousands.
        let others = self.next_dead(2, |_| true);
        self.urgent.extend(others);
        self.next = self.next.min(now);
    }

    /// A datagram of the node has arrived. That does not prove that it hears this one.
    pub fn heard_directly(&mut self, node: &NodeId, now: Instant) {
        let Some(dead) = self.dead.get_mut(node) else { return };
        dead.heard = now;
        // If it was never silent, it is deaf, and nothing has changed.
        if dead.heard_directly.replace(now).is_none_or(|before| now - before >= self.limits.probe_timeout()) {
            dead.returning = Some(now + self.limits.probe_timeout());
            self.urgent.push(node.clone());
            self.next = self.next.min(now);
        }
    }

    /// There is a reason to think that a dead node would answer.
    pub fn ask_again(&mut self, node: &NodeId, now: Instant) {
        if self.is_dead(node) {
            self.urgent.push(node.clone());
            self.next = self.next.min(now);
        }
    }

    /// A dead node has answered, and is to be asked again before that counts.
    pub fn expect_return(&mut self, node: &NodeId, now: Instant) {
        let Some(dead) = self.dead.get_mut(node) else { return };
        dead.returning = Some(now + self.limits.probe_timeout());
        // The answer is no reason for another probe.
        dead.heard_directly = Some(now);
    }

    pub fn is_dead(&self, node: &NodeId) -> bool {
        self.dead.contains_key(node)
    }

    /// Others say that the node lives.
    pub fn heard_of(&mut self, node: &NodeId, now: Instant) {
        self.dead.entry(node.clone()).and_modify(|dead| dead.heard = now);
    }

    /// Whether the node is just returning. It may hear and trust this node again before its answer arrives here.
    pub fn is_returning(&self, node: &NodeId, now: Instant) -> bool {
        self.dead.get(node).and_then(|dead| dead.returning).is_some_and(|until| now < until)
    }

    /// Does what is due.
    pub fn tick(&mut self, now: Instant) -> Verdicts {
        self.discount_own_pause(now);
        let mut verdicts = Verdicts { is_round: now >= self.next_round, ..Verdicts::default() };
        if verdicts.is_round {
            self.next_round = now + self.limits.round();
            if now >= self.forgiven_at + self.pause_of_all() {
                self.forgiven_at = now;
                self.false_alarms = self.false_alarms.saturating_sub(1);
            }
            self.begin_round(now);
            let expired = self.dead.iter().filter(|(_, dead)| now - dead.heard >= self.limits.forget_after);
            verdicts.expired = expired.map(|(node, _)| node.clone()).collect();
        }
        self.extend_all_if_late();
        for (node, _) in self.probes.extract_if(.., |_, probe| probe.deadline <= now) {
            let dead = Dead { heard: now, heard_directly: None, returning: None, since: now, next_try: now };
            self.dead.insert(node.clone(), dead);
            verdicts.died.push(node);
        }
        let is_credible = self.false_alarms < FALSE_ALARMS && self.round_trip() < self.limits.suspicion();
        for (node, probe) in self.probes.iter_mut().filter(|(_, probe)| probe.next_try <= now) {
            probe.next_try = now + probe.pause;
            verdicts.ask.push(node.clone());
            // A node that has heard no answer at all suspects itself.
            let is_suspect = probe.is_suspect(self.limits, now) && self.last_answer >= probe.since;
            // It has been given up before, and answered in the end. The probes of all nodes would only lengthen its queue.
            let is_backlogged = self.slow.get(node).is_some_and(|took| *took > self.limits.max_extra_time());
            if is_suspect && probe.broadcasts > 0 && is_credible && !is_backlogged {
                (probe.broadcasts, probe.is_told_of) = (probe.broadcasts - 1, true);
                verdicts.suspects.push(node.clone());
            }
        }
        verdicts.returned.append(&mut self.returned);
        verdicts.ask.append(&mut self.urgent);
        let due = self.probes.values().map(|probe| probe.next_try.min(probe.deadline));
        self.next = due.fold(self.next_round, Instant::min);
        verdicts
    }

    /// If all answers have become late, the probes under way get more time too.
    fn extend_all_if_late(&mut self) {
        let Some(lateness) = self.lateness_of_all() else { return };
        let extra_time = (lateness * LATE_ROUND_TRIPS).min(self.limits.max_extra_time());
        let timeout = self.limits.probe_timeout() + extra_time;
        let pause = lateness.min(self.limits.longest_pause());
        for probe in self.probes.values_mut() {
            probe.deadline = probe.deadline.max(probe.since + timeout);
            probe.pause = probe.pause.max(pause);
        }
    }

    /// If this process has overslept, it could neither ask nor hear, so that time does not count.
    fn discount_own_pause(&mut self, now: Instant) {
        let late = now.saturating_duration_since(self.next);
        if late > self.limits.retry() {
            for probe in self.probes.values_mut() {
                let late = late.min(now.saturating_duration_since(probe.since));
                probe.since += late;
                probe.deadline += late;
            }
        }
    }

    /// A probe whose answer may still come keeps its place, so a node asks no faster than it is answered.
    fn begin_round(&mut self, now: Instant) {
        let is_awaited = |probe: &Probe| !probe.is_suspect(self.limits, now);
        let is_watchers = |probe: &Probe| probe.broadcasts > 0 && is_awaited(probe);
        let is_candidate = |node: &&NodeId| {
            **node != self.me
                && !self.dead.contains_key(*node)
                && self.probes.get(*node).is_none_or(is_watchers)
        };
        let mut chosen: Vec<NodeId> =
            ring(&self.nodes, &self.me).filter(is_candidate).take(WATCHED).cloned().collect();
        let awaited = self.probes.iter().filter(|(node, probe)| is_awaited(probe) && !chosen.contains(node));
        let room = (PER_ROUND - WATCHED).saturating_sub(awaited.count());
        let is_free = |node: &&NodeId| !chosen.contains(node) && !self.probes.contains_key(*node);
        let others = ring(&self.nodes, &self.turn).filter(is_candidate).filter(is_free);
        let others: Vec<NodeId> = others.take(room).cloned().collect();
        self.turn = others.last().unwrap_or(&self.turn).clone();
        chosen.extend(others);
        // In a small cluster, all probe all.
        let broadcasts = if self.nodes.len() > PER_ROUND { SUSPICION_BROADCASTS } else { 0 };
        for (n, node) in chosen.iter().enumerate() {
            if self.probes.contains_key(node) {
                continue;
            }
            let is_seldom = n >= WATCHED && self.nodes.len() > self.limits.small_cluster_nodes;
            if is_seldom {
                // Those who watch it know better how late it usually is, and tell of it sooner.
                self.probe(node, now, self.limits.first_contact(), 0);
            } else {
                self.probe(node, now, self.limits.probe_timeout(), broadcasts);
            }
        }
        self.probe_dead(now);
    }

    fn successors(&self) -> impl Iterator<Item = &NodeId> {
        ring(&self.nodes, &self.me).take(WATCHED)
    }

    fn pause_of_all(&self) -> Duration {
        self.limits.round().saturating_mul(self.limits.rounds_among(self.nodes.len()))
    }

    /// The pause for a dead node doubles with each probe, except for those who watch it.
    fn probe_dead(&mut self, now: Instant) {
        let mut chosen = BTreeSet::from_iter(self.next_dead(PER_ROUND, |dead| dead.next_try <= now));
        chosen.extend(self.successors().filter(|node| self.is_dead(node)).cloned());
        let longest_pause = self.pause_of_all();
        for node in &chosen {
            if let Some(dead) = self.dead.get_mut(node) {
                dead.next_try = now + (now - dead.since).min(longest_pause);
            }
        }
        self.urgent.extend(chosen);
    }

    /// The dead nodes whose turn it is.
    fn next_dead(&mut self, most: usize, is_due: impl Fn(&Dead) -> bool) -> Vec<NodeId> {
        let later = self.dead.range::<NodeId, _>((Excluded(&self.dead_turn), Unbounded));
        let all = later.chain(self.dead.range::<NodeId, _>(..=&self.dead_turn));
        let due = all.filter(|(_, dead)| is_due(dead));
        let next: Vec<NodeId> = due.take(most).map(|(node, _)| node.clone()).collect();
        self.dead_turn = next.last().unwrap_or(&self.dead_turn).clone();
        next
    }
}

/// All nodes, beginning with the one that follows `after`.
fn ring<'a>(nodes: &'a BTreeSet<NodeId>, after: &NodeId) -> impl Iterator<Item = &'a NodeId> + use<'a> {
    nodes.range::<NodeId, _>((Excluded(after), Unbounded)).chain(nodes.range::<NodeId, _>(..=after))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn node(n: usize) -> NodeId {
        format!("n{n:03}").parse().unwrap()
    }

    /// Node 0 of a cluster, and what it has decided at which millisecond.
    struct Watcher {
        liveness: Liveness,
        began: Instant,
        now: Instant,
        asked: Vec<NodeId>,
        suspects: Vec<(u128, NodeId)>,
        returned: Vec<NodeId>,
        died: Vec<(u128, NodeId)>,
        expired: Vec<u128>,
    }

    impl Watcher {
        fn among(nodes: usize) -> Self {
            let (now, limits) = (
                Instant::now(),
                Limits { dead_after: 3000 * MS, forget_after: 60_000 * MS, small_cluster_nodes: 32 },
            );
            let liveness = Liveness::new(node(0), Arc::new((1..nodes).map(node).collect()), limits, now);
            let (asked, suspects, returned, died, expired) = Default::default();
            Self { liveness, began: now, now, asked, suspects, returned, died, expired }
        }

        fn run(&mut self, ms: u32, answers: impl Fn(&NodeId) -> bool) {
            let end = self.now + ms * MS;
            while self.liveness.next() < end {
                self.now = self.now.max(self.liveness.next());
                let (verdicts, at) = (self.liveness.tick(self.now), (self.now - self.began).as_millis());
                verdicts
                    .ask
                    .iter()
                    .filter(|node| answers(node))
                    .for_each(|node| _ = self.liveness.answered(node, self.now));
                self.asked.extend(verdicts.ask);
                self.returned.extend(verdicts.returned);
                self.suspects.extend(verdicts.suspects.into_iter().map(|node| (at, node)));
                self.died.extend(verdicts.died.into_iter().map(|node| (at, node)));
                self.expired.extend(verdicts.expired.iter().map(|_| at));
            }
            self.now = end;
        }

        /// The node is probed, and its answer takes this long.
        fn answer_late(&mut self, n: usize, ms: u32) {
            self.liveness.doubt(&node(n), self.now);
            self.liveness.timed(&node(n), ms * MS);
            self.liveness.answered(&node(n), self.now);
        }

        fn times_asked(&self, n: usize) -> usize {
            self.asked.iter().filter(|asked| **asked == node(n)).count()
        }
    }

    #[test]
    fn probes_reach_everybody_at_the_same_rate_at_any_size() {
        for nodes in [5, 50, 500] {
            let mut watcher = Watcher::among(nodes);
            watcher.run(250_000, |_| true);
            assert_eq!(watcher.asked.len(), 250 * PER_ROUND);
            assert_eq!(watcher.asked.iter().collect::<BTreeSet<_>>().len(), nodes - 1);
            assert!(watcher.died.is_empty() && watcher.suspects.is_empty());
        }
    }

    #[test]
    fn a_seldom_asked_node_survives_three_lost_requests_for_its_mac() {
        let mut watcher = Watcher::among(100);
        watcher.run(3100, |asked| [node(1), node(2)].contains(asked));
        assert!(watcher.died.is_empty() && watcher.suspects.is_empty());
    }

    #[test]
    fn a_node_that_was_once_very_late_still_gets_several_tries() {
        let mut watcher = Watcher::among(2);
        watcher.liveness.timed(&node(1), 20_000 * MS);
        watcher.run(16_000, |_| false);
        assert!(watcher.died.is_empty() && watcher.asked.len() >= 6, "{:?}", watcher.asked);
    }

    #[test]
    fn a_watched_node_that_falls_silent_is_told_of_dies_once_and_is_forgotten() {
        let mut watcher = Watcher::among(100);
        watcher.run(1, |_| true);
        watcher.run(63_500, |asked| *asked != node(1));
        assert_eq!(watcher.suspects, [(1750, node(1)), (1900, node(1))]);
        assert_eq!((watcher.died, watcher.expired), (vec![(3000, node(1))], vec![63_000]));
    }

    #[test]
    fn a_suspicion_of_others_kills_only_who_does_not_answer_this_node() {
        let mut watcher = Watcher::among(100);
        [50, 60].iter().for_each(|n| watcher.liveness.suspected(&node(*n), watcher.now));
        watcher.run(5000, |asked| *asked != node(60));
        assert_eq!((watcher.died, watcher.suspects), (vec![(1250, node(60))], vec![]));
    }

    #[test]
    fn a_deaf_node_tells_nobody_and_finds_all_again_at_once() {
        let mut watcher = Watcher::among(100);
        watcher.run(1, |_| true);
        watcher.run(55_000, |_| false);
        assert_eq!((watcher.died.len(), watcher.suspects.len()), (99, 0));
        watcher.run(1000, |_| true);
        assert!(watcher.liveness.dead.is_empty());
    }

    #[test]
    fn a_node_that_speaks_and_does_not_hear_is_dead_until_it_answers() {
        let mut watcher = Watcher::among(2);
        for _ in 0..20 {
            watcher.run(1000, |_| false);
            watcher.liveness.heard_directly(&node(1), watcher.now);
        }
        assert!(watcher.died.len() == 1 && !watcher.liveness.is_returning(&node(1), watcher.now));
        watcher.run(5000, |_| false);
        watcher.liveness.heard_directly(&node(1), watcher.now);
        assert!(watcher.liveness.is_returning(&node(1), watcher.now));
        assert!(watcher.liveness.answered(&node(1), watcher.now));
    }

    #[test]
    fn late_answers_earn_time_for_their_node_or_if_most_are_late_for_all() {
        for (late, is_spared) in [(&[1][..], true), (&[9], false), (&[4, 5, 6], false), (&[4, 5, 6, 7], true)]
        {
            let mut watcher = Watcher::among(100);
            late.iter().for_each(|n| watcher.answer_late(*n, 2000));
            watcher.run(7000, |asked| *asked != node(1));
            assert_eq!([watcher.died.is_empty(), watcher.suspects.is_empty()], [is_spared; 2], "{late:?}");
            watcher.run(2000, |asked| *asked != node(1));
            assert_eq!(watcher.died.len(), 1);
        }
    }

    #[test]
    fn a_detector_whose_answers_outlast_a_suspicion_tells_nobody() {
        let mut watcher = Watcher::among(100);
        (4..8).for_each(|n| watcher.answer_late(n, 800));
        watcher.run(6000, |asked| *asked != node(1));
        assert_eq!((watcher.died.len(), watcher.suspects), (1, vec![]));
    }

    #[test]
    fn wrong_suspicions_silence_the_next() {
        let mut watcher = Watcher::among(100);
        (50..57).for_each(|n| watcher.liveness.suspected(&node(n), watcher.now));
        watcher.run(3000, |asked| *asked != node(1));
        assert_eq!((watcher.died.len(), watcher.suspects), (1, vec![]));
    }

    #[test]
    fn a_dead_node_is_asked_each_round_by_its_watchers_and_seldom_by_others() {
        let mut watcher = Watcher::among(1000);
        let is_alive = |asked: &NodeId| ![node(1), node(900)].contains(asked);
        watcher.liveness.suspected(&node(900), watcher.now);
        watcher.run(10_000, is_alive);
        watcher.asked.clear();
        watcher.run(50_000, is_alive);
        assert_eq!([1, 900].map(|n| watcher.times_asked(n)), [50, 2]);
        watcher.run(1000, |_| true);
        assert!(watcher.liveness.dead.is_empty());
        assert_eq!(watcher.returned, [node(1)]);
    }

    #[test]
    fn a_late_answer_of_a_dead_node_causes_no_further_probes() {
        let mut watcher = Watcher::among(100);
        watcher.run(20_500, |_| false);
        watcher.answer_late(1, 20_000);
        assert!(!watcher.liveness.is_dead(&node(1)));
        assert!(watcher.liveness.urgent.is_empty() && watcher.liveness.returned.is_empty());
    }

    #[test]
    fn probes_that_await_late_answers_keep_their_places() {
        let mut watcher = Watcher::among(100);
        (4..8).for_each(|n| watcher.answer_late(n, 5000));
        watcher.run(15_000, |_| false);
        assert_eq!(watcher.asked.iter().collect::<BTreeSet<_>>().len(), PER_ROUND);
    }

    #[test]
    fn the_many_answers_of_one_slow_node_do_not_make_all_late() {
        let mut watcher = Watcher::among(100);
        watcher.answer_late(9, 5000);
        (0..RECENT).for_each(|_| watcher.liveness.timed(&node(9), 5000 * MS));
        assert_eq!(watcher.liveness.round_trip(), Duration::ZERO);
    }

    #[test]
    fn a_detector_that_was_asleep_accuses_nobody() {
        let mut watcher = Watcher::among(2);
        watcher.run(1000, |_| false);
        watcher.now += 20_000 * MS;
        watcher.run(500, |_| false);
        assert_eq!(watcher.died, []);
        // After that, the rest of the time limit still counts.
        watcher.run(1000, |_| false);
        assert_eq!(watcher.died.len(), 1);
    }
}
