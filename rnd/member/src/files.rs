//! The files of a membership, below `swarm` in the data root.

use std::{
    fmt::Display,
    fs,
    io::ErrorKind,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::Duration,
};

use certs::{CertificateDir, Identity, UnlockKey};
use concurrency::blocking;
use docker_api::swarm::membership::JoinRequest;
use durable::{PRIVATE, ReadError};
use membership::{Addresses, Home, StoredNode};
use prost::Message;
use proto::{error::ApiError, model::VpnTable, pb};
use serde::{Serialize, de::DeserializeOwned};
use worker::agent::{PersistError, WorkerDir};

/// Something that is just ending may write another file while the directory is deleted.
const FORGET_ATTEMPTS: u32 = 50;
const FORGET_PAUSE: Duration = Duration::from_millis(20);

pub struct Files {
    data_root: PathBuf,
    dir: PathBuf,
    pub home: PathBuf,
}

fn internal(error: impl Display) -> ApiError {
    ApiError::internal(error.to_string())
}

/// Only damage is a reason to leave the swarm.
fn load<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, ApiError> {
    durable::load_as(path, |text| serde_json::from_slice(text)).map_err(|error| match error {
        ReadError::Io { .. } => internal(error),
        ReadError::Damaged { .. } => internal(error).help(
            "restore the file from a backup and restart rnd, or let the node join again: rnctl swarm leave \
             --force, then rnctl swarm join",
        ),
    })
}

impl Files {
    pub fn new(data_root: &Path) -> Self {
        let dir = data_root.join("swarm");
        Self { data_root: data_root.to_owned(), home: dir.join("home.json"), dir }
    }

    pub fn raft(&self) -> PathBuf {
        self.dir.join("raft")
    }

    /// In doubt there is a state, because joining again would delete it.
    pub fn has_raft(&self) -> bool {
        self.raft().join("db/CURRENT").try_exists().unwrap_or(true)
    }

    pub fn certificates(&self, unlock: Option<UnlockKey>) -> CertificateDir {
        CertificateDir::new(&self.data_root).with_unlock(unlock)
    }

    pub fn worker<T>(&self, work: impl FnOnce(&WorkerDir) -> Result<T, PersistError>) -> Result<T, ApiError> {
        blocking(|| work(&WorkerDir::open(&self.data_root)?)).map_err(internal)
    }

    pub fn load_node(&self, unlock: Option<UnlockKey>) -> Result<Option<(StoredNode, Identity)>, ApiError> {
        let Some(addresses) = load(&self.dir.join("membership.json"))? else { return Ok(None) };
        let identity = self.certificates(unlock).load()?.ok_or_else(|| {
            internal(format!("{} has no certificate", self.dir.display()))
                .help("rnctl swarm leave --force, then join again")
        })?;
        Ok(Some((StoredNode { addresses, home: self.load_home(), table: self.load_table() }, identity)))
    }

    pub fn load_join(&self) -> Result<Option<JoinRequest>, ApiError> {
        load(&self.dir.join("join.json"))
    }

    pub fn load_home(&self) -> Option<Home> {
        let kept = durable::load_or_set_aside(&self.home, |text| serde_json::from_slice(text));
        let kept = kept.inspect_err(|error| tracing::warn!("{error}; assuming this machine")).ok()?;
        kept.or_tell(|aside| tracing::warn!("{aside}; assuming this machine"))
    }

    /// If its file is lost, the stored session has a copy, which may be older.
    fn load_table(&self) -> Option<VpnTable> {
        let table = match durable::load_as(&self.dir.join("vpn.pb"), |bytes| pb::GetVpnReply::decode(bytes)) {
            Ok(Some(kept)) => kept.table,
            _ => self.worker(WorkerDir::session).ok()??.vpn,
        };
        table?.try_into().ok()
    }

    pub fn save_addresses(&self, addresses: &Addresses) -> Result<(), ApiError> {
        self.save_json(&self.dir.join("membership.json"), addresses)
    }

    pub fn save_join(&self, request: &JoinRequest) -> Result<(), ApiError> {
        self.save_json(&self.dir.join("join.json"), request)
    }

    pub fn save_home(&self, home: &Home) -> Result<(), ApiError> {
        self.save_json(&self.home, home)
    }

    pub fn save_table(&self, table: Option<VpnTable>) -> Result<(), ApiError> {
        self.save(&self.dir.join("vpn.pb"), &pb::GetVpnReply { table: table.map(Into::into) }.encode_to_vec())
    }

    pub fn has_had_vpn(&self) -> bool {
        self.dir.join("vpn.pb").exists()
    }

    fn save_json(&self, path: &Path, content: &impl Serialize) -> Result<(), ApiError> {
        self.save(path, &serde_json::to_vec_pretty(content).map_err(internal)?)
    }

    fn save(&self, path: &Path, bytes: &[u8]) -> Result<(), ApiError> {
        let write = || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            durable::save(path, bytes, PRIVATE)
        };
        blocking(write).map_err(|error| internal(format!("cannot write {}: {error}", path.display())))
    }

    pub fn forget_raft(&self) -> Result<(), ApiError> {
        blocking(|| remove(&self.raft()))
    }

    /// Assignments go too: those of an interrupted `swarm leave` could be mistaken for newer ones of the next swarm.
    pub fn forget(&self) -> Result<(), ApiError> {
        blocking(|| remove(&self.dir))?;
        if self.data_root.join("worker").is_dir() { self.worker(WorkerDir::clear) } else { Ok(()) }
    }
}

fn remove(dir: &Path) -> Result<(), ApiError> {
    let mut attempts = 0;
    loop {
        match fs::remove_dir_all(dir) {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty && attempts < FORGET_ATTEMPTS => {
                attempts += 1
            }
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(internal(format!("cannot remove {}: {error}", dir.display())));
            }
            _ => return Ok(()),
        }
        std::thread::sleep(FORGET_PAUSE);
    }
}
