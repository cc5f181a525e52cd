//! The containers of this machine: those started by hand, and those of tasks, which users can end but not
//! change.
//!
//! * [`Containers`]: the operations. `creation`: completes a new definition. `view`: what users see of a
//!   container.
//! * `store`: definitions on disk. `controller`: the life of one container. `run`: a single start of it.
//! * `of_task`: the operations on a task's container.
//! * `attach`: the swarm's networks. `shared_network`: that of another container. `links`: `--link`.
//! * A running container is supervised by the same actor as a task. Its addresses on overlays are held by a
//!   task in the managers' state, which is deleted once this node reports it as ended.
//! * [`cni`]: containers of other runtimes, for which we only provide networks.
//! * Joining and leaving a swarm ([`Containers::enter`], [`Containers::suspend`], [`Containers::unplug`])
//!   does not stop containers.

mod attach;
pub mod cni;
mod controller;
mod creation;
mod links;
mod names;
mod of_task;
mod own_network;
mod run;
mod shared_network;
mod store;
mod view;

use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures::{FutureExt, Stream, future::BoxFuture, stream};
use gossip::Gossip;
use network::assigned::Assigned;
use proto::{
    error::{ApiError, Reason},
    model::{
        ContainerId, ContainerPaths, ContainerUsage, ContainerView, CreateOptions, Definition,
        DefinitionUpdate, EndpointSettings, NetworkId, PortConfig, Resources, RunState, Shares, Task, TaskId,
        TaskStatus, Workload,
    },
    rules::definition::check_name,
};
use runtime::{Container, ContainerState, Runtime, RuntimeError, ShimRuntime};
use tokio::{
    sync::{Mutex as AsyncMutex, OwnedMutexGuard, mpsc, oneshot, watch},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

pub use own_network::NoNetwork;
pub(crate) use shared_network::guest;

use crate::{
    dataplane::DataPlane,
    defaults::CurrentDefaults,
    disk_usage::size_of_dir,
    locked,
    managers::{Attachments, Reports},
    networks::LocalNetworks,
    tasks::NodeName,
};
use attach::{attachment_request, change_attachment, undo_change};
use cni::CniContainers;
use controller::{Answer, ContainerCommand, ContainerController};
use of_task::TaskContainer;
use store::Definitions;
use view::Viewer;

/// The condition to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// It does not run, even if it is about to be restarted. True at once if it was never started.
    NotRunning,
    /// It ends after this call.
    NextExit,
    /// It is removed.
    Removed,
}

/// A change of a running container's networks that the managers have accepted.
struct Rejoin {
    /// The container's state when they were asked.
    before: Arc<ContainerStatus>,
    /// The new definition.
    after: Definition,
    /// The task with its addresses on the swarm's networks; none if it is on none of them any more.
    task: Option<Arc<Task>>,
    swarm: Arc<SwarmServices>,
}

/// What a swarm provides for containers.
#[derive(Clone)]
pub struct SwarmServices {
    /// This node's name.
    pub node: NodeName,
    /// Publishes endpoints.
    pub gossip: Gossip,
    /// Reports statuses to the managers.
    pub reports: Reports,
    /// This node's assignments.
    pub assigned: watch::Receiver<Arc<Assigned>>,
    /// Attaches containers to the swarm's networks.
    pub attachments: Attachments,
}

/// Whether containers can use the swarm's networks now.
#[derive(Clone, Default)]
enum SwarmAccess {
    /// No membership is active.
    #[default]
    Detached,
    /// The node has left the swarm, which ends all attachments to its networks.
    Left,
    /// The node is in a swarm.
    Member(Arc<SwarmServices>),
}

/// How to stop a container; unset fields use the container's own settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StopOptions {
    /// The stop signal.
    pub signal: Option<i32>,
    /// Time until SIGKILL.
    pub grace: Option<Duration>,
}

/// A new container.
#[derive(Debug)]
pub struct Created {
    /// Its id.
    pub id: ContainerId,
    /// About options that have no effect.
    pub warnings: Vec<String>,
}

/// What a container uses; nothing while it does not run.
#[derive(Debug, Default)]
pub struct UsageSample {
    /// The container's name, which may change between samples.
    pub name: String,
    /// The counters now.
    pub now: Option<ContainerUsage>,
    /// Those of the previous sample.
    pub before: Option<ContainerUsage>,
}

