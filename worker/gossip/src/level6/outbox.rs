//! Notices that not all receivers have acknowledged: which to repeat, and who has missed one. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use proto::model::{NetworkId, NodeId};
use tokio::sync::watch;

use super::notice::NoticeId;
use crate::{
    change::{ChangeHandle, OpenChange},
    control::UNNUMBERED,
};

/// For so many receivers the pauses grow by their own length, since answers take longer to send and to read;
const RECEIVERS_PER_PAUSE: usize = 64;
/// at most to so many times that.
const MAX_PAUSE_FACTOR: usize = 4;
/// While more notices are open, those that nobody waits for are not repeated: they are more likely queued than lost.
const BACKLOG: usize = 64;
/// While more notices are open, one is only repeated on a sign that it was lost. Repeating them all would fill a thin line many
/// times over, just when its queue makes the answers late.
const BURST: usize = 8;
/// While more receivers are silent, and others have just answered, they are taken to be slow. A repetition would slow them further.
const PLAUSIBLE_LOSSES: usize = 8;
/// A receiver that has seen a notice gets one in so many repetitions, in case its acknowledgement was lost.
const REMINDER: u32 = 4;
/// So many missed notices of a node are remembered, in case it is only slow and answers them after all.
const MISSED: usize = 32;

/// How notices are repeated.
#[derive(Debug, Clone, Copy)]
pub(super) struct Retry {
    /// Delay before the first repetition; doubles up to `max`.
    pub(super) first: Duration,
    /// Longest delay.
    pub(super) max: Duration,
    /// When to stop. Who has not seen it by then gets the whole state later.
    pub(super) give_up: Duration,
}

struct Pending {
    message: Arc<[u8]>,
    network: Option<NetworkId>,
    /// Who has not acknowledged it, and whether each has seen it.
    receivers: BTreeMap<NodeId, bool>,
    /// Those of them that somebody waits for.
    missing: watch::Sender<BTreeSet<NodeId>>,
    retry: Retry,
    sent: u32,
    /// How many receivers had not answered at all when it was due last.
    silent: usize,
    is_awaited: bool,
    next: Instant,
    end: Instant,
}

impl Pending {
    /// Whether many are silent, but fewer than at the last call.
    fn are_answers_queued(&mut self) -> bool {
        let silent = self.receivers.values().filter(|seen| !**seen).count();
        std::mem::replace(&mut self.silent, silent) > silent && silent > PLAUSIBLE_LOSSES
    }

    /// Removes a receiver. Returns whether it had seen the notice, if it was one.
    fn settle(&mut self, node: &NodeId) -> Option<bool> {
        let seen = self.receivers.remove(node)?;
        self.missing.send_if_modified(|missing| missing.remove(node) && missing.is_empty());
        Some(seen)
    }
}

/// How far a receiver has come.
#[derive(Default)]
struct Progress {
    /// The last notice for it that somebody waits for.
    posted: NoticeId,
    /// The last one that it has answered.
    answered: NoticeId,
}

impl Progress {
    /// Whether a later notice has overtaken this one. Nothing can overtake the last, whose repetitions tell about all before it.
    fn may_have_lost(&self, id: NoticeId) -> bool {
        id <= self.answered || id >= self.posted
    }
}

/// What has to be done now.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Due {
    pub(super) messages: Vec<(NodeId, Arc<[u8]>)>,
    /// Nodes that have not answered a notice at all.
    pub(super) silent: BTreeSet<NodeId>,
}

pub(super) struct Outbox {
    me: NodeId,
    retry: Retry,
    pending: BTreeMap<NoticeId, Pending>,
    /// When each is due next.
    timers: BTreeSet<(Instant, NoticeId)>,
    last_id: NoticeId,
    /// The notices that nodes have not answered at all. [`UNNUMBERED`] stands for too many.
    behind: BTreeMap<NodeId, BTreeSet<NoticeId>>,
    /// The networks on which a node was waited for in vain. It is not waited for there until it acknowledges again.
    stalled: BTreeMap<NodeId, BTreeSet<NetworkId>>,
    progress: BTreeMap<NodeId, Progress>,
}

