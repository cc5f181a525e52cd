//! Volumes. Their names are unique on the machine, whichever driver has them.
//!
//! * `local`: directories in the data root. `file_system`: what their options say is mounted there.
//! * `of_plugins`: volumes that plugins keep. `leases`: mounts on the machine while containers need them.
//! * `staging`: how these, and parts of volumes, get into a container.
//! * `anonymous`: names for volumes without one. `archive`: a volume as a tar.
//! * `moving`: what a move to another node does to them. `seal`: keeps others away meanwhile.

mod anonymous;
mod archive;
mod file_system;
mod leases;
mod local;
mod moving;
mod of_plugins;
mod seal;
pub mod staging;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use concurrency::blocking;
use plugin::{Directories, Plugins};
use proto::{
    error::ApiError,
    model::{ContainerId, Event, EventKind, Mount, MountKind, MountPoint, Volume},
    rules::mount::{LOCAL_DRIVER, local_options, warning},
};
use serde::de::DeserializeOwned;

use self::of_plugins::{OfPlugins, Record, failed};
pub use self::{
    anonymous::{name_anonymous, of_image},
    file_system::{file_system, with_address},
    leases::{Leased, Leases, ReleaseOnDrop, is_leased},
    moving::IncompleteCopy,
};
use crate::{ContainerRecord, Events, Result, RuntimeError, ShimConfig, table::Table};

/// SHA-256 in hexadecimal.
fn digest(text: &str) -> String {
    image::digest_of(text.as_bytes()).replace("sha256:", "")
}

/// The readable `.json` files of a directory, which need not exist. Blocks.
fn read_all<T: DeserializeOwned>(dir: &Path) -> Vec<T> {
    let paths = dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let read = |path: PathBuf| {
        let read = durable::load_as(&path, |text| serde_json::from_slice(text));
        read.inspect_err(|error| tracing::warn!(%error, "cannot read a record of a volume")).ok()?
    };
    paths.filter(|path| path.extension().is_some_and(|end| end == "json")).filter_map(read).collect()
}

fn no_such(name: &str) -> RuntimeError {
    RuntimeError::NoSuchVolume(name.to_owned())
}

fn name_taken(name: &str, driver: &str) -> RuntimeError {
    RuntimeError::Conflict(format!(
        "create {name}: driver '{driver}' already has volume '{name}': volume name must be unique"
    ))
}

fn in_use(name: &str, users: impl IntoIterator<Item = ContainerId>) -> Result<()> {
    let ids: BTreeSet<String> = users.into_iter().map(|id| id.to_string()).collect();
    if ids.is_empty() {
        return Ok(());
    }
    let ids = Vec::from_iter(ids).join(", ");
    Err(RuntimeError::Conflict(format!("remove {name}: volume is in use - [{ids}]")))
}

/// The volumes of this machine.
#[derive(Debug)]
pub struct Volumes {
    root: PathBuf,
    of_plugins: OfPlugins,
    pub(crate) leases: Arc<Leases>,
    table: Arc<Table>,
    events: Arc<Events>,
}

impl Volumes {
    /// Blocks.
    pub(crate) fn open(config: &ShimConfig, table: Arc<Table>, events: Arc<Events>) -> Result<Self> {
        let (data, exec, root) = (&config.data_root, &config.exec_root, config.volumes());
        local::sweep(&root)?;
        let plugins = Plugins::new(Directories::of(data, exec));
        let leases =
            Arc::new(Leases::open(data.join("volume-leases"), exec.join("volumes"), plugins.clone()));
        let of_plugins = OfPlugins { dir: data.join("plugin-volumes"), plugins };
        Ok(Self { root, of_plugins, leases, table, events })
    }

    /// The volume plugins that have answered since the daemon started.
    pub fn plugins(&self) -> Vec<String> {
        self.of_plugins.plugins.activated(plugin::Kind::Volume)
    }

    fn with_users(&self, mut volumes: Vec<Volume>) -> Vec<Volume> {
        let mut users = self.table.volume_users();
        for volume in &mut volumes {
            volume.users = users.remove(&volume.name).unwrap_or_default();
        }
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        volumes
    }

    /// The volumes of the driver `local`, sorted by name. Blocks.
    pub fn local(&self) -> Result<Vec<Volume>> {
        let names = local::names(&self.root)?;
        Ok(self.with_users(names.iter().filter_map(|name| local::read(&self.root, name)).collect()))
    }

