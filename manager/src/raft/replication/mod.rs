//! Openraft's client for one peer: entries, snapshots and requests for votes.
//!
//! On a thin line, a message may take a minute. So none is given up while the peer shows signs of life, and nothing large is sent
//! that the peer already has or would refuse.
// Openraft prescribes these error types.
#![allow(clippy::result_large_err)]

#[cfg(test)]
mod tests;
mod transfers;

use std::time::{Duration, Instant};

use certs::transport::idle_timeout;
use openraft::{
    RaftNetwork, RaftNetworkFactory,
    error::{
        InstallSnapshotError, NetworkError, PayloadTooLarge, RPCError, RaftError, RemoteError, Timeout,
        Unreachable,
    },
    network::{Backoff, RPCOption, RPCTypes},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
        VoteRequest, VoteResponse,
    },
};
use prost::Message;
use tokio::{sync::oneshot, time::timeout};

pub(crate) use self::transfers::Transfers;
use super::{
    LogId, MAX_MESSAGE, Member, Network, PeerCall, PeerError, TypeConfig, Vote, entry_cache,
    wire::{Ballot, BallotKind, SnapshotReply, Wire},
};

/// Entries of more bytes are worth a round trip, to ask whether the peer needs them.
const LARGE: usize = 8 << 10;
/// How long a peer may be silent during a snapshot. It answers no heartbeats while it writes a large one to its disk.
const INSTALL_SILENCE: Duration = Duration::from_secs(10);

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, raft_id: u64, member: &Member) -> PeerClient {
        PeerClient::new(self, raft_id, member)
    }
}

/// How long a commit notification waits for new entries that it can be sent with.
const COMMIT_WAITS: Duration = Duration::from_millis(10);

/// Openraft's client for one peer.
///
/// Openraft tells each peer of each commit in a separate message, and sends nothing else until the peer has answered.
/// Under load, the next entries would have to wait. Since entries also carry the commit index, a separate notification is
/// only sent if no entries follow soon.
pub(crate) struct PeerClient {
    network: Network,
    raft_id: u64,
    member: Member,
    /// When the peer accepted entries, if that was the last message.
    took_entries: Option<Instant>,
    /// Set while a commit notification is delayed. Sending a value cancels the notification; dropping this sends it at
    /// once.
    waiting: Option<oneshot::Sender<()>>,
    /// The last entry that the peer was sent and has accepted, unless later ones have failed.
    accepted: Option<LogId>,
    /// Whether the peer has everything that the snapshot in progress covers.
    is_up_to_snapshot: bool,
}

type RpcError<E = openraft::error::Infallible> = RPCError<u64, Member, RaftError<u64, E>>;

impl PeerClient {
    fn new(network: &Network, raft_id: u64, member: &Member) -> Self {
        let (network, member) = (network.clone(), member.clone());
        Self {
            network,
            raft_id,
            member,
            took_entries: None,
            waiting: None,
            accepted: None,
            is_up_to_snapshot: false,
        }
    }

