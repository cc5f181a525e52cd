//! The manager's side: a reverse proxy to the node that a request names.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{FromRef, Request, State},
    middleware::{Next, from_fn_with_state},
};
use certs::transport::tunnel::Tunnel;
use docker_api::{container::frames, rn::NODE_HEADER};
use http::{HeaderValue, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use proto::error::ApiError;
use tokio::io::{AsyncWriteExt, copy};

use super::audit::{Access, Audit};
use crate::{
    api::{
        Answer,
        routes::SentUri,
        upgrade::{Connection, Gone, Reader, Writer},
    },
    nodes::{self, Nodes},
    swarm::Swarm,
};

/// How long the last input of a client that has disconnected may take to reach the node.
const LINGER: Duration = Duration::from_secs(2);

/// Leaves to `router` only the requests that name no node.
pub fn around(router: Router, swarm: Swarm) -> Router {
    router.layer(from_fn_with_state((swarm, Arc::<Audit>::default()), forward))
}

async fn forward(
    State((swarm, audit)): State<(Swarm, Arc<Audit>)>,
    mut request: Request,
    here: Next,
) -> Answer {
    let Some(key) = request.headers().get(NODE_HEADER) else { return Ok(here.run(request).await) };
    let key = String::from_utf8_lossy(key.as_bytes()).into_owned();
    if key.is_empty() {
        return Err(ApiError::invalid("the header Rn-Node is empty: it takes a node's name or id").into());
    }
    let nodes = Nodes::from_ref(&swarm);
    let node = nodes.find(&key).await?;
    let Tunnel { stream, closed } = nodes.open(&node.id).await?;
    let manager = swarm.context.machine.hostname();
    let access = Access { node: &node.id, name: node.hostname(), manager: &manager };
    if let Some(event) = audit.event(&access, &request) {
        swarm.context.engine.events().publish(event);
    }

    let connection = Connection::of(&mut request);
    if let Some(SentUri(uri)) = request.extensions_mut().remove() {
        *request.uri_mut() = uri;
    }
    let mut response = nodes::send(stream, node.hostname(), request).await?;
    if let Ok(id) = HeaderValue::from_str(node.id.as_str()) {
        response.headers_mut().insert(NODE_HEADER, id);
    }
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let (node, close) = (hyper::upgrade::on(&mut response), closed.drop_guard());
        // The client gets the node's head instead of this one: the protocol may be WebSocket.
        let _head = connection.stream(frames::RAW, move |reader, writer, gone| async move {
            splice(node, reader, writer, gone).await;
            drop(close);
        })?;
    }
    Ok(response)
}

/// Copies both directions until the node's output ends or the client is gone.
async fn splice(node: OnUpgrade, mut reader: Reader, mut writer: Writer, gone: Gone) {
    let Ok(node) = node.await else { return };
    let (mut from_node, mut to_node) = tokio::io::split(TokioIo::new(node));
    let input = async {
        let _ = copy(&mut reader, &mut to_node).await;
        let _ = to_node.shutdown().await;
        std::future::pending::<()>().await;
    };
    let output = async {
        if tokio::select! { copied = copy(&mut from_node, &mut writer) => copied.is_err(), () = gone => true }
        {
            tokio::time::sleep(LINGER).await;
        }
        let _ = writer.shutdown().await;
    };
    tokio::select! {
        () = input => {}
        () = output => {}
    }
}
