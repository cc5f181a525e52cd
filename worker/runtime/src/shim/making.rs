//! Creates containers, and prepares ended ones for another run.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use proto::model::{MachineAccess, MachineNamespace, Resources, Shares};
use shim_wire::EXIT_FILE;
use tokio::{
    sync::RwLockWriteGuard,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{Entry, ShimRuntime, Table, lock, panicked, prepare};
use crate::{
    Container, ContainerFile, ContainerRecord, ContainerState, NewContainer, Result, RuntimeError, blocking,
    cgroup::Group,
};

/// How long the creation of containers may be held up by somebody who waits until none is being created.
const HELD_UP: Duration = Duration::from_millis(500);

impl ShimRuntime {
    /// Waits until no container is being created, and lets none be created as long as the guard lives. Filling a new volume may
    /// take minutes, and other containers must not wait for that: so this gives up its turn and tries again later.
    pub(super) async fn alone(&self) -> RwLockWriteGuard<'_, ()> {
        loop {
            if let Ok(alone) = timeout(HELD_UP, self.making.write()).await {
                return alone;
            }
            sleep(10 * HELD_UP).await;
        }
    }

    /// Creates a new container.
    pub(super) async fn make(&self, config: NewContainer) -> Result<Container> {
        let reservation = Reservation::take(&self.table, &config.name)?;
        // If somebody has already accessed its files, its image was fixed at that time.
        let settled = self.table().prepared.get(&config.id).cloned();
        let has_files = settled.is_some();
        let image = self.images.resolve(settled.as_deref().unwrap_or(&config.spec.image))?;
        let (shim_config, images, id) =
            (Arc::clone(&self.config), Arc::clone(&self.images), config.id.clone());
        let (dir, files) = (shim_config.dir(id.as_str()), config.files.clone());
        let limits = (config.limits, config.spec.machine.shares.clone());
        let joined = self.joined(&config.spec.machine)?;
        let is_task = config.task.is_some();
        let prepared = spawn_blocking(move || {
            if has_files {
                prepare::clear(&shim_config, config.id.as_str())?;
            }
            prepare::prepare(&shim_config, &images, &image, config, &joined)
        })
        .await
        .map_err(panicked)?;
        let record = match self.run(&dir, &files, limits, prepared).await {
            Ok(record) => Arc::new(record),
            Err(error) => {
                self.shim.reap(&dir).await;
                if has_files {
                    let _ = std::fs::remove_file(dir.join(EXIT_FILE));
                } else {
                    // A container started by hand still exists, and others may have written to its volumes.
                    let volumes = if is_task { self.anonymous_volumes(&id) } else { Default::default() };
                    blocking(|| prepare::discard(&self.config, id.as_str(), &volumes));
                }
                return Err(error);
            }
        };
        let state = self.watch_over(&record).await;
        self.forwarding.start(dir, &record);
        self.emit("create", &record);
        let now = state.borrow().clone();
        self.table().prepared.remove(&id);
        self.table().containers.insert(id, Entry::new(Arc::clone(&record), state));
        drop(reservation);
        self.arrivals.send_modify(|count| *count += 1);
        Ok(Container { record: (*record).clone(), state: now, paused: false })
    }

    /// The first processes of the containers whose namespaces it joins.
    fn joined(&self, access: &MachineAccess) -> Result<BTreeMap<MachineNamespace, i32>> {
        let one = |(namespace, other): (&MachineNamespace, &String)| match self.record(&self.find(other)?)? {
            (_, ContainerState::Running { pid, .. }) => Ok((*namespace, pid)),
            (other, _) => Err(RuntimeError::Invalid(format!(
                "cannot join {namespace} namespace of a non running container: {}",
                other.name
            ))),
        };
        access.joined.iter().map(one).collect()
    }

    /// Lets the shim create the container from its prepared directory.
    async fn run(
        &self,
        dir: &Path,
        files: &[ContainerFile],
        (limits, shares): (Resources, Shares),
        prepared: Result<ContainerRecord>,
    ) -> Result<ContainerRecord> {
        let record = prepared?;
        self.shim.run(dir, files).await?;
        // With a memory limit, there is one for swap too.
        if shares != Shares::default() || limits.memory_bytes > 0 {
            // Now its cgroup exists, and its program has not started yet.
            let cgroup = self.config.cgroup(record.id.as_str());
            let set =
                spawn_blocking(move || Group::of(&cgroup).limit(&limits, &shares)).await.map_err(panicked)?;
            set.map_err(|error| RuntimeError::Io {
                what: format!("Cannot limit container {}", record.name),
                cause: error.to_string(),
            })?;
        }
        prepare::save_record(dir, &record)?;
        Ok(record)
    }

    /// Prepares a container that has ended for another run; its files are kept.
    pub(super) async fn renew(&self, config: NewContainer) -> Result<Container> {
        let (old, state) = self.record(&config.id)?;
        if state.pid().is_some() {
            let id = config.id.short().to_owned();
            return Err(RuntimeError::WrongState { id, state: state.as_str(), wanted: "exited" });
        }
        // The image that it was created from, even if the name now stands for another one.
        let image = self.images.resolve(&old.image_id)?;
        let (shim_config, images, id) =
            (Arc::clone(&self.config), Arc::clone(&self.images), config.id.clone());
        let (dir, created_at, files) = (shim_config.dir(id.as_str()), old.created_at, config.files.clone());
        let limits = (config.limits, config.spec.machine.shares.clone());
        let joined = self.joined(&config.spec.machine)?;
        let ended = durable::load(&dir.join(EXIT_FILE)).ok().flatten();
        // Finish sending the log of the last run; the new run gets its own forwarder.
        self.forwarding.finish(&id).await;
        let again = move || {
            prepare::clear(&shim_config, config.id.as_str())?;
            let record = prepare::prepare(&shim_config, &images, &image, config, &joined)?;
            Ok(ContainerRecord { created_at, ..record })
        };
        let prepared = spawn_blocking(again).await.map_err(panicked)?;
        let record = match self.run(&dir, &files, limits, prepared).await {
            Ok(record) => Arc::new(record),
            Err(error) => {
                self.shim.reap(&dir).await;
                if let Some(ended) = ended {
                    let _ =
                        blocking(|| durable::save_reserved(&dir.join(EXIT_FILE), &ended, durable::PUBLIC));
                }
                return Err(error);
            }
        };
        let state = self.watch_over(&record).await;
        self.forwarding.start(dir, &record);
        let now = state.borrow().clone();
        self.table().containers.insert(id, Entry::new(Arc::clone(&record), state));
        Ok(Container { record: (*record).clone(), state: now, paused: false })
    }
}

/// Reserves a name while its container is being created.
struct Reservation<'a> {
    table: &'a Mutex<Table>,
    name: String,
}

impl<'a> Reservation<'a> {
    fn take(table: &'a Mutex<Table>, name: &str) -> Result<Self> {
        let mut locked = lock(table);
        let holder = locked
            .containers
            .iter()
            .find(|(_, entry)| entry.record.name == name)
            .map(|(id, _)| id.short().to_owned());
        let taken = holder.or_else(|| locked.reserved.contains(name).then(|| "being created".to_owned()));
        match taken {
            Some(id) => Err(RuntimeError::NameInUse { name: name.to_owned(), id }),
            None => {
                locked.reserved.insert(name.to_owned());
                Ok(Self { table, name: name.to_owned() })
            }
        }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        lock(self.table).reserved.remove(&self.name);
    }
}
