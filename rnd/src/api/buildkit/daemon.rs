//! The `buildkitd` of this machine or, if it has none, one in a container, as buildx would start it.

use std::{
    fmt::Write,
    path::{Path, PathBuf},
    time::Duration,
};

use concurrency::blocking;
use docker_api::container::create;
use futures::TryStreamExt;
use proto::{error::ApiError, model::RunState};
use serde_json::json;
use tokio::{
    net::UnixStream,
    sync::Mutex,
    time::{sleep, timeout},
};

use super::grpc::Connection;
use crate::swarm::Swarm;

/// Where `buildkitd` has its socket, on a machine as in its image.
const RUN_DIR: &str = "/run/buildkit";
const SOCKET: &str = "buildkitd.sock";
const SETTINGS: &str = "buildkitd.toml";
const IMAGE: &str = "moby/buildkit:buildx-stable-1";
/// Also that of the volume with its cache.
const CONTAINER: &str = "rn-buildkit";
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

static STARTING: Mutex<()> = Mutex::const_new(());

fn own_run_dir(swarm: &Swarm) -> PathBuf {
    swarm.context.paths.exec_root.join("buildkit")
}

/// None if none runs.
pub async fn connect(swarm: &Swarm) -> Option<Connection> {
    for dir in [Path::new(RUN_DIR), &own_run_dir(swarm)] {
        if let Ok(stream) = UnixStream::connect(dir.join(SOCKET)).await {
            return Some(Connection::open(stream).await.ok()?.0);
        }
    }
    None
}

pub async fn connect_or_start(swarm: &Swarm) -> Result<Connection, ApiError> {
    // buildx gives up on some calls after seconds, which must neither end the pull nor let the next call begin another start.
    let swarm = swarm.clone();
    let starting = tokio::spawn(async move {
        let _turn = STARTING.lock().await;
        match connect(&swarm).await {
            Some(running) => Ok(running),
            None => start(&swarm).await,
        }
    });
    let started = starting.await.map_err(super::grpc::broken)?;
    started.map_err(|error| {
        ApiError::unavailable(format!("cannot start BuildKit from {IMAGE}: {}", error.message))
            .help("to build without it, set DOCKER_BUILDKIT=0 or use rnctl build")
    })
}

/// The container is made anew each time, so that it has the daemon's present settings.
async fn start(swarm: &Swarm) -> Result<Connection, ApiError> {
    let (engine, dir) = (&swarm.context.engine, own_run_dir(swarm));
    let (containers, live) = (engine.containers(), swarm.context.live.borrow().clone());
    if engine.images().get(IMAGE).is_err() {
        engine.images().pull(IMAGE, None, "").await?.try_for_each(async |_| Ok(())).await?;
    }
    let mirrors = Vec::from_iter(live.registry_mirrors.iter().map(ToString::to_string));
    let text = settings(&mirrors, &live.insecure_registries);
    blocking(|| {
        durable::create_private_dir(&dir)
            .and_then(|()| durable::save_unsynced(&dir.join(SETTINGS), text.as_bytes(), durable::PRIVATE))
    })
    .map_err(|error| ApiError::internal(format!("cannot write to {}: {error}", dir.display())))?;

    if let Ok(old) = containers.by_hand(CONTAINER) {
        containers.remove(&old, true).await?;
    }
    let proxies = [("HTTP_PROXY", &live.proxies.http), ("HTTPS_PROXY", &live.proxies.https)];
    let proxies = proxies.into_iter().filter_map(|(name, url)| Some(format!("{name}={}", url.as_ref()?)));
    let proxies = Vec::from_iter(proxies.chain([format!("NO_PROXY={}", live.proxies.except)]));
    let definition = json!({
        "Image": IMAGE,
        "Env": proxies,
        "Cmd": [format!("--config={RUN_DIR}/{SETTINGS}"), "--allow-insecure-entitlement=network.host"],
        "HostConfig": {
            "Privileged": true,
            "Init": true,
            "NetworkMode": "host",
            "Binds": [format!("{}:{RUN_DIR}", dir.display()), format!("{CONTAINER}:/var/lib/buildkit")],
        },
    });
    let request = create::read(definition, CONTAINER)?;
    let id = containers.create_with_volumes(request.definition, request.options).await?.id;
    containers.start(&id).await?;
    let listens = async {
        while containers.inspect(&id).ok()?.run.state == RunState::Running {
            if let Some(connection) = connect(swarm).await {
                return Some(connection);
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    };
    let silent = || ApiError::unavailable(format!("it does not answer, and rnctl logs {CONTAINER} says why"));
    timeout(START_TIMEOUT, listens).await.ok().flatten().ok_or_else(silent)
}

/// How BuildKit reaches registries. A string of JSON is one of TOML too.
fn settings(mirrors: &[String], insecure: &[String]) -> String {
    let without_scheme = |url: &String| {
        url.split_once("://").map_or(url.as_str(), |(_, rest)| rest).trim_end_matches('/').to_owned()
    };
    let mut text = format!(
        "[registry.\"docker.io\"]\nmirrors = {}\n",
        json!(Vec::from_iter(mirrors.iter().map(without_scheme)))
    );
    let plain = mirrors.iter().filter(|url| url.starts_with("http:"));
    // BuildKit knows no ranges of addresses.
    let hosts = insecure
        .iter()
        .chain(plain)
        .map(without_scheme)
        .filter(|host| !host.contains('/') && host != "docker.io");
    for host in hosts.collect::<std::collections::BTreeSet<_>>() {
        let _ = write!(text, "[registry.{}]\nhttp = true\ninsecure = true\n", json!(host));
    }
    text
}
