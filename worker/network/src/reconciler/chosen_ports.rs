//! The published ports that the kernel has chosen (`-P`, or `-p 80`). Stored on disk, because running containers keep them when
//! the daemon restarts.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use proto::model::{Port, WorkloadId};

use crate::error::NetworkError;

/// The numbers of each workload's host-mode ports, in order.
#[derive(Default)]
pub(super) struct ChosenPorts {
    /// The file; none = not stored.
    path: Option<PathBuf>,
    ports: BTreeMap<WorkloadId, Vec<Port>>,
}

impl ChosenPorts {
    /// Loads the ports. If that fails, running containers get other ones.
    pub fn open(dir: &Path) -> Self {
        let path = dir.join("ports.json");
        let loaded = durable::load_or_set_aside(&path, |text| serde_json::from_slice(text));
        let ports = match loaded {
            Ok(loaded) => loaded
                .or_tell(|aside| tracing::warn!("{aside}; running containers get other published ports")),
            Err(error) => {
                tracing::warn!(%error, "cannot read the published ports of running containers, which get other ones");
                None
            }
        };
        Self { path: Some(path), ports: ports.unwrap_or_default() }
    }

    /// The ports of a workload; empty if none was chosen.
    pub fn of(&self, workload: &WorkloadId) -> &[Port] {
        self.ports.get(workload).map_or(&[], Vec::as_slice)
    }

    /// Stores the ports of a workload. If that fails, nothing is remembered.
    pub fn remember(&mut self, workload: &WorkloadId, ports: Vec<Port>) -> Result<(), NetworkError> {
        if self.of(workload) == ports {
            return Ok(());
        }
        self.ports.insert(workload.clone(), ports);
        self.save().inspect_err(|_| _ = self.ports.remove(workload))
    }

    /// Deletes the ports of a workload that has ended. That works without space: nobody reads the entry of such a workload, and
    /// the next write that succeeds drops it.
    pub fn forget(&mut self, workload: &WorkloadId) {
        if self.ports.remove(workload).is_some()
            && let Err(error) = self.save()
        {
            tracing::debug!(%error, "the published ports of an ended container are still on disk");
        }
    }

    fn save(&self) -> Result<(), NetworkError> {
        let Some(path) = &self.path else { return Ok(()) };
        let write = || {
            path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            durable::save(path, &serde_json::to_vec(&self.ports)?, durable::PRIVATE)
        };
        write().map_err(|error| NetworkError::State { path: path.clone(), reason: error.to_string() })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proto::model::ContainerId;

    use super::*;

    #[test]
    fn ports_are_refused_until_they_are_stored() {
        let dir = tempfile::tempdir().unwrap();
        let (state, id) = (dir.path().join("state"), WorkloadId::Container(ContainerId::random()));
        let mut chosen = ChosenPorts::open(&state);
        std::fs::File::create(&state).unwrap();
        for _ in 0..2 {
            assert!(matches!(chosen.remember(&id, vec![40_000]), Err(NetworkError::State { .. })));
        }
        std::fs::remove_file(&state).unwrap();
        chosen.remember(&id, vec![40_000]).unwrap();
        assert_eq!(ChosenPorts::open(&state).of(&id), [40_000]);
    }
}