/// What its controller says about a container started by hand.
#[derive(Debug, Clone, PartialEq)]
pub struct ContainerStatus {
    /// Its definition.
    pub definition: Definition,
    /// Its workload while it runs or starts.
    pub workload: Option<Arc<Workload>>,
    /// Status of its last or current start.
    pub status: Option<TaskStatus>,
    /// It runs, or is starting.
    pub active: bool,
    /// The program of this run has started.
    pub up: bool,
    /// It has ended, and will be or is being restarted automatically.
    pub restarting: bool,
    /// Its runs that have ended or failed since the daemon's start.
    pub exits: Exits,
    /// Nothing will happen until a user asks for it.
    pub idle: bool,
    /// Why its last change is not on disk yet.
    pub unsaved: Option<String>,
}

/// A count of a container's ends, by which a waiter notices one even if the next run has begun.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Exits {
    count: u64,
    last_code: i32,
}

impl Exits {
    fn add(&mut self, code: i32) {
        *self = Self { count: self.count + 1, last_code: code };
    }
}

impl ContainerStatus {
    /// Whether a container whose program does not run is between two automatic starts. `code` is that of its
    /// last run, of whose end the controller may not have heard yet.
    fn is_between_runs(&self, code: i32) -> bool {
        let Definition { restart, restarts, stopped, .. } = self.definition;
        if self.up { restart.after_exit(code, restarts, stopped) } else { self.restarting }
    }
}

/// The networks that containers can have.
pub struct ContainerNetworks {
    /// Creates sandboxes.
    pub sandboxes: Arc<DataPlane>,
    /// The machine's local networks.
    pub own: LocalNetworks,
    /// For containers without a network.
    pub none: NoNetwork,
    /// Containers of other runtimes.
    pub cni: CniContainers,
}

struct Handle {
    commands: mpsc::Sender<ContainerCommand>,
    /// Before a container with `--rm` is removed, all clones of this must have been dropped.
    seen: watch::Receiver<Arc<ContainerStatus>>,
    /// Held while its networks are being changed, since the request to the managers depends on the existing
    /// ones.
    changing: Arc<AsyncMutex<()>>,
    console_size: Option<(u16, u16)>,
}

struct Shared {
    runtime: Arc<ShimRuntime>,
    definitions: Definitions,
    defaults: CurrentDefaults,
    hostname: String,
    access: watch::Sender<SwarmAccess>,
    /// Creates sandboxes.
    network: Arc<DataPlane>,
    networks: LocalNetworks,
    no_network: NoNetwork,
    /// Containers of other runtimes.
    cni: CniContainers,
    /// Held by containers that are being adopted when a membership begins.
    settling: Mutex<Option<mpsc::Sender<()>>>,
    table: Mutex<BTreeMap<ContainerId, Handle>>,
    /// Locked while a name is checked and taken. Contains names that are about to be taken.
    naming: Mutex<BTreeMap<String, ContainerId>>,
    /// Cancelled when the machine goes down.
    closing: CancellationToken,
}

/// The operations on containers. Cheap to clone.
#[derive(Clone)]
pub struct Containers(Arc<Shared>);

