//! A leader that stops names its successor, so that the others need not wait for the election timeout.
//!
//! Openraft 0.9 cannot transfer leadership. A resignation only ends the lease and the wait: the election is an ordinary one, with
//! its pre-vote, so a message that is lost or names the wrong manager costs time and nothing else.

use futures::future::join_all;
use openraft::{RaftMetrics, raft::VoteRequest};
use tokio::time::timeout;

use super::{
    Member, Network, Vote,
    peer::PeerCall,
    wire::{Ballot, BallotKind, Opinion},
};

/// What a leader tells the other voters when it stops.
pub(crate) struct Resignation {
    vote: Vote,
    successor: (u64, Member),
    others: Vec<(u64, Member)>,
}

impl Resignation {
    /// Chooses the voter with the longest log among those that answer. None if there is none, or this manager is not the last leader.
    pub(crate) fn of(metrics: &RaftMetrics<u64, Member>, network: &Network) -> Option<Self> {
        let (vote, membership) = (metrics.vote, metrics.membership_config.membership());
        if !vote.committed || vote.leader_id.node_id != network.own_id {
            return None;
        }
        let answering = membership.voter_ids().filter(|id| network.heard.within(*id, network.pace.lease()));
        let mut others: Vec<_> =
            answering.filter_map(|id| Some((id, membership.get_node(&id)?.clone()))).collect();
        others.sort_by_key(|(id, _)| metrics.replication.as_ref().and_then(|matched| *matched.get(id)?));
        Some(Self { vote, successor: others.pop()?, others })
    }

    /// Tells the voters. Raft must have stopped, or further entries might leave the successor behind.
    pub(crate) async fn announce(self, network: &Network) {
        let ballot = &Ballot {
            request: VoteRequest { vote: self.vote, last_log_id: None },
            kind: BallotKind::Resignation { successor: self.successor.0 },
        };
        let tell = |(id, member): (u64, Member)| async move {
            let told = network.ask::<_, Opinion>(id, &member, PeerCall::Vote, ballot);
            let _ = timeout(network.pace.asking(0), told).await;
        };
        // The successor stands at once, and needs their votes.
        join_all(self.others.into_iter().map(tell)).await;
        tell(self.successor).await;
    }
}
