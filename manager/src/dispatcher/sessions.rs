//! The table of sessions and their deadlines. Callers pass in the time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use proto::{
    error::ApiError,
    model::{Level, LocalVolumes, NodeId, Revision, SessionId},
};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    clock::ClockOffset,
    clones::Clones,
    cohort::Cohort,
    faults::Fault,
    holder::{Claimant, Holder},
    leader_pause::{self, PauseCheck, PauseDetector, ResetReasons},
    overload::Overload,
};
use crate::store::state::State;

/// While many nodes are busy, a silent one gets so many grace periods more, at most.
const OVERLOAD_GRACE_PERIODS: u32 = 8;

/// The sessions during one term of leadership.
#[derive(Default)]
pub struct Sessions {
    /// Cancelled at the end of the term; parent of all sessions' tokens.
    over: CancellationToken,
    sessions: BTreeMap<NodeId, Session>,
    /// When each node is declared down: nodes with a session, and those that a new leader waits for.
    deadlines: BTreeMap<NodeId, Instant>,
    /// Nodes that were declared down, until they register again.
    silent: BTreeSet<NodeId>,
    /// Nodes that have left, until they register again.
    left: BTreeSet<NodeId>,
    /// Nodes whose deadline was reset because most fell silent together. Happens once, until they are heard again.
    doubted: BTreeSet<NodeId>,
    cohort: Cohort,
    remarks: ResetReasons,
    attention: PauseDetector,
    overload: Overload,
    /// When to look again at the nodes that were spared because of overload.
    spared_until: Option<Instant>,
    /// All whom the changes up to this one concern have been woken.
    pub swept: Revision,
    /// The machines that were refused a session.
    pub clones: Clones,
}

/// What the dispatcher knows about a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Presence {
    /// It has a session.
    Here,
    /// It has not registered yet, but still has time to.
    Awaited,
    /// Its deadline has passed.
    Silent,
    /// It has left the swarm.
    Left,
    /// It has joined but never registered.
    #[default]
    Unheard,
}

struct Session {
    id: SessionId,
    ended: CancellationToken,
    progress: Progress,
    ahead: ClockOffset,
    holder: Option<Holder>,
    /// The last change for which its streams were woken.
    due: watch::Sender<Revision>,
}

/// The nodes whose deadline has passed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExpiredSessions {
    /// Nodes that are declared down.
    pub down: Vec<NodeId>,
    /// Nodes whose deadline was reset instead, because most nodes fell silent together.
    pub doubted: Vec<NodeId>,
    /// Nodes are spared from now on, because many others are slow.
    pub is_overload_new: bool,
}

/// How far a node has applied changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// All changes up to this one have been checked for their effect on the node.
    pub seen: Revision,
    /// The newest assignments sent to it.
    pub sent: Revision,
    /// The newest assignments that it has applied.
    pub applied: Revision,
    /// Why it has not applied more, as it reports.
    pub lag: String,
    /// Faults that it reports; none before its first heartbeat.
    pub faults: Option<Vec<Fault>>,
    /// Gossip addresses that do not answer it.
    pub silent: std::collections::BTreeSet<std::net::SocketAddr>,
    /// Its volumes; none until it reports them.
    pub volumes: Option<LocalVolumes>,
}

impl Progress {
    /// Whether it has applied everything that concerns it up to `revision`.
    pub fn has(&self, revision: Revision) -> bool {
        self.applied >= revision || (self.seen >= revision && self.applied >= self.sent)
    }
}

impl Sessions {
    /// An empty table for a term that ends with `over`.
    pub fn new(over: &CancellationToken) -> Self {
        Self { over: over.clone(), ..Self::default() }
    }

