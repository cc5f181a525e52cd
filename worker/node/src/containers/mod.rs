//! Containers that users start by hand on this machine (`rnctl run`).
//!
//! * [`definition`]: what is stored about one. [`policy`]: restart policies. Pure. `controller`: the life of one container.
//!   `run`: a single start of it.
//! * `attach`: attaches it to the swarm's networks. `live`: changes those while it runs.
//! * [`mode`]: which kind of network it has. `shared_network`: that of another container. `links`: `--link` on the default
//!   bridge.
//! * A running container is supervised by the same actor as a task. Its addresses on overlays are held by a task in the
//!   managers' state, which is deleted once this node reports it as ended.
//! * [`cni`]: containers of other runtimes, for which we only provide networks.
//! * Joining and leaving a swarm ([`Containers::enter`], [`Containers::pause`], [`Containers::unplug`]) does not stop
//!   containers.

mod attach;
pub mod cni;
mod controller;
pub mod definition;
mod links;
mod live;
pub mod mode;
mod names;
mod own_network;
pub mod policy;
mod rename;
mod run;
mod shared_network;
mod waiting;

use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use proto::{
    error::ApiError,
    model::{ContainerId, NetworkId, Task, TaskId, TaskStatus, Timestamp, Workload},
};
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

pub use definition::{ContainerInterface, Definition, DefinitionUpdate};
pub use own_network::NoNetwork;
pub(crate) use shared_network::guest;
pub use waiting::Until;

use crate::{
    defaults::CurrentDefaults,
    locked,
    managers::Attachments,
    managers::Reports,
    networks::LocalNetworks,
    tasks::{Network, NodeName},
};
use cni::CniContainers;
use controller::{ContainerCommand, ContainerController};
use definition::Definitions;
use gossip::Gossip;
use network::assigned::Assigned;
use runtime::{ContainerState, Runtime, parse_signal};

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

/// The visible state of a container.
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
    /// It has ended and will be restarted automatically.
    pub restarting: bool,
    /// Nothing will happen until a user asks for it.
    pub idle: bool,
    /// Why its last change is not on disk yet.
    pub unsaved: Option<String>,
}

/// The networks that containers can have.
pub struct ContainerNetworks {
    /// Creates sandboxes.
    pub sandboxes: Arc<dyn Network>,
    /// The machine's local networks.
    pub own: LocalNetworks,
    /// For containers without a network.
    pub none: NoNetwork,
    /// Containers of other runtimes.
    pub cni: CniContainers,
}

struct Handle {
    orders: mpsc::Sender<ContainerCommand>,
    /// Before a container with `--rm` is removed, all clones of this must have been dropped.
    seen: watch::Receiver<Arc<ContainerStatus>>,
    /// Held while its networks are being changed, since the request to the managers depends on the existing ones.
    changing: Arc<AsyncMutex<()>>,
}