impl Containers {
    /// Loads the stored definitions. Does not touch running containers.
    ///
    /// # Errors
    /// The directory cannot be created or read.
    pub fn open(
        data_root: &Path,
        runtime: Arc<ShimRuntime>,
        defaults: CurrentDefaults,
        hostname: String,
        networks: ContainerNetworks,
    ) -> io::Result<Self> {
        let ContainerNetworks { sandboxes: network, own: networks, none: no_network, cni } = networks;
        let definitions = Definitions::open(data_root.join("definitions"))?;
        let all = definitions.all()?;
        no_network.sweep(|name| all.iter().any(|d| d.id.as_str() == name && d.is_isolated()));
        let shared = Shared {
            runtime,
            definitions,
            defaults,
            hostname,
            access: watch::Sender::default(),
            network,
            networks,
            no_network,
            cni,
            settling: Mutex::default(),
            table: Mutex::default(),
            naming: Mutex::default(),
            closing: CancellationToken::new(),
        };
        let containers = Self(Arc::new(shared));
        // Containers that have ended in the meantime hold no addresses.
        let made = containers.0.runtime.list();
        let alive = |d: &&Definition| made.iter().any(|c| c.record.id == d.id && is_alive(&c.state));
        for definition in all.iter().filter(alive) {
            for (network, addrs) in definition.interfaces.iter().filter_map(|i| i.local.as_ref()) {
                containers.0.networks.holds(network, &definition.id, addrs);
            }
        }
        // Before any of them is removed, which its controller may do at once.
        for definition in &all {
            containers.0.runtime.claim_volumes(&definition.id, definition.volumes());
        }
        for definition in all {
            containers.spawn_controller(definition, true, None);
        }
        Ok(containers)
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<ContainerId, Handle>> {
        locked(&self.0.table)
    }

    /// Containers of other runtimes on our networks.
    pub fn cni(&self) -> &CniContainers {
        &self.0.cni
    }

    fn spawn_controller(&self, definition: Definition, found: bool, console_size: Option<(u16, u16)>) {
        let id = definition.id.clone();
        let (commands, inbox) = mpsc::channel(16);
        let (controller, seen) = ContainerController::new(self.clone(), definition, inbox);
        self.table().insert(id, Handle { commands, seen, changing: Arc::default(), console_size });
        tokio::spawn(controller.run(found));
    }

    /// Creates a container from an image that is present, without starting it.
    ///
    /// # Errors
    /// The definition is not valid, the image is missing, the name is taken, or the disk is full.
    pub fn create(&self, mut definition: Definition, options: CreateOptions) -> Result<Created, ApiError> {
        creation::complete(self, &mut definition, &options)?;
        let mut warnings = discarded_limits(definition.limits, definition.spec.machine.shares.clone());
        warnings.extend(creation::discarded_ports(&definition, &self.0.networks));
        let mut naming = locked(&self.0.naming);
        if definition.name.is_empty() {
            definition.name = names::free(|name| naming.contains_key(name) || self.holder(name).is_some());
        }
        if let Some(holder) = naming.get(&definition.name).cloned().or_else(|| self.holder(&definition.name))
        {
            return Err(name_taken(&definition.name, &holder));
        }
        let (id, name) = (definition.id.clone(), definition.name.clone());
        naming.insert(name.clone(), id.clone());
        drop(naming);
        let saved = self.0.definitions.save(&definition);
        if saved.is_ok() {
            self.0.runtime.claim_volumes(&id, definition.volumes());
            self.spawn_controller(definition, false, options.console_size);
        }
        locked(&self.0.naming).remove(&name);
        saved.map(|()| Created { id, warnings })
    }

    /// Like [`Containers::create`], and creates its volumes at once instead of at its first start.
    ///
    /// # Errors
    /// Also if a volume cannot be created; then the container is not, either.
    pub async fn create_with_volumes(
        &self,
        definition: Definition,
        options: CreateOptions,
    ) -> Result<Created, ApiError> {
        // First, so that it claims the volumes before anybody can prune them.
        let created = self.create(definition, options)?;
        let mut mounts = self.status(&created.id)?.definition.spec.mounts.clone();
        if let Err(error) = self.0.runtime.volumes.provide(&mut mounts).await {
            self.remove_with_volumes(&created.id, true).await?;
            return Err(error.into());
        }
        Ok(created)
    }

    /// The container with this name.
    fn holder(&self, name: &str) -> Option<ContainerId> {
        let defined = self
            .table()
            .iter()
            .find(|(_, h)| h.seen.borrow().definition.name == name)
            .map(|(id, _)| id.clone());
        defined.or_else(|| {
            self.0.runtime.list().into_iter().find(|c| c.record.name == name).map(|c| c.record.id)
        })
    }

    /// All containers, newest first.
    pub async fn list(&self, with_size: bool) -> Vec<ContainerView> {
        let mut all = Viewer::new(self).all();
        for container in all.iter_mut().filter(|_| with_size) {
            container.size = Some(self.size(container).await);
        }
        all
    }

    /// One container, without its size.
    pub fn inspect(&self, id: &ContainerId) -> Result<ContainerView, ApiError> {
        Viewer::new(self).one(self.status(id).ok().as_deref(), self.in_runtime(id)).ok_or_else(|| no_such(id))
    }

    /// Bytes of a container's own files, and of these together with its image.
    pub async fn size(&self, container: &ContainerView) -> (u64, u64) {
        let runtime = &self.0.runtime;
        let image = runtime.images.store.resolve(&container.image_id).map_or(0, |image| image.size);
        let written = size_of_dir(runtime.written_dir(&container.definition.id)).await;
        (written, written.saturating_add(image))
    }

    /// Where a container's files are.
    pub fn paths(&self, id: &ContainerId) -> ContainerPaths {
        let Ok(detail) = self.0.runtime.inspect(id) else { return ContainerPaths::default() };
        // A container that shares another's network also uses its files.
        let owner = detail.container.record.shares_with.as_ref().unwrap_or(id);
        let etc = detail.log_path.parent().map(|dir| dir.with_file_name(owner.as_str()));
        ContainerPaths { log: detail.log_path, upper: detail.rootfs_path, etc }
    }

    /// Samples a container's use of resources now and then each second, until it is removed.
    pub fn stats(&self, id: ContainerId) -> impl Stream<Item = UsageSample> + Send + use<> {
        stream::unfold((self.clone(), id, None, Instant::now()), |(this, id, before, at)| async move {
            sleep_until(at).await;
            let name = this.inspect(&id).ok()?.definition.name;
            let now = this.0.runtime.usage(&id).await.ok().flatten();
            let next = (this, id, now.clone(), Instant::now() + STATS_INTERVAL);
            Some((UsageSample { name, now, before }, next))
        })
    }

    /// Rows and columns that its terminal gets at its first start.
    pub fn console_size(&self, id: &ContainerId) -> Option<(u16, u16)> {
        self.table().get(id)?.console_size
    }

    /// None before its first start.
    fn in_runtime(&self, id: &ContainerId) -> Option<Container> {
        Some(self.0.runtime.inspect(id).ok()?.container)
    }

    /// The states of all containers started by hand.
    pub(crate) fn statuses(&self) -> Vec<Arc<ContainerStatus>> {
        self.table().values().map(|h| h.seen.borrow().clone()).collect()
    }

    /// Follows the state of a container.
    pub fn watch(&self, id: &ContainerId) -> Option<watch::Receiver<Arc<ContainerStatus>>> {
        self.table().get(id).map(|h| h.seen.clone())
    }

    /// Finds any container by its name, id or unique id prefix.
    pub fn resolve(&self, key: &str) -> Result<ContainerId, ApiError> {
        Ok(self.find(key).map_or_else(|| self.0.runtime.find(key), Ok)?)
    }

    /// Finds a container whose options users may change.
    ///
    /// # Errors
    /// There is none, or it belongs to a task.
    pub fn by_hand(&self, key: &str) -> Result<ContainerId, ApiError> {
        let id = self.resolve(key)?;
        self.of_task(&id).map_or(Ok(id), |task| Err(task.belongs_to_service()))
    }

    fn of_task(&self, id: &ContainerId) -> Option<TaskContainer> {
        TaskContainer::of(&self.0.runtime, id)
    }

    fn find(&self, key: &str) -> Option<ContainerId> {
        let table = self.table();
        let named = || table.iter().find(|(_, h)| h.seen.borrow().definition.name == key);
        if let Some((id, _)) = table.get_key_value(key).or_else(named) {
            return Some(id.clone());
        }
        let mut matching = table.keys().filter(|id| !key.is_empty() && id.as_str().starts_with(key));
        matching.next().filter(|_| matching.next().is_none()).cloned()
    }

    async fn send<T>(
        &self,
        id: &ContainerId,
        command: impl FnOnce(oneshot::Sender<T>) -> ContainerCommand,
    ) -> Result<T, ApiError> {
        let commands = self.table().get(id).map(|h| h.commands.clone()).ok_or_else(|| no_such(id))?;
        let (reply, answer) = oneshot::channel();
        commands.send(command(reply)).await.map_err(|_| no_such(id))?;
        answer.await.map_err(|_| no_such(id))
    }

    /// Starts a container and returns when it runs. False if it ran already.
    ///
    /// # Errors
    /// Why it does not run.
    pub async fn start(&self, id: &ContainerId) -> Result<bool, ApiError> {
        if self.0.runtime.is_running(id) && !self.0.runtime.is_paused(id) {
            return Ok(false);
        }
        if let Some(task) = self.of_task(id) {
            return Err(task.belongs_to_service());
        }
        self.start_by(id, ContainerCommand::Start).await.map(|()| true)
    }

    /// Sends a command that starts a container, and gives its terminal its first size.
    async fn start_by(
        &self,
        id: &ContainerId,
        command: impl FnOnce(Answer) -> ContainerCommand,
    ) -> Result<(), ApiError> {
        let size = self.table().get_mut(id).and_then(|handle| handle.console_size.take());
        self.send(id, command).await??;
        if let Some((rows, columns)) = size {
            // It may have ended already.
            let _ = self.0.runtime.resize(id, rows, columns).await;
        }
        Ok(())
    }

    /// Stops a container and returns when it has ended. False if there was nothing to stop.
    ///
    /// # Errors
    /// There is no such container; or it has ended, but that could not be stored.
    pub async fn stop(&self, id: &ContainerId, how: StopOptions) -> Result<bool, ApiError> {
        if self.status(id).ok().is_none_or(|status| status.idle) && !self.0.runtime.is_running(id) {
            return Ok(false);
        }
        match self.of_task(id) {
            Some(task) => task.stop(how).await?,
            None => self.send(id, |reply| ContainerCommand::Stop(how, reply)).await??,
        }
        Ok(true)
    }

    /// The machine goes down: stops all containers at once, and starts none any more. They do not count as
    /// stopped by their users, so their restart policies apply after the boot.
    pub(crate) async fn stop_all(&self) {
        self.0.closing.cancel();
        let ids: Vec<ContainerId> = self.table().keys().cloned().collect();
        let stop = async |id: &ContainerId| {
            // Otherwise it was removed meanwhile.
            if let Ok(Err(error)) = self.send(id, ContainerCommand::Interrupt).await {
                tracing::warn!(container = %id, %error, "cannot stop a container in order");
            }
        };
        futures::future::join_all(ids.iter().map(stop)).await;
    }

    /// Stops a container if it runs, and starts it. `--rm` does not remove it in between. A task's container is
    /// only stopped: the managers start its successor.
    ///
    /// # Errors
    /// Why it does not run.
    pub async fn restart(&self, id: &ContainerId, how: StopOptions) -> Result<(), ApiError> {
        if let Some(task) = self.of_task(id) {
            return if self.0.runtime.is_running(id) {
                task.stop(how).await
            } else {
                Err(task.belongs_to_service())
            };
        }
        self.start_by(id, |reply| ContainerCommand::Restart(how, reply)).await?;
        self.0.runtime.container_event(id, "restart", &[]);
        Ok(())
    }

    /// Sends a signal to its first process. As in Docker, after SIGKILL it has ended when this returns.
    ///
    /// # Errors
    /// It does not run.
    pub async fn kill(&self, id: &ContainerId, signal: i32) -> Result<(), ApiError> {
        let ending = (signal == libc::SIGKILL).then(|| self.ending(id, Until::NotRunning)).transpose()?;
        match self.of_task(id) {
            Some(task) => task.kill(signal).await?,
            None => self.send(id, |reply| ContainerCommand::Kill(signal, reply)).await??,
        }
        if let Some(ending) = ending {
            let _ = timeout(CHANGE_TIMEOUT, ending).await;
        }
        Ok(())
    }

    /// Freezes its processes, or lets them continue.
    ///
    /// # Errors
    /// It does not run, or is in that state already.
    pub async fn set_paused(&self, id: &ContainerId, paused: bool) -> Result<(), ApiError> {
        let runtime = &self.0.runtime;
        let changed = if paused { runtime.pause(id).await } else { runtime.unpause(id).await };
        changed.map_err(|error| match error {
            // It was never started.
            RuntimeError::NoSuchContainer(_) => ApiError::conflict(format!("Container {id} is not running")),
            error => error.into(),
        })
    }

    /// Removes a container and its files. If it runs, only with `force`.
    ///
    /// # Errors
    /// It runs, or something could not be removed.
    pub async fn remove(&self, id: &ContainerId, force: bool) -> Result<(), ApiError> {
        match self.of_task(id) {
            Some(task) => task.remove(force).await,
            None => self.send(id, |reply| ContainerCommand::Remove(force, reply)).await?,
        }
    }

    /// Like [`Containers::remove`], and removes its anonymous volumes too.
    pub async fn remove_with_volumes(&self, id: &ContainerId, force: bool) -> Result<(), ApiError> {
        let mounts = self.inspect(id).map(|container| container.mounts).unwrap_or_default();
        self.remove(id, force).await?;
        self.0.runtime.volumes.remove_anonymous(id, &mounts).await;
        Ok(())
    }

    /// Removes the selected containers that do not run. Returns them and the bytes freed.
    pub async fn prune(&self, select: impl Fn(&Definition) -> bool) -> (Vec<ContainerId>, u64) {
        let mut all = self.list(false).await;
        // A task that waits for its turn in an update has a container that was not started yet.
        let is_spent = |c: &ContainerView| c.task.is_none() || c.run.state == RunState::Exited;
        all.retain(|c| is_spent(c) && !c.run.state.is_active() && select(&c.definition));
        let (mut removed, mut freed) = (Vec::new(), 0);
        for container in all {
            let (written, _) = self.size(&container).await;
            // It may have been started meanwhile.
            if self.remove(&container.definition.id, false).await.is_ok() {
                removed.push(container.definition.id);
                freed += written;
            }
        }
        (removed, freed)
    }

    /// Removes a link by its alias (`--link`).
    ///
    /// # Errors
    /// There is no such link.
    pub async fn unlink(&self, id: &ContainerId, alias: &str) -> Result<(), ApiError> {
        self.send(id, |reply| ContainerCommand::Unlink(alias.to_owned(), reply)).await?
    }

    /// Renames a container. The swarm's networks resolve the new name after its next start.
    ///
    /// # Errors
    /// The name is invalid or taken.
    pub async fn rename(&self, id: &ContainerId, name: &str) -> Result<(), ApiError> {
        let name = name.strip_prefix('/').unwrap_or(name);

        let before = self.status(id)?.definition.name.clone();
        if name.is_empty() {
            return Err(ApiError::invalid("Neither old nor new names may be empty"));
        }
        if name == before {
            return Err(ApiError::invalid("Renaming a container with the same name as its current name"));
        }
        check_name(name)?;
        {
            let mut naming = locked(&self.0.naming);
            if let Some(holder) = naming.get(name).cloned().or_else(|| self.holder(name)) {
                return Err(name_taken(name, &holder));
            }
            naming.insert(name.to_owned(), id.clone());
        }
        let renamed = self.send(id, |reply| ContainerCommand::Rename(name.to_owned(), reply)).await;
        locked(&self.0.naming).remove(name);
        renamed??;
        self.0.runtime.container_event(id, "rename", &[("oldName", &format!("/{before}"))]);
        Ok(())
    }

    /// Changes limits and restart policy. Limits of a running container change at once. Returns warnings.
    ///
    /// # Errors
    /// A value is invalid, or refused by the kernel. Nothing is changed then.
    pub async fn update(&self, id: &ContainerId, update: DefinitionUpdate) -> Result<Vec<String>, ApiError> {
        let shares = update.shares.clone();
        self.send(id, |reply| ContainerCommand::Update(update, reply)).await??;
        self.0.runtime.container_event(id, "update", &[]);
        Ok(discarded_limits(self.status(id)?.definition.limits, shares))
    }

    /// Connects a container to a network, at once if it runs.
    ///
    /// # Errors
    /// It is connected already, or cannot be.
    pub async fn connect(&self, id: &ContainerId, endpoint: EndpointSettings) -> Result<(), ApiError> {
        let _lock = self.lock_networks(id).await?;
        let seen = self.status(id)?;
        if !seen.active || self.0.networks.find(&endpoint.network).is_some() {
            return self.send(id, |reply| ContainerCommand::Connect(endpoint, reply)).await?;
        }
        let after = seen.definition.connected(endpoint, has_gateway_interface(&seen.definition))?;
        self.rejoin(id, seen, after).await
    }

    /// Disconnects a container from the network with one of these names, at once if it runs.
    ///
    /// # Errors
    /// It is not connected.
    pub async fn disconnect(&self, id: &ContainerId, names: Vec<String>) -> Result<(), ApiError> {
        let _lock = self.lock_networks(id).await?;
        let seen = self.status(id)?;
        let of_swarm = |name: &String| self.0.networks.find(name).is_none();
        if !seen.active || !names.iter().all(of_swarm) {
            return self.send(id, |reply| ContainerCommand::Disconnect(names, reply)).await?;
        }
        let after = seen.definition.disconnected(&names)?;
        self.rejoin(id, seen, after).await
    }

    /// Locks the container's networks against other changes.
    async fn lock_networks(&self, id: &ContainerId) -> Result<OwnedMutexGuard<()>, ApiError> {
        let changing = self.table().get(id).map(|handle| handle.changing.clone());
        Ok(changing.ok_or_else(|| no_such(id))?.lock_owned().await)
    }

    fn status(&self, id: &ContainerId) -> Result<Arc<ContainerStatus>, ApiError> {
        let seen = self.watch(id).ok_or_else(|| no_such(id))?;
        let seen = seen.borrow().clone();
        Ok(seen)
    }

    /// The managers may take a while, so they are asked outside of the controller, which gets the result.
    async fn rejoin(
        &self,
        id: &ContainerId,
        before: Arc<ContainerStatus>,
        after: Definition,
    ) -> Result<(), ApiError> {
        let access = self.0.access.borrow().clone();
        let SwarmAccess::Member(swarm) = access else {
            return Err(ApiError::precondition(format!(
                "container {}: network not found on this machine, and this node is not in a swarm",
                after.name
            ))
            .help("to list the networks: rnctl network ls"));
        };
        let task = match attachment_request(&after) {
            request if request.networks.is_empty() => None,
            request => Some(change_attachment(&swarm, request).await?),
        };
        let given = task.as_ref().map(|task| task.id.clone());
        let rejoin = Rejoin { before: before.clone(), after, task, swarm: swarm.clone() };
        let ordered = self.send(id, |reply| ContainerCommand::Rejoin(Box::new(rejoin), reply)).await;
        let done = ordered.and_then(|done| done);
        if let (Err(_), Some(given)) = (&done, given) {
            let now = self.status(id).ok();
            let now = now.as_ref().map(|seen| &seen.definition);
            undo_change(&swarm, before.definition.task.as_ref(), given, now).await;
        }
        done
    }

    /// Waits for the condition and returns the exit code. Misses nothing that happens after the call.
    ///
    /// # Errors
    /// There is no such container.
    pub fn ending(&self, id: &ContainerId, until: Until) -> Result<BoxFuture<'static, i32>, ApiError> {
        if let Some(task) = self.of_task(id) {
            return Ok(task.ending(until)?.boxed());
        }
        let mut seen = self.watch(id).ok_or_else(|| no_such(id))?;
        let first = seen.borrow_and_update().clone();
        let (runtime, id) = (self.0.runtime.clone(), id.clone());
        Ok(Box::pin(async move {
            let mut last = first.clone();
            let mut began = !first.idle;
            loop {
                // As in Docker, an exit counts even if the container is restarted at once.
                let exited = last.exits != first.exits;
                let over = match until {
                    Until::NotRunning | Until::NextExit if exited => return last.exits.last_code,
                    Until::NotRunning => last.idle,
                    Until::NextExit => last.idle && began,
                    // With `--rm` it is removed as soon as nobody watches it.
                    Until::Removed => last.idle && last.status.is_some() && last.definition.auto_remove,
                };
                if over {
                    break;
                }
                if seen.changed().await.is_err() {
                    return code(&last);
                }
                last = seen.borrow_and_update().clone();
                began |= !last.idle;
            }
            drop(seen);
            if until == Until::Removed
                && let Ok(mut state) = runtime.watch(&id)
            {
                // Its name must be free when this returns.
                let removed = async { while state.changed().await.is_ok() {} };
                let _ = timeout(CHANGE_TIMEOUT, removed).await;
            }
            code(&last)
        }))
    }

