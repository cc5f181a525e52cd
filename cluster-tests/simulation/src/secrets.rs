//! Secrets: a node has only those that its tasks use, unchanged, and no disk has them in the clear.
//!
//! That they do arrive is checked by [`crate::agent`], whose tasks wait for them.

use std::path::Path;

use anyhow::{Result, ensure};
use network::assigned::Assigned;
use proto::model::Task;

/// The beginning of each secret's content.
const MARK: &str = "for your eyes only: ";

/// The content of the secret with this name.
pub fn content(name: &str) -> Vec<u8> {
    format!("{MARK}{name}").into_bytes()
}

/// Whether `bytes` contain the content of any secret.
pub fn is_in(bytes: &[u8]) -> bool {
    bytes.windows(MARK.len()).any(|window| window == MARK.as_bytes())
}

/// Whether the node has all secrets of this task.
pub fn have_arrived(task: &Task, assigned: &Assigned) -> bool {
    let mut ids = task.spec.container.secrets.iter().map(|reference| reference.id.as_ref());
    ids.all(|id| id.is_some_and(|id| assigned.secrets.contains_key(id)))
}

/// Checks the secrets that a node has received.
///
/// # Errors
/// A secret that it must not have, or one with the wrong content.
pub fn check_assigned(assigned: &Assigned) -> Result<()> {
    for (id, secret) in &assigned.secrets {
        let name = &secret.spec.name;
        let mut references = assigned.tasks.values().flat_map(|task| &task.spec.container.secrets);
        let is_used = references.any(|reference| reference.id.as_ref() == Some(id));
        ensure!(is_used, "a node has a secret that none of its tasks uses (invariant 15): {name}");
        ensure!(secret.spec.data.0 == content(name), "a secret has changed (invariant 15): {name}");
    }
    Ok(())
}

/// Checks all files below `path`.
///
/// # Errors
/// A file with a secret, or one that cannot be read.
pub fn check_files(path: &Path) -> Result<()> {
    if path.is_dir() {
        return path.read_dir()?.try_for_each(|entry| check_files(&entry?.path()));
    }
    ensure!(!is_in(&std::fs::read(path)?), "a file has a secret (invariant 15): {}", path.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use std::sync::Arc;

    use proto::model::{FileSpec, Meta, Payload, Secret, SecretId};

    use super::*;

    #[test]
    fn a_secret_without_a_task_is_seen() {
        let spec = FileSpec { name: "key".into(), data: Payload(content("key")), ..FileSpec::default() };
        let secret = Secret { id: SecretId::random(), meta: Meta::default(), spec };
        let assigned =
            Assigned { secrets: [(secret.id.clone(), Arc::new(secret))].into(), ..Assigned::default() };
        assert!(check_assigned(&assigned).unwrap_err().to_string().contains("none of its tasks"));
    }

    #[test]
    fn a_secret_in_a_file_is_seen() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("worker/assigned.pb");
        std::fs::create_dir(file.parent().unwrap()).unwrap();
        std::fs::write(&file, "key").unwrap();
        check_files(dir.path()).unwrap();
        std::fs::write(&file, [b"before", &*content("key"), b"after"].concat()).unwrap();
        assert!(check_files(dir.path()).unwrap_err().to_string().contains("assigned.pb"));
    }
}