    /// Starts a session of `node` and ends its previous one. The returned token is cancelled when the session ends.
    pub fn register(&mut self, node: &NodeId, deadline: Instant) -> (SessionId, CancellationToken) {
        let (id, ended) = (SessionId::random(), self.over.child_token());
        let (progress, ahead, holder, due) = Default::default();
        let session = Session { id, ended, progress, ahead, holder, due };
        let begun = (session.id.clone(), session.ended.clone());
        if let Some(before) = self.sessions.insert(node.clone(), session) {
            before.ended.cancel();
        }
        self.deadlines.insert(node.clone(), deadline);
        self.silent.remove(node);
        self.left.remove(node);
        self.doubted.remove(node);
        self.cohort.arrive(node, deadline);
        begun
    }

    /// Records which agent has just registered.
    pub fn hold(&mut self, node: &NodeId, holder: Holder) {
        if let Some(session) = self.sessions.get_mut(node) {
            session.holder = Some(holder);
        }
    }

    /// Has the node's streams send a challenge because of `rival`, and returns the session and the challenge's number. None if
    /// no agent listens that could keep the session.
    pub fn challenge(&mut self, node: &NodeId, rival: Claimant, now: Instant) -> Option<(SessionId, u64)> {
        let session = self.sessions.get_mut(node).filter(|session| !session.due.is_closed())?;
        let number = session.holder.as_mut()?.challenged_by(rival, now)?;
        session.due.send_modify(|_| {});
        Some((session.id.clone(), number))
    }

    /// The holder of this session, while one of its streams is open.
    pub fn listening_holder(&self, node: &NodeId, session: &str) -> Option<Holder> {
        self.sessions.get(node).filter(|s| s.id.as_str() == session && !s.due.is_closed())?.holder
    }

    /// Records the challenge that a heartbeat repeats. To be called after [`Self::beat`] has accepted it.
    pub fn answer(&mut self, node: &NodeId, challenge: u64) {
        if let Some(holder) = self.sessions.get_mut(node).and_then(|session| session.holder.as_mut()) {
            holder.answered = challenge;
        }
    }

    /// When `node` is declared down, unless it is heard.
    pub fn deadline_of(&self, node: &NodeId) -> Option<Instant> {
        self.deadlines.get(node).copied()
    }

    /// Gives `node` until `deadline` to register. For nodes that an earlier leader knew.
    pub fn expect(&mut self, node: &NodeId, deadline: Instant) {
        if !self.deadlines.contains_key(node) {
            self.deadlines.insert(node.clone(), deadline);
            self.cohort.add(node, deadline);
        }
    }

    /// Moves the deadline of `node` to a later time, unless it has been declared down.
    pub fn postpone(&mut self, node: &NodeId, deadline: Instant) {
        if let Some(current) = self.deadlines.get_mut(node) {
            *current = deadline.max(*current);
        }
    }

    /// Notes whether a sign of life is late. To be called before it moves the deadline.
    pub fn hear(&mut self, node: &NodeId, now: Instant, grace: Duration) {
        let is_late = self.deadlines.get(node).is_some_and(|deadline| *deadline < now + grace / 2);
        if is_late || self.silent.contains(node) {
            self.overload.note(node, now + grace);
        }
    }

    /// Counts `node` as busy. Daemons that start together may take the processors from others, while their own heartbeats are on time.
    pub fn note_starting(&mut self, node: &NodeId, until: Instant) {
        self.overload.note(node, until);
    }

    /// Extends the deadline of a node after a heartbeat.
    ///
    /// # Errors
    /// The session has ended; the node has to register again.
    pub fn beat(&mut self, node: &NodeId, session: &str, deadline: Instant) -> Result<(), ApiError> {
        self.check(node, session)?;
        self.deadlines.insert(node.clone(), deadline);
        self.doubted.remove(node);
        self.cohort.remove(node);
        Ok(())
    }

