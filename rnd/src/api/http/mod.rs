//! The HTTP server for Docker's Engine API.
//!
//! * [`listener`]: sockets and TLS. [`connection`]: connections and their limits.
//! * [`routes`]: the table of paths. [`request`]: parses requests. [`respond`]: creates responses; an `ApiError` becomes
//!   Docker's HTTP status and JSON by [`respond::Refusal`].
//! * One file per group of paths: [`system`], [`swarm`], …. The crate `docker-api` translates the JSON.
//!
//! Requests about the swarm go to this node's manager within the process, through the same code as requests from the
//! network. It forwards them to the leader if necessary.

mod archive;
mod build;
mod cni;
mod commit;
mod connection;
mod containers;
mod converged;
mod disk_usage;
mod distribution;
mod exec;
mod files;
mod images;
mod lifecycle;
mod listener;
mod live;
mod logs;
mod networks;
mod nodes;
mod push;
mod request;
mod respond;
mod routes;
mod services;
pub mod stale;
mod streams;
mod swarm;
mod system;
mod tasks;
mod top;
mod volumes;
mod volumes_from;

use std::{os::fd::AsRawFd, sync::Arc};

use futures::FutureExt;
use proto::{
    error::ApiError,
    pb::{control_client::ControlClient, logs_client::LogsClient},
};

use crate::{daemon::Daemon, host::Listen, kept_sockets::KeptSockets, local::Local, managers::Managers};

/// The API's open sockets. Clients that connect wait until they are served.
pub struct Listeners(Vec<listener::Listener>);

/// Opens all sockets.
///
/// # Errors
/// One of the sockets cannot be had.
pub fn listen(hosts: &[Listen], kept: &mut KeptSockets) -> anyhow::Result<Listeners> {
    let open = |listen| listener::open(listen, kept);
    let listeners: Vec<_> = hosts.iter().map(open).collect::<anyhow::Result<_>>()?;
    let in_files = listeners.iter().filter_map(|listener| match listener {
        listener::Listener::Unix(socket) => Some(socket.as_raw_fd()),
        listener::Listener::Tcp(..) => None,
    });
    if let Err(error) = kept.keep(&in_files.collect::<Vec<_>>()) {
        tracing::warn!(%error, "cannot keep the API's socket open: clients are refused while the daemon restarts");
    }
    Ok(Listeners(listeners))
}

/// Serves the sockets until one fails.
pub fn serve(daemon: &Arc<Daemon>, Listeners(listeners): Listeners) -> impl Future<Output = ()> + use<> {
    let router = routes::router(Api::new(daemon.clone()));
    let all = listeners.into_iter().map(move |listener| connection::serve(listener, router.clone()));
    futures::future::join_all(all).map(drop)
}

/// No limit: a list is as long as the managers' state makes it. tonic's default is 4 MiB.
const MAX_MESSAGE: usize = usize::MAX;

/// Context of the handlers. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    daemon: Arc<Daemon>,
    local: Local,
    managers: Managers,
    /// Processes started by `exec`.
    execs: exec::Execs,
    /// Terminal sizes for containers that have not been started yet.
    consoles: streams::Consoles,
}

impl axum::extract::FromRef<Api> for node::engine::Engine {
    fn from_ref(api: &Api) -> Self {
        api.daemon.engine.clone()
    }
}

impl Api {
    /// The context for this daemon.
    pub fn new(daemon: Arc<Daemon>) -> Self {
        Self {
            local: Local::new(daemon.clone()),
            managers: Managers::new(daemon.clone()),
            daemon,
            execs: exec::Execs::default(),
            consoles: streams::Consoles::default(),
        }
    }

    /// A client of the managers, through this node's own.
    fn control(&self) -> ControlClient<Managers> {
        ControlClient::new(self.managers.clone()).max_decoding_message_size(MAX_MESSAGE)
    }

    /// A client for logs of services and tasks.
    fn logs(&self) -> LogsClient<Managers> {
        LogsClient::new(self.managers.clone()).max_decoding_message_size(MAX_MESSAGE)
    }
}

/// A response, or an error.
type Answer = Result<axum::response::Response, respond::Refusal>;

/// The error for a valid request for something that rn does not support.
fn instead(what: &str, way_out: &str) -> ApiError {
    ApiError::unsupported(format!("{what}; {way_out}"))
}