    /// A container whose namespace another one is to join. Waits a moment if it is about to run.
    ///
    /// # Errors
    /// It does not run. Docker's message.
    async fn to_join(&self, kind: &str, key: &str) -> Result<Container, ApiError> {
        let missing = |_| format!("joining {kind} namespace of container: No such container: {key}");
        let id = self.resolve(key).map_err(missing).map_err(ApiError::not_found)?;
        self.await_start(&id).await;
        let (name, state) = match self.in_runtime(&id) {
            Some(other @ Container { state: ContainerState::Running { .. }, .. }) => return Ok(other),
            Some(other) => (other.record.name, other.state.as_str()),
            None => (self.status(&id)?.definition.name.clone(), RunState::Created.as_str()),
        };
        Err(ApiError::conflict(format!(
            "cannot join {kind} namespace of a non running container: container {name} is {state}"
        )))
    }

    /// Waits for a container that is about to run, because the daemon has just started or by its restart
    /// policy.
    async fn await_start(&self, id: &ContainerId) {
        let Some(mut seen) = self.watch(id) else { return };
        let _ =
            timeout(CHANGE_TIMEOUT, seen.wait_for(|seen| seen.idle || self.0.runtime.is_running(id))).await;
    }

    /// The workloads of running containers that are on local networks, or whose attachments are among
    /// `assigned`. Their sandboxes are kept when a membership begins or when there is none.
    pub fn returning(&self, assigned: &Assigned) -> Vec<Arc<Workload>> {
        let alive = self.0.runtime.list().into_iter().filter(|c| is_alive(&c.state));
        let known = alive.filter_map(|container| {
            let seen = self.watch(&container.record.id)?.borrow().clone();
            let task = seen.definition.task.as_ref().and_then(|task| assigned.tasks.get(task));
            Some(Arc::new(run::running(&seen.definition, task.map(|task| &**task), &container.record)))
        });
        let known = known.filter(|workload| !workload.endpoints.is_empty());
        known.chain(self.0.cni.returning(assigned)).collect()
    }