    /// Checks whether the leader was paused; to be called every [`PauseDetector::pause`]. Short pauses extend all deadlines.
    /// After a long one, whose length is returned, every node gets a new deadline after `grace`.
    pub fn look(&mut self, now: Instant, beat: Duration, grace: Duration) -> Option<Duration> {
        match self.attention.look(now, beat) {
            PauseCheck::Listened(late) => {
                if late > Duration::ZERO {
                    self.deadlines.values_mut().for_each(|deadline| *deadline += late);
                }
                None
            }
            PauseCheck::Away(late) => {
                let (anew, why) = (now + grace, leader_pause::was_away(late));
                for (node, deadline) in &mut self.deadlines {
                    *deadline = anew.max(*deadline);
                    self.remarks.make(node, &why, anew);
                }
                self.doubted.clear();
                Some(late)
            }
        }
    }

    /// The status message of `node`, if its deadline was reset.
    pub fn remark_of(&self, node: &NodeId) -> Option<&str> {
        self.remarks.of(node)
    }

    /// Updates a node's progress, unless `session` has been replaced.
    pub fn progress(&mut self, node: &NodeId, session: &str, note: impl FnOnce(&mut Progress)) {
        if let Some(current) = self.sessions.get_mut(node).filter(|s| s.id.as_str() == session) {
            note(&mut current.progress);
        }
    }

    /// The list of volumes that a node has reported, until the state has it.
    pub fn unstored_volumes(&self, state: &State, node: &NodeId) -> Option<&LocalVolumes> {
        let reported = self.progress_of(node)?.volumes.as_ref()?;
        let is_stored = state.nodes.get(node)?.volumes.as_ref() == Some(reported);
        (!is_stored && state.level() >= Level::HANDOVER).then_some(reported)
    }

    /// A node's progress; none without a session.
    pub fn progress_of(&self, node: &NodeId) -> Option<&Progress> {
        self.sessions.get(node).map(|s| &s.progress)
    }

    /// The same, with the changes counted as seen for which the node did not have to be woken.
    pub fn standing_of(&self, node: &NodeId) -> Option<Progress> {
        let Session { progress, due, .. } = self.sessions.get(node)?;
        let is_current = progress.seen != Revision::default() && progress.seen >= *due.borrow();
        let seen = if is_current { progress.seen.max(self.swept) } else { progress.seen };
        Some(Progress { seen, ..progress.clone() })
    }

    /// Tells a stream of `node` when there is a change for it.
    pub fn wakeups(&self, node: &NodeId) -> watch::Receiver<Revision> {
        self.sessions.get(node).map_or_else(|| watch::channel(Revision::default()).1, |s| s.due.subscribe())
    }

    /// Wakes the streams of these nodes, or of all, for the changes up to `revision`.
    pub fn wake(&self, nodes: Option<BTreeSet<NodeId>>, revision: Revision) {
        let wake = |session: &Session| _ = session.due.send_replace(revision);
        match nodes {
            Some(nodes) => nodes.iter().filter_map(|node| self.sessions.get(node)).for_each(wake),
            None => self.sessions.values().for_each(wake),
        }
    }

    /// Records the offset of a node's clock. Returns the new status message if it changes.
    pub fn hear_clock(&mut self, node: &NodeId, session: &str, ahead: ClockOffset) -> Option<String> {
        let current = self.sessions.get_mut(node).filter(|s| s.id.as_str() == session)?;
        if !ahead.differs(current.ahead) {
            return None;
        }
        let before = std::mem::replace(&mut current.ahead, ahead);
        Some(ahead.remark()).filter(|remark| *remark != before.remark())
    }

    /// The offset of a node's clock; none without a session.
    pub fn clock_of(&self, node: &NodeId) -> Option<ClockOffset> {
        self.sessions.get(node).map(|s| s.ahead)
    }

    /// The token that is cancelled when this session ends.
    ///
    /// # Errors
    /// The session has ended; the node has to register again.
    pub fn check(&self, node: &NodeId, session: &str) -> Result<CancellationToken, ApiError> {
        match self.sessions.get(node) {
            Some(current) if current.id.as_str() == session => Ok(current.ended.clone()),
            Some(_) => Err(ApiError::unavailable(format!(
                "session {session} of node {node} was replaced by a newer one"
            ))),
            None => Err(ApiError::unavailable(format!("node {node} is not registered with this dispatcher"))),
        }
    }

