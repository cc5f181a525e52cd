//! Keeps everybody off a volume while its move changes owners, also across a reboot.
//!
//! The seal is a symbolic link in the volume's directory, whose target is its content. That needs no room, so
//! a volume can leave a full disk.

use std::{
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use proto::{model::MoveId, rules::mount::is_volume_name};

use crate::{Result, RuntimeError};

const SEAL_FILE: &str = "seal";

/// What a sealed volume is to its move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It has the files.
    Original,
    /// It was there before and is empty, and the copy will take its place.
    Vacancy,
    /// The same, but the move has created it.
    Placeholder,
}

const ROLES: [(Role, &str); 3] =
    [(Role::Original, "original"), (Role::Vacancy, "vacancy"), (Role::Placeholder, "placeholder")];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seal {
    pub role: Role,
    pub id: MoveId,
    /// The step of the move that has set it. Only a later one lifts it.
    pub step: u64,
}

fn path(root: &Path, name: &str) -> PathBuf {
    root.join(name).join(SEAL_FILE)
}

impl Seal {
    /// None if there is none, or if it cannot be understood. [`refuse`] honours that too. Blocks.
    pub fn read(root: &Path, name: &str) -> Option<Self> {
        let content = fs::read_link(path(root, name)).ok()?;
        let (role, rest) = content.to_str()?.split_once(':')?;
        let (id, step) = rest.split_once(':')?;
        let (role, _) = ROLES.into_iter().find(|(_, word)| *word == role)?;
        Some(Self { role, id: id.parse().ok()?, step: step.parse().ok()? })
    }

    /// Replaces the volume's seal in one step. Blocks.
    pub fn write(&self, root: &Path, name: &str) -> Result<()> {
        let path = path(root, name);
        let draft = path.with_extension("new");
        let role = ROLES.into_iter().find(|(role, _)| *role == self.role).map_or("", |(_, word)| word);
        let write = || -> io::Result<()> {
            durable::remove(&draft)?;
            symlink(format!("{role}:{}:{}", self.id, self.step), &draft)?;
            durable::rename(&draft, &path)
        };
        write().map_err(RuntimeError::io("create", &path))
    }
}

/// Blocks.
pub fn lift(root: &Path, name: &str) -> Result<()> {
    let path = path(root, name);
    durable::remove(&path).map_err(RuntimeError::io("remove", &path))
}

/// Fails if the volume has a seal. Blocks.
pub fn refuse(root: &Path, name: &str) -> Result<()> {
    let path = path(root, name);
    if !is_volume_name(name) || !path.is_symlink() {
        return Ok(());
    }
    Err(RuntimeError::Conflict(format!(
        "volume {name} is being moved between nodes, and this copy may not be the current one. If this node has left \
         that swarm, or rnctl volume moves does not list it, make sure that no other node uses the volume, and delete {}",
        path.display()
    )))
}
