//! A volume's files as a tar, for backups.

use std::{fs, path::Path};

use concurrency::blocking;
use image::{Chunks, Pieces, decompressed_tar, streamed};
use proto::model::{Mount, MountKind, Volume};
use tokio::task::spawn_blocking;

use super::{
    Volumes, local,
    seal::{self, Role, Seal},
};
use crate::{Result, RuntimeError};

impl Volumes {
    /// Writes a volume as a tar. An error while it is read ends the stream.
    ///
    /// # Errors
    /// There is no such volume, or it is no directory of this daemon.
    pub async fn export(&self, name: &str) -> Result<Pieces> {
        let volume = self.get(name).await?;
        plain("export", &volume)?;
        // The original of a move is complete, unlike the volume that keeps a place for its copy.
        if blocking(|| Seal::read(&self.root, name)).is_none_or(|seal| seal.role != Role::Original) {
            blocking(|| seal::refuse(&self.root, name))?;
        }
        let pieces = streamed(move |output| {
            let packed = tree_copy::archive::pack(&volume.path, output);
            // The client only sees that the stream breaks off.
            Ok(packed
                .inspect_err(|error| tracing::warn!(volume = volume.name, %error, "an export has failed"))?)
        })?;
        self.emit("export", name, "local");
        Ok(pieces)
    }

    /// Fills an empty volume from a tar, which may be compressed, and creates it if necessary. The files
    /// appear all at once.
    ///
    /// # Errors
    /// The volume has files or is mounted, the archive is damaged, or the disk fails. Nothing is changed
    /// then.
    pub async fn import(&self, name: &str, archive: Chunks) -> Result<()> {
        self.check_import(name).await?;
        let staging = local::scratch_path(&self.root);
        let data = staging.join(local::DATA_DIR);
        let imported = async {
            let volume = name.to_owned();
            let tree = data.clone();
            spawn_blocking(move || unpack(&volume, archive, &tree)).await??;
            // No container can be created meanwhile.
            let _exclusive = self.table.removal.write().await;
            self.check_import(name).await?;
            let wanted = Mount { kind: MountKind::Volume, source: name.to_owned(), ..Mount::default() };
            let path = self.create(&wanted).await?.path;
            blocking(|| local::put_data(&data, &path)).map_err(RuntimeError::io("fill", &path))
        };
        let imported = imported.await;
        // What cannot be deleted now goes at the next start.
        let _ = spawn_blocking(move || fs::remove_dir_all(staging)).await;
        imported.inspect(|()| self.emit("import", name, "local"))
    }

    async fn check_import(&self, name: &str) -> Result<()> {
        let volume = match self.get(name).await {
            Err(RuntimeError::NoSuchVolume(_)) => return local::check_name(name),
            volume => volume?,
        };
        plain("import", &volume)?;
        if let Some(user) = self.table.mounters(name).first() {
            return Err(RuntimeError::Conflict(format!(
                "import {name}: container {} has the volume mounted; stop it first",
                user.short()
            )));
        }
        if blocking(|| local::has_files(&volume.path))? {
            return Err(RuntimeError::Conflict(format!(
                "import {name}: the volume has files, which an import never overwrites; choose another name, or \
                 remove it first: rnctl volume rm {name}"
            )));
        }
        Ok(())
    }
}

fn unpack(name: &str, archive: Chunks, tree: &Path) -> Result<()> {
    let invalid = |why: String| RuntimeError::Invalid(format!("import {name}: {why}; nothing was imported"));
    let archive = decompressed_tar(archive).map_err(|error| invalid(error.to_string()))?;
    local::create_data_dir(tree)?;
    tree_copy::archive::unpack(archive, tree).map_err(|error| match error {
        tree_copy::Error::File { .. } => RuntimeError::failed(format!("import {name}"), error),
        other => invalid(other.to_string()),
    })
}

fn plain(verb: &str, volume: &Volume) -> Result<()> {
    if volume.is_plain() {
        return Ok(());
    }
    let name = &volume.name;
    Err(RuntimeError::Invalid(format!(
        "{verb} {name}: its files are kept by a plugin or on another file system; run tar in a container that mounts \
         it: rnctl run --rm -i -v {name}:/data IMAGE tar -C /data …"
    )))
}
