//! What a move does to the volumes of its two nodes. Each step can be repeated, and none overwrites a file.
//!
//! The copy that is being made and the one that is left behind are volumes like any other, under names of
//! their own. So nobody mounts them by accident, and users can list, export and remove them.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use concurrency::blocking;
use proto::{
    model::{INCOMPLETE_COPY_LABEL, MoveId, OUTDATED_COPY_LABEL, Volume, VolumeMove},
    rules::mount::LOCAL_DRIVER,
};

use super::{
    Volumes, local,
    seal::{self, Role, Seal},
};
use crate::{Result, RuntimeError};

/// Leaves room for the suffix within the longest name of a file.
const MAX_STEM_CHARS: usize = 220;
const INDEX_FILE: &str = "copy-index";

/// Where the target builds up its copy of a volume.
#[derive(Debug, Clone)]
pub struct IncompleteCopy {
    pub data: PathBuf,
    pub index: PathBuf,
}

fn copy_name(name: &str, kind: &str, id: &MoveId) -> String {
    if name.len() <= MAX_STEM_CHARS {
        return format!("{name}.{kind}-{}", id.short());
    }
    // Two long names may begin alike.
    let digest = super::digest(&format!("{name}{id}"));
    format!("{name:.MAX_STEM_CHARS$}.{kind}-{digest:.12}")
}

fn incomplete_name(name: &str, id: &MoveId) -> String {
    copy_name(name, "incomplete", id)
}

/// The source's steps.
impl Volumes {
    /// A volume that can be moved away. Blocks.
    ///
    /// # Errors
    /// Its files are elsewhere, a container that was started by hand has it, or another move has sealed it.
    pub fn movable(&self, name: &str, moving: &VolumeMove) -> Result<Volume> {
        let volume = local::read(&self.root, name).ok_or_else(|| super::no_such(name))?;
        if !volume.is_plain() {
            return Err(RuntimeError::Invalid(format!(
                "volume {name} only leads to another directory or file system, whose files do not move"
            )));
        }
        if let Some(container) = self.table.claimant(name) {
            return Err(RuntimeError::Conflict(format!(
                "container {}, which was started by hand, uses volume {name} and cannot follow it; remove it first",
                container.short()
            )));
        }
        if self.own_seal(name, moving).is_none() {
            seal::refuse(&self.root, name)?;
        }
        Ok(volume)
    }

    /// Lets no further container mount the volume.
    pub async fn seal(&self, name: &str, moving: &VolumeMove) -> Result<()> {
        let _lock = self.leases.locks.lock(&name.to_owned()).await;
        blocking(|| {
            self.movable(name, moving)?;
            self.write_seal(name, Role::Original, moving)
        })
    }

    /// Whether a container has the volume mounted, or is about to.
    pub fn is_mounted(&self, name: &str) -> bool {
        !self.table.mounters(name).is_empty()
    }

    /// Gives the volume another name, and marks it as outdated.
    pub async fn retire(&self, name: &str, moving: &VolumeMove) -> Result<()> {
        let _lock = self.leases.locks.lock(&name.to_owned()).await;
        let outdated = copy_name(name, "outdated", &moving.id);
        blocking(|| {
            if self.own_seal(name, moving).is_some() {
                let dir = self.root.join(name);
                durable::rename(&dir, &self.root.join(&outdated))
                    .map_err(RuntimeError::io("rename", &dir))?;
                self.emit("destroy", name, LOCAL_DRIVER);
                self.emit("create", &outdated, LOCAL_DRIVER);
            }
            let Some(mut volume) = local::read(&self.root, &outdated) else { return Ok(()) };
            volume.labels.insert(OUTDATED_COPY_LABEL.to_owned(), name.to_owned());
            // On a full disk the name has to do, or nobody could remove the copy to make room.
            if let Err(error) = local::set_labels(&self.root, &outdated, volume.labels) {
                tracing::warn!(volume = outdated, %error, "cannot label an outdated copy");
            }
            seal::lift(&self.root, &outdated)
        })
    }
}

/// The target's steps.
impl Volumes {
    /// Checks that a volume of this name can arrive. Blocks.
    ///
    /// # Errors
    /// There is one already that has files, options or a running container.
    pub fn check_vacant(&self, name: &str, moving: &VolumeMove) -> Result<()> {
        local::check_name(name)?;
        let taken = |why: &str| {
            Err(RuntimeError::Conflict(format!(
                "there is a volume {name} already, {why}; export it if you need it, and remove it"
            )))
        };
        if self.of_plugins.record(name)?.is_some() {
            return taken("which a plugin keeps");
        }
        let Some(volume) = local::read(&self.root, name) else { return Ok(()) };
        if self.own_seal(name, moving).is_none() {
            seal::refuse(&self.root, name)?;
        }
        if !volume.is_plain() {
            return taken("which leads to another directory or file system");
        }
        if local::has_files(&volume.path)? {
            return taken("which has files");
        }
        if self.is_mounted(name) { taken("which a container has mounted") } else { Ok(()) }
    }

    /// The bytes that are free for volumes. Blocks.
    pub fn free_bytes(&self) -> Result<u64> {
        let stat = nix::sys::statvfs::statvfs(&self.root).map_err(std::io::Error::from);
        let stat = stat.map_err(RuntimeError::io("measure", &self.root))?;
        Ok(stat.blocks_available().saturating_mul(stat.fragment_size()))
    }