    /// A membership has begun: adopts the running containers. `settling` is held until their endpoints have
    /// been published again.
    pub async fn enter(&self, swarm: SwarmServices, settling: mpsc::Sender<()>) {
        let sweeper = sweep(self.clone(), swarm.clone());
        let swarm = Arc::new(swarm);
        self.0.cni.enter(swarm.clone(), &settling);
        *self.settling() = Some(settling);
        self.0.access.send_replace(SwarmAccess::Member(swarm));
        tokio::spawn(sweeper);
        self.settled().await;
        *self.settling() = None;
    }

    fn settling(&self) -> MutexGuard<'_, Option<mpsc::Sender<()>>> {
        locked(&self.0.settling)
    }

    /// The membership is suspended because the daemon stops or its address changes. Containers and their
    /// networks continue.
    pub async fn suspend(&self) {
        self.0.cni.pause();
        let _held = self.0.runtime.hold_creation().await;
        self.0.access.send_replace(SwarmAccess::Detached);
        self.settled().await;
    }

    /// The node leaves the swarm: containers continue without its networks.
    pub async fn unplug(&self) {
        let _held = self.0.runtime.hold_creation().await;
        self.0.access.send_replace(SwarmAccess::Left);
        self.0.cni.unplug().await;
        self.settled().await;
    }

    /// Waits until every container's controller has reacted to the change of the membership.
    async fn settled(&self) {
        let ids: Vec<ContainerId> = self.table().keys().cloned().collect();
        let noted = ids.iter().map(|id| self.send(id, ContainerCommand::Synchronize));
        let _ = timeout(CHANGE_TIMEOUT, futures::future::join_all(noted)).await;
    }

    /// Whether a container uses this task for its addresses, or may be about to.
    fn claims(&self, task: &Task) -> bool {
        let Some(container) = &task.attached_container else { return true };
        if self.0.cni.claims(container, &task.id) {
            return true;
        }
        self.table().get(container).is_some_and(|h| {
            let seen = h.seen.borrow();
            seen.definition.task.as_ref() == Some(&task.id) || (seen.active && seen.definition.task.is_none())
        })
    }
}

