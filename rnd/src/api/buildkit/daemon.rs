//! The `buildkitd` of this machine or, if it has none, one in a container, as buildx would start it.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use concurrency::blocking;
use docker_api::container::create;
use futures::TryStreamExt;
use proto::{
    error::ApiError,
    model::{BRIDGE_NETWORK, RunState},
};
use serde_json::{Value, json};
use tokio::{
    net::UnixStream,
    sync::Mutex,
    time::{sleep, timeout},
};

use super::{
    cache::UsageRecord,
    grpc::Connection,
    settings::{self, AUTHORITIES, CONFIG, Files, RUN_DIR, Settings},
};
use crate::{host::Listen, reload, swarm::Swarm};

const SOCKET: &str = "buildkitd.sock";
const IMAGE: &str = "moby/buildkit:buildx-stable-1";
/// Also that of the volume with its cache.
const CONTAINER: &str = "rn-buildkit";
/// Has the digest of all that the container was made with.
const SETTINGS_LABEL: &str = "rn.buildkit.settings";
/// Where `rn-cni` is installed, if not beside the daemon.
const CNI_DIRS: [&str; 2] = ["/usr/lib/cni", "/opt/cni/bin"];
/// Steps ask the servers in this directory if the machine asks systemd-resolved.
const RESOLVED_DIR: &str = "/run/systemd/resolve";
const EXECUTABLE: u32 = 0o700;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Locked during a start. It has the [`Client::_usage`] of those who are connected.
static USAGE: Mutex<Weak<()>> = Mutex::const_new(Weak::new());

/// As long as there is one, `buildkitd` is not replaced for new settings.
#[derive(Clone)]
pub struct Client {
    pub connection: Connection,
    _usage: Arc<()>,
}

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

pub async fn connect_or_start(swarm: &Swarm) -> Result<Client, ApiError> {
    // buildx gives up on some calls after seconds, which must neither end the pull nor let the next call begin another start.
    let swarm = swarm.clone();
    let starting = tokio::spawn(async move {
        let mut usage = USAGE.lock().await;
        let setup = blocking(|| Setup::of(&swarm))?;
        let own = swarm.context.engine.containers().by_hand(CONTAINER).ok();
        let own = own.and_then(|id| swarm.context.engine.containers().inspect(&id).ok());
        let is_outdated = own.is_some_and(|own| {
            own.run.state == RunState::Running
                && own.definition.spec.labels.get(SETTINGS_LABEL) != Some(&setup.digest())
        });
        let connection = match connect(&swarm).await {
            Some(running) if !is_outdated || usage.strong_count() > 0 => running,
            _ => start(&swarm, &setup).await?,
        };
        let shared = usage.upgrade().unwrap_or_default();
        *usage = Arc::downgrade(&shared);
        Ok(Client { connection, _usage: shared })
    });
    let started = starting.await.map_err(super::grpc::broken)?;
    started.map_err(|error: ApiError| {
        ApiError::unavailable(format!("cannot start BuildKit from {IMAGE}: {}", error.message))
            .help("to build without it, set DOCKER_BUILDKIT=0 or use rnctl build")
    })
}

/// Deletes the cache of a `buildkitd` that does not run.
pub async fn remove_cache(swarm: &Swarm) -> Result<Vec<UsageRecord>, ApiError> {
    let (engine, _turn) = (&swarm.context.engine, USAGE.lock().await);
    let Some((volume, bytes)) = engine.volumes().sizes(|volume| volume.name == CONTAINER).await?.pop() else {
        return Ok(Vec::new());
    };
    if let Ok(ended) = engine.containers().by_hand(CONTAINER) {
        engine.containers().remove(&ended, false).await?;
    }
    engine.volumes().remove(CONTAINER, false).await?;
    Ok(vec![UsageRecord { id: volume.name, bytes }])
}

/// What the container is made with.
struct Setup {
    definition: Value,
    files: Files,
}

