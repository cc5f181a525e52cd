//! Answers messages from peers.

use std::sync::Arc;

use openraft::{
    ServerState,
    error::RaftError,
    raft::{AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, VoteRequest, VoteResponse},
};
use proto::{
    error::ApiError,
    model::{ClusterId, NodeId},
    pb,
};

use super::{
    Raft, TypeConfig,
    contact::{LeaderContact, RaftHealth},
    heartbeat::{self, Acknowledged},
    log_store::LogStore,
    peer::{PeerCall, PeerError},
    peer_addresses::PeerAddresses,
    timing::RaftTiming,
    wire::{Ballot, BallotKind, Knows, Opinion, SnapshotReply, Wire},
};

/// Answers Raft's messages. Their senders have already been authorised as managers.
#[derive(Clone)]
pub struct PeerServer {
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) own_id: u64,
    pub(crate) own_addr: std::net::SocketAddr,
    pub(crate) peer_addresses: PeerAddresses,
    pub(crate) contact: LeaderContact,
    pub(crate) core: RaftHealth,
    pub(crate) acknowledged: Acknowledged,
    pub(crate) pace: RaftTiming,
    pub(crate) cluster: Arc<dyn Fn() -> Option<ClusterId> + Send + Sync>,
    /// Whether, by this manager's state, it is itself a member while the member with the given Raft id is not.
    pub(crate) left_behind: Arc<dyn Fn(u64) -> bool + Send + Sync>,
}

impl PeerServer {
    /// Answers one message.
    ///
    /// # Errors
    /// [`PeerError::Refused`] if the message is for another manager or malformed, or if Raft has stopped.
    /// [`PeerError::Superseded`] if the sender is no longer a member of this cluster.
    pub async fn answer(
        &self,
        call: PeerCall,
        message: pb::RaftMessage,
    ) -> Result<pb::RaftMessage, PeerError> {
        self.check(&message)?;
        if let Ok(addr) = message.addr.parse() {
            self.peer_addresses.said(message.from, addr);
        }
        let refused = |e: &dyn std::fmt::Display| PeerError::Refused(e.to_string());
        let body = match call {
            PeerCall::AppendEntries | PeerCall::Heartbeat => {
                let request =
                    AppendEntriesRequest::<TypeConfig>::from_bytes(&message.body).map_err(|e| refused(&e))?;
                let vote = request.vote;
                let reply = if heartbeat::is_heartbeat(&request) {
                    self.heartbeat(request).await?
                } else {
                    self.raft.append_entries(request).await.map_err(|e| refused(&e))?
                };
                if reply.is_success() || reply.is_conflict() {
                    self.contact.heard(&vote);
                }
                reply.to_bytes()
            }
            PeerCall::Vote => {
                let ballot = Ballot::from_bytes(&message.body).map_err(|e| refused(&e))?;
                match ballot.kind {
                    BallotKind::Vote => match self.believes(&ballot.request) {
                        Some(refusal) => refusal.to_bytes(),
                        None => self.raft.vote(ballot.request).await.map_err(|e| refused(&e))?.to_bytes(),
                    },
                    BallotKind::PreVote => self.pre_vote(ballot).await?.to_bytes(),
                    BallotKind::Resignation { successor } => {
                        self.contact.resigned(&ballot.request.vote, successor);
                        self.pre_vote(ballot).await?.to_bytes()
                    }
                }
            }
            PeerCall::InstallSnapshot => {
                let request = InstallSnapshotRequest::<TypeConfig>::from_bytes(&message.body)
                    .map_err(|e| refused(&e))?;
                self.contact.heard(&request.vote);
                let reply: SnapshotReply = match self.raft.install_snapshot(request).await {
                    Ok(reply) => Ok(reply),
                    Err(RaftError::APIError(mismatch)) => Err(mismatch),
                    Err(RaftError::Fatal(e)) => return Err(refused(&e)),
                };
                reply.to_bytes()
            }
        };
        Ok(pb::RaftMessage {
            from: self.own_id,
            target: message.from,
            body,
            cluster_id: message.cluster_id,
            addr: self.own_addr.to_string(),
        })
    }