    /// Ends the sessions of nodes whose deadline has passed. If most nodes fall silent together, their deadlines are
    /// extended by `grace` once instead, and they are returned as [`ExpiredSessions::doubted`].
    pub fn expire(&mut self, now: Instant, beat: Duration, grace: Duration) -> ExpiredSessions {
        self.remarks.retain(now, |node| self.deadlines.contains_key(node));
        self.clones.expire(now);
        for (node, extended) in self.cohort.extensions() {
            if let Some(deadline) = self.deadlines.get_mut(node) {
                *deadline = extended.max(*deadline);
            }
        }
        let mut silence = ExpiredSessions::default();
        let fresh =
            |(node, deadline): &(&NodeId, &Instant)| **deadline <= now && !self.doubted.contains(*node);
        if self.deadlines.iter().any(|entry| fresh(&entry))
            && let Some(silent) = leader_pause::together(&self.deadlines, now, beat)
        {
            let (anew, why) = (now + grace, leader_pause::was_deaf(silent.len(), self.deadlines.len()));
            for node in silent {
                if self.doubted.insert(node.clone()) {
                    self.deadlines.insert(node.clone(), anew);
                    self.cohort.add(&node, anew);
                    self.remarks.make(&node, &why, anew);
                    silence.doubted.push(node);
                }
            }
        }
        let is_overloaded = self.overload.is_high(now, self.deadlines.len());
        let extra_time = if is_overloaded { grace * OVERLOAD_GRACE_PERIODS } else { Duration::ZERO };
        let past = self.deadlines.iter().filter(|(_, deadline)| **deadline + extra_time <= now);
        silence.down = past.map(|(node, _)| node.clone()).collect();
        for node in &silence.down {
            self.end(node);
            self.silent.insert(node.clone());
        }
        let is_sparing = self.deadlines.values().any(|deadline| *deadline <= now);
        silence.is_overload_new = is_sparing && self.spared_until.is_none();
        self.spared_until = is_sparing.then_some(now + beat);
        silence
    }

    /// Ends a session whose start could not be committed. The node keeps its deadline to register again.
    pub fn withdraw(&mut self, node: &NodeId, session: &SessionId) {
        if self.sessions.get(node).is_some_and(|current| current.id == *session)
            && let Some(session) = self.sessions.remove(node)
        {
            session.ended.cancel();
        }
    }

    /// Ends the session of `node`, e.g. because it was removed.
    pub fn end(&mut self, node: &NodeId) {
        self.deadlines.remove(node);
        self.doubted.remove(node);
        self.cohort.remove(node);
        if let Some(session) = self.sessions.remove(node) {
            session.ended.cancel();
        }
    }

    /// Ends the session of a node that leaves the swarm.
    ///
    /// # Errors
    /// The session has ended.
    pub fn leave(&mut self, node: &NodeId, session: &str) -> Result<(), ApiError> {
        self.check(node, session)?;
        self.end(node);
        self.left.insert(node.clone());
        Ok(())
    }

    /// When [`Self::expire`] has to run next.
    pub fn next_deadline(&self) -> Option<Instant> {
        let deadline = self.spared_until.or_else(|| self.deadlines.values().min().copied());
        deadline.into_iter().chain(self.remarks.next()).chain(self.clones.next_expiry()).min()
    }

    /// What is known about `node`.
    pub fn presence(&self, node: &NodeId) -> Presence {
        if self.sessions.contains_key(node) {
            Presence::Here
        } else if self.deadlines.contains_key(node) {
            Presence::Awaited
        } else if self.silent.contains(node) {
            Presence::Silent
        } else if self.left.contains(node) {
            Presence::Left
        } else {
            Presence::Unheard
        }
    }