    /// All volumes, sorted by name, and warnings about plugins that do not answer.
    pub async fn list(&self) -> Result<(Vec<Volume>, Vec<String>)> {
        let mut all = blocking(|| self.local())?;
        let (of_plugins, warnings) = self.of_plugins.list().await;
        all.extend(of_plugins);
        Ok((self.with_users(all), warnings))
    }

    /// Finds a volume.
    pub async fn get(&self, name: &str) -> Result<Volume> {
        let found = match blocking(|| local::read(&self.root, name)) {
            Some(local) => Some(local),
            None => match blocking(|| self.of_plugins.record(name))? {
                Some(record) => self.of_plugins.get(&record).await.map_err(failed("get", name))?,
                None => self.of_plugins.search(name).await.map(|(_, volume)| volume),
            },
        };
        self.with_users(found.into_iter().collect()).pop().ok_or_else(|| no_such(name))
    }

    /// Creates the volume that a mount describes. If there is one with this name, it is returned unchanged.
    ///
    /// # Errors
    /// The mount names another driver than the volume has, or the driver fails.
    pub async fn create(&self, wanted: &Mount) -> Result<Volume> {
        let Mount { source: name, driver, labels, driver_options: options, .. } = wanted;
        let _lock = self.leases.locks.lock(name).await;
        blocking(|| seal::refuse(&self.root, name))?;
        if let Some(there) = blocking(|| local::read(&self.root, name)) {
            return if wanted.plugin().is_none() { Ok(there) } else { Err(name_taken(name, LOCAL_DRIVER)) };
        }
        let mut record = wanted.plugin().map(|plugin| Record {
            name: name.clone(),
            plugin: plugin.to_owned(),
            labels: labels.clone(),
            options: options.clone(),
        });
        if let Some(known) = blocking(|| self.of_plugins.record(name))? {
            match self.of_plugins.get_patiently(&known).await.map_err(failed("create", name))? {
                Some(there) if driver.is_empty() || known.is_of(driver) => return Ok(there),
                Some(_) => return Err(name_taken(name, &known.plugin)),
                // It was removed behind our back, perhaps on another machine.
                None if driver.is_empty() => record = Some(known),
                None => self.of_plugins.forget(name)?,
            }
        } else if driver.is_empty()
            && !wanted.is_anonymous()
            && let Some((record, there)) = self.of_plugins.search(name).await
        {
            return self.of_plugins.save(&record).map(|()| there);
        }
        let (volume, is_new) = match record {
            Some(record) => self.of_plugins.create(record).await?,
            None => {
                let named = |e: ApiError| ApiError { message: format!("create {name}: {}", e.message), ..e };
                local_options(options).map_err(named).map_err(RuntimeError::VolumeDriver)?;
                if let Some(warning) = warning(wanted) {
                    tracing::warn!("{warning}");
                }
                (blocking(|| local::create(&self.root, name, labels, options))?, true)
            }
        };
        if is_new {
            self.emit("create", name, volume.driver());
        }
        Ok(volume)
    }

    /// Creates the volumes that these mounts name, and adds what the mounts leave out.
    pub async fn provide(&self, mounts: &mut [Mount]) -> Result<()> {
        for mount in mounts.iter_mut().filter(|m| m.kind == MountKind::Volume && !m.source.is_empty()) {
            let volume = self.create(mount).await?;
            complete(mount, volume.plugin, volume.options);
        }
        Ok(())
    }

    /// Gives local volumes the options that a task's mounts have, so that everybody finds them where the task does. One with files
    /// in its own directory keeps its options, since a device would hide these from all.
    pub(crate) async fn adopt_options(&self, mounts: &[Mount]) -> Result<()> {
        let is_local = |mount: &&Mount| mount.kind == MountKind::Volume && mount.plugin().is_none();
        for Mount { source: name, driver_options: options, .. } in mounts.iter().filter(is_local) {
            let _lock = self.leases.locks.lock(name).await;
            let Some(volume) = blocking(|| local::read(&self.root, name)) else { continue };
            if volume.options != *options && !blocking(|| local::has_files(&volume.path))? {
                blocking(|| local::set_options(&self.root, name, options.clone()))?;
                self.emit("update", name, LOCAL_DRIVER);
            }
        }
        Ok(())
    }

    /// Adds what mounts leave out, as far as it is known without asking plugins. Blocks.
    pub(crate) fn complete(&self, mounts: &mut [Mount]) {
        for mount in mounts.iter_mut().filter(|mount| mount.kind == MountKind::Volume) {
            if let Some(volume) = local::read(&self.root, &mount.source) {
                complete(mount, None, volume.options);
            } else if let Ok(Some(record)) = self.of_plugins.record(&mount.source) {
                complete(mount, Some(record.plugin), record.options);
            }
        }
    }

