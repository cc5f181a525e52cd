//! What `rnctl swarm takeover` needs of each machine beside the two daemons' own APIs. The command decides everything.
//!
//! * [`peers`]: the way to a daemon that has not joined yet. [`record`]: how far the command has come.
//! * [`images`], [`volumes`], [`secrets`] and [`settings`] pass from one daemon to the other.

pub mod images;
pub mod peers;
pub mod record;
pub mod secrets;
pub mod settings;
pub mod volumes;

use std::{collections::BTreeSet, path::Path, sync::Arc};

use axum::extract::{Request, State};
use concurrency::blocking;
use docker_api::takeover::{Connections, Machine, PathsRequest, PortsRequest};
use dockerd::Dockerd;
use http::Uri;
use kernel::{LinuxKernel, Ns, listeners::Listeners};
use node::engine::Engine;
use proto::{
    error::ApiError,
    model::{Port, Protocol},
};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    Answer,
    request::{Json, Key, Params},
    respond::{done, json},
};
use crate::{docker_paths, nodes, swarm::Swarm};

fn dockerd(swarm: &Swarm) -> Result<Dockerd, ApiError> {
    let refused =
        || ApiError::denied("this daemon takes part in no takeover: its setting takeover-socket is \"none\"");
    swarm.context.config.takeover_socket.clone().map(Dockerd::at).ok_or_else(refused)
}

fn internal(error: impl std::fmt::Display) -> ApiError {
    ApiError::internal(error.to_string())
}

/// Passes a request on without the first `segments` of its path.
async fn proxy(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    name: &str,
    mut request: Request,
    segments: usize,
) -> Answer {
    let sent = request.uri().path_and_query().map_or("", |sent| sent.as_str());
    let rest = sent.splitn(segments + 2, '/').last().unwrap_or_default();
    *request.uri_mut() = Uri::try_from(format!("/{rest}")).map_err(internal)?;
    request.headers_mut().remove(docker_api::rn::NODE_HEADER);
    Ok(nodes::send(stream, name, request).await?)
}

/// `/rn/takeover/docker/…`: the API of this machine's dockerd.
pub async fn docker(State(swarm): State<Swarm>, request: Request) -> Answer {
    let name = format!("{}'s dockerd", swarm.context.machine.hostname());
    proxy(dockerd(&swarm)?.connect().await?, &name, request, 3).await
}

/// `GET /rn/takeover/machine`.
pub async fn machine(State(swarm): State<Swarm>) -> Answer {
    let machine = dockerd(&swarm)?.machine().await?;
    let mut used_ports = BTreeSet::new();
    let mut listeners = Listeners::open(&Ns::Host, None).map_err(internal)?;
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let addresses = listeners.addresses(protocol).map_err(internal)?;
        used_ports.extend(addresses.iter().map(|address| (protocol, address.port())));
    }
    json(&Machine { used_ports, ..machine })
}

/// `POST /rn/takeover/missing-paths`: those of the paths that this machine does not have.
pub async fn missing_paths(Json(PathsRequest { mut paths }): Json<PathsRequest>) -> Answer {
    blocking(|| paths.retain(|path| matches!(Path::new(path).try_exists(), Ok(false))));
    json(&paths)
}

/// `POST /rn/takeover/paths?on=BOOL`: whether binds of Docker's paths lead to this daemon.
pub async fn paths(State(swarm): State<Swarm>, query: Params) -> Answer {
    let context = &swarm.context;
    let docker = if query.flag("on") { Some(dockerd(&swarm)?.info().await?) } else { None };
    let former_root = docker.as_ref().map(|docker| docker.docker_root_dir.as_str());
    let paths = blocking(|| docker_paths::set_taken_over(&context.config, former_root)).map_err(internal)?;
    context.defaults.send_modify(|defaults| Arc::make_mut(defaults).docker_paths = paths);
    done()
}

/// `POST /rn/takeover/ports`.
pub async fn ports(State(engine): State<Engine>, Json(request): Json<PortsRequest>) -> Answer {
    engine.hand_over(request.step, request.ports).await?;
    done()
}

/// `GET /rn/takeover/connections?ports=80,443`.
pub async fn connections(query: Params) -> Answer {
    let ports: Result<BTreeSet<Port>, _> = query.text("ports").split(',').map(str::parse).collect();
    let ports = ports.map_err(|error| ApiError::invalid(format!("ports: {error}")))?;
    let open = blocking(|| LinuxKernel::new().open_connections(&ports)).map_err(internal)?;
    json(&Connections::from_iter(open))
}

/// `GET /rn/takeover/listeners/{container}`: the TCP ports on which one of Docker's containers listens. Docker sends traffic to a
/// task that does not listen yet.
pub async fn listeners(State(swarm): State<Swarm>, Key(container): Key) -> Answer {
    let shown: Value = dockerd(&swarm)?.get(&format!("/containers/{container}/json")).await?;
    let ns = Ns::Path(shown["NetworkSettings"]["SandboxKey"].as_str().unwrap_or_default().into());
    json(&blocking(|| Listeners::open(&ns, None)?.ports(Protocol::Tcp)).map_err(internal)?)
}
