//! Volumes that are mounted on the machine while containers use them: those of plugins, and a `tmpfs`, whose content
//! containers would not share if each mounted its own.
//!
//! Each run of a container takes a lease of each such volume. A lease is a file in `<data root>/volume-leases`, written before
//! the volume is mounted and removed after it is unmounted. So each `Mount` gets its `Unmount`, also if the container ends
//! while the daemon or the plugin is down, or the machine loses its power.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use concurrency::{Backoff, KeyedLocks, blocking};
use futures::future::join_all;
use nix::mount::{MntFlags, MsFlags, umount2};
use parking_lot::Mutex;
use plugin::{CallError, PluginError, Plugins};
use proto::model::{ContainerId, Mount, MountKind};
use serde::{Deserialize, Serialize};
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};

use super::{file_system, of_plugins::failed, read_all};
use crate::{Result, RuntimeError, prepare::save_json};

const MOUNT_BACKOFF: Duration = Duration::from_millis(100);
const MOUNT_RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the news of a container's end waits for its volumes to be unmounted. Its successor may need them elsewhere.
const UNMOUNT_WAIT: Duration = Duration::from_secs(5);
/// The pause between attempts to reach a plugin.
const RETRY: Duration = Duration::from_secs(2);

/// The directories of leased volumes, by their names.
pub type Leased = BTreeMap<String, PathBuf>;

