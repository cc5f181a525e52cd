//! Debian packages that are unpacked but not installed, so that they do not start services on this machine.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Result;

use crate::{host::target_dir, lan::run, repository};

/// Unpacks these packages into a directory below cargo's target directory, and returns its path.
///
/// # Errors
/// A package cannot be downloaded.
pub fn unpacked(packages: &[&str]) -> Result<PathBuf> {
    let dir = target_dir()?.join("packages");
    let script = repository::path("deploy/scripts/unpack.sh");
    run(Command::new(script).arg(&dir).args(packages))?;
    Ok(dir)
}

/// The same from another release of Debian, into a directory of its own.
///
/// # Errors
/// A package cannot be downloaded.
pub fn unpacked_from(suite: &str, packages: &[&str]) -> Result<PathBuf> {
    let dir = target_dir()?.join("packages").join(suite).join(packages.first().unwrap_or(&""));
    let script = repository::path("deploy/scripts/unpack.sh");
    run(Command::new(script).env("SUITE", suite).arg(&dir).args(packages))?;
    Ok(dir)
}

/// A `PATH` in which the unpacked programs come first.
///
/// # Errors
/// The directory's name contains a colon.
pub fn search_path(unpacked: &Path) -> Result<String> {
    let mut dirs = vec![unpacked.join("usr/sbin"), unpacked.join("usr/bin")];
    dirs.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    Ok(env::join_paths(dirs)?.to_string_lossy().into_owned())
}
