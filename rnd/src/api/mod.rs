//! The HTTP server for Docker's Engine API.
//!
//! * [`listener`]: sockets. [`tls`]: certificates. [`connection`]: connections and their limits.
//! * [`routes`]: the table of paths. [`request`]: parses requests. [`drain`]: reads their rest.
//! * [`respond`]: creates responses; an `ApiError` becomes Docker's HTTP status and JSON by [`respond::Refusal`].
//! * [`access`]: what read-only clients may ask. [`refusals`]: what containers have asked in vain.
//! * [`remote`]: requests that a manager passes to another node.
//! * One file per group of paths: [`system`], [`swarm`], …. The crate `docker-api` translates the JSON.
//!
//! Requests about the swarm go to this node's manager within the process, through the same code as requests from the
//! network. It forwards them to the leader if necessary.

mod access;
mod addresses;
mod archive;
mod backup;
mod buildkit;
mod cni;
mod connection;
mod containers;
mod converged;
mod debug;
mod doctor;
mod drain;
mod dry_run;
mod exec;
mod files;
mod flows;
mod forward;
mod images;
mod info;
mod listener;
mod load;
mod logs;
mod networks;
mod nodes;
mod plugins;
mod refusals;
mod remote;
mod report;
mod request;
mod respond;
mod routes;
mod services;
mod streams;
mod swarm;
mod system;
pub(crate) mod takeover;
mod tasks;
mod tls;
mod trace;
mod upgrade;
mod volume_moves;
mod volumes;
mod web_socket;
mod wireguard;

use std::os::fd::AsFd;

use axum::extract::FromRef;
use futures::FutureExt;
use node::engine::Engine;
use proto::error::ApiError;
use tokio::sync::mpsc;
use worker::agent::InboundTunnel;

use self::access::Role;
use crate::{
    config::Config, host::Listen, managers::Managers, networks::Networks, swarm::Swarm, systemd::KeptSockets,
};

/// The API's open sockets. Clients that connect wait until they are served.
pub struct Listeners {
    all: Vec<listener::Listener>,
    /// The addresses of those that a socket unit has opened.
    pub activated: Vec<Listen>,
}

/// Opens all sockets.
///
/// # Errors
/// One of the sockets cannot be had.
pub fn listen(config: &Config, kept: &mut KeptSockets) -> anyhow::Result<Listeners> {
    let adopt = |socket| listener::adopt(socket, config.tls.as_ref());
    let given = kept.activated(&config.activation)?.into_iter().map(adopt);
    let (activated, adopted): (Vec<_>, Vec<_>) = given.collect::<anyhow::Result<_>>()?;
    let group = listener::group(config.group.as_deref())?;
    let own = config.hosts.iter().filter(|listen| !activated.contains(listen));
    let mut all: Vec<_> =
        own.map(|listen| listener::open(listen, group, kept)).collect::<anyhow::Result<_>>()?;
    if let Some(path) = &config.read_only_socket {
        let group = config.read_only_group.as_deref().map_or(Ok(group), |own| listener::group(Some(own)))?;
        all.push(listener::open_unix(path, group, Role::Reader, kept)?);
    }
    let in_files = all.iter().filter_map(|listener| match listener {
        listener::Listener::Unix(socket, _) => Some(socket.as_fd()),
        listener::Listener::Tcp(..) => None,
    });
    if let Err(error) = kept.keep(&in_files.collect::<Vec<_>>()) {
        tracing::warn!(%error, "cannot keep the API's socket open: clients are refused while the daemon restarts");
    }
    all.extend(adopted);
    Ok(Listeners { all, activated })
}

/// Serves the sockets and tunnels until one fails.
pub fn serve(
    swarm: Swarm,
    listeners: Listeners,
    tunnels: mpsc::Receiver<InboundTunnel>,
) -> impl Future<Output = ()> {
    let router = routes::router(swarm.clone());
    let tunnels = remote::inbound::serve(tunnels, router.clone(), swarm.clone());
    let router = access::around(remote::forward::around(router, swarm.clone()));
    let router = refusals::around(router, swarm.clone());
    let takeover = takeover::peers::serve(swarm, router.clone());
    let all = listeners.all.into_iter().map(move |listener| connection::serve(listener, router.clone()));
    futures::future::join3(futures::future::join_all(all), tunnels, takeover).map(drop)
}

// A handler takes as its `State` only the part that it calls.
impl FromRef<Swarm> for Engine {
    fn from_ref(swarm: &Swarm) -> Self {
        swarm.context.engine.clone()
    }
}

impl FromRef<Swarm> for Managers {
    fn from_ref(swarm: &Swarm) -> Self {
        Self(swarm.clone())
    }
}

impl FromRef<Swarm> for Networks {
    fn from_ref(swarm: &Swarm) -> Self {
        Self::new(swarm)
    }
}

/// A response, or an error.
type Answer = Result<axum::response::Response, respond::Refusal>;

/// The error for a valid request for something that rn does not support.
fn instead(what: &str, way_out: &str) -> ApiError {
    ApiError::unsupported(format!("{what}; {way_out}"))
}