    /// The copy of a volume with these labels, which is created if necessary. Blocks.
    pub fn incomplete_copy(
        &self,
        name: &str,
        mut labels: BTreeMap<String, String>,
        moving: &VolumeMove,
    ) -> Result<IncompleteCopy> {
        let copy = incomplete_name(name, &moving.id);
        let data = match local::read(&self.root, &copy) {
            Some(volume) => volume.path,
            None => {
                labels.insert(INCOMPLETE_COPY_LABEL.to_owned(), name.to_owned());
                let volume = local::create(&self.root, &copy, &labels, &BTreeMap::new())?;
                self.emit("create", &copy, LOCAL_DRIVER);
                volume.path
            }
        };
        Ok(IncompleteCopy { data, index: self.root.join(copy).join(INDEX_FILE) })
    }

    /// Takes the volume's name, so that nothing can be in the way once the move is decided.
    pub async fn reserve(&self, name: &str, moving: &VolumeMove) -> Result<()> {
        let _lock = self.leases.locks.lock(&name.to_owned()).await;
        blocking(|| {
            self.check_vacant(name, moving)?;
            let role = match self.own_seal(name, moving) {
                Some(seal) => seal.role,
                None if local::read(&self.root, name).is_some() => Role::Vacancy,
                None => Role::Placeholder,
            };
            let dir = self.root.join(name);
            durable::create_private_dir(&dir).map_err(RuntimeError::io("create", &dir))?;
            // The volume exists from its directory of files on, so that comes after the seal.
            self.write_seal(name, role, moving)?;
            local::create_data_dir(&dir.join(local::DATA_DIR))?;
            if role == Role::Placeholder {
                self.emit("create", name, LOCAL_DRIVER);
            }
            Ok(())
        })
    }

    /// Gives all copies their volumes' names. None can be mounted before all have them. Blocks.
    ///
    /// # Errors
    /// [`RuntimeError::NoSuchVolume`] if a copy has been removed; nothing is changed then.
    pub fn install(&self, moving: &VolumeMove) -> Result<()> {
        let volumes = &moving.scope.volumes;
        let copy_dir = |name: &str| self.root.join(incomplete_name(name, &moving.id));
        let sealed: Vec<&String> =
            volumes.iter().filter(|name| self.own_seal(name, moving).is_some()).collect();
        let is_lost = |name: &&String| {
            local::read(&self.root, name).is_none() || sealed.contains(name) && !copy_dir(name).exists()
        };
        if let Some(name) = volumes.iter().find(is_lost) {
            return Err(super::no_such(&incomplete_name(name, &moving.id)));
        }
        for name in &sealed {
            let Some(mut copy) = local::read(&self.root, &incomplete_name(name, &moving.id)) else {
                continue;
            };
            copy.labels.remove(INCOMPLETE_COPY_LABEL);
            let own_labels = local::read(&self.root, name).map(|volume| volume.labels).unwrap_or_default();
            copy.labels.extend(own_labels);
            local::set_labels(&self.root, name, copy.labels)?;
            let data = self.root.join(name).join(local::DATA_DIR);
            local::put_data(&copy.path, &data).map_err(RuntimeError::io("fill", &data))?;
            self.emit("destroy", &copy.name, LOCAL_DRIVER);
        }
        sealed.iter().try_for_each(|name| seal::lift(&self.root, name))?;
        volumes.iter().try_for_each(|name| remove_shell(&copy_dir(name)))
    }

    /// Removes the copy of a volume, if there is one.
    pub async fn discard(&self, name: &str, moving: &VolumeMove) -> Result<()> {
        let copy = incomplete_name(name, &moving.id);
        match self.remove(&copy, false).await {
            // A user who has mounted it wants to keep it.
            Err(RuntimeError::NoSuchVolume(_) | RuntimeError::Conflict(_)) => Ok(()),
            removed => removed,
        }
    }
}

/// What both have in common.
impl Volumes {
    /// Undoes the seal of an earlier step of this move, and the volume too if it was made for the seal.
    pub async fn unseal(&self, name: &str, moving: &VolumeMove) -> Result<()> {
        let lock = self.leases.locks.lock(&name.to_owned()).await;
        let Some(seal) = blocking(|| self.own_seal(name, moving)).filter(|seal| seal.step < moving.step)
        else {
            return Ok(());
        };
        if seal.role == Role::Placeholder {
            return self.remove_local(name, lock).await;
        }
        blocking(|| seal::lift(&self.root, name))
    }

    fn own_seal(&self, name: &str, moving: &VolumeMove) -> Option<Seal> {
        local::check_name(name).ok()?;
        Seal::read(&self.root, name).filter(|seal| seal.id == moving.id)
    }

    fn write_seal(&self, name: &str, role: Role, moving: &VolumeMove) -> Result<()> {
        if self.own_seal(name, moving).is_some_and(|seal| seal.step >= moving.step) {
            return Ok(());
        }
        Seal { role, id: moving.id.clone(), step: moving.step }.write(&self.root, name)
    }
}

/// Removes what is left of a copy's directory after its files have been taken out.
fn remove_shell(dir: &Path) -> Result<()> {
    if !dir.exists() || dir.join(local::DATA_DIR).exists() {
        return Ok(());
    }
    fs::remove_dir_all(dir).map_err(RuntimeError::io("remove", dir))
}
