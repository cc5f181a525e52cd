//! The container runtime: one `rn-shim` process per container.
//!
//! ```text
//! <data root>/containers/<id>/   record.json, bundle/config.json, shim.json, exit.json, log.json*, hosts, hostname, resolv.conf,
//!                                upper/ work/ rootfs/ (the overlay, mounted in the container's own mount namespace only)
//! <data root>/volumes/<name>/_data
//! <exec root>/containers/<id>/   the shim's socket and the runtime's state; removed when the container has ended
//! ```
//! `record.json` is written last and deleted first. So a directory without it was not completed, or is being deleted.

use std::{
    collections::{BTreeMap, BTreeSet},
    os::fd::OwnedFd,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use binary::ShimBinary;
use futures::stream::{BoxStream, StreamExt};
use proto::model::{ContainerId, ContainerSpec, EventKind, MountPoint, Resources, Shares};
use shim_wire::{EXIT_FILE, ExitStatus, LOG_FILE, Reply, Request};
use tokio::{
    sync::{OwnedRwLockWriteGuard, RwLock, mpsc, watch},
    task::spawn_blocking,
};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    Container, ContainerDetail, ContainerRecord, ContainerState, Credentials, Event, Events, ExecConfig,
    ExecSession, HealthReport, HostsEdit, Image, ImagePin, ImageStore, KeyedLocks, LogLine, LogOptions,
    NewContainer, Progress, Registries, Removed, Result, Runtime, RuntimeError, blocking, bundle, cgroup,
    forward::Forwarding, logs, private_dir,
};

mod adopt;
mod attach;
mod binary;
mod client;
mod config;
mod derive;
mod devices;
mod exec;
mod files;
mod images;
mod live;
mod making;
mod prepare;
mod refresh;
mod resolution;
mod volumes;

pub use attach::{AttachOptions, Attached, AttachedInput, AttachedOutput, Output};
pub use config::ShimConfig;
pub use files::{Pieces, Sender, streamed};
pub use refresh::Freshness;
pub use volumes::Volume;

/// The file with the description of a container.
const RECORD_FILE: &str = "record.json";
/// A killed container is gone within milliseconds, unless the kernel is stuck.
const KILL_LIMIT: Duration = Duration::from_secs(10);
/// How long [`Runtime::hold_creation`] waits. Filling a new volume may take much longer.
const CREATION_LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Entry {
    record: Arc<ContainerRecord>,
    state: watch::Sender<ContainerState>,
    health: Option<HealthReport>,
    /// Whether it is paused; has no meaning once it has ended.
    paused: bool,
}

impl Entry {
    fn new(record: Arc<ContainerRecord>, state: watch::Sender<ContainerState>) -> Self {
        Self { record, state, health: None, paused: false }
    }
}

#[derive(Debug, Default)]
struct Table {
    containers: BTreeMap<ContainerId, Entry>,
    /// Names of containers that are being created.
    reserved: BTreeSet<String>,
    /// Containers that were never started but whose files were accessed, with their image's id.
    prepared: BTreeMap<ContainerId, String>,
    /// Names of the volumes that containers will use, created or not.
    claims: BTreeMap<ContainerId, BTreeSet<String>>,
}

/// Runs containers through shims. Dropping it does not affect the containers.
#[derive(Debug)]
pub struct ShimRuntime {
    config: Arc<ShimConfig>,
    shim: ShimBinary,
    images: Arc<ImageStore>,
    registries: Registries,
    refreshing: refresh::Attempts,
    events: Arc<Events>,
    table: Arc<Mutex<Table>>,
    /// Number of containers created so far.
    arrivals: watch::Sender<u64>,
    /// Clients that wait to be attached to containers that do not run yet.
    waiting: Mutex<BTreeMap<ContainerId, Vec<attach::Waiting>>>,
    /// Locked for reading while a container is created, and for writing while images, volumes or cgroups are removed.
    making: RwLock<()>,
    /// Locked for reading while a container is created, and for writing by [`Runtime::hold_creation`].
    creation: Arc<RwLock<()>>,
    /// Protects the files of containers that do not run: one user at a time, and no start meanwhile.
    files: KeyedLocks<ContainerId>,
    /// Forwards output to the receivers of log drivers.
    forwarding: Forwarding,
    /// Locked for microseconds, while a container's `/etc/hosts` or `/etc/resolv.conf` is changed.
    editing: Arc<Mutex<()>>,
}

