//! Debian's `runc` alone as a baseline: no client, image, network, seccomp filter or log.

use std::{
    fs::{self, File},
    path::Path,
    process::Command,
};

use anyhow::Result;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::lan::run;

/// A bundle with runc's default configuration, which runs `true`.
pub struct Bundle(TempDir);

impl Bundle {
    /// Unpacks the archive of a root file system.
    pub fn new(archive: &Path) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        tar::Archive::new(File::open(archive)?).unpack(dir.path().join("rootfs"))?;
        run(Command::new("runc").arg("spec").current_dir(&dir))?;
        let file = dir.path().join("config.json");
        let mut config: Value = serde_json::from_slice(&fs::read(&file)?)?;
        config["process"]["terminal"] = json!(false);
        config["process"]["args"] = json!(["true"]);
        fs::write(file, config.to_string())?;
        Ok(Self(dir))
    }

    /// `runc run`, ready to start.
    pub fn command(&self) -> Command {
        let mut command = Command::new("runc");
        command.arg("--root").arg(self.0.path().join("state")).args(["run", "baseline"]).current_dir(&self.0);
        command
    }
}
