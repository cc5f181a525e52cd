//! The containers of this daemon, in memory, and the names, images and volumes that they hold.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use image::Users;
use parking_lot::{Mutex, MutexGuard};
use proto::model::{ContainerId, HealthReport, MachineAccess, MachineNamespace};
use tokio::sync::{RwLock, RwLockReadGuard, watch};

use crate::{Container, ContainerRecord, ContainerState, Result, RuntimeError};

/// What a container needs, and nobody may remove, although it has no record that says so.
#[derive(Debug, Clone, Default)]
pub struct Claim {
    /// The id of its image.
    pub image: Option<String>,
    /// The names of its volumes.
    pub volumes: BTreeSet<String>,
}

#[derive(Debug)]
pub struct Entry {
    pub record: Arc<ContainerRecord>,
    pub state: watch::Sender<ContainerState>,
    pub health: Option<HealthReport>,
    /// Has no meaning once it has ended.
    pub paused: bool,
    pub out_of_memory: Arc<std::sync::atomic::AtomicBool>,
}

impl Entry {
    pub fn is_paused(&self) -> bool {
        self.paused && self.state.borrow().pid().is_some()
    }

    pub fn container(&self) -> Container {
        let state = self.state.borrow().clone();
        Container { record: (*self.record).clone(), paused: self.paused && state.pid().is_some(), state }
    }
}

#[derive(Debug, Default)]
pub struct Rows {
    pub containers: BTreeMap<ContainerId, Entry>,
    /// Names of containers that are being created.
    reserved: BTreeSet<String>,
    /// Containers that were never started but whose files were accessed, with their image's id.
    pub prepared: BTreeMap<ContainerId, String>,
    /// Of the containers that users have defined, started or not.
    pub claims: BTreeMap<ContainerId, Claim>,
    /// Of those that are being created, which takes as long as their mounts take.
    pub launching: BTreeMap<ContainerId, Claim>,
}

#[derive(Debug, Default)]
pub struct Table {
    rows: Mutex<Rows>,
    /// Locked for writing while images, volumes or cgroups are removed; for reading from the choice of a container's image
    /// until a row says that it is in use.
    pub removal: RwLock<()>,
}

