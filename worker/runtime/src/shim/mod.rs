//! The container runtime: one `rn-shim` process per container.
//!
//! ```text
//! <data root>/containers/<id>/   record.json, bundle/config.json, shim.json, exit.json, the log, hosts, hostname, resolv.conf,
//!                                lower/, and links to its own layer
//! <data root>/overlay2/<id>/     that layer
//! <data root>/volumes/<name>/_data
//! <exec root>/containers/<id>/   the shim's socket and the runtime's state; removed when the container has ended
//! ```
//! `record.json` is written last and deleted first. So a directory without it was not completed, or is being deleted.

use std::{
    fs,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use concurrency::blocking;
use futures::{
    future::join_all,
    stream::{BoxStream, StreamExt},
};
use image::{Credentials, Image, ImagePin, Progress};
use parking_lot::Mutex;
use proto::model::{ContainerId, HealthReport, LogDriver, Resources, Shares};
use shim_wire::{EXIT_FILE, ExitStatus, Reply, Request, STARTED_FILE, STATE_DIR};
use tokio::{
    sync::{OwnedRwLockWriteGuard, RwLock, mpsc, oneshot, watch},
    task::spawn_blocking,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

use self::binary::ShimBinary;
use crate::{
    Claim, Container, ContainerDetail, ContainerRecord, ContainerState, Events, Explanation, Files,
    Freshness, HostsEdit, Images, LogLine, LogOptions, NewContainer, Result, Runtime, RuntimeError,
    ShimConfig, Volumes,
    cgroup::{self, Group, oom::OomWatch, support::discard_unsupported},
    forward::{Forwarding, backlog},
    logs::{self, LogFiles},
    overlay,
    prepare::{self, RECORD_FILE},
    resolution,
    table::{Entry, Table},
    waits::Waits,
};

mod attach;
mod binary;
mod client;
mod creation;
mod exec;
mod explain;
mod format_1;
mod groups;
mod resolvers;

pub use attach::{AttachOptions, Attached, AttachedInput, AttachedOutput, Output};
pub use exec::{ExecConfig, ExecIo, ExecSession};
pub use resolvers::FollowedResolvers;

/// How long the daemon's start waits for the shims. Until a later answer, a container's files tell its state.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(1);
/// A killed container is gone within milliseconds, unless the kernel is stuck.
const KILL_LIMIT: Duration = Duration::from_secs(10);
/// How long [`Runtime::hold_creation`] waits. Filling a new volume may take much longer.
const CREATION_LIMIT: Duration = Duration::from_secs(10);

/// Runs containers through shims. Dropping it does not affect the containers.
#[derive(Debug)]
pub struct ShimRuntime {
    /// What containers are made from.
    pub images: Images,
    /// What outlives them.
    pub volumes: Arc<Volumes>,
    /// What is in them.
    pub files: Files,
    config: Arc<ShimConfig>,
    shim: ShimBinary,
    events: Arc<Events>,
    table: Arc<Table>,
    /// Number of containers created so far.
    arrivals: watch::Sender<u64>,
    waiting: attach::Waiting,
    /// Locked for reading while a container is created, and for writing by [`Runtime::hold_creation`].
    creation: Arc<RwLock<()>>,
    forwarding: Forwarding,
    waits: Waits,
    /// Locked for microseconds, while a container's `/etc/hosts` or `/etc/resolv.conf` is changed.
    editing: Arc<Mutex<()>>,
}

impl ShimRuntime {
    /// Opens the stores and takes over existing containers: follows running ones, marks those without a shim as ended, and
    /// removes unfinished ones.
    pub async fn open(config: ShimConfig) -> Result<Self> {
        let runtime = spawn_blocking(move || Self::new(Arc::new(config))).await??;
        runtime.adopt().await?;
        runtime.images.sweep().await;
        Ok(runtime)
    }

    fn new(config: Arc<ShimConfig>) -> Result<Self> {
        // They have the set-uid programs and the devices of any image. Containers see them through mounts.
        for dir in
            [config.data_root.join("containers"), config.volumes(), config.exec_root.join("containers")]
        {
            durable::create_private_dir(&dir).map_err(RuntimeError::io("create", &dir))?;
        }
        overlay::open(&config.data_root)
            .map_err(RuntimeError::io("open the layers in", &config.data_root))?;
        let (table, events) = (Arc::<Table>::default(), Arc::<Events>::default());
        let waits = Waits::default();
        let plugins = plugin::Plugins::new(plugin::Directories::of(&config.data_root, &config.exec_root));
        let images = Images::open(&config, table.clone(), events.clone())?;
        let volumes = Arc::new(Volumes::open(&config, table.clone(), events.clone())?);
        Ok(Self {
            files: Files::new(config.clone(), images.store.clone(), volumes.clone(), table.clone()),
            volumes,
            shim: ShimBinary::open(&config.shim)?,
            images,
            config,
            events,
            table,
            arrivals: watch::Sender::default(),
            waiting: attach::Waiting::default(),
            creation: Arc::default(),
            forwarding: Forwarding::new(waits.clone(), plugins),
            waits,
            editing: Arc::default(),
        })
    }

    /// Reads all containers from disk: follows running ones, removes unfinished ones, and sets damaged ones aside.
    async fn adopt(&self) -> Result<()> {
        let containers = self.config.data_root.join("containers");
        let mut records = Vec::new();
        for entry in fs::read_dir(&containers).map_err(RuntimeError::io("read", &containers))? {
            let dir = entry.map_err(RuntimeError::io("read", &containers))?.path();
            if dir.extension().is_some_and(|ext| ext == "damaged") {
                continue;
            }
            let record = durable::load_as(&dir.join(RECORD_FILE), |text| format_1::record(text, &dir));
            // A power failure may damage the record of a container with `--rm`, which is to be removed anyway.
            let record = record
                .or_else(|error| durable::is_volatile(&dir.join(RECORD_FILE)).then_some(None).ok_or(error));
            let record: ContainerRecord = match record {
                Ok(Some(record)) => record,
                Ok(None) if let Some(record) = backlog::record(&dir) => {
                    self.forwarding.resume(dir, record).await;
                    continue;
                }
                Ok(None) if let Some((id, image)) = prepare::prepared(&dir) => {
                    self.table.lock().prepared.insert(id, image);
                    continue;
                }
                Ok(None) => {
                    tracing::info!(dir = %dir.display(), "removing a container that was never finished or half deleted");
                    self.shim.reap(&dir).await;
                    let _ = (overlay::remove(&dir), fs::remove_dir_all(&dir));
                    continue;
                }
                // The container's files belong to its user: do not delete them just because our record is damaged.
                Err(error) => {
                    self.shim.reap(&dir).await;
                    let to = durable::set_aside(&dir).map_err(RuntimeError::io("set aside", &dir))?;
                    tracing::error!(
                        "{error}; the container was stopped and its files were moved to {}: copy what you \
                         need, then remove them",
                        to.display()
                    );
                    continue;
                }
            };
            // For cAdvisor, if an earlier release has created the container.
            let _ = overlay::create(&dir);
            records.push(record);
        }
        // All at once, so that shims that do not answer hold up nobody else.
        let run_dirs = records.iter().map(|record| self.config.run_dir(record.id.as_str()));
        let answers = join_all(run_dirs.map(|dir| client::Watch::open_within(dir, ADOPT_TIMEOUT))).await;
        for (record, answer) in records.into_iter().zip(answers) {
            let mut entry = self.follow(record, answer).await;
            let cgroup = self.config.cgroup(entry.record.id.as_str());
            entry.paused = entry.state.borrow().pid().is_some() && Group::of(&cgroup).is_frozen();
            self.table.insert(entry);
        }
        // Their containers have ended, or were never finished, while no daemon ran.
        for holder in self.volumes.leases.holders(None) {
            if !self.table.record(&holder).is_ok_and(|(_, state)| state.pid().is_some()) {
                drop(self.volumes.leases.release(&holder));
            }
        }
        Ok(())
    }

    /// Follows a container's state and forwards its log from now on.
    async fn follow(
        &self,
        record: ContainerRecord,
        (first, mut watcher): (client::FirstAnswer, client::Watch),
    ) -> Entry {
        let record = Arc::new(record);
        let dir = self.config.dir(record.id.as_str());
        let first = match first {
            Ok(Some(status)) => ContainerState::from(status),
            Ok(None) => self.shim.ended(&dir).await,
            // The container itself may be fine, so it is left alone.
            Err(_) => {
                tracing::warn!(container = %record.id, "its shim does not answer yet");
                state_on_disk(&dir, &self.config.run_dir(record.id.as_str()), record.id.as_str())
            }
        };
        self.forwarding.start(dir.clone(), &record);
        let alive = first.pid().is_some();
        let (state, _) = watch::channel(first);
        let out_of_memory = Arc::<AtomicBool>::default();
        if alive {
            let (sender, shim) = (state.clone(), self.shim.clone());
            let (events, record) = (self.events.clone(), record.clone());
            let volumes = Arc::clone(&self.volumes);
            let cgroup = self.config.cgroup(record.id.as_str());
            let out_of_memory = Arc::clone(&out_of_memory);
            tokio::spawn(async move {
                let oom = spawn_blocking(move || Group::of(&cgroup).watch_oom()).await.ok().flatten();
                let oom =
                    oom.map(|oom| report_oom(oom, record.clone(), events.clone(), out_of_memory.clone()));
                let _oom = oom.map(|reporting| AbortOnDropHandle::new(tokio::spawn(reporting)));
                loop {
                    let next = match watcher.next().await {
                        Some(status) => ContainerState::from(status),
                        None => shim.ended(&dir).await,
                    };
                    let over = matches!(next, ContainerState::Exited(_));
                    if let ContainerState::Exited(end) = &next {
                        if end.oom && !out_of_memory.swap(true, Ordering::Relaxed) {
                            events.publish(record.event("oom"));
                        }
                        volumes.leases.release(&record.id).await;
                        volumes.announce("unmount", &record);
                        let seconds = end.finished_at.saturating_sub(end.started_at) / 1000;
                        let die = record.event("die").with("exitCode", end.code);
                        events
                            .publish(die.with("execDuration", if end.started_at == 0 { 0 } else { seconds }));
                    }
                    sender.send_replace(next);
                    if over {
                        break;
                    }
                }
            });
        }
        Entry { record, state, health: None, paused: false, out_of_memory }
    }

    /// Whether the kernel has killed one of a running container's processes for its memory limit.
    pub fn was_out_of_memory(&self, id: &ContainerId) -> bool {
        self.table.lock().containers.get(id).is_some_and(|entry| entry.out_of_memory.load(Ordering::Relaxed))
    }

    /// Finds a container by name, id, or unique prefix of an id.
    pub fn find(&self, key: &str) -> Result<ContainerId> {
        self.table.find(key)
    }

    /// A container with the paths of its files.
    pub fn inspect(&self, id: &ContainerId) -> Result<ContainerDetail> {
        let container = self.table.with(id, |entry| entry.container())?;
        let log_file = container.record.logging.form.file_name(id.as_str());
        Ok(ContainerDetail {
            container,
            log_path: self.config.dir(id.as_str()).join(log_file),
            rootfs_path: self.written_dir(id),
        })
    }

    /// The directory with the container's writable layer.
    pub fn written_dir(&self, id: &ContainerId) -> PathBuf {
        overlay::upper(&self.config.dir(id.as_str()))
    }

    /// The log driver of containers that name none.
    pub fn default_log_driver(&self) -> LogDriver {
        self.config.log_driver.lock().clone()
    }

    pub fn set_default_log_driver(&self, driver: LogDriver) {
        *self.config.log_driver.lock() = driver;
    }

    pub fn has_log_plugin(&self, driver: &str) -> bool {
        self.forwarding.has_plugin(driver)
    }

    /// Whether any container runs or is about to.
    pub fn is_busy(&self) -> bool {
        self.table.lock().containers.values().any(|entry| entry.state.borrow().pid().is_some())
    }

    /// What containers have long been waiting for, a line each.
    pub fn long_waits(&self) -> Vec<String> {
        self.waits.long()
    }

    /// Events of containers and images, and of whatever else the daemon publishes there.
    pub fn events(&self) -> &Arc<Events> {
        &self.events
    }

    /// The health of a container; `None` if it has no health check.
    pub fn health(&self, id: &ContainerId) -> Option<HealthReport> {
        self.table.lock().containers.get(id).and_then(|entry| entry.health.clone())
    }

    /// Attaches to a container: at once if it runs, otherwise right before its program starts, so that no output is missed.
    /// The container need not exist yet. Dropping the receiver cancels the request.
    pub async fn attach(
        &self,
        id: &ContainerId,
        options: AttachOptions,
    ) -> oneshot::Receiver<Result<Attached>> {
        let attached = self.waiting.add(id, options);
        // `start` also checks for waiting clients after the start, so one of the two always sees the other.
        if let Ok((_, ContainerState::Running { .. })) = self.table.record(id) {
            self.attach_waiting(id).await;
        }
        attached
    }

    /// Sets the size of a running container's terminal.
    pub async fn resize(&self, id: &ContainerId, rows: u16, cols: u16) -> Result<()> {
        let (_, ContainerState::Running { .. }) = self.table.record(id)? else {
            return Err(RuntimeError::Conflict(format!("container {id} is not running")));
        };
        let options = AttachOptions { stdin: false, size: Some((rows, cols)) };
        let opened = attach::open(&self.config.run_dir(id.as_str()), options).await;
        opened.map(drop).map_err(|error| RuntimeError::shim(id, format!("resize: {error}")))
    }

    /// Attaches all clients that wait for this container.
    async fn attach_waiting(&self, id: &ContainerId) {
        for (options, answer) in self.waiting.take(id) {
            if answer.is_closed() {
                continue;
            }
            let attached = async {
                // Subscribe now, to this run: later the container may be gone or run again.
                let state = self.watch(id)?;
                let opened = attach::open(&self.config.run_dir(id.as_str()), options).await;
                let (output, input) =
                    opened.map_err(|error| RuntimeError::shim(id, format!("attach: {error}")))?;
                Ok(Attached { output, input, state })
            };
            let _ = answer.send(attached.await);
        }
    }

    /// Publishes an event about a container, with further details.
    pub fn container_event(&self, id: &ContainerId, action: &str, more: &[(&str, &str)]) {
        let Ok((record, _)) = self.table.record(id) else { return };
        let event = record.event(action);
        self.events.publish(more.iter().fold(event, |event, (name, value)| event.with(name, value)));
    }

    fn emit(&self, action: &str, record: &ContainerRecord) {
        self.events.publish(record.event(action));
    }

    /// Makes sure that a container has ended: kills it if `force` is set.
    async fn end(&self, id: &ContainerId, force: bool) -> Result<()> {
        let (_, state) = self.table.record(id)?;
        if state.pid().is_some() {
            if !force {
                return Err(RuntimeError::wrong_state(id, &state, "exited"));
            }
            let killed = self.signal(id, libc::SIGKILL).await;
            if killed.is_err() || tokio::time::timeout(KILL_LIMIT, self.wait(id)).await.is_err() {
                self.shim.reap(&self.config.dir(id.as_str())).await;
            }
        }
        Ok(())
    }

    /// Waits until the shim of an ended container has cleaned up. If it was killed after it had written the exit status, that is
    /// done in its place.
    async fn await_clean_up(&self, id: &ContainerId) -> Result<()> {
        let run_dir = self.config.run_dir(id.as_str());
        let is_clean = !run_dir.exists() || spawn_blocking(move || prepare::await_shim(&run_dir)).await?;
        if !is_clean {
            self.shim.reap(&self.config.dir(id.as_str())).await;
        }
        Ok(())
    }

    /// Removes what is left of a container that has ended, except its volumes and the lines that its log server has yet to get.
    async fn discard(&self, id: &ContainerId) -> Result<()> {
        self.await_clean_up(id).await?;
        if !self.forwarding.finish(id).await {
            let (config, name) = (Arc::clone(&self.config), id.to_string());
            spawn_blocking(move || prepare::discard(&config, &name)).await?;
        }
        let entry = self.table.lock().containers.remove(id);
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
        let (_, state) = self.table.record(id)?;
        if let ContainerState::Exited(_) = state {
            return Err(RuntimeError::wrong_state(id, &state, "running"));
        }
        let run_dir = self.config.run_dir(id.as_str());
        let asked = spawn_blocking(move || client::ask(&run_dir, &request, &fds)).await?;
        match asked {
            Ok((Reply::Error { message }, _)) => Err(RuntimeError::shim(id, message)),
            Ok(answer) => Ok(answer),
            Err(error) => Err(RuntimeError::shim(id, error)),
        }
    }
}

async fn report_oom(
    mut oom: OomWatch,
    record: Arc<ContainerRecord>,
    events: Arc<Events>,
    seen: Arc<AtomicBool>,
) {
    while oom.next().await.is_ok() {
        seen.store(true, Ordering::Relaxed);
        events.publish(record.event("oom"));
    }
}

#[async_trait]
impl Runtime for ShimRuntime {
    async fn resolve_image(&self, reference: &str) -> Result<Image> {
        Ok(self.images.store.resolve(reference)?)
    }

    async fn ensure_image(
        &self,
        reference: &str,
        credentials: Option<Credentials>,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<(Image, Option<ImagePin>)> {
        let (image, pin) = self.images.ensure(reference, credentials, progress).await?;
        Ok((image, Some(pin)))
    }

    async fn refresh_image(
        &self,
        reference: &str,
        credentials: Option<Credentials>,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Freshness {
        self.images.refresh(reference, credentials.as_ref(), progress).await
    }

    async fn create(&self, config: NewContainer) -> Result<Container> {
        // Runs in the background.
        drop(spawn_blocking(cgroup::expect_migration));
        // Lock `files` before `removal`, as everywhere.
        let _files = self.files.locks.lock(&config.id).await;
        let _creation = self.creation.read().await;
        let created = match self.table.record(&config.id) {
            Ok((old, ContainerState::Exited(_))) => self.recreate(config, &old).await,
            Ok((_, state)) => Err(RuntimeError::wrong_state(&config.id, &state, "exited")),
            Err(_) => self.create_new(config).await,
        };
        if created.is_err() {
            self.remove_unused_groups();
        }
        created
    }

    async fn hold_creation(&self) -> Option<OwnedRwLockWriteGuard<()>> {
        tokio::time::timeout(CREATION_LIMIT, self.creation.clone().write_owned()).await.ok()
    }

    async fn start(&self, id: &ContainerId) -> Result<i32> {
        let (record, state) = self.table.record(id)?;
        let ContainerState::Created { pid } = state else {
            return Err(RuntimeError::wrong_state(id, &state, "created"));
        };
        let mut watch = self.watch(id)?;
        self.attach_waiting(id).await;
        self.volumes.announce("mount", &record);
        self.ask(id, Request::Start, Vec::new()).await?;
        self.emit("start", &record);
        // Callers expect `list` to show it as running once `start` has returned.
        let _ = watch.wait_for(|state| !matches!(state, ContainerState::Created { .. })).await;
        self.attach_waiting(id).await;
        Ok(pid)
    }

    async fn signal(&self, id: &ContainerId, signal: i32) -> Result<()> {
        let (record, _) = self.table.record(id)?;
        self.ask(id, Request::Signal { signal }, Vec::new()).await?;
        self.events.publish(record.event("kill").with("signal", signal));
        if signal == libc::SIGKILL
            && let Ok(mut state) = self.watch(id)
        {
            let wait = self.waits.begin(format!("container {} was killed, and has not ended", record.name));
            tokio::spawn(async move {
                let _ = state.wait_for(|state| state.pid().is_none()).await;
                drop(wait);
            });
        }
        // A paused process cannot react to a signal that should end it.
        if (signal == libc::SIGKILL || signal == record.stop_signal)
            && self.is_paused(id)
            && let Err(error) = self.set_paused(&record, false).await
        {
            tracing::warn!(container = %id, %error, "cannot resume the container; it stays paused");
        }
        Ok(())
    }

    fn watch(&self, id: &ContainerId) -> Result<watch::Receiver<ContainerState>> {
        self.table.with(id, |entry| entry.state.subscribe())
    }

    async fn delete(&self, id: &ContainerId, force: bool) -> Result<()> {
        self.files.discard(id).await;
        self.end(id, force).await?;
        self.discard(id).await
    }

    async fn delete_with_volumes(&self, id: &ContainerId) -> Result<()> {
        self.files.discard(id).await;
        match self.end(id, true).await {
            Ok(()) | Err(RuntimeError::NoSuchContainer(_)) => {}
            Err(error) => return Err(error),
        }
        let mounts = self.table.record(id).map(|(record, _)| record.mounts.clone()).unwrap_or_default();
        self.volumes.remove_anonymous(id, &mounts).await;
        self.discard(id).await
    }

    fn claim(&self, id: &ContainerId, claim: Option<Claim>) {
        let mut table = self.table.lock();
        match claim {
            Some(claim) => table.claims.insert(id.clone(), claim),
            None => table.claims.remove(id),
        };
    }

    fn image_of(&self, id: &ContainerId) -> Option<String> {
        self.images.store.id_of(&self.table.image_of(id)?)
    }

    fn list(&self) -> Vec<Container> {
        self.table.lock().containers.values().map(Entry::container).collect()
    }

    async fn exec(&self, id: &ContainerId, config: ExecConfig) -> Result<ExecSession> {
        let (_, state) = self.table.record(id)?;
        let ContainerState::Running { pid, .. } = state else {
            return Err(RuntimeError::wrong_state(id, &state, "running"));
        };
        if self.is_paused(id) {
            return Err(RuntimeError::Conflict(format!(
                "Container {id} is paused, unpause the container before exec"
            )));
        }
        drop(spawn_blocking(cgroup::expect_migration));
        let target = exec::Target {
            dir: self.config.dir(id.as_str()),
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
        let (record, _) = self.table.record(id)?;
        let log = LogFiles::new(self.config.dir(id.as_str()), id.as_str(), record.logging.form);
        let (lines, receiver) = mpsc::channel(256);
        spawn_blocking(move || logs::read(&log, logs::Position::default(), &options, &lines));
        let details: Arc<str> = record.logging.details.as_str().into();
        let with_details =
            move |line: Result<LogLine>| line.map(|line| LogLine { details: details.clone(), ..line });
        Ok(ReceiverStream::new(receiver).map(with_details).boxed())
    }

    async fn explain(&self, id: &ContainerId) -> Option<Explanation> {
        self.explain_output(id).await
    }

    async fn edit_resolution(&self, id: &ContainerId, edits: Vec<HostsEdit>, resolver: bool) -> Result<()> {
        let (record, _) = self.table.record(id)?;
        // It has the files of the container or the machine whose network it shares.
        if record.shares_with.is_some() || record.netns.is_none() {
            return Ok(());
        }
        let (dir, editing) = (self.config.dir(id.as_str()), self.editing.clone());
        let own_names = resolution::hosts::own_names(&record.hostname, &record.domainname);
        let edit = move || {
            let _one_at_a_time = editing.lock();
            resolution::edit(&dir, &own_names, &edits, resolver)
        };
        spawn_blocking(edit).await?
    }

    async fn rename(&self, id: &ContainerId, name: &str) -> Result<()> {
        let (old, _) = self.table.record(id)?;
        let record = ContainerRecord { name: name.to_owned(), ..(*old).clone() };
        prepare::save_record(&self.config.dir(id.as_str()), &record, false)?;
        if let Some(entry) = self.table.lock().containers.get_mut(id) {
            entry.record = Arc::new(record);
        }
        Ok(())
    }

    async fn limit(&self, id: &ContainerId, mut limits: Resources, shares: &Shares) -> Result<()> {
        let ((record, state), mut shares) = (self.table.record(id)?, shares.clone());
        discard_unsupported(&mut limits, &mut shares);
        if state.pid().is_none() {
            // The limits apply from its next start.
            return Ok(());
        }
        self.with_group("update", &record, move |group| group.limit(&limits, &shares)).await
    }

    fn is_paused(&self, id: &ContainerId) -> bool {
        self.table.with(id, |entry| entry.is_paused()).unwrap_or(false)
    }

    fn note_health(&self, id: &ContainerId, report: HealthReport) {
        let health = report.health;
        let before = self.table.with(id, |entry| (entry.health.replace(report), Arc::clone(&entry.record)));
        if let Ok((Some(before), record)) = before
            && before.health != health
        {
            self.emit(&format!("health_status: {}", health.as_str()), &record);
        }
    }

    fn note_stopped(&self, id: &ContainerId) {
        self.container_event(id, "stop", &[]);
    }

    fn note_interrupted(&self, id: &ContainerId) -> Result<()> {
        let (_, ContainerState::Exited(end)) = self.table.record(id)? else { return Ok(()) };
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
                Err(RuntimeError::shim(id, message))
            }
        }
    }
}

/// The state of a container according to its files, until its shim answers.
fn state_on_disk(dir: &Path, run_dir: &Path, id: &str) -> ContainerState {
    let state = fs::read(run_dir.join(STATE_DIR).join(id).join("state.json")).unwrap_or_default();
    let state: serde_json::Value = serde_json::from_slice(&state).unwrap_or_default();
    let pid = state.get("pid").and_then(serde_json::Value::as_i64);
    let pid = pid.and_then(|pid| i32::try_from(pid).ok()).unwrap_or_default();
    match fs::read_to_string(dir.join(STARTED_FILE)) {
        Ok(text) => ContainerState::Running { pid, started_at: text.trim().parse().unwrap_or_default() },
        Err(_) => ContainerState::Created { pid },
    }
}