impl ShimRuntime {
    /// Opens the stores and takes over existing containers: follows running ones, marks those without a shim as ended, and
    /// removes unfinished ones.
    pub async fn open(config: ShimConfig) -> Result<Self> {
        let config = Arc::new(config);
        let opened = Arc::clone(&config);
        let (images, shim) = spawn_blocking(move || {
            for dir in
                [opened.data_root.join("containers"), opened.volumes(), opened.exec_root.join("containers")]
            {
                private_dir(&dir)?;
            }
            volumes::sweep(&opened.volumes())?;
            Ok::<_, RuntimeError>((
                ImageStore::open(opened.data_root.join("images"), opened.unpack_limit)?,
                ShimBinary::open(&opened.shim)?,
            ))
        })
        .await
        .map_err(panicked)??;
        let images = Arc::new(images);
        let runtime = Self {
            registries: Registries::new(images.clone(), config.registries.clone()),
            refreshing: refresh::Attempts::default(),
            events: Arc::default(),
            config,
            shim,
            images,
            table: Arc::default(),
            arrivals: watch::Sender::default(),
            waiting: Mutex::default(),
            making: RwLock::default(),
            creation: Arc::default(),
            files: KeyedLocks::default(),
            forwarding: Forwarding::default(),
            editing: Arc::default(),
        };
        runtime.adopt().await?;
        let (images, users) = (Arc::clone(&runtime.images), runtime.users());
        let unused = spawn_blocking(move || images.remove_unused_layers(&users, &mut Removed::default()));
        match unused.await.map_err(panicked)? {
            Ok(unused) => unused.delete_in_background(),
            Err(error) => {
                tracing::warn!(%error, "cannot remove unused layers; tried again with the next image")
            }
        }
        Ok(runtime)
    }