impl Table {
    pub fn lock(&self) -> MutexGuard<'_, Rows> {
        self.rows.lock()
    }

    pub fn with<T>(&self, id: &ContainerId, work: impl FnOnce(&mut Entry) -> T) -> Result<T> {
        self.lock()
            .containers
            .get_mut(id)
            .map(work)
            .ok_or_else(|| RuntimeError::NoSuchContainer(id.to_string()))
    }

    pub fn insert(&self, entry: Entry) -> Container {
        let (mut rows, container) = (self.lock(), entry.container());
        rows.prepared.remove(&entry.record.id);
        rows.containers.insert(entry.record.id.clone(), entry);
        container
    }

    pub fn record(&self, id: &ContainerId) -> Result<(Arc<ContainerRecord>, ContainerState)> {
        self.with(id, |entry| (Arc::clone(&entry.record), entry.state.borrow().clone()))
    }

    /// Finds a container by name, id, or unique prefix of an id.
    pub fn find(&self, key: &str) -> Result<ContainerId> {
        let table = self.lock();
        let named = || table.containers.iter().find(|(_, entry)| entry.record.name == key);
        if let Some((id, _)) = table.containers.get_key_value(key).or_else(named) {
            return Ok(id.clone());
        }
        let mut matching =
            table.containers.keys().filter(|id| !key.is_empty() && id.as_str().starts_with(key));
        match (matching.next(), matching.next()) {
            (Some(id), None) => Ok(id.clone()),
            (Some(_), Some(_)) => {
                Err(RuntimeError::Invalid(format!("multiple containers begin with {key:?}")))
            }
            _ => Err(RuntimeError::NoSuchContainer(key.to_owned())),
        }
    }

    /// The first processes of the containers whose namespaces it joins.
    pub fn joined(&self, access: &MachineAccess) -> Result<BTreeMap<MachineNamespace, i32>> {
        let one = |(namespace, other): (&MachineNamespace, &String)| match self.record(&self.find(other)?)? {
            (_, ContainerState::Running { pid, .. }) => Ok((*namespace, pid)),
            (other, _) => Err(RuntimeError::Conflict(format!(
                "cannot join {namespace} namespace of a non running container: {}",
                other.name
            ))),
        };
        access.joined.iter().map(one).collect()
    }

    /// Which containers use which images.
    pub fn image_users(&self) -> Users {
        let mut users = Users::default();
        let table = self.lock();
        for (id, entry) in &table.containers {
            let map = match *entry.state.borrow() {
                ContainerState::Exited(_) => &mut users.ended,
                ContainerState::Created { .. } | ContainerState::Running { .. } => &mut users.live,
            };
            map.entry(entry.record.image_id.clone()).or_default().push(id.short().to_owned());
        }
        for (id, image) in &table.prepared {
            users.ended.entry(image.clone()).or_default().push(id.short().to_owned());
        }
        let is_unknown =
            |id: &ContainerId| !table.containers.contains_key(id) && !table.prepared.contains_key(id);
        for (id, image) in table.claims.iter().filter_map(|(id, claim)| Some((id, claim.image.as_ref()?))) {
            if is_unknown(id) && !table.launching.contains_key(id) {
                users.ended.entry(image.clone()).or_default().push(id.short().to_owned());
            }
        }
        for (id, image) in table.launching.iter().filter_map(|(id, claim)| Some((id, claim.image.as_ref()?)))
        {
            users.live.entry(image.clone()).or_default().push(id.short().to_owned());
        }
        users
    }

    /// The id of the image that a container was created from, whatever its name stands for now.
    pub fn image_of(&self, id: &ContainerId) -> Option<String> {
        let rows = self.lock();
        let recorded = rows.containers.get(id).map(|entry| &entry.record.image_id);
        recorded.or(rows.prepared.get(id)).or_else(|| rows.claims.get(id)?.image.as_ref()).cloned()
    }

    /// The records of the containers that have a process.
    pub fn running(&self) -> Vec<Arc<ContainerRecord>> {
        let table = self.lock();
        let running = table.containers.values().filter(|entry| entry.state.borrow().pid().is_some());
        running.map(|entry| entry.record.clone()).collect()
    }

    /// Which containers use which volumes, or will use them.
    pub fn volume_users(&self) -> BTreeMap<String, BTreeSet<ContainerId>> {
        let mut users = BTreeMap::<String, BTreeSet<ContainerId>>::new();
        let table = self.lock();
        for (id, entry) in &table.containers {
            for mount in entry.record.mounts.iter().filter(|mount| !mount.volume.is_empty()) {
                users.entry(mount.volume.clone()).or_default().insert(id.clone());
            }
        }
        for (id, claim) in table.claims.iter().chain(&table.launching) {
            for volume in &claim.volumes {
                users.entry(volume.clone()).or_default().insert(id.clone());
            }
        }
        users
    }

    /// A container that a user has defined with a volume, whether it runs or not.
    pub fn claimant(&self, volume: &str) -> Option<ContainerId> {
        self.lock().claims.iter().find(|(_, claim)| claim.volumes.contains(volume)).map(|(id, _)| id.clone())
    }

    /// The containers that have a volume mounted, or are about to.
    pub fn mounters(&self, volume: &str) -> BTreeSet<ContainerId> {
        let table = self.lock();
        let has_mounted = |entry: &Entry| {
            entry.record.mounts.iter().any(|mount| mount.volume == volume)
                && !matches!(*entry.state.borrow(), ContainerState::Exited(_))
        };
        let live = table.containers.iter().filter(|(_, entry)| has_mounted(entry)).map(|(id, _)| id);
        let launching = table.launching.iter().filter(|(_, claim)| claim.volumes.contains(volume));
        live.chain(launching.map(|(id, _)| id)).cloned().collect()
    }

    /// Holds what a container needs until the result is dropped, and lets removals go on.
    pub fn launch(&self, id: &ContainerId, claim: Claim, _removal: RwLockReadGuard<'_, ()>) -> Launch<'_> {
        self.lock().launching.insert(id.clone(), claim);
        Launch { table: self, id: id.clone() }
    }

    pub fn reserve(&self, name: &str) -> Result<Reservation<'_>> {
        let (mut rows, name) = (self.lock(), name.to_owned());
        if let Some((id, _)) = rows.containers.iter().find(|(_, entry)| entry.record.name == name) {
            return Err(RuntimeError::NameInUse { name, id: id.short().to_owned() });
        }
        if !rows.reserved.insert(name.clone()) {
            return Err(RuntimeError::NameInUse { name, id: "being created".to_owned() });
        }
        Ok(Reservation { table: self, name })
    }
}

/// Holds a name while its container is being created.
pub struct Reservation<'a> {
    table: &'a Table,
    name: String,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.table.lock().reserved.remove(&self.name);
    }
}

/// Holds a claim while its container is being created.
pub struct Launch<'a> {
    table: &'a Table,
    id: ContainerId,
}

impl Drop for Launch<'_> {
    fn drop(&mut self) {
        self.table.lock().launching.remove(&self.id);
    }
}