/// Parses a signal as given with `--signal`.
///
/// # Errors
/// There is no such signal.
pub fn signal(name: &str) -> Result<i32, ApiError> {
    if name.is_empty() {
        return Ok(libc::SIGKILL);
    }
    proto::parse::signal::number(name).ok_or_else(|| ApiError::invalid(format!("Invalid signal: {name}")))
}

/// How long to wait for controllers to react to a change of the membership, or for containers to start or
/// end.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const STATS_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of the search for attachments without a container.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Releases attachments that no container uses, for instance because the daemon was killed before it stored
/// the id.
async fn sweep(containers: Containers, swarm: SwarmServices) {
    let mut access = containers.0.access.subscribe();
    let mut suspects: Vec<TaskId> = Vec::new();
    loop {
        let assigned = swarm.assigned.borrow().clone();
        let stray = |t: &&Arc<Task>| !t.status.state.is_terminal() && !containers.claims(t);
        let strays: Vec<TaskId> = assigned.tasks.values().filter(stray).map(|t| t.id.clone()).collect();
        for id in strays.iter().filter(|id| suspects.contains(id)) {
            tracing::info!(task = %id, "releasing an attachment without a container");
            swarm.reports.report(id.clone(), run::released("its container no longer exists"));
        }
        suspects = strays;
        tokio::select! {
            () = tokio::time::sleep(SWEEP_INTERVAL) => {}
            _ = access.changed() => if !matches!(&*access.borrow_and_update(), SwarmAccess::Member(f) if f.reports.same(&swarm.reports)) { return },
        }
    }
}