/// Whether a mount's volume needs a lease.
pub fn is_leased(mount: &Mount) -> bool {
    let is_memory = mount.driver_options.get("type").is_some_and(|kind| kind == "tmpfs");
    mount.kind == MountKind::Volume && !mount.source.is_empty() && (mount.plugin().is_some() || is_memory)
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Lease {
    /// What the plugin knows it by.
    id: String,
    container: ContainerId,
    volume: String,
    /// None for a `tmpfs`.
    plugin: Option<String>,
    /// The container no longer needs it.
    #[serde(skip)]
    ended: bool,
}

#[derive(Debug)]
pub struct Leases {
    dir: PathBuf,
    /// Where each `tmpfs` is mounted.
    memory: PathBuf,
    plugins: Plugins,
    all: Mutex<Vec<Lease>>,
    /// By a volume's name: held while it is created, mounted, unmounted or removed.
    pub(super) locks: KeyedLocks<String>,
    /// Leases also end on threads of their own.
    executor: Handle,
}

impl Leases {
    /// Blocks.
    pub(super) fn open(dir: PathBuf, memory: PathBuf, plugins: Plugins) -> Self {
        let all = Mutex::new(read_all(&dir));
        Self { dir, memory, plugins, all, locks: KeyedLocks::default(), executor: Handle::current() }
    }

    fn file(&self, lease: &Lease) -> PathBuf {
        self.dir.join(format!("{}.json", lease.id))
    }

    /// The containers that have leases: of this volume, or of any.
    pub fn holders(&self, volume: Option<&str>) -> Vec<ContainerId> {
        let holds = |lease: &&Lease| !lease.ended && volume.is_none_or(|volume| lease.volume == volume);
        self.all.lock().iter().filter(holds).map(|lease| lease.container.clone()).collect()
    }

    /// Mounts the volumes that need it. The caller must [`Self::release`] them, also after an error.
    pub async fn take(&self, container: &ContainerId, mounts: &[Mount]) -> Result<Leased> {
        let mut leased = Leased::new();
        for mount in mounts.iter().filter(|mount| is_leased(mount)) {
            if !leased.contains_key(&mount.source) {
                leased.insert(mount.source.clone(), self.take_one(container, mount).await?);
            }
        }
        Ok(leased)
    }

    async fn take_one(&self, container: &ContainerId, mount: &Mount) -> Result<PathBuf> {
        let volume = &mount.source;
        let _lock = self.locks.lock(volume).await;
        // Some plugins do not count mounts, and would take a late `Unmount` for the end of this one.
        let _ = self.settle(volume).await;
        let lease = Lease {
            id: ContainerId::random().to_string(),
            container: container.clone(),
            volume: volume.clone(),
            plugin: mount.plugin().map(str::to_owned),
            ended: false,
        };
        let Some(plugin) = &lease.plugin else {
            self.save(&lease)?;
            let dir = self.memory.join(volume);
            let mounted = blocking(|| mount_memory(mount, &dir));
            return mounted
                .map(|()| dir)
                .map_err(|e| RuntimeError::failed("failed to mount local volume", e));
        };
        let failed = failed("error while mounting volume", volume);
        let driver = self.plugins.volume(plugin).await.map_err(&failed)?;
        self.save(&lease)?;
        let (begun, mut backoff) =
            (tokio::time::Instant::now(), Backoff::new(MOUNT_BACKOFF, 16 * MOUNT_BACKOFF));
        let mut mounted = driver.mount(volume, &lease.id).await;
        // A plugin that restarts drops the connection. The id lets it tell that the call is the same.
        let is_dropped =
            |error: &_| matches!(error, PluginError::Call { trouble: CallError::Unreachable(_), .. });
        while mounted.as_ref().is_err_and(is_dropped) && begun.elapsed() < MOUNT_RETRY_TIMEOUT {
            backoff.wait().await;
            mounted = driver.mount(volume, &lease.id).await;
        }
        if mounted.as_ref().is_err_and(|error| !error.is_open()) {
            self.forget(&lease);
        }
        mounted.map_err(failed)
    }

    fn save(&self, lease: &Lease) -> Result<()> {
        blocking(|| durable::create_private_dir(&self.dir)).map_err(RuntimeError::io("create", &self.dir))?;
        save_json(&self.file(lease), lease)?;
        self.all.lock().push(lease.clone());
        Ok(())
    }

    fn forget(&self, lease: &Lease) {
        self.all.lock().retain(|other| other.id != lease.id);
        if let Err(error) = blocking(|| durable::remove(&self.file(lease))) {
            tracing::warn!(volume = lease.volume, %error, "cannot note that a volume is unmounted");
        }
    }

    /// Ends a container's leases at once, and unmounts their volumes in the background until that succeeds. The result waits
    /// a little for it, and may be dropped.
    pub fn release(self: &Arc<Self>, container: &ContainerId) -> impl Future<Output = ()> + use<> {
        let mut unmounting = Vec::new();
        for lease in self.all.lock().iter_mut().filter(|lease| lease.container == *container && !lease.ended)
        {
            lease.ended = true;
            unmounting.push(self.executor.spawn(Arc::clone(self).settle_eventually(lease.volume.clone())));
        }
        async move { _ = timeout(UNMOUNT_WAIT, join_all(unmounting)).await }
    }

    async fn settle_eventually(self: Arc<Self>, volume: String) {
        for attempt in 0u64.. {
            let lock = self.locks.lock(&volume).await;
            let Err(error) = self.settle(&volume).await else { return };
            drop(lock);
            if attempt == 0 {
                tracing::warn!(volume, %error, "cannot unmount a volume; trying again until its plugin answers");
            }
            sleep(RETRY).await;
        }
    }

    fn ended(&self, volume: &str) -> Vec<Lease> {
        self.all.lock().iter().filter(|lease| lease.ended && lease.volume == volume).cloned().collect()
    }

    /// Unmounts a volume for each of its leases that has ended. The caller holds its lock.
    ///
    /// # Errors
    /// Its plugin does not answer.
    pub(super) async fn settle(&self, volume: &str) -> std::result::Result<(), PluginError> {
        for lease in self.ended(volume) {
            match &lease.plugin {
                Some(plugin) => match self.plugins.volume(plugin).await?.unmount(volume, &lease.id).await {
                    Err(error) if error.is_open() => return Err(error),
                    // It may have forgotten the mount, for instance in a reboot.
                    Err(error) => tracing::warn!(volume, %error, "the plugin refuses to unmount a volume"),
                    Ok(()) => {}
                },
                None if self.holders(Some(volume)).is_empty() => {
                    let dir = self.memory.join(volume);
                    // After a reboot there is neither a mount nor its directory.
                    let _ = blocking(|| umount2(&dir, MntFlags::MNT_DETACH).map(|()| fs::remove_dir(&dir)));
                }
                None => {}
            }
            self.forget(&lease);
        }
        Ok(())
    }

    /// Gives up unmounting a volume whose plugin is gone for good.
    pub(super) fn abandon(&self, volume: &str) {
        self.ended(volume).iter().for_each(|lease| self.forget(lease));
    }
}

/// Mounts a `tmpfs`, unless another container has it already. Blocks.
fn mount_memory(mount: &Mount, dir: &Path) -> io::Result<()> {
    let (Some(wanted), Some(parent)) = (file_system(mount, dir), dir.parent()) else { return Ok(()) };
    durable::create_private_dir(parent)?;
    fs::create_dir_all(dir)?;
    if fs::metadata(dir)?.dev() != fs::metadata(parent)?.dev() {
        return Ok(());
    }
    let (flags, data) = (MsFlags::from_bits_truncate(wanted.flags), wanted.data.as_str());
    Ok(nix::mount::mount(Some(wanted.device.as_str()), dir, Some("tmpfs"), flags, Some(data))?)
}

/// Releases a container's leases when it is dropped.
pub struct ReleaseOnDrop(pub Arc<Leases>, pub ContainerId);

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        drop(self.0.release(&self.1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_leases_are_read() {
        let mut all: Vec<Lease> = read_all(Path::new("tests/frozen/volume-leases"));
        all.sort_by(|a, b| a.id.cmp(&b.id));
        let read: Vec<_> = all.iter().map(|l| (&l.id[..4], l.volume.as_str(), l.plugin.as_deref())).collect();
        assert_eq!(read, [("cdcd", "server/share", Some("vendor/far:latest")), ("efef", "memory", None)]);
        assert!(all.iter().all(|lease| lease.container.as_str() == "ab".repeat(32) && !lease.ended));
    }
}
