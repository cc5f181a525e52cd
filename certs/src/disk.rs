//! A node's certificates on disk: `<data-root>/swarm/certificates/{swarm-root-ca.crt,swarm-node.crt,swarm-node.key}`.
//!
//! The three files belong together but can only be replaced one by one. So a new set is first written beside the old one
//! (`*.next`, the certificate last) and then renamed, again with the certificate last. If there is a `swarm-node.crt.next`
//! with a matching key, the new set is complete, and [`CertificateDir::load`] finishes the renames. Otherwise the new set is
//! incomplete, and the old one stays.
//!
//! Each file is a [record](durable::record), which PEM parsers accept.

use std::{
    fs::DirBuilder,
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use durable::{PRIVATE, PUBLIC, ReadError};
use proto::error::{ApiError, Reason};

use crate::{CertError, Identity, LockError, UnlockKey, lock};

const ROOT: &str = "swarm-root-ca.crt";
const CERT: &str = "swarm-node.crt";
const KEY: &str = "swarm-node.key";
/// In the order of writing and renaming. The certificate comes last and completes the set.
const FILES: [&str; 3] = [ROOT, KEY, CERT];
const NEXT: &str = ".next";

/// Errors with these files.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The file system failed.
    #[error("{action} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// On which file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The files exist but are unusable.
    #[error("certificates in {}: {source}", dir.display())]
    Unusable {
        /// Where they are.
        dir: PathBuf,
        /// What is wrong.
        source: CertError,
    },
    /// A file cannot be read, or is damaged.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Some of the files are missing.
    #[error("certificates in {}: {file} is missing", dir.display())]
    Incomplete {
        /// Where they are.
        dir: PathBuf,
        /// The first missing one.
        file: &'static str,
    },
    /// The key is locked.
    #[error(transparent)]
    Locked(#[from] LockError),
}

impl From<DiskError> for ApiError {
    fn from(error: DiskError) -> Self {
        let message = error.to_string();
        match error {
            DiskError::Locked(LockError::Locked) => ApiError::precondition(message).because(Reason::Locked),
            DiskError::Locked(_) => ApiError::precondition(message),
            // The key cannot be recreated, and the swarm still knows everything else about this node.
            DiskError::Read(ReadError::Damaged { .. })
            | DiskError::Unusable { .. }
            | DiskError::Incomplete { .. } => ApiError::internal(message).help(
                "restore the file from a backup and restart rnd, or let the node join again: rnctl swarm \
                 leave --force, then rnctl swarm join",
            ),
            DiskError::Io { .. } | DiskError::Read(ReadError::Io { .. }) => ApiError::internal(message),
        }
    }
}

/// The directory with a node's certificates.
#[derive(Debug, Clone)]
pub struct CertificateDir {
    dir: PathBuf,
    /// Encrypts the node's key.
    unlock: Option<UnlockKey>,
}

impl CertificateDir {
    /// The directory under a daemon's data root. Does not access the disk.
    pub fn new(data_root: &Path) -> Self {
        Self { dir: data_root.join("swarm/certificates"), unlock: None }
    }

    /// This directory, with the node's key encrypted by `unlock`.
    pub fn with_unlock(mut self, unlock: Option<UnlockKey>) -> Self {
        self.unlock = unlock;
        self
    }

    /// The key that encrypts the node's key.
    pub fn unlock(&self) -> Option<&UnlockKey> {
        self.unlock.as_ref()
    }

    fn opened(&self, key: String) -> Result<String, LockError> {
        let key = lock::opened(key.into_bytes(), self.unlock.as_ref())?;
        Ok(String::from_utf8_lossy(&key).into_owned())
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// The stored identity; none if the node is in no swarm. Finishes or discards an interrupted replacement.
    pub fn load(&self) -> Result<Option<Identity>, DiskError> {
        self.settle()?;
        let mut texts = Vec::with_capacity(FILES.len());
        for file in FILES {
            texts.push(self.read(file)?);
        }
        let missing = FILES.iter().zip(&texts).find(|(_, text)| text.is_none());
        match (texts.as_slice(), missing) {
            // What an interrupted `remove` has left.
            ([_, _, None], _) => Ok(None),
            ([Some(root), Some(key), Some(cert)], _) => Identity::new(root, cert, &self.opened(key.clone())?)
                .map(Some)
                .map_err(|source| DiskError::Unusable { dir: self.dir.clone(), source }),
            (_, missing) => Err(DiskError::Incomplete {
                dir: self.dir.clone(),
                file: missing.map_or(ROOT, |(file, _)| file),
            }),
        }
    }

    /// Stores an identity, synced to disk on return. A crash before that leaves the old one.
    pub fn save(&self, identity: &Identity) -> Result<(), DiskError> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)
            .map_err(|e| self.failed("creating", "", e))?;
        self.stage(identity)?;
        self.commit()
    }

    /// Removes the identity, for `swarm leave`.
    pub fn remove(&self) -> Result<(), DiskError> {
        // The certificate first, since the rest is no identity without it.
        for file in FILES.iter().rev() {
            self.delete(&format!("{file}{NEXT}"))?;
            self.delete(file)?;
        }
        Ok(())
    }

    fn stage(&self, identity: &Identity) -> Result<(), DiskError> {
        let key = match &self.unlock {
            Some(unlock) => unlock.wrap(identity.key_pem().as_bytes()),
            None => Ok(identity.key_pem().to_owned()),
        };
        let key = key.map_err(|source| DiskError::Unusable { dir: self.dir.clone(), source })?;
        for (file, text, mode) in [
            (ROOT, identity.root_pem(), PUBLIC),
            (KEY, key.as_str(), PRIVATE),
            (CERT, identity.cert_pem(), PUBLIC),
        ] {
            let name = format!("{file}{NEXT}");
            durable::save(&self.dir.join(&name), text.as_bytes(), mode)
                .map_err(|e| self.failed("writing", &name, e))?;
        }
        Ok(())
    }

    fn commit(&self) -> Result<(), DiskError> {
        for file in FILES {
            let next = self.dir.join(format!("{file}{NEXT}"));
            // Each rename is synced before the next, so that a power failure cannot reorder them.
            match durable::rename(&next, &self.dir.join(file)) {
                Ok(()) => {}
                // Already renamed before an interruption.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(self.failed("replacing", file, e)),
            }
        }
        Ok(())
    }

    fn settle(&self) -> Result<(), DiskError> {
        // A damaged file was not written completely.
        let whole = |name: &str| match self.read(name) {
            Err(DiskError::Read(ReadError::Damaged { .. })) => Ok(None),
            other => other,
        };
        let next = |file: &str| whole(&format!("{file}{NEXT}"));
        let staged = |file: &str| match next(file)? {
            Some(text) => Ok::<_, DiskError>(Some(text)),
            None => whole(file),
        };
        if let Some(cert) = next(CERT)? {
            let complete = match (staged(ROOT)?, staged(KEY)?) {
                (Some(root), Some(key)) => Identity::new(&root, &cert, &self.opened(key)?).is_ok(),
                _ => false,
            };
            if complete {
                return self.commit();
            }
        }
        FILES.iter().rev().try_for_each(|file| self.delete(&format!("{file}{NEXT}")))
    }

    fn read(&self, name: &str) -> Result<Option<String>, DiskError> {
        // The PEM parser reports invalid text.
        let text = durable::load(&self.dir.join(name))?;
        Ok(text.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    fn delete(&self, name: &str) -> Result<(), DiskError> {
        durable::remove(&self.dir.join(name)).map_err(|e| self.failed("removing", name, e))
    }

    fn failed(&self, action: &'static str, name: &str, source: io::Error) -> DiskError {
        let path = if name.is_empty() { self.dir.clone() } else { self.dir.join(name) };
        DiskError::Io { action, path, source }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use std::{fs, os::unix::fs::PermissionsExt, time::SystemTime};

    use proto::model::{ClusterId, NodeId, Role};

    use super::*;
    use crate::{
        RootCa, Subject,
        issue::{DEFAULT_VALIDITY, new_csr},
    };

    /// A member of a new cluster, so each identity has its own root.
    fn identity() -> Identity {
        let root = RootCa::create(SystemTime::now()).unwrap();
        let subject =
            Subject { node_id: NodeId::random(), role: Role::Worker, cluster_id: ClusterId::random() };
        let (key, csr) = new_csr().unwrap();
        let cert = root.issue(&csr, &subject, DEFAULT_VALIDITY, SystemTime::now()).unwrap();
        Identity::new(root.cert_pem(), &cert, &key).unwrap()
    }

    fn loaded(dir: &CertificateDir) -> Option<NodeId> {
        dir.load().unwrap().map(|identity| identity.node_id().clone())
    }

    #[test]
    fn an_identity_survives_the_disk_and_is_private() {
        let root = tempfile::tempdir().unwrap();
        let dir = CertificateDir::new(root.path());
        assert_eq!(loaded(&dir), None);
        for identity in [identity(), identity()] {
            dir.save(&identity).unwrap();
            assert_eq!(loaded(&dir).as_ref(), Some(identity.node_id()));
        }
        let mode = |name: &str| fs::metadata(dir.path().join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(KEY), mode("")), (0o600, 0o700));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
        dir.remove().unwrap();
        assert_eq!(loaded(&dir), None);
        dir.remove().unwrap();
    }

    /// Simulates a crash after every step of a replacement. Either the old or the new identity must load completely.
    #[test]
    fn an_interrupted_replacement_leaves_one_whole_identity() {
        let (old, new) = (identity(), identity());
        for staged in 0..=3 {
            for renamed in 0..=(if staged == 3 { 3 } else { 0 }) {
                let root = tempfile::tempdir().unwrap();
                let dir = CertificateDir::new(root.path());
                dir.save(&old).unwrap();
                let texts = [new.root_pem(), new.key_pem(), new.cert_pem()];
                for (file, text) in FILES.iter().zip(texts).take(staged) {
                    fs::write(dir.path().join(format!("{file}{NEXT}")), text).unwrap();
                }
                for file in FILES.iter().take(renamed) {
                    fs::rename(dir.path().join(format!("{file}{NEXT}")), dir.path().join(file)).unwrap();
                }
                let wanted = if staged == 3 { &new } else { &old };
                assert_eq!(
                    loaded(&dir).as_ref(),
                    Some(wanted.node_id()),
                    "staged {staged}, renamed {renamed}"
                );
                assert_eq!(
                    fs::read_dir(dir.path()).unwrap().count(),
                    3,
                    "staged {staged}, renamed {renamed}"
                );
            }
        }
    }

    #[test]
    fn a_half_written_certificate_is_a_torso() {
        let (old, new) = (identity(), identity());
        let root = tempfile::tempdir().unwrap();
        let dir = CertificateDir::new(root.path());
        dir.save(&old).unwrap();
        dir.stage(&new).unwrap();
        let half = &new.cert_pem()[..new.cert_pem().len() / 2];
        fs::write(dir.path().join(format!("{CERT}{NEXT}")), half).unwrap();
        assert_eq!(loaded(&dir).as_ref(), Some(old.node_id()));
    }

    #[test]
    fn missing_and_damaged_files_are_named() {
        let root = tempfile::tempdir().unwrap();
        let dir = CertificateDir::new(root.path());
        dir.save(&identity()).unwrap();
        for file in FILES {
            let whole = fs::read(dir.path().join(file)).unwrap();
            let cut = &whole[..whole.len() / 2];
            for (bytes, words) in [
                (&b""[..], "it is empty"),
                (&vec![0; whole.len()], "nothing but zeros"),
                (cut, "cut off after"),
            ] {
                fs::write(dir.path().join(file), bytes).unwrap();
                let error = ApiError::from(dir.load().expect_err("damaged"));
                assert!(error.message.contains(file) && error.message.contains(words), "{error}");
                assert!(format!("{error:?}").contains("swarm leave --force"), "{error:?}");
            }
            fs::write(dir.path().join(file), whole).unwrap();
        }
        dir.load().unwrap();
        // Plain PEM files from another program, without a checksum, are accepted.
        for file in FILES {
            let text = String::from_utf8(durable::load(&dir.path().join(file)).unwrap().unwrap()).unwrap();
            fs::write(dir.path().join(file), text).unwrap();
        }
        dir.load().unwrap();
        fs::write(dir.path().join(ROOT), [0xff, 0xfe]).unwrap();
        assert!(matches!(dir.load(), Err(DiskError::Unusable { .. })));
        fs::remove_file(dir.path().join(KEY)).unwrap();
        let error = dir.load().expect_err("incomplete").to_string();
        assert!(error.contains("swarm-node.key is missing"), "{error}");
    }
}
