//! Pre-vote and elections.
//!
//! Openraft 0.9 has no pre-vote: a manager that is cut off would increment its term again and again, and depose a working
//! leader when it comes back. So openraft's own elections are disabled. This module triggers one when a majority confirms
//! that it hears no leader either and would vote for this manager.
//!
//! A manager that gets no replies from a majority was cut off itself. Once it gets them again, it waits for one election
//! timeout to hear the current leader. It does not stand for election while another manager leads with a majority. The
//! last leader may stand before the others, and so may the successor that it has named.
//!
//! Managers that return after `--force-new-cluster` may be a majority of the old cluster. None stands once the new cluster has
//! answered it, and the first poll after a start waits for that answer even if a majority is quicker.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use openraft::{ServerState, raft::VoteRequest};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{
    LogId, Member, Membership, Raft, Vote,
    contact::LeaderContact,
    log_store::LogStore,
    peer::{Network, PeerCall},
    wire::{Ballot, BallotKind, Knows, Opinion},
};

/// Whether `granted`, which includes this manager, contains a majority of each set of voters.
pub(crate) fn is_majority(membership: &Membership, granted: &BTreeSet<u64>) -> bool {
    let sets = membership.get_joint_config();
    !sets.is_empty() && sets.iter().all(|set| set.intersection(granted).count() * 2 > set.len())
}

/// Managers that hear the leader, or are the leader, according to the last pre-vote. If this manager does not hear the
/// leader, it forwards requests through them. Clones share one state.
#[derive(Debug, Clone, Default)]
pub(crate) struct RelayPeers(Arc<Mutex<Vec<(u64, Instant)>>>);

impl RelayPeers {
    fn set(&self, ids: Vec<u64>) {
        let now = Instant::now();
        *self.0.lock() = ids.into_iter().map(|id| (id, now)).collect();
    }

    /// Those that said so within the last `window`.
    pub(crate) fn within(&self, window: Duration) -> Vec<u64> {
        let relay_peers = self.0.lock();
        relay_peers.iter().filter(|(_, at)| at.elapsed() <= window).map(|(id, _)| *id).collect()
    }
}

/// Replies to a pre-vote.
#[derive(Debug, Default)]
struct PreVotePoll {
    /// Those that would vote for this manager, including itself.
    granted: BTreeSet<u64>,
    /// Those that replied, including this manager.
    answered: BTreeSet<u64>,
    /// Whether one of them leads and has a majority.
    led: bool,
    /// Those that lead or hear a leader.
    relay_peers: Vec<u64>,
}

/// Conclusion from a [`PreVotePoll`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PreVoteResult {
    /// An election would fail, or is not needed.
    Wait,
    /// The others answer again after this manager was cut off. Wait for one election timeout.
    Rejoined,
    Stand,
}

/// The number of consecutive polls that fewer than a majority answered.
#[derive(Debug, Default)]
struct Isolation(u32);

impl Isolation {
    fn judge(&mut self, membership: &Membership, poll: &PreVotePoll) -> PreVoteResult {
        if !is_majority(membership, &poll.answered) {
            self.0 = self.0.saturating_add(1);
            PreVoteResult::Wait
        } else if std::mem::take(&mut self.0) > 0 {
            PreVoteResult::Rejoined
        } else if !poll.led && is_majority(membership, &poll.granted) {
            PreVoteResult::Stand
        } else {
            PreVoteResult::Wait
        }
    }
}

/// Everything that elections need.
pub(crate) struct ElectionContext {
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) network: Network,
    pub(crate) contact: LeaderContact,
    pub(crate) relay_peers: RelayPeers,
}

/// Stands for election when necessary, until `stop`.
pub(crate) async fn run(booth: ElectionContext, stop: CancellationToken) {
    let ElectionContext { raft, network, contact, .. } = &booth;
    let pace = &network.pace;
    let period = pace.heartbeat().div_f32(2.0).max(Duration::from_millis(5));
    let (mut isolation, mut backoff) = (Isolation::default(), ElectionBackoff::new(pace.election()));
    let (mut leader, mut has_polled) = (contact.leader(), false);
    let mut metrics = raft.server_metrics();
    // None while this manager has no reason to stand, whatever the time.
    let mut pause = Some(period);
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = contact.next_resignation() => backoff = ElectionBackoff::new(Duration::ZERO),
            () = pace.wait(pause.unwrap_or_default()), if pause.is_some() => {}
            Ok(()) = metrics.changed(), if pause.is_none() => {}
        }
        pause = Some(period);
        // Otherwise a manager that has drawn a long timeout keeps it, and loses every election.
        if std::mem::replace(&mut leader, contact.leader()) != leader {
            backoff.share = ElectionBackoff::random_share();
        }
        let (membership, state) = {
            let metrics = metrics.borrow_and_update();
            (metrics.membership_config.membership().clone(), metrics.state)
        };
        let votes = membership.voter_ids().any(|id| id == network.own_id);
        if !votes || state == ServerState::Leader || network.is_superseded() {
            isolation = Isolation::default();
            pause = None;
            continue;
        }
        let alone = membership.voter_ids().count() == 1;
        let borne = match contact.successor() {
            Some(successor) if successor == network.own_id => Duration::ZERO,
            Some(_) => pace.heartbeat() * 2,
            // The last leader stands earlier than the others, so that it leads again before they notice.
            None if contact.leader() == Some(network.own_id) => pace.lease(),
            None => pace.election(),
        };
        let left = if alone {
            Duration::ZERO
        } else {
            borne.mul_f32(backoff.share).saturating_sub(contact.silence())
        };
        if !backoff.is_over() || !left.is_zero() {
            pause = Some(left.max(period));
            continue;
        }
        let verdict = if alone {
            PreVoteResult::Stand
        } else {
            let is_first = !std::mem::replace(&mut has_polled, true) && leader.is_none();
            let time_limit = if is_first { pace.limit() } else { pace.asking(isolation.0) };
            let Some(poll) = stop.run_until_cancelled(poll(&booth, &membership, time_limit)).await else {
                return;
            };
            isolation.judge(&membership, &poll)
        };
        match verdict {
            PreVoteResult::Wait => {}
            PreVoteResult::Rejoined => backoff = ElectionBackoff::new(pace.election()),
            // A leader was heard during the poll, or a new cluster has answered it.
            PreVoteResult::Stand if !alone && (contact.has_lease() || network.is_superseded()) => {}
            PreVoteResult::Stand => {
                tracing::info!(silence = ?contact.silence(), "no leader is heard: starting an election");
                if raft.trigger().elect().await.is_err() {
                    return;
                }
                // Leave time for the voters' disks, which sync each vote. The random share keeps two candidates from
                // standing at the same time again.
                backoff = ElectionBackoff::new(pace.election().div_f32(2.0));
            }
        }
    }
}

