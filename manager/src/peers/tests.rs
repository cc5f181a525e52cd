#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use certs::{Listener, transport};
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use proto::{
    error::ApiError,
    pb::{
        RaftMessage,
        raft_server::{Raft, RaftServer},
    },
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tonic::Request;

use super::*;
use crate::bootstrap::{Bootstrap, InitOptions};

type Reply<T = RaftMessage> = Result<Response<T>, Status>;

/// Echoes each message. The reply to `slow` waits until it is released.
#[derive(Clone, Default)]
struct Follower {
    is_old: bool,
    streams: Arc<AtomicUsize>,
    received: Arc<Notify>,
    released: Arc<Notify>,
}

#[tonic::async_trait]
impl Raft for Follower {
    type ReplicateStream = BoxStream<'static, Result<RaftMessage, Status>>;

    async fn replicate(&self, request: Request<Streaming<RaftMessage>>) -> Reply<Self::ReplicateStream> {
        if self.is_old {
            return Err(ApiError::denied("this version of rn has no RPC /rn.v1.Raft/Replicate").into());
        }
        self.streams.fetch_add(1, Ordering::Relaxed);
        let this = self.clone();
        let replies = request.into_inner().and_then(move |message| {
            let this = this.clone();
            async move {
                if message.body == b"slow" {
                    this.received.notify_one();
                    this.released.notified().await;
                }
                Ok(message)
            }
        });
        Ok(Response::new(replies.boxed()))
    }

    async fn append_entries(&self, request: Request<RaftMessage>) -> Reply {
        Ok(Response::new(request.into_inner()))
    }

    async fn vote(&self, _: Request<RaftMessage>) -> Reply {
        Err(Status::unimplemented("only entries"))
    }

    async fn install_snapshot(&self, _: Request<RaftMessage>) -> Reply {
        Err(Status::unimplemented("only entries"))
    }
}

/// Serves the follower, and returns a function that sends it entries and yields the reply.
async fn leader_of(follower: &Follower) -> impl AsyncFn(&str) -> String + use<> {
    let identity = SharedIdentity::new(Bootstrap::new(InitOptions::default()).unwrap().identity);
    let listener = Listener::bind("127.0.0.1:0".parse().unwrap(), identity.clone()).await.unwrap();
    let node_id = identity.current().node_id().clone();
    let peer = Peer { raft_id: 2, node_id, addr: listener.local_addr().unwrap() };
    let server = transport::server_builder().add_service(RaftServer::new(follower.clone()));
    tokio::spawn(server.serve_with_incoming(listener.incoming_until(CancellationToken::new())));
    let peers = Peers::new(identity, Threads::current(), Progress::default());
    async move |body| {
        let message = RaftMessage { body: body.into(), ..RaftMessage::default() };
        String::from_utf8(peers.call(&peer, PeerCall::AppendEntries, message).await.unwrap().body).unwrap()
    }
}

#[tokio::test]
async fn entries_share_a_stream_and_a_late_reply_answers_no_other_message() {
    let follower = Follower::default();
    let send = leader_of(&follower).await;
    assert_eq!([send("one").await, send("two").await], ["one", "two"]);
    assert_eq!(follower.streams.load(Ordering::Relaxed), 1);
    tokio::select! {
        reply = send("slow") => panic!("{reply} was not released"),
        () = follower.received.notified() => follower.released.notify_one(),
    }
    assert_eq!(send("three").await, "three");
}

#[tokio::test]
async fn an_older_manager_gets_its_entries_by_single_calls() {
    let send = leader_of(&Follower { is_old: true, ..Follower::default() }).await;
    assert_eq!([send("one").await, send("two").await], ["one", "two"]);
}