impl Outbox {
    pub(super) fn new(me: NodeId, retry: Retry) -> Self {
        let (pending, timers, behind, stalled, progress) = Default::default();
        Self { me, retry, pending, timers, last_id: UNNUMBERED, behind, stalled, progress }
    }

    /// The id for the next notice.
    pub(super) fn number(&mut self) -> NoticeId {
        self.last_id += 1;
        self.last_id
    }

    /// Adds a notice for the nodes that are `awaited`, and for `others`.
    pub(super) fn post(
        &mut self,
        (id, network): (NoticeId, Option<NetworkId>),
        message: Vec<u8>,
        (awaited, others): (Vec<NodeId>, Vec<NodeId>),
        now: Instant,
    ) -> ChangeHandle {
        let receivers: BTreeMap<_, _> =
            awaited.iter().cloned().chain(others).map(|node| (node, false)).collect();
        for node in &awaited {
            self.progress.entry(node.clone()).or_default().posted = id;
        }
        let is_stalled = |node: &NodeId| {
            self.stalled.get(node).zip(network.as_ref()).is_some_and(|(on, id)| on.contains(id))
        };
        let is_awaited = !awaited.is_empty();
        let (missing, handle) =
            watch::channel(awaited.into_iter().filter(|node| !is_stalled(node)).collect());
        if !receivers.is_empty() {
            // A node that has just started gets one from every other, and nobody is in a hurry.
            let slower = if is_awaited {
                (1 + receivers.len() / RECEIVERS_PER_PAUSE).min(MAX_PAUSE_FACTOR)
            } else {
                2 * MAX_PAUSE_FACTOR
            } as u32;
            let retry =
                Retry { first: self.retry.first * slower, max: self.retry.max * slower, ..self.retry };
            let (message, end) = (message.into(), now + retry.give_up);
            let pending = Pending {
                message,
                network,
                receivers,
                missing,
                retry,
                sent: 0,
                silent: 0,
                is_awaited,
                next: now,
                end,
            };
            self.pending.insert(id, pending);
            self.timers.insert((now, id));
        }
        ChangeHandle { missing: handle }
    }

    /// Records an acknowledgement, even a late one.
    pub(super) fn acked(&mut self, node: &NodeId, id: NoticeId) {
        self.note_answer(node, id);
        let Some(pending) = self.pending.get_mut(&id) else {
            self.stalled.remove(node);
            return self.seen(node, id);
        };
        pending.settle(node);
        if let Some((networks, network)) = self.stalled.get_mut(node).zip(pending.network.as_ref()) {
            networks.remove(network);
        }
        if pending.receivers.is_empty() {
            self.timers.remove(&(pending.next, id));
            self.pending.remove(&id);
        }
    }

    /// Records that a notice has arrived.
    pub(super) fn seen(&mut self, node: &NodeId, id: NoticeId) {
        self.note_answer(node, id);
        if let Some(seen) = self.pending.get_mut(&id).and_then(|pending| pending.receivers.get_mut(node)) {
            *seen = true;
        }
        if self.behind.get_mut(node).is_some_and(|missed| missed.remove(&id) && missed.is_empty()) {
            self.behind.remove(node);
        }
    }

    fn note_answer(&mut self, node: &NodeId, id: NoticeId) {
        if let Some(progress) = self.progress.get_mut(node).filter(|_| id <= self.last_id) {
            progress.answered = progress.answered.max(id);
        }
    }

    /// Stops sending to a node that is dead.
    pub(super) fn drop_node(&mut self, node: &NodeId) {
        self.progress.remove(node);
        self.stalled.remove(node);
        let unseen =
            self.pending.iter_mut().filter_map(|(id, pending)| (!pending.settle(node)?).then_some(*id));
        unseen.collect::<Vec<_>>().into_iter().for_each(|id| self.miss(node, id));
    }

    fn miss(&mut self, node: &NodeId, id: NoticeId) {
        let missed = self.behind.entry(node.clone()).or_default();
        missed.insert(if missed.len() < MISSED { id } else { UNNUMBERED });
    }

    /// Whether the node may have missed a notice.
    pub(super) fn is_behind(&self, node: &NodeId) -> bool {
        self.behind.contains_key(node)
    }

    /// All such nodes.
    pub(super) fn behind(&self) -> impl Iterator<Item = &NodeId> {
        self.behind.keys()
    }

