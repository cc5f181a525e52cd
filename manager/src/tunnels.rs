//! Tunnels from any manager to a node's Engine API, through the leader.
//!
//! Nodes keep a `Listen` stream open in their session. A manager's `Open` becomes an offer on that stream, the node calls `Accept`,
//! and the frames of the two calls are relayed unread. Nothing here belongs to a term: an open tunnel outlives an election.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use certs::transport::tunnel::{IN_FLIGHT, MAX_FRAME};
use futures::{StreamExt, stream::BoxStream};
use proto::{
    error::ApiError,
    model::{Node, NodeId, NodeState},
    pb::{
        self,
        tunnel_frame::Kind,
        tunnels_server::{Tunnels, TunnelsServer},
    },
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use crate::{api::auth::Caller, store::Store};

/// How long to wait for a node without a session, which may be looking for a new leader.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may take to accept a tunnel, and a caller to say which one it means.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Offers buffered for one node.
const OFFERS: usize = 16;

type Frames = ReceiverStream<Result<pb::TunnelFrame, Status>>;
type FrameSender = mpsc::Sender<Result<pb::TunnelFrame, Status>>;
/// Where each offer's `Accept` is awaited. With the node in the key, no other node can accept it.
type Offered = BTreeMap<(NodeId, u64), oneshot::Sender<(Streaming<pb::TunnelFrame>, FrameSender)>>;

/// Connects managers with nodes.
pub struct TunnelBroker {
    store: Store,
    listeners: watch::Sender<BTreeMap<NodeId, mpsc::Sender<pb::TunnelOffer>>>,
    offered: Mutex<Offered>,
    /// Ends every stream when the manager stops.
    stop: CancellationToken,
}

impl TunnelBroker {
    /// The service for the nodes in `store`. Its streams end with `stop`.
    pub fn server(store: Store, stop: CancellationToken) -> TunnelsServer<Self> {
        let broker = Self { store, listeners: watch::Sender::default(), offered: Mutex::default(), stop };
        TunnelsServer::new(broker).max_decoding_message_size(MAX_FRAME)
    }

    fn offered(&self) -> MutexGuard<'_, Offered> {
        self.offered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn node(&self, id: &str) -> Result<Arc<Node>, ApiError> {
        self.store.read().find_node(id)
    }

    async fn listener(&self, node: &Node) -> Result<mpsc::Sender<pb::TunnelOffer>, ApiError> {
        if matches!(node.status.state, NodeState::Down | NodeState::Disconnected) {
            return Err(unreachable(node, "is down"));
        }
        let mut listeners = self.listeners.subscribe();
        let listens = listeners.wait_for(|all| all.get(&node.id).is_some_and(|offers| !offers.is_closed()));
        let found =
            timeout(RECONNECT_TIMEOUT, listens).await.ok().and_then(|all| all.ok()?.get(&node.id).cloned());
        found.ok_or_else(|| {
            unreachable(
                node,
                "does not answer: it has lost its session, or it or its manager runs an earlier release",
            )
        })
    }

    /// Relays one direction. The ends' window leaves room for every frame, so this never holds up a connection.
    fn relay(&self, mut from: Streaming<pb::TunnelFrame>, to: FrameSender) {
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(async move {
            while let Ok(Some(frame)) = from.message().await {
                if to.try_send(Ok(frame)).is_err() {
                    break;
                }
            }
        }));
    }
}

#[tonic::async_trait]
impl Tunnels for TunnelBroker {
    type ListenStream = BoxStream<'static, Result<pb::TunnelOffer, Status>>;
    type OpenStream = Frames;
    type AcceptStream = Frames;

    async fn listen(
        &self,
        request: Request<pb::ListenTunnelsRequest>,
    ) -> Result<Response<Self::ListenStream>, Status> {
        let node = Caller::of(&request)?.node()?.clone();
        let (listener, offers) = mpsc::channel(OFFERS);
        self.listeners.send_modify(|all| {
            all.retain(|_, listener| !listener.is_closed());
            all.insert(node, listener);
        });
        let offers = ReceiverStream::new(offers).take_until(self.stop.clone().cancelled_owned());
        Ok(Response::new(offers.map(Ok).boxed()))
    }

    async fn open(&self, request: Request<Streaming<pb::TunnelFrame>>) -> Result<Response<Frames>, Status> {
        // The own daemon has no certificate here.
        let manager = self.node(Caller::of(&request)?.node().unwrap_or(self.store.node_id()).as_str())?;
        let mut from_manager = request.into_inner();
        let Some(Kind::NodeId(id)) = first(&mut from_manager).await else {
            return Err(ApiError::invalid("a tunnel was opened without naming a node").into());
        };
        let node = self.node(&id)?;
        let listener = self.listener(&node).await?;
        let offer = pb::TunnelOffer { id: rand::random(), manager: manager.hostname().to_owned() };
        let (accept, accepted) = oneshot::channel();
        self.offered().retain(|_, accept| !accept.is_closed());
        self.offered().insert((node.id.clone(), offer.id), accept);
        let accepted = async {
            listener.send(offer).await.ok()?;
            accepted.await.ok()
        };
        let Ok(Some((from_node, to_node))) = timeout(ACCEPT_TIMEOUT, accepted).await else {
            return Err(unreachable(&node, &format!("does not answer within {ACCEPT_TIMEOUT:?}")).into());
        };
        let (to_manager, frames) = mpsc::channel(IN_FLIGHT);
        self.relay(from_manager, to_node);
        self.relay(from_node, to_manager);
        Ok(Response::new(frames.into()))
    }

    async fn accept(&self, request: Request<Streaming<pb::TunnelFrame>>) -> Result<Response<Frames>, Status> {
        let node = Caller::of(&request)?.node()?.clone();
        let mut from_node = request.into_inner();
        let Some(Kind::Offer(id)) = first(&mut from_node).await else {
            return Err(ApiError::invalid("a tunnel was accepted without naming an offer").into());
        };
        let (to_node, frames) = mpsc::channel(IN_FLIGHT);
        let accept = self.offered().remove(&(node, id));
        accept
            .and_then(|accept| accept.send((from_node, to_node)).ok())
            .ok_or_else(|| ApiError::not_found("no manager waits for this tunnel"))?;
        Ok(Response::new(frames.into()))
    }
}

async fn first(frames: &mut Streaming<pb::TunnelFrame>) -> Option<Kind> {
    timeout(ACCEPT_TIMEOUT, frames.message()).await.ok()?.ok()??.kind
}

fn unreachable(node: &Node, why: &str) -> ApiError {
    let name = node.hostname();
    ApiError::unavailable(format!("node {name} {why}"))
        .help(format!("see rnctl node ls, and rnctl info on {name}"))
}
