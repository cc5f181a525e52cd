//! A small file system for a host's data root, which can be full without harm to the machine.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::statvfs::statvfs,
};

use crate::{Host, host, wait};

const SIZE: u64 = 2 << 30;
const NONE: Option<&str> = None;

/// A tmpfs. It is beside the host's directory, since a reboot unmounts everything in there.
pub struct Disk(PathBuf);

impl Disk {
    /// Creates a disk, and makes the host's data root a link to it.
    pub fn of(host: &Host) -> Result<Self> {
        let path = host.dir().with_extension("disk");
        fs::create_dir(&path)?;
        let options = format!("size={SIZE},mode=700");
        mount(Some("tmpfs"), &path, Some("tmpfs"), MsFlags::empty(), Some(options.as_str()))
            .context("mount a tmpfs")?;
        let disk = Self(path);
        symlink(&disk.0, host.data_root())?;
        Ok(disk)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Shrinks the disk to what is in use.
    pub fn fill(&self) -> Result<()> {
        // Fails if somebody writes between the two calls.
        wait::until("the disk is full", wait::SHORT, || {
            let space = statvfs(self.path())?;
            self.resize((space.blocks() - space.blocks_free()) * space.fragment_size())
        })
    }

    pub fn make_room(&self) -> Result<()> {
        self.resize(SIZE)
    }

    fn resize(&self, bytes: u64) -> Result<()> {
        let options = format!("size={bytes}");
        Ok(mount(NONE, self.path(), NONE, MsFlags::MS_REMOUNT, Some(options.as_str()))?)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        host::sweep(self.path());
        if let Err(error) = umount2(self.path(), MntFlags::MNT_DETACH) {
            eprintln!("cannot unmount {}: {error}", self.path().display());
        }
    }
}