/// The networks of an attachment.
fn networks(task: &Task) -> impl Iterator<Item = &NetworkId> {
    task.allocation.iter().flat_map(|a| &a.attachments).map(|a| &a.network)
}

/// Adds the ports whose targets are not among `ports` yet.
fn add_exposed(ports: &mut Vec<PortConfig>, exposed: impl IntoIterator<Item = PortConfig>) {
    for port in exposed {
        if !ports.iter().any(|p| (p.target, p.protocol) == (port.target, port.protocol)) {
            ports.push(port);
        }
    }
}

/// A warning for each limit that this machine cannot enforce. The definition keeps it, since clients compare.
fn discarded_limits(mut limits: Resources, mut shares: Shares) -> Vec<String> {
    runtime::discard_unsupported(&mut limits, &mut shares)
}

fn is_alive(state: &ContainerState) -> bool {
    state.pid().is_some()
}

/// The error if the name is taken.
fn name_taken(name: &str, holder: &ContainerId) -> ApiError {
    ApiError::conflict(format!(
        "Conflict. The container name {name:?} is already in use by container \"{holder}\". You have to remove (or rename) that \
         container to be able to reuse that name."
    ))
}

/// Whether it has an interface on the gateway bridge, which occupies the lowest free interface number.
fn has_gateway_interface(definition: &Definition) -> bool {
    definition.interfaces.iter().all(|i| i.local.is_none())
}

