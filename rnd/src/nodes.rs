//! A client for the Engine API of the swarm's nodes. Each request has a tunnel of its own, over the node's session.

use std::{sync::Arc, time::Duration};

use axum::{body::Body, extract::FromRef};
use certs::transport::{
    explain,
    tunnel::{MAX_FRAME, PendingTunnel, Tunnel},
};
use docker_api::{error, json};
use futures::FutureExt;
use http::{Method, Request, Response, header};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use proto::{
    error::{ApiError, Kind, with_causes},
    model::{Node, NodeId},
    pb::{tunnel_frame, tunnels_client::TunnelsClient},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::io::DuplexStream;
use worker::agent::InboundTunnel;

use crate::{managers::Managers, swarm::Swarm};

/// The largest answer that is read as JSON.
const ANSWER_LIMIT: usize = 32 << 20;

/// The nodes of the swarm. A worker reaches only itself. Cheap to clone.
#[derive(Clone)]
pub struct Nodes(Swarm);

impl FromRef<Swarm> for Nodes {
    fn from_ref(swarm: &Swarm) -> Self {
        Self(swarm.clone())
    }
}

/// The daemon's own requests, which publish no event.
impl Nodes {
    /// Reads JSON from a node.
    pub async fn get<T: DeserializeOwned>(
        &self,
        node: &NodeId,
        path_and_query: &str,
        timeout: Duration,
    ) -> Result<T, ApiError> {
        self.call(node, Method::GET, path_and_query, Body::empty(), timeout).await
    }

    /// Sends JSON to a node, and reads its answer.
    pub async fn post<B: Serialize + Sync, T: DeserializeOwned>(
        &self,
        node: &NodeId,
        path_and_query: &str,
        body: &B,
        timeout: Duration,
    ) -> Result<T, ApiError> {
        let body = serde_json::to_vec(body).map_err(|e| ApiError::internal(e.to_string()))?;
        self.call(node, Method::POST, path_and_query, body.into(), timeout).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        node: &NodeId,
        method: Method,
        path: &str,
        body: Body,
        timeout: Duration,
    ) -> Result<T, ApiError> {
        let name = self.known(node.as_str()).await.map_or_else(|| node.to_string(), |n| n.hostname().into());
        let invalid = |why: String| ApiError::internal(format!("invalid answer from node {name}: {why}"));
        let request =
            Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, "application/json");
        let request =
            request.body(body).map_err(|e| ApiError::invalid(format!("invalid path {path:?}: {e}")))?;
        let answer = async {
            let Tunnel { stream, closed } = self.open(node).await?;
            let _close = closed.drop_guard();
            let (head, body) = send(stream, &name, request).await?.into_parts();
            let body =
                axum::body::to_bytes(body, ANSWER_LIMIT).await.map_err(|e| invalid(with_causes(&e)))?;
            if !head.status.is_success() {
                return Err(error::read(head.status.as_u16(), &body));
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
        match self.known(key).await {
            Some(node) => Ok(node),
            None => Managers(self.0.clone()).node(key.to_owned()).await.map(Arc::new),
        }
    }

    /// Looks into this manager's own state, which needs no leader.
    async fn known(&self, key: &str) -> Option<Arc<Node>> {
        self.0.with_member(|member| member.local_manager.store()?.read().find_node(key).ok()).await?
    }

    /// Connects to a node's API.
    ///
    /// # Errors
    /// There is no leader, or the node does not answer.
    pub async fn open(&self, node: &NodeId) -> Result<Tunnel, ApiError> {
        if self.0.with_member(|member| member.node_id() == *node).await == Some(true) {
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
            // That is how earlier releases answer a call that they do not know.
            Err(error) if error.kind == Kind::Denied && error.help.is_none() => {
                Err(ApiError::unsupported(format!("the leader does not pass requests to nodes: {error}"))
                    .help("upgrade all managers, or run the command on the node itself"))
            }
            opened => opened,
        }
    }
}

/// Sends a request through a tunnel to the node `name`, and waits for the head of the answer.
pub async fn send(
    stream: DuplexStream,
    name: &str,
    request: Request<Body>,
) -> Result<Response<Body>, ApiError> {
    let lost = |error: hyper::Error| {
        ApiError::unavailable(format!("the connection to node {name} was lost: {}", with_causes(&error)))
            .help("the request may have been carried out; check before you repeat it")
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(lost)?;
    // Errors of the connection are reported to the request.
    tokio::spawn(connection.with_upgrades());
    Ok(sender.send_request(request).await.map_err(lost)?.map(Body::new))
}