    /// Removes a volume with all its files. With `force`, it is forgotten even if its plugin does not remove it.
    ///
    /// # Errors
    /// There is no such volume, a container uses it, or its plugin fails.
    pub async fn remove(&self, name: &str, force: bool) -> Result<()> {
        // No container can be created meanwhile. A plugin may take too long for that; its volumes have leases instead.
        let is_local = blocking(|| local::read(&self.root, name)).is_some();
        let exclusive = if is_local { Some(self.table.removal.write().await) } else { None };
        in_use(name, self.table.volume_users().remove(name).unwrap_or_default())?;
        blocking(|| seal::refuse(&self.root, name))?;
        match is_local {
            true => self.remove_local(name, exclusive).await,
            false => self.remove_of_plugin(name, force).await,
        }
    }

    /// `guard` is kept as long as the name exists.
    async fn remove_local(&self, name: &str, guard: impl Send) -> Result<()> {
        local::remove(&self.root, name, guard).await?;
        self.emit("destroy", name, LOCAL_DRIVER);
        Ok(())
    }

    async fn remove_of_plugin(&self, name: &str, force: bool) -> Result<()> {
        let _lock = self.leases.locks.lock(&name.to_owned()).await;
        in_use(name, self.leases.holders(Some(name)))?;
        let record = match blocking(|| self.of_plugins.record(name))? {
            Some(record) => record,
            None => self.of_plugins.search(name).await.ok_or_else(|| no_such(name))?.0,
        };
        let remove = async {
            self.leases.settle(name).await?;
            let driver = self.of_plugins.plugins.volume(&record.plugin).await?;
            match driver.get(name).await? {
                Some(_) => driver.remove(name).await.map(|()| true),
                None => Ok(false),
            }
        };
        let removed = remove.await.map_err(failed("remove", name));
        if removed.is_ok() || force {
            self.leases.abandon(name);
            self.of_plugins.forget(name)?;
        }
        removed?.then(|| self.emit("destroy", name, &record.plugin)).ok_or_else(|| no_such(name))
    }

    /// Removes the volumes that were named for a container, and the anonymous ones among its `mounts` that it has from
    /// others, unless other containers use them.
    pub async fn remove_anonymous(&self, id: &ContainerId, mounts: &[MountPoint]) {
        let is_inherited = |name: &str| mounts.iter().any(|mount| mount.is_anonymous && mount.volume == name);
        let (local, records) = blocking(|| (local::names(&self.root), self.of_plugins.records()));
        let local = local.unwrap_or_default().into_iter().map(|name| (name, true));
        let mut all: Vec<_> = local.chain(records.into_iter().map(|record| (record.name, false))).collect();
        all.retain(|(name, _)| is_inherited(name) || anonymous::is_made_for(id, name));
        for (name, is_local) in all {
            if self.table.volume_users().get(&name).is_some_and(|users| users.iter().any(|user| user != id)) {
                continue;
            }
            let removed = match is_local {
                true => self.remove_local(&name, ()).await,
                false => self.remove_of_plugin(&name, false).await,
            };
            // As in Docker, the container's removal succeeds all the same.
            if let Err(error) = removed {
                tracing::warn!(container = %id, %error, "cannot remove an anonymous volume");
            }
        }
    }

    /// Publishes that a container has mounted or unmounted its volumes.
    pub(crate) fn announce(&self, action: &str, container: &ContainerRecord) {
        for point in container.mounts.iter().filter(|point| point.kind == MountKind::Volume) {
            let event = Event::local(EventKind::Volume, action, &point.volume)
                .with("driver", point.plugin.as_deref().unwrap_or(LOCAL_DRIVER))
                .with("container", &container.id);
            self.events
                .publish(event.with("destination", &point.target).with("read/write", !point.read_only));
        }
    }

    fn emit(&self, action: &str, name: &str, driver: &str) {
        self.events.publish(Event::local(EventKind::Volume, action, name).with("driver", driver));
    }
}

/// Gives a mount the driver of its volume, and the volume's options unless it has its own.
fn complete(mount: &mut Mount, plugin: Option<String>, options: BTreeMap<String, String>) {
    mount.driver = plugin.unwrap_or_default();
    if mount.driver_options.is_empty() {
        mount.driver_options = options;
    }
}
