//! Debian packages that change a machine's files and network. Each is installed in its own copy of the file system and
//! runs in a host's namespace.

use std::{fs, path::PathBuf, process::Command, sync::Arc};

use anyhow::Result;
use tempfile::TempDir;

use crate::{
    bench::packages::unpacked_from,
    host::target_dir,
    lan::{Namespace, run},
    repository,
};

/// An installed package, as an overlay on this machine's file system. Dropping it discards everything that the package wrote.
pub struct Apart {
    ns: Arc<Namespace>,
    /// Taken if the directory must not be deleted.
    dir: Option<TempDir>,
}

/// Installs a package, once for all tests, and returns the directory with only the package's files.
///
/// # Errors
/// The package cannot be downloaded.
pub fn package(name: &str) -> Result<PathBuf> {
    let dir = target_dir()?.join("apart").join(name);
    let script = repository::path("deploy/scripts/install-apart.sh");
    run(Command::new(script).arg(&dir).arg(name))?;
    Ok(dir.join("layer"))
}

impl Apart {
    /// Installs a package for a host.
    ///
    /// # Errors
    /// As [`package`].
    pub fn new(ns: &Arc<Namespace>, name: &str) -> Result<Self> {
        let (layer, dir) = (package(name)?, tempfile::tempdir()?);
        // The kernel refuses a lower layer inside of another one, here `/`. So the package's files are copied to the upper layer.
        run(Command::new("cp").arg("-a").arg(layer).arg(dir.path().join("layer")))?;
        for sub in ["work", "root"] {
            fs::create_dir(dir.path().join(sub))?;
        }
        let at = dir.path().to_owned();
        let path = |name: &str| at.join(name).display().to_string();
        let made = Self { ns: ns.clone(), dir: Some(dir) };
        let layers = format!("lowerdir=/,upperdir={},workdir={}", path("layer"), path("work"));
        run(Command::new("mount").args(["-t", "overlay", "overlay", "-o", &layers, &path("root")]))?;
        // `/dev` is part of the layer. The machine's own must not be mounted here, because this directory will be deleted.
        run(Command::new("mount").args(["-t", "proc", "proc", &format!("{}/proc", path("root"))]))?;
        Ok(made)
    }

    /// Replaces packages by those of a later release of Debian. Their dependencies have to be among them.
    ///
    /// # Errors
    /// A package cannot be downloaded.
    pub fn upgrade(&self, suite: &str, packages: &[&str]) -> Result<()> {
        let dir = unpacked_from(suite, packages)?;
        run(Command::new("cp").args(["-a", "--remove-destination"]).arg(dir.join(".")).arg(self.root()))
            .map(drop)
    }

    /// The directory that the package's programs see as `/`.
    pub fn root(&self) -> PathBuf {
        self.dir.as_ref().map(|dir| dir.path().join("root")).unwrap_or_default()
    }

    /// A command that runs with the package installed. `line` is split at spaces.
    pub fn command(&self, line: &str) -> Command {
        let mut command = self.ns.command("chroot");
        command.arg(self.root()).args(line.split(' '));
        command
    }

    /// Runs a command, which must succeed.
    ///
    /// # Errors
    /// Contains what the command printed.
    pub fn run(&self, line: &str) -> Result<()> {
        run(&mut self.command(line)).map(drop)
    }
}

impl Drop for Apart {
    fn drop(&mut self) {
        // Lazily, because a process that was just killed may still use it.
        let unmounted = run(Command::new("umount").args(["-R", "-l"]).arg(self.root()));
        if let (Err(error), Some(dir)) = (unmounted, self.dir.take()) {
            // Otherwise everything that is still mounted below would be deleted.
            eprintln!("{} stays: {error:#}", dir.keep().display());
        }
    }
}
