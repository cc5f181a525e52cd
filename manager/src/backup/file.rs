//! A backup as bytes: a snapshot and a few facts about it, within a [`BackupFile`]. All of this blocks.
//!
//! Every later release must read what this one writes: [`Content`] only grows, and `tests/frozen` has samples.

use std::{fmt::Display, io::Read, sync::Arc};

use backup_file::{BackupFile, Error, Passphrase};
use certs::Identity;
use prost::Message;
use proto::{
    error::ApiError,
    model::{Level, Revision, Timestamp},
};

use super::Backup;
use crate::{
    ca::rotation,
    store::snapshot::{self, SnapshotError},
};

#[derive(Message)]
struct Content {
    /// Has the cluster's level as its own version.
    #[prost(bytes, tag = "1")]
    snapshot: Vec<u8>,
    #[prost(uint64, tag = "2")]
    revision: u64,
    #[prost(uint64, tag = "3")]
    taken_at: u64,
    #[prost(string, tag = "4")]
    taken_on: String,
    #[prost(string, tag = "5")]
    engine_version: String,
    #[prost(bool, tag = "6")]
    is_current: bool,
    #[prost(message, optional, tag = "7")]
    voucher: Option<Voucher>,
}

#[derive(Clone, PartialEq, Message)]
struct Voucher {
    #[prost(string, tag = "1")]
    root_pem: String,
    #[prost(string, tag = "2")]
    cert_pem: String,
    #[prost(string, tag = "3")]
    key_pem: String,
}

impl Backup {
    /// The backup as a file.
    ///
    /// # Errors
    /// The swarm has autolock, and there is no passphrase.
    pub fn seal(&self, passphrase: Option<&Passphrase>) -> Result<Vec<u8>, ApiError> {
        if self.cluster.spec.autolock && passphrase.is_none() {
            return Err(ApiError::precondition("the swarm has autolock, so its backup must be encrypted")
                .help("add --encrypt to type a passphrase, or --passphrase-file FILE"));
        }
        Ok(BackupFile::seal(self.encode(), passphrase).map_err(refusal)?.into_bytes())
    }

    /// Reads a whole file, and checks it.
    ///
    /// # Errors
    /// It is damaged or newer, or the passphrase is not its own.
    pub fn open(file: impl Read, passphrase: Option<&Passphrase>) -> Result<Self, ApiError> {
        let content = BackupFile::read(file).and_then(|file| file.open(passphrase)).map_err(refusal)?;
        decode(&content)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let voucher = |identity: &Identity| Voucher {
            root_pem: identity.root_pem().to_owned(),
            cert_pem: identity.cert_pem().to_owned(),
            key_pem: identity.key_pem().to_owned(),
        };
        let content = Content {
            snapshot: snapshot::encode(&self.state),
            revision: self.state.revision.0,
            taken_at: self.taken_at.0,
            taken_on: self.taken_on.clone(),
            engine_version: self.engine_version.clone(),
            is_current: self.is_current,
            voucher: self.voucher.as_ref().map(voucher),
        };
        content.encode_to_vec()
    }
}

/// The backup in the content of a file.
pub(crate) fn decode(bytes: &[u8]) -> Result<Backup, ApiError> {
    let content = Content::decode(bytes).map_err(damaged)?;
    let mut state = snapshot::decode(&content.snapshot).map_err(|error| match error {
        SnapshotError::TooNew(_) => ApiError::precondition(format!(
            "the backup is from rn {}, of a swarm above level {}, which is the highest of this version",
            content.engine_version,
            Level::NEWEST
        ))
        .help("upgrade rn on this machine"),
        other => damaged(other),
    })?;
    state.revision = Revision(content.revision);
    let cluster = state.cluster.clone().ok_or_else(|| damaged("it has no swarm"))?;
    rotation::check_signers(&cluster).map_err(|error| damaged(error.message))?;
    let voucher = content.voucher.map(|v| Identity::new(&v.root_pem, &v.cert_pem, &v.key_pem));
    Ok(Backup {
        state: Arc::new(state),
        cluster,
        taken_at: Timestamp(content.taken_at),
        taken_on: content.taken_on,
        engine_version: content.engine_version,
        is_current: content.is_current,
        voucher: voucher.transpose().map_err(damaged)?,
    })
}

fn damaged(how: impl Display) -> ApiError {
    refusal(Error::Damaged(how.to_string()))
}

fn refusal(error: Error) -> ApiError {
    let refusal = match error {
        Error::Random => ApiError::internal(error.to_string()),
        _ => ApiError::invalid(error.to_string()),
    };
    ApiError { help: error.help().map(str::to_owned), ..refusal }
}