    /// Finds a container by name, id, or unique prefix of an id.
    pub fn find(&self, key: &str) -> Result<ContainerId> {
        let table = self.table();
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

    /// A container with the paths of its files.
    ///
    /// # Errors
    /// There is no such container.
    pub fn inspect(&self, id: &ContainerId) -> Result<ContainerDetail> {
        let (record, state) = self.record(id)?;
        Ok(ContainerDetail {
            container: Container { record: (*record).clone(), state, paused: self.has_paused(id) },
            log_path: self.config.dir(id.as_str()).join(LOG_FILE),
            rootfs_path: self.written_dir(id),
        })
    }

    /// The directory with the container's writable layer.
    pub fn written_dir(&self, id: &ContainerId) -> PathBuf {
        self.config.dir(id.as_str()).join("upper")
    }

    /// The future mounts of a container that was never started.
    pub fn mount_points(&self, id: &ContainerId, spec: &ContainerSpec) -> Vec<MountPoint> {
        let image = self.images.resolve(&spec.image).map(|image| image.document.config).unwrap_or_default();
        bundle::mount_points(&self.config.volumes(), id, spec, &image)
    }

    /// Whether any container runs or is about to.
    pub fn is_busy(&self) -> bool {
        self.table().containers.values().any(|entry| entry.state.borrow().pid().is_some())
    }

    /// Events of containers and images, and of whatever else the daemon publishes there.
    pub fn events(&self) -> &Arc<Events> {
        &self.events
    }

    /// The health of a container; `None` if it has no health check.
    pub fn health(&self, id: &ContainerId) -> Option<HealthReport> {
        self.table().containers.get(id).and_then(|entry| entry.health.clone())
    }

    fn emit(&self, action: &str, record: &ContainerRecord) {
        self.events.publish(container_event(action, record));
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }

    /// Removes the daemon's cgroup if there is no container, and none is being created.
    fn remove_unused_groups(&self) {
        let unused = self.table().containers.is_empty();
        if unused && let Ok(_alone) = self.making.try_write() {
            prepare::remove_empty_groups(&self.config);
        }
    }

    fn record(&self, id: &ContainerId) -> Result<(Arc<ContainerRecord>, ContainerState)> {
        let table = self.table();
        let entry = table.containers.get(id).ok_or_else(|| RuntimeError::NoSuchContainer(id.to_string()))?;
        Ok((Arc::clone(&entry.record), entry.state.borrow().clone()))
    }

    /// Makes sure that a container has ended: kills it if `force` is set.
    async fn end(&self, id: &ContainerId, force: bool) -> Result<()> {
        let (_, state) = self.record(id)?;
        if state.pid().is_some() {
            if !force {
                return Err(RuntimeError::WrongState {
                    id: id.short().to_owned(),
                    state: state.as_str(),
                    wanted: "exited",
                });
            }
            let killed = self.signal(id, libc::SIGKILL).await;
            if killed.is_err() || tokio::time::timeout(KILL_LIMIT, self.wait(id)).await.is_err() {
                self.shim.reap(&self.config.dir(id.as_str())).await;
            }
        }
        self.forwarding.finish(id).await;
        Ok(())
    }

    /// Removes what is left of a container that has ended, and these volumes.
    async fn discard(&self, id: &ContainerId, volumes: BTreeSet<String>) -> Result<()> {
        let (config, name) = (Arc::clone(&self.config), id.to_string());
        spawn_blocking(move || {
            // Wait for the shim, which removes its own directory last.
            prepare::await_shim(&config.run_dir(&name));
            prepare::discard(&config, &name, &volumes);
        })
        .await
        .map_err(panicked)?;
        let entry = self.table().containers.remove(id);
        let entry = entry.ok_or_else(|| RuntimeError::NoSuchContainer(id.to_string()))?;
        self.emit("destroy", &entry.record);
        self.remove_unused_groups();
        Ok(())
    }

    async fn ask(
        &self,
        id: &ContainerId,
        request: Request,
        fds: Vec<OwnedFd>,
    ) -> Result<(Reply, Vec<OwnedFd>)> {
        let (_, state) = self.record(id)?;
        if let ContainerState::Exited(_) = state {
            return Err(RuntimeError::WrongState {
                id: id.short().to_owned(),
                state: "exited",
                wanted: "running",
            });
        }
        let (run_dir, name) = (self.config.run_dir(id.as_str()), id.short().to_owned());
        let asked = spawn_blocking(move || client::ask(&run_dir, &request, &fds)).await.map_err(panicked)?;
        match asked {
            Ok((Reply::Error { message }, _)) => Err(RuntimeError::Shim { id: name, message }),
            Ok(answer) => Ok(answer),
            Err(error) => Err(RuntimeError::Shim { id: name, message: error.to_string() }),
        }
    }
}

/// As in Docker, labels are among the event's attributes.
fn container_event(action: &str, record: &ContainerRecord) -> Event {
    let mut event = Event::local(EventKind::Container, action, record.id.as_str());
    event.attributes.extend(record.labels.clone());
    event.with("image", &record.image).with("name", &record.name)
}

fn lock<T>(table: &Mutex<T>) -> MutexGuard<'_, T> {
    table.lock().unwrap_or_else(PoisonError::into_inner)
}

fn panicked(error: tokio::task::JoinError) -> RuntimeError {
    RuntimeError::Io { what: "run a blocking task".to_owned(), cause: error.to_string() }
}

#[async_trait]
impl Runtime for ShimRuntime {
    async fn resolve_image(&self, reference: &str) -> Result<Image> {
        self.images.resolve(reference)
    }

