//! `HostConfig.VolumesFrom`: a new container gets the mounts of another one.

use proto::{
    error::ApiError,
    model::{Mount, MountKind, MountPoint},
    pb,
};

use super::Api;

impl Api {
    /// Adds the mounts of a container, given as `NAME[:ro]`, unless the definition has a mount with the same target.
    ///
    /// # Errors
    /// There is no such container, or the mode is invalid.
    pub(super) fn add_volumes_of(
        &self,
        definition: &mut pb::ContainerDefinition,
        from: &str,
    ) -> Result<(), ApiError> {
        let (key, mode) = from.split_once(':').unwrap_or((from, "rw"));
        if !matches!(mode, "ro" | "rw" | "z" | "Z") {
            return Err(ApiError::invalid(format!("invalid mode for volumes-from: {mode}")));
        }
        let spec = definition.spec.get_or_insert_default();
        for point in self.mount_points(key)? {
            let is_taken = spec.mounts.iter().any(|mount| mount.target == point.target);
            // A tmpfs belongs to its container.
            if is_taken || point.kind == MountKind::Tmpfs {
                continue;
            }
            let path = point.source.display().to_string();
            let mount = Mount {
                source: if point.volume.is_empty() { path } else { point.volume },
                kind: point.kind,
                target: point.target,
                read_only: point.read_only || mode == "ro",
                ..Mount::default()
            };
            spec.mounts.push(mount.into());
        }
        Ok(())
    }

    fn mount_points(&self, key: &str) -> Result<Vec<MountPoint>, ApiError> {
        let id = self.container(key)?;
        let runtime = &self.daemon.runtime;
        Ok(match self.daemon.containers.watch(&id) {
            Some(seen) => runtime.files.mount_points(&id, &seen.borrow().definition.spec),
            None => runtime.inspect(&id)?.container.record.mounts,
        })
    }
}