/// The earliest time of this manager's next election. It contains a random share of the election timeout, so that
/// managers do not all stand at the same time.
struct ElectionBackoff {
    until: Instant,
    share: f32,
}

impl ElectionBackoff {
    fn new(time: Duration) -> Self {
        let share = Self::random_share();
        Self { until: Instant::now() + time.mul_f32(share), share }
    }

    fn random_share() -> f32 {
        rand::random_range(1.0..1.25)
    }

    fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }
}

async fn poll(booth: &ElectionContext, membership: &Membership, time_limit: Duration) -> PreVotePoll {
    let ElectionContext { raft, log, network, relay_peers, .. } = booth;
    let mut poll = PreVotePoll::default();
    let Ok(vote) = raft.with_raft_state(|s| *s.vote_ref()).await else { return poll };
    let Ok(last_log_id) = log.last_log_id() else { return poll };
    let own = network.own_id;
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let others = membership.nodes().filter(|(id, _)| **id != own && voters.contains(id));
    let asked =
        others.map(|(id, member)| {
            let (id, member) = (*id, member.clone());
            async move {
                ask(network, id, &member, vote, last_log_id, time_limit).await.map(|opinion| (id, opinion))
            }
        });
    for (id, Opinion { response, knows }) in join_all(asked).await.into_iter().flatten() {
        poll.answered.insert(id);
        if response.vote_granted {
            poll.granted.insert(id);
        }
        poll.led |= knows == Knows::Leads;
        match knows {
            // Prefer the leader itself.
            Knows::Leads => poll.relay_peers.insert(0, id),
            Knows::Follows => poll.relay_peers.push(id),
            Knows::Unspecified => {}
        }
    }
    relay_peers.set(poll.relay_peers.clone());
    poll.granted.insert(own);
    poll.answered.insert(own);
    poll
}

async fn ask(
    network: &Network,
    id: u64,
    member: &Member,
    vote: Vote,
    last_log_id: Option<LogId>,
    time_limit: Duration,
) -> Option<Opinion> {
    let next = Vote::new(vote.leader_id.term + 1, network.own_id);
    let ballot = Ballot { request: VoteRequest { vote: next, last_log_id }, kind: BallotKind::PreVote };
    let asked = network.ask::<_, Opinion>(id, member, PeerCall::Vote, &ballot);
    timeout(time_limit, asked).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn membership(sets: &[&[u64]]) -> Membership {
        let nodes: BTreeMap<u64, Member> =
            sets.iter().copied().flatten().map(|id| (*id, Member::default())).collect();
        Membership::new(sets.iter().map(|s| s.iter().copied().collect()).collect(), nodes)
    }

    fn set(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    #[test]
    fn a_majority_is_one_of_each_set_of_voters() {
        assert!(is_majority(&membership(&[&[1, 2, 3]]), &set(&[1, 2])));
        assert!(!is_majority(&membership(&[&[1, 2, 3]]), &set(&[1])));
        assert!(!is_majority(&membership(&[&[1, 2, 3, 4]]), &set(&[1, 2])));
        assert!(!is_majority(&membership(&[&[1, 2, 3], &[3, 4, 5]]), &set(&[1, 2, 3])));
        assert!(is_majority(&membership(&[&[1, 2, 3], &[3, 4, 5]]), &set(&[1, 3, 4])));
        assert!(!is_majority(&membership(&[]), &set(&[1])));
    }

    #[test]
    fn who_was_cut_off_gives_the_others_time_and_nobody_unseats_a_leader_that_has_a_majority() {
        let three = membership(&[&[1, 2, 3]]);
        let poll = |granted: &[u64], answered: &[u64], led| PreVotePoll {
            granted: set(granted),
            answered: set(answered),
            led,
            relay_peers: Vec::new(),
        };
        let mut isolation = Isolation::default();
        assert_eq!(isolation.judge(&three, &poll(&[1, 2], &[1, 2], false)), PreVoteResult::Stand);
        assert_eq!(isolation.judge(&three, &poll(&[1], &[1], false)), PreVoteResult::Wait);
        // A slow follower would vote for this manager, but there is a leader.
        assert_eq!(isolation.judge(&three, &poll(&[1, 2], &[1, 2, 3], false)), PreVoteResult::Rejoined);
        assert_eq!(isolation.judge(&three, &poll(&[1, 2], &[1, 2, 3], true)), PreVoteResult::Wait);
        assert_eq!(isolation.judge(&three, &poll(&[1, 2], &[1, 2, 3], false)), PreVoteResult::Stand);
    }
}
