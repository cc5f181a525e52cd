//! A client for the Engine API of the swarm's nodes. Each request has a tunnel of its own, over the node's session.

use std::{sync::Arc, time::Duration};

use axum::{body::Body, extract::FromRef};
use certs::transport::{
    explain,
    tunnel::{MAX_FRAME, PendingTunnel, Tunnel},
};
use docker_api::{error, json};
use futures::{FutureExt, future::join_all};
use http::{Method, Request, Response, header};
use proto::{
    error::{ApiError, Reason, with_causes},
    model::{Node, NodeId},
    pb::{tunnel_frame, tunnels_client::TunnelsClient},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Semaphore,
};
use worker::agent::InboundTunnel;

use crate::{managers::Managers, swarm::Swarm};

/// The largest answer that is read as JSON.
const ANSWER_LIMIT: usize = 32 << 20;
const TURN_TIMEOUT: Duration = Duration::from_secs(60);

/// All of this daemon's questions share these places, since each is a tunnel through the leader.
static OPEN_QUESTIONS: Semaphore = Semaphore::const_new(64);

/// The nodes of the swarm. A worker reaches only itself. Cheap to clone.
#[derive(Clone)]
pub struct Nodes(Swarm);

impl FromRef<Swarm> for Nodes {
    fn from_ref(swarm: &Swarm) -> Self {
        Self(swarm.clone())
    }
}

/// One of the daemon's own requests, which publish no event. Its answer is JSON.
pub struct Question {
    method: Method,
    path_and_query: String,
    body: Vec<u8>,
    timeout: Duration,
}

impl Question {
    pub fn get(path_and_query: impl Into<String>, timeout: Duration) -> Self {
        Self { method: Method::GET, path_and_query: path_and_query.into(), body: Vec::new(), timeout }
    }

    pub fn post(path: &str, body: &impl Serialize, timeout: Duration) -> Self {
        // Our own types always serialise; the node would refuse an empty body.
        Self {
            method: Method::POST,
            body: serde_json::to_vec(body).unwrap_or_default(),
            ..Self::get(path, timeout)
        }
    }
}

impl Nodes {
    /// Asks each node, and returns the answers in the same order. A node's time runs from its turn, when its question is made.
    pub async fn ask_all<T: DeserializeOwned>(
        &self,
        nodes: &[Arc<Node>],
        question: impl Fn(&Node) -> Question + Sync,
    ) -> Vec<Result<T, ApiError>> {
        join_all(nodes.iter().map(|node| self.ask(&node.id, || question(node)))).await
    }

    pub async fn ask<T: DeserializeOwned>(
        &self,
        node: &NodeId,
        question: impl FnOnce() -> Question,
    ) -> Result<T, ApiError> {
        let busy = |_| ApiError::timeout("this daemon waits for too many other nodes");
        let _turn = tokio::time::timeout(TURN_TIMEOUT, OPEN_QUESTIONS.acquire()).await.map_err(busy)?;
        let Question { method, path_and_query: path, body, timeout } = question();
        let name = self.known(node.as_str()).map_or_else(|| node.to_string(), |n| n.hostname().into());
        let invalid = |why: String| ApiError::internal(format!("invalid answer from node {name}: {why}"));
        let request =
            Request::builder().method(method).uri(&path).header(header::CONTENT_TYPE, "application/json");
        let request = request
            .body(body.into())
            .map_err(|e| ApiError::invalid(format!("invalid path {path:?}: {e}")))?;
        let answer = async {
            let Tunnel { stream, closed } = self.open(node).await?;
            let _close = closed.drop_guard();
            let (head, body) = send(stream, &name, request).await?.into_parts();
            let body =
                axum::body::to_bytes(body, ANSWER_LIMIT).await.map_err(|e| invalid(with_causes(&e)))?;
            if !head.status.is_success() {
                let error = error::read(head.status.as_u16(), &body);
                if error.is(Reason::TooOld) {
                    return Err(
                        too_old(format!("node {name} is too old for this request")).help("upgrade it")
                    );
                }
                return Err(error);
            }
            json::answer(&body).map_err(invalid)
        };
        let late = |_| ApiError::timeout(format!("node {name} does not answer within {timeout:.0?}"));
        tokio::time::timeout(timeout, answer).await.map_err(late)?
    }
}

impl Nodes {
    /// The node that a user means by `key`.
    ///
    /// # Errors
    /// There is none, or this node is not a manager.
    pub async fn find(&self, key: &str) -> Result<Arc<Node>, ApiError> {
        match self.known(key) {
            Some(node) => Ok(node),
            None => Managers(self.0.clone()).node(key.to_owned()).await.map(Arc::new),
        }
    }

    /// Looks into this manager's own state, which needs no leader.
    fn known(&self, key: &str) -> Option<Arc<Node>> {
        self.0.with_member(|member| member.local_manager.store()?.read().find_node(key).ok())?
    }

    /// Connects to a node's API.
    ///
    /// # Errors
    /// There is no leader, or the node does not answer.
    pub async fn open(&self, node: &NodeId) -> Result<Tunnel, ApiError> {
        if self.0.with_member(|member| member.node_id() == *node) == Some(true) {
            let (ours, tunnel) = Tunnel::pair();
            let sent = self.0.context.tunnels.send(InboundTunnel { tunnel, manager: None }).await;
            return sent.map(|()| ours).map_err(|_| ApiError::unavailable("the daemon is stopping"));
        }
        let (pending, frames) = PendingTunnel::new(tunnel_frame::Kind::NodeId(node.to_string()));
        let mut leader = TunnelsClient::new(Managers(self.0.clone())).max_decoding_message_size(MAX_FRAME);
        // Completed even if the caller gives up. A dropped call is reset, and after a burst of resets the leader closes the
        // connection, with all other tunnels on it.
        let opening = tokio::spawn(async move {
            let reply = leader.open(frames).boxed().await.map_err(|status| explain(&status))?;
            Ok::<_, ApiError>(pending.start(reply.into_inner()))
        });
        match opening.await.map_err(|panic| ApiError::internal(panic.to_string()))? {
            Err(error) if error.is(Reason::TooOld) => {
                Err(too_old(format!("the leader does not pass requests to nodes: {error}"))
                    .help("upgrade all managers, or run the command on the node itself"))
            }
            opened => opened,
        }
    }
}

fn too_old(message: String) -> ApiError {
    ApiError::unsupported(message).because(Reason::TooOld)
}

/// Sends a request through a tunnel to the node `name`, and waits for the head of the answer.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    name: &str,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let lost = |error: hyper::Error| {
        ApiError::unavailable(format!("the connection to node {name} was lost: {}", with_causes(&error)))
            .help("the request may have been carried out; check before you repeat it")
    };
    let mut sender = http_client::handshake(stream).await.map_err(lost)?;
    Ok(sender.send_request(request).await.map_err(lost)?.map(Body::new))
}