struct Shared {
    runtime: Arc<dyn Runtime>,
    definitions: Definitions,
    defaults: CurrentDefaults,
    hostname: String,
    access: watch::Sender<SwarmAccess>,
    /// Creates sandboxes.
    network: Arc<dyn Network>,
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

/// All containers that users have started by hand on this machine. Cheap to clone.
#[derive(Clone)]
pub struct Containers(Arc<Shared>);

impl Containers {
    /// Loads the stored definitions. Does not touch running containers.
    ///
    /// # Errors
    /// The directory cannot be created or read.
    pub fn open(
        data_root: &Path,
        runtime: Arc<dyn Runtime>,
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
        // Before any of them is removed, which begins with `live`.
        for definition in &all {
            containers.0.runtime.claim_volumes(&definition.id, definition.volumes());
        }
        for definition in all {
            containers.live(definition, true);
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

    fn live(&self, definition: Definition, found: bool) {
        let id = definition.id.clone();
        let (orders, inbox) = mpsc::channel(16);
        let (life, seen) = ContainerController::new(self.clone(), definition, inbox);
        self.table().insert(id, Handle { orders, seen, changing: Arc::default() });
        tokio::spawn(life.run(found));
    }

    /// Creates a container without starting it.
    ///
    /// # Errors
    /// The name is taken, or the disk is full.
    pub fn create(&self, definition: Definition) -> Result<(ContainerId, String), ApiError> {
        let mut definition =
            Definition { created_at: Timestamp::now(), stopped: true, task: None, ..definition };
        definition.networks.iter().try_for_each(|wanted| self.0.networks.check(wanted))?;
        self.know_others_by_id(&mut definition)?;
        let mut naming = locked(&self.0.naming);
        if definition.name.is_empty() {
            definition.name = names::free(|name| naming.contains_key(name) || self.holder(name).is_some());
        }
        if let Some(holder) = naming.get(&definition.name).cloned().or_else(|| self.holder(&definition.name))
        {
            return Err(rename::taken(&definition.name, &holder));
        }
        let (id, name) = (definition.id.clone(), definition.name.clone());
        naming.insert(name.clone(), id.clone());
        drop(naming);
        let saved = self.0.definitions.save(&definition);
        if saved.is_ok() {
            self.0.runtime.claim_volumes(&id, definition.volumes());
            self.live(definition, false);
        }
        locked(&self.0.naming).remove(&name);
        saved.map(|()| (id, name))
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

    /// All containers.
    pub fn list(&self) -> Vec<Arc<ContainerStatus>> {
        self.table().values().map(|h| h.seen.borrow().clone()).collect()
    }

    /// Follows the state of a container.
    pub fn watch(&self, id: &ContainerId) -> Option<watch::Receiver<Arc<ContainerStatus>>> {
        self.table().get(id).map(|h| h.seen.clone())
    }

    /// Finds a container by its name, id or unique id prefix.
    pub fn find(&self, key: &str) -> Option<ContainerId> {
        let table = self.table();
        let named = || table.iter().find(|(_, h)| h.seen.borrow().definition.name == key);
        if let Some((id, _)) = table.get_key_value(key).or_else(named) {
            return Some(id.clone());
        }
        let mut matching = table.keys().filter(|id| !key.is_empty() && id.as_str().starts_with(key));
        matching.next().filter(|_| matching.next().is_none()).cloned()
    }

    async fn order<T>(
        &self,
        id: &ContainerId,
        order: impl FnOnce(oneshot::Sender<T>) -> ContainerCommand,
    ) -> Result<T, ApiError> {
        let gone = || ApiError::not_found(format!("No such container: {id}"));
        let orders = self.table().get(id).map(|h| h.orders.clone()).ok_or_else(gone)?;
        let (reply, answer) = oneshot::channel();
        orders.send(order(reply)).await.map_err(|_| gone())?;
        answer.await.map_err(|_| gone())
    }

    /// Starts a container and returns when it runs. Succeeds if it runs already.
    ///
    /// # Errors
    /// Why it does not run.
    pub async fn start(&self, id: &ContainerId) -> Result<(), ApiError> {
        self.order(id, ContainerCommand::Start).await?
    }

    /// Stops a container and returns when it has ended.
    ///
    /// # Errors
    /// There is no such container; or it has ended, but that could not be stored.
    pub async fn stop(&self, id: &ContainerId, how: StopOptions) -> Result<(), ApiError> {
        self.order(id, |reply| ContainerCommand::Stop(how, reply)).await?
    }

    /// The machine goes down: stops all containers at once, and starts none any more. They do not count as stopped by their
    /// users, so their restart policies apply after the boot.
    pub(crate) async fn stop_all(&self) {
        self.0.closing.cancel();
        let ids: Vec<ContainerId> = self.table().keys().cloned().collect();
        let stop = async |id: &ContainerId| {
            // Otherwise it was removed meanwhile.
            if let Ok(Err(error)) = self.order(id, ContainerCommand::Interrupt).await {
                tracing::warn!(container = %id, %error, "cannot stop a container in order");
            }
        };
        futures::future::join_all(ids.iter().map(stop)).await;
    }

    /// Stops a container if it runs, and starts it. `--rm` does not remove it in between.
    ///
    /// # Errors
    /// Why it does not run.
    pub async fn restart(&self, id: &ContainerId, how: StopOptions) -> Result<(), ApiError> {
        self.order(id, |reply| ContainerCommand::Restart(how, reply)).await?
    }

    /// Sends a signal to its first process.
    ///
    /// # Errors
    /// It does not run.
    pub async fn kill(&self, id: &ContainerId, signal: i32) -> Result<(), ApiError> {
        self.order(id, |reply| ContainerCommand::Kill(signal, reply)).await?
    }

    /// Removes a container and its files. If it runs, only with `force`.
    ///
    /// # Errors
    /// It runs, or something could not be removed.
    pub async fn remove(&self, id: &ContainerId, force: bool) -> Result<(), ApiError> {
        self.order(id, |reply| ContainerCommand::Remove(force, reply)).await?
    }

    /// Removes a link by its alias (`--link`).
    ///
    /// # Errors
    /// There is no such link.
    pub async fn unlink(&self, id: &ContainerId, alias: &str) -> Result<(), ApiError> {
        self.order(id, |reply| ContainerCommand::Unlink(alias.to_owned(), reply)).await?
    }

    /// Waits until it has ended for good, and with `--rm` was removed. Returns exit code and error.
    ///
    /// # Errors
    /// There is no such container.
    pub async fn wait(&self, id: &ContainerId) -> Result<(i32, String), ApiError> {
        let gone = || ApiError::not_found(format!("No such container: {id}"));
        let mut seen = self.watch(id).ok_or_else(gone)?;
        let last = seen.wait_for(|s| s.idle && s.status.is_some()).await.map_err(|_| gone())?.clone();
        drop(seen);
        if last.definition.auto_remove
            && let Ok(mut state) = self.0.runtime.watch(id)
        {
            // Its name must be free when this returns.
            let removed = async { while state.changed().await.is_ok() {} };
            let _ = tokio::time::timeout(PATIENCE, removed).await;
        }
        let status = last.status.clone().unwrap_or_default();
        Ok((run::exit_code(&status), status.err))
    }

    /// The workloads of running containers that are on local networks, or whose attachments are among `assigned`. Their
    /// sandboxes are kept when a membership begins or when there is none.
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

    /// A membership has begun: adopts the running containers. `settling` is held until their endpoints have been published
    /// again.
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

    /// The membership is suspended because the daemon stops or its address changes. Containers and their networks continue.
    pub async fn pause(&self) {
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
        let noted = ids.iter().map(|id| self.order(id, ContainerCommand::Synchronize));
        let _ = tokio::time::timeout(PATIENCE, futures::future::join_all(noted)).await;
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
    parse_signal(name).ok_or_else(|| ApiError::invalid(format!("Invalid signal: {name}")))
}

/// How long to wait for controllers to react to a change of the membership, or for containers to end.
const PATIENCE: Duration = Duration::from_secs(10);
/// Interval of the search for attachments without a container.
const SWEEP: Duration = Duration::from_secs(5);

/// Releases attachments that no container uses, for instance because the daemon was killed before it stored the id.
async fn sweep(containers: Containers, swarm: SwarmServices) {
    let mut access = containers.0.access.subscribe();
    let mut suspects: Vec<TaskId> = Vec::new();
    loop {
        let assigned = swarm.assigned.borrow().clone();
        let stray = |t: &&Arc<Task>| !t.status.state.is_terminal() && !containers.claims(t);
        let strays: Vec<TaskId> = assigned.tasks.values().filter(stray).map(|t| t.id.clone()).collect();
        for id in strays.iter().filter(|id| suspects.contains(id)) {
            tracing::info!(task = %id, "releasing an attachment without a container");
            swarm.reports.report(id.clone(), run::void("its container no longer exists"));
        }
        suspects = strays;
        tokio::select! {
            () = tokio::time::sleep(SWEEP) => {}
            _ = access.changed() => if !matches!(&*access.borrow_and_update(), SwarmAccess::Member(f) if f.reports.same(&swarm.reports)) { return },
        }
    }
}

/// The networks of an attachment.
fn networks(task: &Task) -> impl Iterator<Item = &NetworkId> {
    task.allocation.iter().flat_map(|a| &a.attachments).map(|a| &a.network)
}

fn disk(error: io::Error) -> ApiError {
    ApiError::internal(format!("cannot store the container's definition: {error}"))
}

fn is_alive(state: &ContainerState) -> bool {
    state.pid().is_some()
}
