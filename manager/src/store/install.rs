//! Makes the database of a single manager from a state, for `swarm restore`.
//!
//! It is that of a manager whose whole log was purged: managers that join later get a snapshot.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use certs::UnlockKey;
use openraft::CommittedLeaderId;
use proto::model::Node;

use super::{
    OpenDatabase, OpenError, State,
    disk::{Disk, Fact},
};
use crate::raft::{LogId, Member, Membership, StoredMembership, Vote};

/// Terms begin again: no manager of the earlier ones is a member.
const TERM: u64 = 1;

/// Creates a database in `dir`, with `state` and with `node` as the only member. It is synced and closed on return.
pub(crate) fn install(
    dir: &Path,
    database: &OpenDatabase,
    unlock: Option<&UnlockKey>,
    state: &State,
    node: &Node,
) -> Result<(), OpenError> {
    let last = LogId::new(CommittedLeaderId::new(TERM, node.raft_id), state.revision.0);
    let member = Member { node_id: Some(node.id.clone()), addr: node.raft_addr };
    let members = BTreeMap::from([(node.raft_id, member)]);
    let membership = Membership::new(vec![BTreeSet::from([node.raft_id])], members);
    let disk = Disk::open(dir, database, unlock)?;
    let mut batch = disk.batch();
    batch.put_changes(&State::default().diff(state))?;
    batch.put_fact(Fact::Applied, &last)?;
    batch.put_fact(Fact::Purged, &last)?;
    batch.put_fact(Fact::Membership, &StoredMembership::new(Some(last), membership))?;
    batch.put_fact(Fact::Vote, &Vote::new(TERM, node.raft_id))?;
    batch.put_identity(&node.id, node.raft_id)?;
    Ok(batch.write_synced()?)
}