    /// The same, and it is forgotten.
    pub(super) fn take_behind(&mut self, node: &NodeId) -> bool {
        self.behind.remove(node).is_some()
    }

    /// Whether a notice is on its way to this node alone.
    pub(super) fn is_telling(&self, node: &NodeId) -> bool {
        self.pending
            .values()
            .any(|pending| pending.receivers.len() == 1 && pending.receivers.contains_key(node))
    }

    /// Repeats notices, and gives up on those that are too old.
    pub(super) fn due(&mut self, now: Instant) -> Due {
        let mut due = Due::default();
        while let Some((_, id)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.timers.pop_first();
            let Some(mut pending) = self.pending.remove(&id) else { continue };
            pending.receivers.retain(|node, _| now < pending.end || *node != self.me);
            if now >= pending.end {
                self.give_up(id, pending, &mut due.silent);
                continue;
            }
            let can_wait =
                pending.are_answers_queued() || (!pending.is_awaited && self.pending.len() >= BACKLOG);
            let reminds = pending.sent.is_multiple_of(REMINDER);
            let to =
                pending.receivers.iter().filter(|(node, seen)| **node != self.me && (reminds || !**seen));
            let is_selective = pending.sent > 0 && pending.is_awaited && self.pending.len() >= BURST;
            let may_be_lost = |node| self.progress.get(node).is_none_or(|at| at.may_have_lost(id));
            let to = to.filter(|(node, _)| !is_selective || may_be_lost(*node));
            if pending.sent == 0 || !can_wait {
                due.messages.extend(to.map(|(node, _)| (node.clone(), pending.message.clone())));
            }
            let pause = pending.retry.first.saturating_mul(2_u32.saturating_pow(pending.sent));
            (pending.sent, pending.next) =
                (pending.sent + 1, (now + pause.min(pending.retry.max)).min(pending.end));
            self.timers.insert((pending.next, id));
            self.pending.insert(id, pending);
        }
        due
    }

    /// Dropping the notice ends the wait for it.
    fn give_up(&mut self, id: NoticeId, pending: Pending, silent: &mut BTreeSet<NodeId>) {
        for (node, seen) in pending.receivers {
            if let Some(network) =
                pending.network.clone().filter(|_| pending.missing.borrow().contains(&node))
            {
                self.stalled.entry(node.clone()).or_default().insert(network);
            }
            if !seen {
                // Once is enough: a node that is behind is probed until it answers.
                if !self.is_behind(&node) {
                    silent.insert(node.clone());
                }
                self.miss(&node, id);
            }
        }
    }

    pub(super) fn take_open_changes(&mut self) -> Vec<OpenChange> {
        let open = std::mem::take(&mut self.pending).into_values();
        open.filter_map(|pending| Some(OpenChange { network: pending.network?, missing: pending.missing }))
            .collect()
    }