fn no_such(id: &ContainerId) -> ApiError {
    ApiError::not_found(format!("No such container: {id}"))
}

fn not_running(name: &str) -> ApiError {
    ApiError::conflict(format!("Cannot kill container: {name}: container is not running"))
}

/// The error if a container in this state is to be removed without force.
fn not_removable(name: &str, state: RunState) -> ApiError {
    let (why, reason) = match state {
        RunState::Paused => ("paused and must be unpaused first".to_owned(), Reason::ContainerRunning),
        RunState::Restarting => (format!("restarting: {STOP_FIRST}"), Reason::ContainerRestarting),
        _ => (format!("running: {STOP_FIRST}"), Reason::ContainerRunning),
    };
    ApiError::conflict(format!("cannot remove container {name:?}: container is {why}"))
        .because(reason)
        .help(format!("stop it (rnctl stop {name}), or remove it anyway: rnctl rm -f {name}"))
}

const STOP_FIRST: &str = "stop the container before removing or force remove";

/// Its exit code. A container that was removed while running counts as killed.
fn code(seen: &ContainerStatus) -> i32 {
    match &seen.status {
        _ if !seen.idle => 128 + libc::SIGKILL,
        Some(status) => status.exit_code.unwrap_or_default(),
        None => 0,
    }
}