    /// Sends a request. For entries and snapshots, `limit` counts from the last sign of life: a reply to a heartbeat, or data that
    /// has moved.
    async fn ask<Q: Wire, A: Wire, E: std::error::Error>(
        &self,
        call: PeerCall,
        action: RPCTypes,
        request: &Q,
        limit: Duration,
    ) -> Result<A, RpcError<E>> {
        let asked = self.network.ask(self.raft_id, &self.member, call, request);
        let silence = || match call {
            PeerCall::AppendEntries | PeerCall::InstallSnapshot => {
                [self.network.heard.age(self.raft_id), self.network.progress.age()]
                    .into_iter()
                    .flatten()
                    .min()
            }
            PeerCall::Heartbeat | PeerCall::Vote => None,
        };
        match idle_timeout(limit, silence, asked).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(e @ PeerError::Unreachable(_))) => Err(Unreachable::new(&e).into()),
            Ok(Err(e @ (PeerError::Refused(_) | PeerError::Superseded))) => Err(NetworkError::new(&e).into()),
            Err(_) => {
                Err(Timeout { action, id: self.network.own_id, target: self.raft_id, timeout: limit }.into())
            }
        }
    }

    async fn append<E: std::error::Error>(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<u64>, RpcError<E>> {
        // Openraft's own timeout is one heartbeat, which is too short on busy machines.
        self.ask(call_of(request), RPCTypes::AppendEntries, request, self.network.pace.limit()).await
    }

    /// Asks whether the peer's log has an entry, and with it all earlier ones.
    async fn probe<E: std::error::Error>(
        &self,
        vote: Vote,
        entry: Option<LogId>,
    ) -> Result<AppendEntriesResponse<u64>, RpcError<E>> {
        if entry.is_none() {
            return Ok(AppendEntriesResponse::Success);
        }
        self.append(&AppendEntriesRequest {
            vote,
            prev_log_id: entry,
            entries: Vec::new(),
            leader_commit: None,
        })
        .await
    }

    /// Sends a request without entries.
    async fn notify(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        if let Some(commit) = self.unsettled(request)
            && let Err(closed) = self.network.settled.wait_for(|settled| *settled >= Some(commit)).await
        {
            return Err(NetworkError::new(&closed).into());
        }
        self.append(request).await
    }

    /// The request's commit, if this leader's own disk could still lose its entries. Followers must not apply those yet.
    fn unsettled(&self, request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        let own = request.leader_commit.filter(|commit| commit.leader_id == request.vote.leader_id);
        own.filter(|commit| *self.network.settled.borrow() < Some(*commit))
    }

    /// Sends a request with entries. They do not wait for this leader's disk; only the news of their commit does.
    async fn replicate(
        &mut self,
        mut request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        let follows = self.accepted.take().is_some_and(|last| Some(last) == request.prev_log_id);
        let is_large = request.entries.iter().map(entry_cache::size).sum::<usize>() > LARGE;
        let _turn = if is_large { Some(self.network.transfers.turn(self.raft_id).await) } else { None };
        if is_large
            && !follows
            && let Some(reply) = self.trim(&mut request).await?
        {
            return Ok(reply);
        }
        let settled = *self.network.settled.borrow();
        let unsettled = self.unsettled(&request);
        if unsettled.is_some() {
            request.leader_commit = settled;
        }
        let reply = self.append(&request).await?;
        if reply.is_success() {
            let last = request.entries.last().map(|entry| entry.log_id);
            (self.accepted, self.took_entries) = (last, Some(Instant::now()));
            if unsettled.is_some() {
                let (vote, entries) = (request.vote, Vec::new());
                self.append_later(AppendEntriesRequest {
                    vote,
                    prev_log_id: last,
                    entries,
                    leader_commit: unsettled,
                });
            }
        }
        Ok(reply)
    }

    /// Removes the entries that the peer has. Returns the reply to the request if that is known without sending it.
    ///
    /// Openraft searches for the end of a peer's log with full messages, after each election and for each new member. And it sends
    /// again what was on its way when the membership changed or a connection broke.
    async fn trim(
        &self,
        request: &mut AppendEntriesRequest<TypeConfig>,
    ) -> Result<Option<AppendEntriesResponse<u64>>, RpcError> {
        let (vote, first) = (request.vote, request.prev_log_id);
        let end_of = |count: usize| request.entries[..count].last().map(|entry| entry.log_id).or(first);
        let (mut has, mut lacks) = (0, request.entries.len());
        match self.probe(vote, end_of(lacks)).await? {
            AppendEntriesResponse::Conflict => {}
            reply => return Ok(Some(reply)),
        }
        match self.probe(vote, first).await? {
            AppendEntriesResponse::Success => {}
            reply => return Ok(Some(reply)),
        }
        while lacks - has > 1 {
            let middle = has.midpoint(lacks);
            match self.probe(vote, end_of(middle)).await? {
                AppendEntriesResponse::Success => has = middle,
                AppendEntriesResponse::Conflict => lacks = middle,
                reply => return Ok(Some(reply)),
            }
        }
        request.prev_log_id = end_of(has);
        request.entries.drain(..has);
        Ok(None)
    }

    /// Sends a commit notification, unless it is cancelled within [`COMMIT_WAITS`].
    fn append_later(&mut self, request: AppendEntriesRequest<TypeConfig>) {
        let (said, waiting) = oneshot::channel();
        self.waiting = Some(said);
        let mut client = Self::new(&self.network, self.raft_id, &self.member);
        tokio::spawn(async move {
            if !matches!(timeout(COMMIT_WAITS, waiting).await, Ok(Ok(()))) {
                // Errors do not matter: the next heartbeat will notice.
                drop(client.notify(&request).await);
            }
        });
    }
}

/// Appends without entries are sent like heartbeats, so that they do not wait behind appends with entries.
fn call_of(request: &AppendEntriesRequest<TypeConfig>) -> PeerCall {
    if request.entries.is_empty() { PeerCall::Heartbeat } else { PeerCall::AppendEntries }
}

impl RaftNetwork<TypeConfig> for PeerClient {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        let entries = u64::try_from(request.entries.len()).unwrap_or(u64::MAX);
        if entries > 1 && request.to_message().encoded_len() > MAX_MESSAGE {
            return Err(PayloadTooLarge::new_entries_hint(entries / 2).into());
        }
        if let Some(waiting) = self.waiting.take() {
            // Fails if the notification was already sent.
            let _ = waiting.send(());
        }
        // The delayed notification is reported to openraft as successful. That is justified: the peer has answered within
        // the last heartbeat interval. Requests to confirm the leadership use a client of their own, and so get a real
        // reply.
        let answered =
            self.took_entries.take().is_some_and(|at| at.elapsed() < self.network.pace.heartbeat());
        if entries > 0 {
            return self.replicate(request).await;
        }
        if answered {
            self.append_later(request);
            return Ok(AppendEntriesResponse::Success);
        }
        self.notify(&request).await
    }

    /// Openraft begins a snapshot anew after any interruption. The parts that the peer has are answered here.
    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RpcError<InstallSnapshotError>> {
        let mut received = self.network.transfers.turn(self.raft_id).await;
        if request.offset == 0 {
            self.is_up_to_snapshot = match self.probe(request.vote, request.meta.last_log_id).await? {
                AppendEntriesResponse::HigherVote(vote) => return Ok(InstallSnapshotResponse { vote }),
                reply => reply.is_success(),
            };
        }
        if self.is_up_to_snapshot || received.contains(&request) {
            return Ok(InstallSnapshotResponse { vote: request.vote });
        }
        let reply: SnapshotReply =
            self.ask(PeerCall::InstallSnapshot, RPCTypes::InstallSnapshot, &request, INSTALL_SILENCE).await?;
        received.note(&request, &reply);
        reply.map_err(|e| RemoteError::new(self.raft_id, RaftError::APIError(e)).into())
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> Result<VoteResponse<u64>, RpcError> {
        let ballot = Ballot { request, kind: BallotKind::Vote };
        self.ask(PeerCall::Vote, RPCTypes::Vote, &ballot, self.network.pace.limit()).await
    }

    // Openraft's default of 500 ms delays a manager that has come back.
    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(Duration::from_millis(200)))
    }
}
