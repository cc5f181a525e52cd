//! The ports that are shared with dockerd. Stored on disk, because a daemon that restarts must neither take nor give up one.

use std::path::{Path, PathBuf};

use proto::model::{HandoverStep, Port, PortHandover, Protocol};

use crate::error::NetworkError;

#[derive(Default)]
pub(super) struct StoredHandover {
    path: PathBuf,
    pub ports: PortHandover,
}

impl StoredHandover {
    /// Without the file, ports that dockerd has are reported as conflicts, and stay with it.
    pub fn open(dir: &Path) -> Self {
        let path = dir.join("handover.json");
        let ports = durable::load_as(&path, |text| serde_json::from_slice(text)).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read which ports are shared with dockerd");
            None
        });
        Self { path, ports: ports.unwrap_or_default() }
    }

    pub fn apply(&mut self, step: HandoverStep, ports: &[(Protocol, Port)]) -> Result<(), NetworkError> {
        let mut changed = self.ports.clone();
        changed.apply(step, ports);
        let save = || {
            self.path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            durable::save(&self.path, &serde_json::to_vec(&changed)?, durable::PRIVATE)
        };
        if changed != self.ports {
            save().map_err(|cause| NetworkError::State {
                path: self.path.clone(),
                reason: cause.to_string(),
            })?;
        }
        self.ports = changed;
        Ok(())
    }
}