    /// When [`Outbox::due`] has to be called next.
    pub(super) fn next(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;
    use crate::AckReport;

    const MS: Duration = Duration::from_millis(1);

    fn outbox() -> Outbox {
        Outbox::new(node("me"), Retry { first: 50 * MS, max: 200 * MS, give_up: 3000 * MS })
    }

    fn node(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    fn post(outbox: &mut Outbox, now: Instant) -> (NoticeId, ChangeHandle) {
        let (id, to) = (outbox.number(), vec![node("a"), node("b")]);
        (id, outbox.post((id, "app".parse().ok()), b"x".to_vec(), (to, Vec::new()), now))
    }

    fn receivers(due: Due) -> Vec<NodeId> {
        due.messages.into_iter().map(|(node, _)| node).collect()
    }

    #[test]
    fn a_backlog_is_not_repeated_but_remembered() {
        let (mut outbox, t0) = (outbox(), Instant::now());
        post(&mut outbox, t0);
        for n in 0..200 {
            let id = outbox.number();
            outbox.post((id, None), b"x".to_vec(), (Vec::new(), vec![node(&format!("n{n}"))]), t0);
        }
        assert_eq!(outbox.due(t0).messages.len(), 202);
        assert_eq!(receivers(outbox.due(t0 + 1000 * MS)), [node("a"), node("b")]);
        outbox.due(t0 + 3000 * MS);
        assert_eq!(outbox.behind().count(), 202);
    }

    #[test]
    fn burst_repeats_only_its_last_notice_and_those_that_were_overtaken() {
        let (mut outbox, t0) = (outbox(), Instant::now());
        let ids: Vec<_> = (0..100).map(|_| post(&mut outbox, t0).0).collect();
        assert_eq!(outbox.due(t0).messages.len(), 200);
        assert_eq!(receivers(outbox.due(t0 + 50 * MS)), [node("a"), node("b")]);
        outbox.acked(&node("a"), ids[2]);
        assert_eq!(receivers(outbox.due(t0 + 150 * MS)), ["a", "a", "a", "b"].map(node));
        outbox.acked(&node("b"), ids[99]);
        assert_eq!(receivers(outbox.due(t0 + 350 * MS)).iter().filter(|to| **to == node("b")).count(), 99);
    }

    #[test]
    fn notice_to_many_is_not_repeated_while_answers_keep_coming() {
        let (mut outbox, t0) = (outbox(), Instant::now());
        let (id, all): (_, Vec<_>) = (outbox.number(), (0..40).map(|n| node(&format!("n{n}"))).collect());
        outbox.post((id, None), b"x".to_vec(), (all.clone(), Vec::new()), t0);
        let mut sent_after = |answers: &[NodeId]| {
            answers.iter().for_each(|node| outbox.acked(node, id));
            outbox.due(outbox.next().unwrap()).messages.len()
        };
        assert_eq!([&[], &all[..10], &[], &all[10..38]].map(&mut sent_after), [40, 0, 30, 2]);
    }

    #[test]
    fn a_notice_is_repeated_until_each_has_answered() {
        let (mut outbox, t0) = (outbox(), Instant::now());
        let (id, handle) = post(&mut outbox, t0);
        assert_eq!(outbox.due(t0).messages.len(), 2);
        assert_eq!(outbox.due(t0 + 49 * MS), Due::default());
        outbox.acked(&node("a"), id);
        assert_eq!(receivers(outbox.due(t0 + 50 * MS)), [node("b")]);
        assert_eq!(outbox.next(), Some(t0 + 150 * MS));
        assert_eq!(*handle.missing.borrow(), BTreeSet::from([node("b")]));
        outbox.drop_node(&node("b"));
        assert!(handle.missing.borrow().is_empty());
        assert!(outbox.take_behind(&node("b")) && !outbox.take_behind(&node("a")));
    }

    #[test]
    fn a_slow_receiver_gets_few_repetitions_and_has_missed_nothing() {
        let (mut outbox, t0) = (outbox(), Instant::now());
        let (id, _) = post(&mut outbox, t0);
        outbox.seen(&node("a"), id);
        let mut sent = Vec::new();
        while let Some(now) = outbox.next() {
            sent.extend(receivers(outbox.due(now)));
        }
        assert_eq!(["a", "b"].map(|name| sent.iter().filter(|to| **to == node(name)).count()), [5, 17]);
        assert!(outbox.take_behind(&node("b")) && !outbox.take_behind(&node("a")));
    }

    #[tokio::test]
    async fn a_stalled_node_is_waited_for_once_and_again_when_it_has_caught_up() {
        let (mut outbox, t0) = (outbox(), Instant::now());
        let (first, handle) = post(&mut outbox, t0);
        outbox.acked(&node("b"), first);
        assert_eq!(outbox.due(t0 + 3000 * MS).silent, [node("a")].into());
        let report = handle.acknowledged(Duration::from_secs(60)).await;
        assert_eq!(report, AckReport { all: false, missing: vec![node("a")] });

        let (id, handle) = post(&mut outbox, t0);
        assert_eq!(receivers(outbox.due(t0)), [node("a"), node("b")]);
        outbox.acked(&node("b"), id);
        assert!(handle.acknowledged(Duration::ZERO).await.all);

        assert!(outbox.is_behind(&node("a")));
        outbox.acked(&node("a"), first);
        assert!(!outbox.is_behind(&node("a")));
        assert_eq!(post(&mut outbox, t0).1.missing.borrow().len(), 2);
    }
}
