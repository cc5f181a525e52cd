//! Keeps Raft's membership in line with the replicated state.
//!
//! The state determines who should be a member: each node with a Raft id. The leader makes one change at a time: a
//! learner that has caught up becomes a voter, and a node that is no longer a manager is removed. If the leader fails in
//! between, the next one continues.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use openraft::ChangeMembers;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;

use super::{Member, Membership, Raft};
use crate::store::{Leadership, publisher::StatePublisher, state::State};

/// A learner can become a voter if it is at most this many periods behind. A number of entries would say nothing about their size,
/// and commits may have to wait for a voter.
const CAUGHT_UP: usize = 4;
/// How often the leader compares membership and state.
const PERIOD: Duration = Duration::from_millis(250);

/// A change of the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Complete an earlier change: leave the joint configuration.
    Finish,
    /// Make a learner a voter.
    Promote(u64),
    /// Remove a member.
    Remove(u64),
    /// Replace the address of a member.
    Move(u64, Member),
}

/// Whether a member's vote counts for every majority. During a promotion, the old voters still need a majority among
/// themselves, so the new one cannot yet stand in for one that fails.
pub(crate) fn is_full_voter(membership: &Membership, id: u64) -> bool {
    let sets = membership.get_joint_config();
    !sets.is_empty() && sets.iter().all(|voters| voters.contains(&id))
}

/// Plans the next change. `matched` is the index of the last entry that each member is known to have, `required` that which a voter
/// must have.
pub(crate) fn plan(
    state: &State,
    membership: &Membership,
    own_id: u64,
    required: u64,
    matched: &BTreeMap<u64, u64>,
) -> Option<Step> {
    // As long as there is no cluster object, the state does not say who is a member.
    let cluster = state.cluster.as_ref()?;
    // A leader that has removed itself goes on for a moment, but openraft allows it no further change.
    membership.get_node(&own_id)?;
    // Openraft needs a second request to leave the joint configuration, and the leader that should have sent it may have
    // failed. No other change is possible before that.
    if membership.get_joint_config().len() > 1 {
        return Some(Step::Finish);
    }
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    for (id, member) in membership.nodes() {
        let Some(node_id) = &member.node_id else { continue };
        let node = state.nodes.get(node_id);
        let removed = cluster.removed_nodes.contains(node_id);
        let left = removed || node.is_some_and(|n| n.raft_id != *id);
        // Never remove the last voter, whatever the state says: nothing could be committed any more.
        if left
            && (voters.len() > 1 || !voters.contains(id))
            && !(*id == own_id && node.is_none() && !removed)
        {
            return Some(Step::Remove(*id));
        }
        if let Some(addr) = node.filter(|n| n.raft_id == *id).and_then(|n| n.raft_addr)
            && member.addr != Some(addr)
        {
            return Some(Step::Move(*id, Member { addr: Some(addr), ..member.clone() }));
        }
        let has_caught_up = matched.get(id).is_some_and(|matched| *matched >= required);
        if !left && !voters.contains(id) && node.is_some() && has_caught_up {
            return Some(Step::Promote(*id));
        }
    }
    None
}

/// Applies changes while this manager leads, until `stop`.
pub(crate) async fn run(
    raft: Raft,
    published: Arc<StatePublisher>,
    mut leadership: watch::Receiver<Leadership>,
    stop: CancellationToken,
) {
    let mut tick = interval(PERIOD);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Where the log ended in the last periods.
    let mut ends = VecDeque::new();
    let (mut revisions, mut configurations) = (published.watch(), raft.server_metrics());
    loop {
        if !leadership.borrow().is_leader() {
            ends.clear();
        }
        let leads = async { leadership.wait_for(Leadership::is_leader).await.is_ok() };
        if stop.run_until_cancelled(leads).await != Some(true)
            || stop.run_until_cancelled(tick.tick()).await.is_none()
        {
            return;
        }
        revisions.mark_unchanged();
        configurations.mark_unchanged();
        let has_learners;
        let step = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow();
            let matched = metrics.replication.iter().flatten();
            let matched = matched.filter_map(|(id, log)| Some((*id, (*log)?.index))).collect();
            let membership = metrics.membership_config.membership();
            has_learners = membership.learner_ids().next().is_some();
            ends.push_front(metrics.last_log_index.unwrap_or(0));
            ends.truncate(CAUGHT_UP + 1);
            let joined = metrics.membership_config.log_id().map_or(0, |id| id.index);
            let required = ends.back().map_or(joined, |end| joined.max(*end));
            plan(&published.read(), membership, metrics.id, required, &matched)
        };
        let Some(step) = step else {
            // Only a learner's progress can call for a step without a change of the state or of the membership.
            if !has_learners {
                tokio::select! {
                    () = stop.cancelled() => return,
                    _ = revisions.changed() => {}
                    _ = configurations.changed() => {}
                }
            }
            continue;
        };
        tracing::info!(?step, "raft membership");
        let change = match step {
            // Adding no voters leaves the newer of the two sets as the only one.
            Step::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
            Step::Promote(id) => ChangeMembers::AddVoterIds(BTreeSet::from([id])),
            Step::Remove(id) => {
                let voter =
                    raft.metrics().borrow().membership_config.membership().voter_ids().any(|v| v == id);
                let ids = BTreeSet::from([id]);
                if voter { ChangeMembers::RemoveVoters(ids) } else { ChangeMembers::RemoveNodes(ids) }
            }
            Step::Move(id, member) => ChangeMembers::SetNodes(BTreeMap::from([(id, member)])),
        };
        // If the next leader replaces this entry by a snapshot, openraft never completes the request.
        let lost = async { drop(leadership.wait_for(|now| !now.is_leader()).await) };
        let changed = tokio::select! {
            () = stop.cancelled() => return,
            () = lost => continue,
            changed = raft.change_membership(change, false) => changed,
        };
        if let Err(e) = changed {
            tracing::warn!(error = %e, "cannot change the raft membership; trying again");
        }
    }
}
