//! `swarm init --force-new-cluster`: continues with this manager as the only one, and with everything on its disk.
//!
//! **Membership.** The log gets another entry, which makes this manager the only member, with a new Raft id. If the
//! others come back with their old disks, they must not mistake it for the member that they knew. Entries at the end of
//! this manager's log are kept, even if it does not know whether they were committed: that loses nothing.
//!
//! **Epoch.** Workers refuse assignments that are older than those they have, as determined by Raft's index. From here
//! on, indices continue from what this manager knew, which may be less than what workers have seen. So the cluster begins
//! a new epoch, which is compared before the index.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{CommittedLeaderId, EntryPayload};
use proto::model::{NodeId, Timestamp};

use super::{
    Leadership, Store,
    command::Command,
    disk::{Disk, Fact, Family},
    error::{CommandError, OpenError, ProposeError},
};
use crate::raft::{Entry, LogId, Member, Membership, Vote, log_store::last_log_id, wire::Wire};

/// How long it may take until the only manager leads.
const LEADS: std::time::Duration = std::time::Duration::from_secs(10);

/// Rewrites the log and Raft's metadata. Returns the new Raft id.
pub(super) fn rewrite(disk: &Disk, node_id: &NodeId, member: Member) -> Result<u64, OpenError> {
    let Some(last) = last_log_id(disk)? else {
        return Err(OpenError::Content("this manager has no state of a swarm on its disk".into()));
    };
    let vote: Option<Vote> = disk.fact(Fact::Vote)?;
    let term = vote.map_or(0, |v| v.leader_id.term).max(last.leader_id.term) + 1;
    let raft_id = rand::random_range(1..=u64::MAX >> 1);
    let members = BTreeMap::from([(raft_id, member)]);
    let entry = Entry {
        log_id: LogId::new(CommittedLeaderId::new(term, raft_id), last.index + 1),
        payload: EntryPayload::Membership(Membership::new(vec![BTreeSet::from([raft_id])], members)),
    };
    let mut batch = disk.batch();
    batch.put(Family::Log, &entry.log_id.index.to_be_bytes(), &entry.to_bytes())?;
    batch.put_fact(Fact::Vote, &Vote::new(term, raft_id))?;
    batch.put_identity(node_id, raft_id)?;
    batch.write_synced()?;
    Ok(raft_id)
}

/// Returns the next epoch. If this manager was away, it may not know of epochs that others have begun meanwhile. So
/// epochs follow the clock (seconds since 1970), and the latest command wins if clocks are right. If this clock is
/// behind, the epoch is one more than `known`.
pub(crate) fn next_epoch(known: u64, now: Timestamp) -> u64 {
    (known + 1).max(now.0 / 1000)
}

/// Waits for the next second, and returns the time. A restore knows nothing of an epoch that began a moment before it, and
/// would get the same number.
pub(crate) async fn fresh_second() -> Timestamp {
    let now = Timestamp::now().0;
    let rest = 1000 - now % 1000;
    tokio::time::sleep(std::time::Duration::from_millis(rest)).await;
    Timestamp(now + rest)
}

impl Store {
    /// Waits until this manager leads as the only one, then updates the state: it begins a new epoch, and the others are
    /// no longer Raft members. They keep their nodes and roles until they come back or are removed.
    ///
    /// # Errors
    /// This manager does not become the leader.
    pub(crate) async fn settle_alone(&self) -> Result<(), CommandError> {
        let mut leadership = self.leadership();
        let leads = async { leadership.wait_for(Leadership::is_leader).await.is_ok() };
        if tokio::time::timeout(LEADS, leads).await != Ok(true) {
            let why = "this manager did not become the leader of its new cluster";
            return Err(ProposeError::Unavailable(why.into()).into());
        }
        let now = fresh_second().await;
        let state = self.read_index().await?;
        let known = state.cluster.as_ref().map_or(0, |c| c.epoch);
        let members = state.nodes.values().filter(|n| n.raft_id != 0 || n.id == *self.node_id());
        let commands = members.map(|node| {
            let own = node.id == *self.node_id();
            Command::SetNodeRaft {
                id: node.id.clone(),
                raft_id: if own { self.raft_id() } else { 0 },
                raft_addr: own.then_some(self.inner.addr),
            }
        });
        let epoch = Command::BeginEpoch(next_epoch(known, now));
        for outcome in self.propose(std::iter::once(epoch).chain(commands).collect()).await? {
            outcome?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_is_later_than_what_is_known_and_than_what_was_begun_before() {
        assert_eq!(next_epoch(0, Timestamp(1_800_000_000_000)), 1_800_000_000);
        assert_eq!(next_epoch(1_800_000_000, Timestamp(1_800_000_000_500)), 1_800_000_001, "within a second");
        assert_eq!(next_epoch(1_900_000_000, Timestamp(0)), 1_900_000_001, "a clock that was set back");
    }
}
