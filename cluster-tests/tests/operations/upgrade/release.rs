//! The released versions.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Host, repository};

use super::shown::{self, Shown};

/// A line of `data/releases`.
#[derive(Debug, Clone, Copy)]
pub struct Release {
    pub commit: &'static str,
    /// The format of its data root. Format 1 has no stacks, secrets, local networks and commands for volumes.
    pub format: u32,
}

impl Release {
    pub fn all() -> impl Iterator<Item = Self> {
        include_str!("../../../data/releases").lines().map(|line| {
            let (commit, format) = line.split_once(' ').expect("a commit and its format");
            Self { commit, format: format.parse().expect("a format") }
        })
    }

    /// Those that `RN_RELEASE` names, or all.
    pub fn chosen() -> impl Iterator<Item = Self> {
        let chosen = std::env::var("RN_RELEASE").unwrap_or_default();
        Self::all().filter(move |release| release.commit.starts_with(&chosen))
    }

    /// The directory with its programs.
    pub fn programs(self) -> Result<PathBuf> {
        let all = std::env::var_os("RN_RELEASES").context("RN_RELEASES is not set: make test-upgrade")?;
        let dir = Path::new(&all).join(self.commit);
        ensure!(dir.is_dir(), "{} is missing: make test-upgrade", dir.display());
        Ok(dir)
    }

    /// For how long after its start a daemon goes on sending connections to tasks that have stopped. It does not show when
    /// that is over.
    pub fn stale_backends_time(self) -> Duration {
        Duration::from_secs(if self.commit == "340869f3" { 5 } else { 0 })
    }

    /// Whether it can replace the bridges' table of a later version. Otherwise the manual says to delete that.
    pub fn replaces_bridge_table(self) -> bool {
        self.commit != "340869f3"
    }

    /// What a host of this version shows of these objects, as far as later versions have to show it too.
    pub fn shown(self, host: &Host, objects: Vec<&str>) -> Result<Shown> {
        let shown = shown::inspect(host, objects)?;
        Ok(if self.format == 1 { shown::without_oddities(shown) } else { shown })
    }

    /// The archive of a data root that it has written.
    pub fn frozen_root(self) -> PathBuf {
        repository::path(&format!("cluster-tests/data/frozen/{}.tar.gz", self.commit))
    }

    /// The directory with what its shim has read, written and answered.
    pub fn frozen_shim(self) -> PathBuf {
        repository::path("worker/shim/wire/tests/frozen").join(self.commit)
    }
}