    async fn ensure_image(
        &self,
        reference: &str,
        credentials: Option<Credentials>,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<(Image, Option<ImagePin>)> {
        self.bring_image(reference, credentials, progress).await.map(|(image, hold)| (image, Some(hold)))
    }

    async fn refresh_image(
        &self,
        reference: &str,
        credentials: Option<Credentials>,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Freshness {
        self.refresh(reference, credentials.as_ref(), progress).await
    }

    async fn create(&self, config: NewContainer) -> Result<Container> {
        // Runs in the background.
        drop(spawn_blocking(cgroup::expect_migration));
        // Lock `files` before `making`, as everywhere.
        let _files = self.files.lock(&config.id).await;
        let _creation = self.creation.read().await;
        let making = self.making.read().await;
        let known = self.table().containers.contains_key(&config.id);
        let created = if known { self.renew(config).await } else { self.make(config).await };
        drop(making);
        if created.is_err() {
            self.remove_unused_groups();
        }
        created
    }

    async fn hold_creation(&self) -> Option<OwnedRwLockWriteGuard<()>> {
        tokio::time::timeout(CREATION_LIMIT, self.creation.clone().write_owned()).await.ok()
    }

    async fn start(&self, id: &ContainerId) -> Result<i32> {
        let (record, state) = self.record(id)?;
        let ContainerState::Created { pid } = state else {
            return Err(RuntimeError::WrongState {
                id: id.short().to_owned(),
                state: state.as_str(),
                wanted: "created",
            });
        };
        let mut watch = self.watch(id)?;
        self.attach_waiting(id).await;
        self.ask(id, Request::Start, Vec::new()).await?;
        self.emit("start", &record);
        // Callers expect `list` to show it as running once `start` has returned.
        let _ = watch.wait_for(|state| !matches!(state, ContainerState::Created { .. })).await;
        self.attach_waiting(id).await;
        Ok(pid)
    }

    async fn signal(&self, id: &ContainerId, signal: i32) -> Result<()> {
        let (record, _) = self.record(id)?;
        self.ask(id, Request::Signal { signal }, Vec::new()).await?;
        self.events.publish(container_event("kill", &record).with("signal", signal));
        self.wake_for(&record, signal).await;
        Ok(())
    }

    fn watch(&self, id: &ContainerId) -> Result<watch::Receiver<ContainerState>> {
        let table = self.table();
        let entry = table.containers.get(id).ok_or_else(|| RuntimeError::NoSuchContainer(id.to_string()))?;
        Ok(entry.state.subscribe())
    }

    async fn delete(&self, id: &ContainerId, force: bool) -> Result<()> {
        self.discard_files(id).await;
        self.end(id, force).await?;
        self.discard(id, BTreeSet::new()).await
    }

    async fn delete_with_volumes(&self, id: &ContainerId) -> Result<()> {
        self.discard_files(id).await;
        match self.end(id, true).await {
            Ok(()) | Err(RuntimeError::NoSuchContainer(_)) => {}
            Err(error) => return Err(error),
        }
        self.discard(id, self.anonymous_volumes(id)).await
    }

    fn claim_volumes(&self, id: &ContainerId, volumes: BTreeSet<String>) {
        let mut table = self.table();
        if volumes.is_empty() {
            table.claims.remove(id);
        } else {
            table.claims.insert(id.clone(), volumes);
        }
    }

    fn list(&self) -> Vec<Container> {
        let table = self.table();
        let entries = table.containers.values();
        entries
            .map(|entry| {
                let state = entry.state.borrow().clone();
                let paused = entry.paused && state.pid().is_some();
                Container { record: (*entry.record).clone(), state, paused }
            })
            .collect()
    }

    async fn exec(&self, id: &ContainerId, config: ExecConfig) -> Result<ExecSession> {
        let (_, state) = self.record(id)?;
        let ContainerState::Running { pid, .. } = state else {
            return Err(RuntimeError::WrongState {
                id: id.short().to_owned(),
                state: state.as_str(),
                wanted: "running",
            });
        };
        if self.has_paused(id) {
            return Err(RuntimeError::Conflict(format!(
                "Container {id} is paused, unpause the container before exec"
            )));
        }
        drop(spawn_blocking(cgroup::expect_migration));
        let target = exec::Target {
            bundle: self.config.dir(id.as_str()).join("bundle"),
            run_dir: self.config.run_dir(id.as_str()),
            cgroup: self.config.cgroup(id.as_str()),
            pid,
        };
        exec::exec(&self.shim, target, config).await
    }

    async fn logs(
        &self,
        id: &ContainerId,
        options: LogOptions,
    ) -> Result<BoxStream<'static, Result<LogLine>>> {
        let (record, _) = self.record(id)?;
        let dir = self.config.dir(id.as_str());
        let (lines, receiver) = mpsc::channel(256);
        spawn_blocking(move || logs::read(&dir, logs::Position::default(), &options, &lines));
        let details: Arc<str> = record.logging.details.as_str().into();
        let told = move |line: Result<LogLine>| line.map(|line| LogLine { details: details.clone(), ..line });
        Ok(ReceiverStream::new(receiver).map(told).boxed())
    }

    async fn edit_resolution(&self, id: &ContainerId, edits: Vec<HostsEdit>, resolver: bool) -> Result<()> {
        self.edit_files(id, edits, resolver).await
    }

    async fn rename(&self, id: &ContainerId, name: &str) -> Result<()> {
        self.rename_container(id, name).await
    }

    async fn limit(&self, id: &ContainerId, limits: Resources, shares: &Shares) -> Result<()> {
        self.limit_container(id, limits, shares.clone()).await
    }

    fn is_paused(&self, id: &ContainerId) -> bool {
        self.has_paused(id)
    }

    fn note_health(&self, id: &ContainerId, report: HealthReport) {
        let news = {
            let mut table = self.table();
            let Some(entry) = table.containers.get_mut(id) else { return };
            let health = report.health;
            let before = entry.health.replace(report).map(|before| before.health);
            (before.is_some_and(|before| before != health)).then(|| (Arc::clone(&entry.record), health))
        };
        if let Some((record, health)) = news {
            self.emit(&format!("health_status: {}", health.as_str()), &record);
        }
    }

    fn note_stopped(&self, id: &ContainerId) {
        self.container_event(id, "stop", &[]);
    }

    fn note_interrupted(&self, id: &ContainerId) -> Result<()> {
        let (_, ContainerState::Exited(end)) = self.record(id)? else { return Ok(()) };
        let end = ExitStatus { error: "its machine was shut down".to_owned(), ..end };
        let (path, text) =
            (self.config.dir(id.as_str()).join(EXIT_FILE), serde_json::to_vec(&end).unwrap_or_default());
        blocking(|| durable::save_reserved(&path, &text, durable::PUBLIC))
            .map_err(RuntimeError::io("write", &path))
    }

    fn arrivals(&self) -> watch::Receiver<u64> {
        self.arrivals.subscribe()
    }

    async fn park(&self, id: &ContainerId, name: &str, fds: Vec<OwnedFd>) -> Result<()> {
        if fds.len() > shim_wire::MAX_PARKED {
            return Err(RuntimeError::Invalid(format!(
                "more than {} descriptors to park",
                shim_wire::MAX_PARKED
            )));
        }
        self.ask(id, Request::Park { name: name.to_owned() }, fds).await.map(drop)
    }

    async fn unpark(&self, id: &ContainerId, name: &str) -> Result<Vec<OwnedFd>> {
        let (reply, fds) = self.ask(id, Request::Unpark { name: name.to_owned() }, Vec::new()).await?;
        match reply {
            Reply::Parked { count } if count == fds.len() => Ok(fds),
            other => {
                let message = format!("{} descriptors came along with {other:?}", fds.len());
                Err(RuntimeError::Shim { id: id.short().to_owned(), message })
            }
        }
    }
}
