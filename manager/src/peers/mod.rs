//! The transport for Raft messages: mutual TLS connections separate from those for users and workers.

use std::{collections::HashMap, time::Duration};

use async_trait::async_trait;
use certs::{
    Connector, SharedIdentity, Target,
    transport::{DialOptions, Lane, Progress, explain},
};
use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use proto::{
    error::{Kind, Reason},
    pb::{self, raft_client::RaftClient},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming, transport::Channel};

use crate::raft::{MAX_MESSAGE, Peer, PeerCall, PeerError, PeerTransport, Threads};

/// Connect timeout. Short, so that a peer that is back is found soon.
const CONNECT: Duration = Duration::from_secs(3);

/// Two channels to each peer, one of them only for heartbeats and votes. The TLS handshake verifies the node, so an address
/// that another manager has taken over is refused.
pub struct Peers {
    connector: Connector,
    threads: Threads,
    channels: Mutex<HashMap<(Peer, Lane), Channel>>,
    /// Streams that wait for the next entries, by Raft id. A call takes its stream out, so a cancelled one closes it, and no
    /// reply is ever taken for that to a later message.
    idle: Mutex<HashMap<u64, (Peer, Replication)>>,
}

/// An open call of `rn.v1.Raft/Replicate`.
struct Replication {
    messages: mpsc::Sender<pb::RaftMessage>,
    replies: Streaming<pb::RaftMessage>,
}

impl Replication {
    async fn open(client: &mut RaftClient<Channel>) -> Result<Self, Status> {
        let (messages, queued) = mpsc::channel(1);
        Ok(Self { messages, replies: client.replicate(ReceiverStream::new(queued)).await?.into_inner() })
    }

    async fn ask(&mut self, message: pb::RaftMessage) -> Result<pb::RaftMessage, Status> {
        // If the stream has ended, the replies say why.
        let _ = self.messages.send(message).await;
        self.replies.message().await?.ok_or_else(|| Status::unavailable("the manager is stopping"))
    }
}

/// The channel for a kind of message.
fn lane(call: PeerCall) -> Lane {
    match call {
        PeerCall::Heartbeat | PeerCall::Vote => Lane::Pulse,
        PeerCall::AppendEntries | PeerCall::InstallSnapshot => Lane::Entries,
    }
}

impl Peers {
    /// Connects as `identity`; the connections run on `threads`, and report to `progress`.
    pub fn new(identity: SharedIdentity, threads: Threads, progress: Progress) -> Self {
        let options = DialOptions { connect_timeout: CONNECT, ..DialOptions::default() };
        Self {
            connector: Connector::member(identity).with_options(options).with_progress(progress),
            threads,
            channels: Mutex::default(),
            idle: Mutex::default(),
        }
    }

    fn client(&self, to: &Peer, lane: Lane) -> RaftClient<Channel> {
        let mut channels = self.channels.lock();
        let key = (to.clone(), lane);
        if !channels.contains_key(&key) {
            // A peer with a new address has a new key; the old channel is useless.
            channels.retain(|(peer, _), _| peer.raft_id != to.raft_id || peer == to);
        }
        let channel = channels.entry(key).or_insert_with(|| {
            let runtime = match lane {
                Lane::Pulse => self.threads.pulse(),
                Lane::Entries => self.threads.core(),
            };
            let _there = runtime.enter();
            let connector = self.connector.clone().with_lane(lane);
            connector.channel(Target::manager_node(to.addr, to.node_id.clone()))
        });
        RaftClient::new(channel.clone())
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE)
    }

    fn idle(&self) -> MutexGuard<'_, HashMap<u64, (Peer, Replication)>> {
        self.idle.lock()
    }

    /// Sends entries on the stream to this peer, or on a new one.
    async fn replicate(&self, to: &Peer, message: pb::RaftMessage) -> Result<pb::RaftMessage, Status> {
        let mut open = self.idle().remove(&to.raft_id).filter(|(peer, _)| peer == to).map(|(_, open)| open);
        // The peer may have restarted since the last entries. That is no failure of this message.
        open.take_if(|open| open.replies.message().now_or_never().is_some());
        let mut stream = match open {
            Some(open) => open,
            None => {
                let mut client = self.client(to, Lane::Entries);
                match Replication::open(&mut client).await {
                    Ok(opened) => opened,
                    Err(refusal) if explain(&refusal).is(Reason::TooOld) => {
                        return client.append_entries(message).await.map(Response::into_inner);
                    }
                    Err(failure) => return Err(failure),
                }
            }
        };
        let reply = stream.ask(message).await?;
        self.idle().insert(to.raft_id, (to.clone(), stream));
        Ok(reply)
    }
}

#[async_trait]
impl PeerTransport for Peers {
    fn forget(&self, is_stale: &dyn Fn(&Peer) -> bool) {
        self.channels.lock().retain(|(peer, _), _| !is_stale(peer));
        self.idle().retain(|_, (peer, _)| !is_stale(peer));
    }

    async fn call(
        &self,
        to: &Peer,
        call: PeerCall,
        message: pb::RaftMessage,
    ) -> Result<pb::RaftMessage, PeerError> {
        let client = || self.client(to, lane(call));
        let reply = match call {
            PeerCall::AppendEntries => self.replicate(to, message).await,
            PeerCall::Heartbeat => client().append_entries(message).await.map(Response::into_inner),
            PeerCall::Vote => client().vote(message).await.map(Response::into_inner),
            PeerCall::InstallSnapshot => client().install_snapshot(message).await.map(Response::into_inner),
        };
        reply.map_err(|status| {
            let error = explain(&status);
            match error.kind {
                Kind::Unavailable | Kind::Timeout => PeerError::Unreachable(error.message),
                Kind::OutOfSequence => PeerError::Superseded,
                _ => PeerError::Refused(error.message),
            }
        })
    }
}

#[cfg(test)]
mod tests;
