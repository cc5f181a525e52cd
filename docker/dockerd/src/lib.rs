//! A Docker daemon on this machine, as far as taking over its swarm needs it.
//!
//! * [`Dockerd`]: its API, and through that the files of its swarm.
//! * [`Identity`]: TLS between the machines, with the certificates that Docker has given them.
//! * `raft`: what a manager stores and its API does not reveal. `settings`: its `daemon.json`.
//! * [`volume`]: moves a volume's files between the daemons.

mod envelope;
mod identity;
mod node_key;
mod raft;
mod settings;
pub mod volume;

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use concurrency::blocking;
use docker_api::{
    swarm::UnlockKey,
    system::SystemInfo,
    takeover::{Machine, Secrets},
};
use http::{Request, header};
use http_client::ExchangeError;
use proto::error::{ApiError, with_causes};
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::{Map, Value};
use tokio::{net::UnixStream, time::timeout};

pub use self::identity::Identity;
use self::node_key::NodeKey;

const PID_FILE: &str = "/run/docker.pid";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_ANSWER_BYTES: usize = 32 << 20;

/// The parameters of `docker swarm init` or `join`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct NodeState {
    listen_addr: String,
    data_path_addr: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Version {
    rn: Option<IgnoredAny>,
}

#[derive(Debug, Clone)]
pub struct Dockerd {
    socket: PathBuf,
}

impl Dockerd {
    pub const fn at(socket: PathBuf) -> Self {
        Self { socket }
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// # Errors
    /// Nothing listens on the socket.
    pub async fn connect(&self) -> Result<UnixStream, ApiError> {
        UnixStream::connect(&self.socket).await.map_err(|error| {
            ApiError::unavailable(format!("cannot connect to dockerd at {}: {error}", self.socket.display()))
                .help("start dockerd, or name its socket in rnd's setting takeover-socket")
        })
    }

    /// # Errors
    /// dockerd's, or it does not answer.
    pub async fn get<T: DeserializeOwned>(&self, path_and_query: &str) -> Result<T, ApiError> {
        let failed =
            |why: String| ApiError::unavailable(format!("dockerd does not answer {path_and_query}: {why}"));
        let request = Request::get(path_and_query).header(header::HOST, "localhost").body(Vec::new());
        let request = request.map_err(|error| ApiError::invalid(format!("{path_and_query}: {error}")))?;
        let exchange = http_client::exchange(self.connect().await?, request, MAX_ANSWER_BYTES);
        let (status, body) = match timeout(ANSWER_TIMEOUT, exchange).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(ExchangeError::NoAnswer(error))) => return Err(failed(with_causes(&error))),
            Ok(Err(ExchangeError::Body(error))) => return Err(failed(error.to_string())),
            Err(_) => return Err(failed(format!("not within {ANSWER_TIMEOUT:?}"))),
        };
        if !status.is_success() {
            return Err(docker_api::error::read(status.as_u16(), &body));
        }
        docker_api::json::answer(&body).map_err(failed)
    }

    /// # Errors
    /// It does not answer, or the socket leads to rnd.
    pub async fn info(&self) -> Result<SystemInfo, ApiError> {
        if self.get::<Version>("/version").await?.rn.is_some() {
            let message = format!("{} leads to rnd, not to dockerd", self.socket.display());
            return Err(ApiError::precondition(message)
                .help("name dockerd's socket in rnd's setting takeover-socket"));
        }
        self.get("/info").await
    }

    /// All but the machine's ports.
    ///
    /// # Errors
    /// Like [`Self::info`].
    pub async fn machine(&self) -> Result<Machine, ApiError> {
        let docker = self.info().await?;
        let state = read(&swarm_dir(&docker).join("docker-state.json")).ok();
        let NodeState { listen_addr, data_path_addr } =
            state.and_then(|text| docker_api::json::answer(&text).ok()).unwrap_or_default();
        Ok(Machine { docker, listen_addr, data_path_addr, ..Machine::default() })
    }

    /// As the keys of `daemon.json`.
    ///
    /// # Errors
    /// It does not answer, or its file cannot be read.
    pub async fn settings(&self) -> Result<Map<String, Value>, ApiError> {
        let info = self.info().await?;
        let listener = self.connect().await?.peer_cred().ok().and_then(|peer| peer.pid());
        // With a socket unit the listener is systemd, and the file is the usual one unless dockerd's own process names another.
        let own =
            read(Path::new(PID_FILE)).ok().and_then(|text| str::from_utf8(&text).ok()?.trim().parse().ok());
        let pid = listener.filter(|pid| *pid > 1).or(own).unwrap_or_default();
        let path = settings::file(&read(Path::new(&format!("/proc/{pid}/cmdline"))).unwrap_or_default());
        let text = if blocking(|| path.exists()) { read(&path)? } else { Vec::new() };
        let keys = if text.trim_ascii().is_empty() { Ok(Map::new()) } else { serde_json::from_slice(&text) };
        Ok(settings::with_flags(keys.map_err(|error| unreadable(&path, &error.into()))?, &info))
    }

    /// # Errors
    /// It is in no swarm, or its certificates cannot be read.
    pub async fn identity(&self) -> Result<Identity, ApiError> {
        let info = self.info().await?;
        let (key, dir) = (self.node_key(&info).await?, swarm_dir(&info).join("certificates"));
        Identity::new(&read(&dir.join("swarm-root-ca.crt"))?, &read(&dir.join("swarm-node.crt"))?, key.tls)
            .map_err(|why| ApiError::internal(format!("the certificates in {}: {why}", dir.display())))
    }

    /// # Errors
    /// It is no manager, or its files cannot be read.
    pub async fn secrets(&self) -> Result<Secrets, ApiError> {
        let info = self.info().await?;
        let (key, dir) = (self.node_key(&info).await?, swarm_dir(&info).join("raft"));
        blocking(|| raft::read(&dir, &key.raft)).map_err(|error| unreadable(&dir, &error))
    }

    /// A manager that runs tells the key with which autolock has locked its files, so nobody has to type it.
    async fn node_key(&self, info: &SystemInfo) -> Result<NodeKey, ApiError> {
        if info.swarm.local_node_state != "active" {
            let message = format!("Docker's swarm is {} on {}", info.swarm.local_node_state, info.name);
            return Err(ApiError::precondition(message).help("if it is locked: docker swarm unlock"));
        }
        let unlock = match info.swarm.control_available {
            true => self.get::<UnlockKey>("/swarm/unlockkey").await?.unlock_key,
            false => String::new(),
        };
        let path = swarm_dir(info).join("certificates/swarm-node.key");
        NodeKey::open(&read(&path)?, &unlock)
            .map_err(|why| ApiError::internal(format!("{}: {why}", path.display())))
    }
}

fn swarm_dir(info: &SystemInfo) -> PathBuf {
    Path::new(&info.docker_root_dir).join("swarm")
}

fn read(path: &Path) -> Result<Vec<u8>, ApiError> {
    blocking(|| std::fs::read(path)).map_err(|error| unreadable(path, &error))
}

fn unreadable(path: &Path, error: &io::Error) -> ApiError {
    ApiError::internal(format!("cannot read {}: {error}", path.display()))
}

/// Entry point for fuzzing, shared by the fuzz target and a short test.
#[cfg(any(test, fuzzing))]
pub fn fuzz(bytes: &[u8]) {
    let _ = NodeKey::open(bytes, "");
    let mut store = raft::Store::new(&[]);
    let _ = store.restore(bytes);
    let _ = store.replay(bytes);
}
