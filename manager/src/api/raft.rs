//! Implements the service `rn.v1.Raft`: checks who sends a message, and passes it to the [`PeerServer`].

use std::sync::Arc;

use certs::ConnInfo;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use http::HeaderMap;
use proto::{
    error::ApiError,
    pb::{self, RaftMessage, raft_server::RaftServer},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::auth::{self, Caller};
use crate::{
    raft::{MAX_MESSAGE, PeerCall, PeerError, PeerServer},
    store::Store,
};

/// The path of the stream of entries.
const REPLICATE: &str = "/rn.v1.Raft/Replicate";

/// Answers other managers' Raft messages.
#[derive(Clone)]
pub(crate) struct RaftService {
    store: Store,
    peers: PeerServer,
    /// Ends the streams.
    stop: CancellationToken,
}

impl RaftService {
    /// The gRPC service.
    pub(crate) fn server(store: &Store, stop: &CancellationToken) -> RaftServer<Self> {
        RaftServer::new(Self { store: store.clone(), peers: store.peer_server(), stop: stop.clone() })
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE)
    }

    async fn answer(
        &self,
        caller: &Caller,
        call: PeerCall,
        message: RaftMessage,
    ) -> Result<RaftMessage, Status> {
        self.peers.is_from(message.from, caller.node()?)?;
        self.peers.answer(call, message).await.map_err(|error| match error {
            PeerError::Superseded => ApiError::out_of_sequence(error.to_string()).into(),
            _ => ApiError::precondition(error.to_string()).into(),
        })
    }

    async fn unary(
        &self,
        call: PeerCall,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        let caller = Caller::of(&request)?;
        self.answer(&caller, call, request.into_inner()).await.map(Response::new)
    }

    /// Authorises each message of a stream like a call of its own: the sender may have been removed since it began.
    async fn streamed(&self, conn: Option<&ConnInfo>, message: RaftMessage) -> Result<RaftMessage, Status> {
        let is_member = |node: &_| self.store.counts_on(node);
        let caller = auth::authorize(&self.store.read(), &is_member, conn, REPLICATE, &HeaderMap::new())?;
        self.answer(&caller, PeerCall::AppendEntries, message).await
    }
}

#[async_trait]
impl pb::raft_server::Raft for RaftService {
    type ReplicateStream = BoxStream<'static, Result<RaftMessage, Status>>;

    async fn replicate(
        &self,
        request: Request<Streaming<RaftMessage>>,
    ) -> Result<Response<Self::ReplicateStream>, Status> {
        let shared = Arc::new((self.clone(), request.extensions().get::<ConnInfo>().cloned()));
        let messages = request.into_inner().take_until(self.stop.clone().cancelled_owned());
        let replies = messages.and_then(move |message| {
            let shared = shared.clone();
            async move { shared.0.streamed(shared.1.as_ref(), message).await }
        });
        Ok(Response::new(replies.boxed()))
    }

    async fn append_entries(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        self.unary(PeerCall::AppendEntries, request).await
    }

    async fn vote(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        self.unary(PeerCall::Vote, request).await
    }

    async fn install_snapshot(&self, request: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        self.unary(PeerCall::InstallSnapshot, request).await
    }
}