    fn check(&self, message: &pb::RaftMessage) -> Result<(), PeerError> {
        if message.target != self.own_id && (self.left_behind)(message.from) {
            return Err(PeerError::Superseded);
        }
        if message.target != self.own_id {
            return Err(PeerError::Refused(format!(
                "message for raft member {:x} reached {:x}: the address belongs to another manager now",
                message.target, self.own_id
            )));
        }
        // A joining manager learns the cluster's id with the first entries, and accepts any until then.
        match (self.cluster)() {
            Some(own) if !message.cluster_id.is_empty() && message.cluster_id != own.as_str() => {
                Err(PeerError::Refused(format!(
                    "message of cluster {} reached cluster {own}",
                    message.cluster_id
                )))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the Raft id belongs to the calling node, if this member is known.
    pub(crate) fn is_from(&self, raft_id: u64, node: &NodeId) -> Result<(), ApiError> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let member = metrics.membership_config.membership().get_node(&raft_id);
        match member.and_then(|m| m.node_id.as_ref()) {
            Some(owner) if owner != node => Err(ApiError::denied(format!(
                "node {node} sent a message as raft member {raft_id:x}, which is node {owner}"
            ))),
            _ => Ok(()),
        }
    }

    /// Answers a heartbeat. If it comes from the current leader, the reply does not wait for Raft's core, which gets the
    /// message in the background: a busy core is no reason to elect another leader.
    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<u64>, PeerError> {
        let known = self.raft.server_metrics().borrow().vote;
        let raft = self.raft.clone();
        if request.vote != known || !known.committed {
            let asked = raft.append_entries(request).await;
            return asked.map_err(|e| PeerError::Refused(e.to_string()));
        }
        if self.core.is_stuck() {
            return Err(PeerError::Refused("raft does not respond on this manager".into()));
        }
        self.core.ask(async move { raft.append_entries(request).await.is_ok() });
        Ok(AppendEntriesResponse::Success)
    }

    /// Refuses a vote during the lease of another leader.
    fn believes(&self, request: &VoteRequest<u64>) -> Option<VoteResponse<u64>> {
        let candidate = request.vote.leader_id.node_id;
        let leader = self.contact.leader().filter(|leader| *leader != candidate);
        let believed = leader.is_some() && self.contact.has_lease();
        let vote = self.raft.server_metrics().borrow().vote;
        believed.then_some(VoteResponse { vote, vote_granted: false, last_log_id: None })
    }

    /// Answers a pre-vote: whether this manager would vote for the candidate. It would if it has not heard a leader
    /// within the lease and the candidate's log is not behind its own. The lease does not protect the last leader from
    /// itself: it may lead again at once, unless it has lost entries in a power failure.
    async fn pre_vote(&self, ballot: Ballot) -> Result<Opinion, PeerError> {
        let refused = |e: &dyn std::fmt::Display| PeerError::Refused(e.to_string());
        let candidate = ballot.request.vote.leader_id.node_id;
        let silent = !self.contact.has_lease();
        let state = self.raft.with_raft_state(|state| (*state.vote_ref(), state.server_state));
        let (vote, state) = state.await.map_err(|e| refused(&e))?;
        let leads = state == ServerState::Leader;
        let last_log_id = self.log.last_log_id().map_err(|e| refused(&e))?;
        let quiet = silent || self.contact.leader() == Some(candidate);
        let vote_granted = quiet && !leads && ballot.request.last_log_id >= last_log_id;
        let knows = if leads && self.has_majority(&vote) {
            Knows::Leads
        } else if !leads
            && !silent
            && self.contact.leader().is_some_and(|l| l != candidate && l != self.own_id)
        {
            Knows::Follows
        } else {
            Knows::Unspecified
        };
        Ok(Opinion { response: VoteResponse { vote, vote_granted, last_log_id }, knows })
    }

    /// Whether a majority has answered this leader recently.
    pub(crate) fn has_majority(&self, vote: &super::Vote) -> bool {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow();
        let age = self.acknowledged.age(vote, metrics.membership_config.membership(), self.own_id);
        age.is_some_and(|age| age <= self.pace.election())
    }
}
