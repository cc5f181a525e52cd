//! The node's side: answers the requests that arrive through tunnels.

use std::sync::Arc;

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    middleware::{Next, from_fn_with_state},
};
use certs::transport::tunnel::Tunnel;
use docker_api::rn::NODE_HEADER;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use proto::error::ApiError;
use tokio::sync::{Semaphore, mpsc};
use worker::agent::InboundTunnel;

use super::audit::{Access, Audit};
use crate::{
    api::{Answer, connection, routes, upgrade::TunnelClosed},
    swarm::{Member, Swarm},
};

/// Requests of other managers that a node answers at the same time. Each may buffer half a megabyte.
const TUNNELS: usize = 256;

/// The manager that has sent a request. The daemon's own requests have none.
#[derive(Clone)]
struct Sender {
    manager: String,
    has_slot: bool,
}

/// Serves tunnels until the daemon ends.
pub async fn serve(mut tunnels: mpsc::Receiver<InboundTunnel>, router: Router, swarm: Swarm) {
    let router = router.layer(from_fn_with_state((swarm, Arc::<Audit>::default()), admit));
    let slots = Arc::new(Semaphore::new(TUNNELS));
    while let Some(InboundTunnel { tunnel: Tunnel { stream, closed }, manager }) = tunnels.recv().await {
        let slot = manager.as_ref().and_then(|_| slots.clone().try_acquire_owned().ok());
        let sender = manager.map(|manager| Sender { manager, has_slot: slot.is_some() });
        let (router, gone) = (router.clone(), TunnelClosed(closed.clone()));
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(gone.clone());
            if let Some(sender) = &sender {
                request.extensions_mut().insert(sender.clone());
            }
            routes::answer(router.clone(), request.map(Body::new))
        });
        let serving = connection::server().serve_connection(TokioIo::new(stream), service).with_upgrades();
        tokio::spawn(async move {
            // Disconnects are normal.
            let _ = serving.await;
            // An upgraded connection goes on.
            if let Some(_slot) = slot {
                closed.cancelled().await;
            }
        });
    }
}

async fn admit(State((swarm, audit)): State<(Swarm, Arc<Audit>)>, request: Request, next: Next) -> Answer {
    let Some(Sender { manager, has_slot }) = request.extensions().get().cloned() else {
        return Ok(next.run(request).await);
    };
    let name = &swarm.context.machine.hostname();
    if !swarm.context.live.borrow().manager_access {
        let error = ApiError::denied(format!(
            "node {name} refuses requests from managers: its setting manager-access is false"
        ));
        return Err(error.help(format!("run the command on {name} itself")).into());
    }
    if !has_slot {
        let error = ApiError::unavailable(format!(
            "node {name} is answering {TUNNELS} requests from managers already"
        ));
        return Err(error.help("end some that follow logs, events or statistics").into());
    }
    // Only users' requests have the header.
    if request.headers().contains_key(NODE_HEADER)
        && let Some(node) = swarm.with_member(Member::node_id)
        && let Some(event) = audit.event(&Access { node: &node, name, manager: &manager }, &request)
    {
        swarm.context.engine.events().publish(event);
    }
    Ok(next.run(request).await)
}