    /// Removes nodes that no longer exist.
    pub fn retain(&mut self, known: impl Fn(&NodeId) -> bool) {
        let gone: Vec<NodeId> = self
            .deadlines
            .keys()
            .chain(&self.silent)
            .chain(&self.left)
            .filter(|id| !known(id))
            .cloned()
            .collect();
        for node in gone {
            self.end(&node);
            self.silent.remove(&node);
            self.left.remove(&node);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    const BEAT: Duration = Duration::from_secs(5);
    const GRACE: Duration = Duration::from_secs(15);

    /// Nodes that are declared down, if no others are doubted.
    fn expire(sessions: &mut Sessions, now: Instant) -> Vec<NodeId> {
        let silence = sessions.expire(now, BEAT, GRACE);
        assert_eq!(silence.doubted, []);
        silence.down
    }

    #[test]
    fn a_silent_node_is_spared_while_many_others_are_heard_late_but_not_for_ever() {
        // Nodes whose heartbeats come every 9 s, until when, and when the silent node is down.
        for (slow, until, down_at) in [(7, 200, 15), (8, 27, 42), (8, 200, 135)] {
            let start = Instant::now();
            let at = |s: u64| start + Duration::from_secs(s);
            let (mut sessions, silent) = (Sessions::default(), NodeId::random());
            let others: Vec<_> = (0..20).map(|_| NodeId::random()).collect();
            sessions.register(&silent, at(15));
            let is_down = |second: &u64| {
                for (n, node) in others.iter().enumerate() {
                    if second.is_multiple_of(if n < slow && *second <= until { 9 } else { 5 }) {
                        sessions.hear(node, at(*second), GRACE);
                        sessions.register(node, at(second + 15));
                    }
                }
                let down = expire(&mut sessions, at(*second));
                assert!(sessions.next_deadline() > Some(at(*second)));
                down == [silent.clone()]
            };
            assert_eq!((0..200).find(is_down), Some(down_at));
        }
    }

    #[test]
    fn a_node_lives_as_long_as_it_beats() {
        let (node, start) = (NodeId::random(), Instant::now());
        let at = |s: u64| start + Duration::from_secs(s);
        let mut sessions = Sessions::default();
        let (id, ended) = sessions.register(&node, at(15));
        assert_eq!(expire(&mut sessions, at(14)), []);
        sessions.beat(&node, id.as_str(), at(29)).unwrap();
        assert_eq!(sessions.next_deadline(), Some(at(29)));
        assert_eq!(expire(&mut sessions, at(28)), []);
        assert!(!ended.is_cancelled());
        assert_eq!(expire(&mut sessions, at(29)), [node.clone()]);
        assert!(ended.is_cancelled());
        assert!(sessions.beat(&node, id.as_str(), at(40)).is_err());
        assert_eq!(sessions.next_deadline(), None);
        assert_eq!(sessions.presence(&node), Presence::Silent);
        sessions.register(&node, at(60));
        assert_eq!(sessions.presence(&node), Presence::Here);
        let (id, ended) = sessions.register(&node, at(75));
        assert!(sessions.leave(&node, "another").is_err());
        sessions.leave(&node, id.as_str()).unwrap();
        assert!(ended.is_cancelled());
        assert_eq!((sessions.presence(&node), sessions.next_deadline()), (Presence::Left, None));
        sessions.retain(|_| false);
        assert_eq!(sessions.presence(&node), Presence::Unheard);
    }

    #[test]
    fn a_clock_is_news_once() {
        use proto::model::Timestamp;

        let (node, deadline) = (NodeId::random(), Instant::now());
        let ahead =
            |seconds: u64| ClockOffset::heard(Timestamp((1000 + seconds) * 1000), Timestamp(1_000_000));
        let mut sessions = Sessions::default();
        let (id, _) = sessions.register(&node, deadline);
        assert_eq!(sessions.hear_clock(&node, id.as_str(), ahead(0)), None);
        let remark = sessions.hear_clock(&node, id.as_str(), ahead(600)).unwrap();
        assert_eq!(sessions.hear_clock(&node, id.as_str(), ahead(605)), None, "{remark} still");
        assert_eq!(sessions.clock_of(&node), Some(ahead(600)));
        assert_eq!(sessions.hear_clock(&node, "another", ahead(0)), None);
        assert_eq!(sessions.hear_clock(&node, id.as_str(), ahead(0)), Some(String::new()));
    }

    #[test]
    fn a_new_session_replaces_the_old_one() {
        let (node, deadline) = (NodeId::random(), Instant::now());
        let mut sessions = Sessions::default();
        let (first, first_ended) = sessions.register(&node, deadline);
        let (second, second_ended) = sessions.register(&node, deadline);
        assert!(first_ended.is_cancelled() && !second_ended.is_cancelled());
        assert!(sessions.check(&node, first.as_str()).unwrap_err().message.contains("replaced"));
        assert!(sessions.check(&node, second.as_str()).is_ok());
        sessions.over.cancel();
        assert!(second_ended.is_cancelled(), "it ends with its term");
    }

    #[test]
    fn challenge_goes_only_to_a_holder_that_listens() {
        let (node, now, mut sessions) = (NodeId::random(), Instant::now(), Sessions::default());
        let (id, _) = sessions.register(&node, now + GRACE);
        sessions.hold(&node, Holder::new(Claimant { instance: 1, ..Claimant::default() }, now));
        let stream = sessions.wakeups(&node);
        assert_eq!(sessions.challenge(&node, Claimant::default(), now), Some((id.clone(), 1)));
        assert!(stream.has_changed().unwrap());
        sessions.answer(&node, 1);
        assert_eq!(sessions.listening_holder(&node, id.as_str()).unwrap().answered, 1);
        drop(stream);
        assert_eq!(sessions.challenge(&node, Claimant::default(), now), None, "its daemon has stopped");
    }

    #[test]
    fn an_expected_node_has_its_time_and_no_longer() {
        let (late, back, start) = (NodeId::random(), NodeId::random(), Instant::now());
        let mut sessions = Sessions::default();
        sessions.expect(&late, start + Duration::from_secs(30));
        sessions.expect(&back, start + Duration::from_secs(30));
        let (id, ended) = sessions.register(&back, start + GRACE);
        sessions.beat(&back, id.as_str(), start + Duration::from_secs(45)).unwrap();
        sessions.expect(&back, start); // does not shorten the deadline of its session
        assert_eq!(expire(&mut sessions, start + Duration::from_secs(31)), [late]);
        assert!(!ended.is_cancelled());
    }

    #[test]
    fn awaited_nodes_have_time_while_others_arrive_but_not_for_ever() {
        // One node registers every 10 s, so many do, and when the first is down.
        for (arriving, down_at) in [(20, 215), (60, 330)] {
            let start = Instant::now();
            let at = |s: u64| start + Duration::from_secs(s);
            let nodes: Vec<_> = (0..61).map(|_| NodeId::random()).collect();
            let mut sessions = Sessions::default();
            nodes.iter().for_each(|node| sessions.expect(node, at(30)));
            // Those that stay away are no majority.
            (0..100).for_each(|_| _ = sessions.register(&NodeId::random(), at(1000)));
            let mut waiting = nodes.iter().take(arriving);
            let has_verdict = |second: &u64| {
                if let Some(node) = second.is_multiple_of(10).then(|| waiting.next()).flatten() {
                    let (id, _) = sessions.register(node, at(*second) + GRACE);
                    sessions.beat(node, id.as_str(), at(1000)).unwrap();
                }
                !expire(&mut sessions, at(*second)).is_empty()
            };
            assert_eq!((1..1000).find(has_verdict), Some(down_at));
        }
    }

    #[test]
    fn a_registration_that_comes_to_nothing_ends_itself_only() {
        let (node, start) = (NodeId::random(), Instant::now());
        let mut sessions = Sessions::default();
        let (first, _) = sessions.register(&node, start + GRACE);
        let (second, ended) = sessions.register(&node, start + GRACE);
        sessions.withdraw(&node, &first);
        assert!(!ended.is_cancelled(), "a newer one is not its to end");
        sessions.withdraw(&node, &second);
        assert!(ended.is_cancelled());
        assert_eq!(sessions.presence(&node), Presence::Awaited);
        assert_eq!(expire(&mut sessions, start + GRACE), [node], "who does not come again is given up");
    }

    #[test]
    fn silence_of_most_is_doubted_once_and_the_lost_one_is_given_up_then() {
        let (nodes, start) = ([(); 4].map(|()| NodeId::random()), Instant::now());
        let at = |s: u64| start + Duration::from_secs(s);
        let mut sessions = Sessions::default();
        let ids = nodes.each_ref().map(|node| sessions.register(node, at(15)).0);
        // The leader hears its own node. The other nodes' last heartbeats were a second apart, then the leader's cable
        // was pulled.
        for (k, at_second) in [(0, 30), (1, 15), (2, 16), (3, 17)] {
            sessions.beat(&nodes[k], ids[k].as_str(), at(at_second)).unwrap();
        }
        assert_eq!(expire(&mut sessions, at(14)), []);
        let mut silent = nodes[1..].to_vec();
        silent.sort();
        let silence = sessions.expire(at(15), BEAT, GRACE);
        assert_eq!(silence, ExpiredSessions { down: vec![], doubted: silent, is_overload_new: false });
        assert_eq!(sessions.presence(&nodes[2]), Presence::Here, "the session may go on");
        assert!(
            sessions.remark_of(&nodes[3]).unwrap().starts_with("3 of 4 nodes stopped sending heartbeats")
        );
        assert_eq!(sessions.remark_of(&nodes[0]), None);
        // Two nodes come back, one is really lost.
        for k in [0, 1, 2] {
            sessions.beat(&nodes[k], ids[k].as_str(), at(40)).unwrap();
        }
        assert_eq!(expire(&mut sessions, at(29)), []);
        assert_eq!(expire(&mut sessions, at(30)), [nodes[3].clone()]);
        assert_eq!(sessions.remark_of(&nodes[1]), None, "said long enough");
        // The same can happen again.
        assert_eq!(sessions.expire(at(40), BEAT, GRACE).doubted.len(), 3);
        assert_eq!(expire(&mut sessions, at(55)).len(), 3, "and if they are all gone, they are");
    }

    #[test]
    fn who_was_away_itself_gives_nobody_up() {
        let (near, far, start) = (NodeId::random(), NodeId::random(), Instant::now());
        let at = |ms: u64| start + Duration::from_millis(ms);
        let mut sessions = Sessions::default();
        sessions.register(&near, at(2000));
        sessions.expect(&far, at(90_000));
        assert_eq!(sessions.look(at(0), BEAT, GRACE), None);
        // The leader was delayed by half a second, which is added to all deadlines.
        assert_eq!(sessions.look(at(1500), BEAT, GRACE), None);
        assert_eq!(sessions.next_deadline(), Some(at(2500)));
        // It was paused for 20 s.
        assert_eq!(sessions.look(at(22_500), BEAT, GRACE), Some(Duration::from_secs(20)));
        assert_eq!(expire(&mut sessions, at(22_500)), []);
        assert_eq!(sessions.next_deadline(), Some(at(37_500)), "nobody's time gets shorter, either");
        assert!(sessions.remark_of(&near).unwrap().contains("was paused for 20.0 s"));
        assert_eq!(expire(&mut sessions, at(37_500)), [near]);
    }
}
