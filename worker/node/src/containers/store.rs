//! Stored definitions of containers that users start by hand.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use concurrency::blocking;
use prost::Message;
use proto::{
    error::ApiError,
    model::{ContainerId, Definition},
    pb,
};
use runtime::RuntimeError;

use crate::internal;

/// The directory `<data root>/definitions`: one file per container, replaced atomically.
#[derive(Debug, Clone)]
pub(super) struct Definitions(PathBuf);

impl Definitions {
    /// Opens or creates the directory.
    pub(super) fn open(dir: PathBuf) -> io::Result<Self> {
        use std::os::unix::fs::DirBuilderExt;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        durable::sweep(&dir)?;
        Ok(Self(dir))
    }

    /// All definitions. Damaged files are set aside and logged.
    pub(super) fn all(&self) -> io::Result<Vec<Definition>> {
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let path = entry?.path();
            if path.extension().is_some() {
                continue;
            }
            if let Some(lost) = lost_to_power_failure(&path) {
                all.push(lost);
                continue;
            }
            let kept = durable::load_or_set_aside(&path, |bytes| {
                // For those of earlier versions. If the disk is full already, the writer is told.
                read(bytes).inspect(|_| _ = durable::reserve(&path, bytes.len(), durable::PRIVATE))
            });
            let kept = kept.map_err(io::Error::other)?;
            all.extend(kept.or_tell(|aside| {
                tracing::error!(
                    "{aside}; a container's definition is lost, so it cannot be started: create it again \
                     with rnctl run"
                );
            }));
        }
        Ok(all)
    }

    /// Stores a definition. One that was stored before can be changed on a full disk, so that its container can be stopped.
    pub(super) fn save(&self, definition: &Definition) -> Result<(), ApiError> {
        let bytes = pb::ContainerDefinition::from(definition.clone()).encode_to_vec();
        let path = self.path(&definition.id);
        let saved = blocking(|| {
            if !definition.auto_remove {
                return durable::save_and_reserve(&path, &bytes, durable::PRIVATE);
            }
            // It does not run after a power failure, so the next daemon removes it.
            durable::save_volatile(&path, &bytes, durable::PRIVATE)?;
            _ = durable::reserve(&path, bytes.len(), durable::PRIVATE);
            Ok(())
        });
        Ok(saved.map_err(RuntimeError::io("write", &path))?)
    }

    /// Deletes a definition.
    pub(super) fn forget(&self, id: &ContainerId) -> io::Result<()> {
        blocking(|| durable::remove_reserved(&self.path(id)))
    }

    fn path(&self, id: &ContainerId) -> PathBuf {
        self.0.join(id.as_str())
    }
}

/// Stands in for the damaged definition of a container with `--rm`, so that all else of it is removed as usual.
fn lost_to_power_failure(path: &Path) -> Option<Definition> {
    let id = path.file_name()?.to_str()?.parse().ok()?;
    let is_lost = durable::is_volatile(path) && durable::load(path).is_err();
    is_lost.then(|| Definition { auto_remove: true, ..Definition::new(id) })
}

fn read(bytes: &[u8]) -> Result<Definition, ApiError> {
    Ok(pb::ContainerDefinition::decode(bytes).map_err(internal)?.try_into()?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::{ContainerInterface, EndpointSettings, NetworkId, RestartRule, StartFailure, TaskId};

    use super::*;

    #[test]
    fn damaged_definition_with_auto_remove_is_still_removed() {
        let dir = tempfile::tempdir().unwrap();
        let definitions = Definitions::open(dir.path().to_owned()).unwrap();
        let definition = Definition { auto_remove: true, ..Definition::new(ContainerId::random()) };
        definitions.save(&definition).unwrap();
        std::fs::write(definitions.path(&definition.id), [0; 64]).unwrap();
        assert_eq!(definitions.all().unwrap(), [definition.clone()]);
        definitions.forget(&definition.id).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn definition_is_read_back_as_stored() {
        let dir = tempfile::tempdir().unwrap();
        let definitions = Definitions::open(dir.path().join("definitions")).unwrap();
        let definition = Definition {
            restart: RestartRule::OnFailure(Some(3)),
            task: Some(TaskId::random()),
            restarts: 2,
            image_id: "sha256:00".into(),
            interfaces: vec![
                ContainerInterface { number: 0, network: "app".into(), local: None },
                ContainerInterface {
                    number: 2,
                    network: "bridge".into(),
                    local: Some((NetworkId::of_machine(), vec!["172.17.0.2/16".parse().unwrap()])),
                },
            ],
            failure: Some(StartFailure { message: "nft: no such file or directory".into(), exit_code: 128 }),
            networks: ["app", "bridge"]
                .map(|n| EndpointSettings { network: n.into(), ..Default::default() })
                .into(),
            ..Definition::new(ContainerId::random())
        };
        definitions.save(&definition).unwrap();
        let (garbage, zeros) = (dir.path().join("definitions/garbage"), dir.path().join("definitions/zeros"));
        std::fs::write(&garbage, b"\xff\xff").unwrap();
        std::fs::write(&zeros, [0; 64]).unwrap();
        assert_eq!(
            definitions.all().unwrap(),
            [definition.clone()],
            "what cannot be read keeps nothing else away"
        );
        assert!(!garbage.exists() && garbage.with_extension("damaged").exists(), "set aside");
        assert!(!zeros.exists() && zeros.with_extension("damaged").exists(), "set aside");
        definitions.forget(&definition.id).unwrap();
        definitions.forget(&definition.id).unwrap();
        assert_eq!(definitions.all().unwrap(), []);
    }
}
