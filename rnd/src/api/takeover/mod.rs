//! What `rnctl swarm takeover` needs of each machine beside the two daemons' own APIs. The command decides everything.
//!
//! [`peers`]: the way to a daemon that has not joined yet. [`record`]: how far the command has come.

pub mod peers;
pub mod record;

use std::{collections::BTreeSet, path::Path, sync::Arc};

use axum::{
    body::Body,
    extract::{Request, State},
};
use concurrency::blocking;
use docker_api::takeover::{Connections, Machine, PortsRequest};
use dockerd::{Dockerd, volume::End};
use http::{Uri, header};
use kernel::{LinuxKernel, Ns, listeners::Listeners};
use node::{engine::Engine, images::platform};
use proto::{
    error::ApiError,
    model::{Port, Protocol, RunState, Side},
    rules::mount::is_volume_name,
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    Answer,
    request::{Json, Key, Params, with_archive},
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

/// `GET /rn/takeover/secrets`.
pub async fn secrets(State(swarm): State<Swarm>) -> Answer {
    let secrets = dockerd(&swarm)?.secrets().await?;
    tracing::info!("read the secrets of Docker's swarm, for its takeover");
    json(&secrets)
}

/// `POST /rn/takeover/paths?on=BOOL`: whether binds of Docker's paths lead to this daemon.
pub async fn paths(State(swarm): State<Swarm>, query: Params) -> Answer {
    let context = &swarm.context;
    let paths =
        blocking(|| docker_paths::set_taken_over(&context.config, query.flag("on"))).map_err(internal)?;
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

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct DockerImage {
    id: String,
    repo_tags: Vec<String>,
    repo_digests: Vec<String>,
}

/// `POST /rn/takeover/images?name=NAME`: copies one of Docker's images, and returns its id here. With containerd's store, Docker
/// has another.
pub async fn image(State(swarm): State<Swarm>, State(engine): State<Engine>, query: Params) -> Answer {
    let (docker, images) = (dockerd(&swarm)?, engine.images());
    let theirs: DockerImage = docker.get(&format!("/images/{}/json", query.text("name"))).await?;
    let known = [&theirs.id].into_iter().chain(&theirs.repo_digests).find_map(|key| images.get(key).ok());
    let id = match known {
        Some(image) => image.id,
        None => {
            let request =
                Request::get(format!("/images/{}/get", theirs.id)).header(header::HOST, "localhost");
            let request = request.body(Body::empty()).map_err(internal)?;
            let (head, archive) =
                nodes::send(docker.connect().await?, "dockerd", request).await?.into_parts();
            if !head.status.is_success() {
                let body = super::request::whole(archive).await?;
                return Err(docker_api::error::read(head.status.as_u16(), &body).into());
            }
            let platform = platform("")?;
            let loaded = with_archive(archive, |tar| images.load(tar, platform)).await?;
            loaded.into_iter().next().ok_or_else(|| internal("dockerd's archive has no image"))?.id
        }
    };
    images.adopt_names(&id, &[theirs.repo_tags, theirs.repo_digests].concat())?;
    json(&json!({ "Id": id }))
}

/// The directory of a volume below a data root.
fn volume_dir(data_root: &Path, name: &str) -> Result<std::path::PathBuf, ApiError> {
    let dir = is_volume_name(name).then(|| data_root.join("volumes").join(name));
    dir.ok_or_else(|| ApiError::invalid(format!("{name:?} is not the name of a local volume")))
}

/// `GET /rn/takeover/volumes/{name}`: whether this daemon has files in a volume of that name.
pub async fn has_volume(State(swarm): State<Swarm>, Key(name): Key) -> Answer {
    let dir = volume_dir(&swarm.context.paths.data_root, &name)?;
    json(&blocking(|| dockerd::volume::has_data(&dir)).map_err(internal)?)
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VolumeRequest {
    to: Side,
}

/// `POST /rn/takeover/volumes/{name}`: moves a volume's files to one of the daemons.
pub async fn move_volume(
    State(swarm): State<Swarm>,
    Key(name): Key,
    Json(VolumeRequest { to }): Json<VolumeRequest>,
) -> Answer {
    let (docker, engine) = (dockerd(&swarm)?, &swarm.context.engine);
    let our_dir = volume_dir(&swarm.context.paths.data_root, &name)?;
    let their_dir = volume_dir(Path::new(&docker.info().await?.docker_root_dir), &name)?;
    let filters: String =
        form_urlencoded::byte_serialize(json!({ "volume": [name] }).to_string().as_bytes()).collect();
    let their_users: Vec<Value> = docker.get(&format!("/containers/json?filters={filters}")).await?;
    let our_users = engine.volumes().get(&name).await.map(|volume| volume.users).unwrap_or_default();
    let runs = |id| {
        engine
            .containers()
            .inspect(id)
            .is_ok_and(|view| !matches!(view.run.state, RunState::Created | RunState::Exited))
    };

    let theirs = End { dir: &their_dir, is_in_use: !their_users.is_empty() };
    let ours = End { dir: &our_dir, is_in_use: our_users.iter().any(runs) };
    let (source, target) = if to == Side::Rn { (theirs, ours) } else { (ours, theirs) };
    blocking(|| dockerd::volume::transfer(source, target, &their_dir))
        .map_err(|error| ApiError::conflict(format!("cannot move volume {name} to {to}: {error}")))?;
    tracing::info!(volume = name, "the volume's files are {to}'s now");
    done()
}