impl Setup {
    /// Also leads the CNI plugins of one that an earlier daemon has started to this one. Blocks.
    fn of(swarm: &Swarm) -> Result<Self, ApiError> {
        let (dir, live) = (own_run_dir(swarm), swarm.context.live.borrow().clone());
        let rn_cni = find_rn_cni().filter(|_| swarm.context.engine.networks().find(BRIDGE_NETWORK).is_some());
        if let Some(program) = &rn_cni {
            write(&dir, &settings::plugins(std::process::id(), program), EXECUTABLE)?;
        }
        let socket = swarm.context.config.hosts.iter().find_map(Listen::path).filter(|_| rn_cni.is_some());
        let settings = Settings {
            mirrors: live.registry_mirrors.iter().map(ToString::to_string).collect(),
            insecure: live.insecure_registries.clone(),
            authorities: tls_client::system_authorities().iter().map(|der| pem(der)).collect(),
            certificates: read_certificates(&reload::registries(&live).certs_dirs),
            cni_host: socket.map(|path| format!("unix://{}", path.display())),
        };
        let proxies = [("HTTP_PROXY", &live.proxies.http), ("HTTPS_PROXY", &live.proxies.https)];
        let mut env = Vec::from_iter(
            proxies.into_iter().filter_map(|(name, url)| Some(format!("{name}={}", url.as_ref()?))),
        );
        env.extend([
            format!("NO_PROXY={}", live.proxies.except),
            format!("SSL_CERT_FILE={RUN_DIR}/{AUTHORITIES}"),
        ]);
        let mut binds =
            vec![format!("{}:{RUN_DIR}", dir.display()), format!("{CONTAINER}:/var/lib/buildkit")];
        binds.extend(Path::new(RESOLVED_DIR).is_dir().then(|| format!("{RESOLVED_DIR}:{RESOLVED_DIR}:ro")));
        let definition = json!({
            "Image": IMAGE,
            "Env": env,
            "Cmd": [format!("--config={RUN_DIR}/{CONFIG}"), "--allow-insecure-entitlement=network.host"],
            "HostConfig": {"Privileged": true, "PidMode": "host", "NetworkMode": "host", "Binds": binds},
        });
        Ok(Self { definition, files: settings.files() })
    }

    fn digest(&self) -> String {
        let mut all = self.definition.to_string().into_bytes();
        for (name, content) in &self.files {
            all.extend(name.bytes().chain(content.iter().copied()));
        }
        image::digest_of(&all)
    }
}

fn find_rn_cni() -> Option<PathBuf> {
    let beside = std::env::current_exe().ok().map(|rnd| rnd.with_file_name("rn-cni"));
    beside.into_iter().chain(CNI_DIRS.map(|dir| Path::new(dir).join("rn-cni"))).find(|path| path.is_file())
}

fn pem(certificate: &[u8]) -> String {
    format!(
        "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
        BASE64_STANDARD.encode(certificate)
    )
}

/// The files of all directories, by registry. Blocks.
fn read_certificates(certs_dirs: &[PathBuf]) -> BTreeMap<String, Files> {
    let entries = |dir: &Path| dir.read_dir().into_iter().flatten().flatten();
    let mut all = BTreeMap::<String, Files>::new();
    for (n, dir) in certs_dirs.iter().enumerate() {
        for registry in entries(dir) {
            // Both directories may have a `ca.crt` for it.
            let read = |file: fs::DirEntry| {
                Some((format!("{n}-{}", file.file_name().display()), fs::read(file.path()).ok()?))
            };
            let files = all.entry(registry.file_name().display().to_string()).or_default();
            files.extend(entries(&registry.path()).filter_map(read));
        }
    }
    all
}

/// Blocks.
fn write(dir: &Path, files: &Files, mode: u32) -> Result<(), ApiError> {
    let written: io::Result<()> = files.iter().try_for_each(|(name, content)| {
        let path = dir.join(name);
        durable::create_private_dir(path.parent().unwrap_or(dir))?;
        durable::save_unsynced(&path, content, mode)
    });
    written.map_err(|error| ApiError::internal(format!("cannot write to {}: {error}", dir.display())))
}

async fn start(swarm: &Swarm, setup: &Setup) -> Result<Connection, ApiError> {
    let engine = &swarm.context.engine;
    let containers = engine.containers();
    if engine.images().get(IMAGE).is_err() {
        engine.images().pull(IMAGE, None, "").await?.try_for_each(async |_| Ok(())).await?;
    }
    if let Ok(old) = containers.by_hand(CONTAINER) {
        containers.remove(&old, true).await?;
    }
    blocking(|| write(&own_run_dir(swarm), &setup.files, durable::PRIVATE))?;
    let mut request = create::read(setup.definition.clone(), CONTAINER)?;
    request.definition.spec.labels.insert(SETTINGS_LABEL.to_owned(), setup.digest());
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
