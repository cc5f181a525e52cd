//! The containers of this machine: those started by hand, and those of tasks, which users can end but not
//! change.
//!
//! * The operations of [`Containers`]: `creation`, `naming`, `inspection`, `lifecycle`, `waiting`,
//!   `connection` and `membership`. `view`: what users see of a container.
//! * `store`: definitions on disk. `controller`: the life of one container, which it publishes as its
//!   `status`. `run`: a single start of it.
//! * `of_task`: the operations on a task's container. `task_networks`: the networks that users connect it to.
//! * `debug`: containers in the namespaces of another, which last as long as their client.
//! * `attach`: the swarm's networks, and `reattachment` after a restore. `shared_network`: that of another container. `links`: `--link`.
//! * A running container is supervised by the same actor as a task. Its addresses on overlays are held by a
//!   task in the managers' state, which is deleted once this node reports it as ended.
//! * [`cni`]: containers of other runtimes, for which we only provide networks.

mod attach;
pub mod cni;
mod connection;
mod controller;
mod creation;
mod debug;
mod inspection;
mod lifecycle;
mod links;
mod membership;
mod names;
mod naming;
mod of_task;
mod own_network;
mod reattachment;
mod run;
mod shared_network;
mod status;
mod store;
mod task_networks;
mod view;
mod waiting;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use proto::{
    error::ApiError,
    model::{ContainerId, Definition, PortConfig, Resources, Shares, Workload},
};
use runtime::{Container, ContainerState, Runtime, ShimRuntime};
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::{dataplane::DataPlane, defaults::CurrentDefaults, networks::LocalNetworks};
use cni::CniContainers;
use controller::{ContainerCommand, ContainerController};
use membership::SwarmAccess;
use of_task::TaskContainer;
use store::Definitions;
use task_networks::TaskNetworks;

pub use creation::Created;
pub use debug::DebugContainer;
pub use inspection::UsageSample;
pub use lifecycle::{StopOptions, signal};
pub use membership::SwarmServices;
pub use own_network::NoNetwork;
pub(crate) use shared_network::guest;
pub use status::{ContainerStatus, Exits};
pub use waiting::Until;

/// How long to wait for controllers to react to a change of the membership, or for containers to start or
/// end.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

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
    /// What it had before the managers lost its attachment.
    last_attached: Option<Arc<Workload>>,
    console_size: Option<(u16, u16)>,
}

struct Shared {
    runtime: Arc<ShimRuntime>,
    definitions: Definitions,
    defaults: CurrentDefaults,
    access: watch::Sender<SwarmAccess>,
    /// Creates sandboxes.
    network: Arc<DataPlane>,
    networks: LocalNetworks,
    no_network: NoNetwork,
    /// Containers of other runtimes.
    cni: CniContainers,
    task_networks: TaskNetworks,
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
            access: watch::Sender::default(),
            network,
            networks,
            no_network,
            cni,
            task_networks: TaskNetworks::open(data_root)?,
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
        containers.adopt_task_networks();
        let ended = all.iter().filter(|definition| !alive(definition));
        for (network, addrs) in ended.flat_map(|d| &d.interfaces).filter_map(|i| i.local.as_ref()) {
            containers.0.networks.release_stale(network, addrs);
        }
        // Before any of them is removed, which its controller may do at once.
        for definition in &all {
            containers.claim(definition);
        }
        for definition in all {
            let abandoned = debug::is_debug(&definition).then(|| definition.id.clone());
            containers.spawn_controller(definition, true, None);
            // Its client's connection has ended with the previous daemon.
            if let Some(id) = abandoned {
                tokio::spawn(containers.clone().discard(id));
            }
        }
        Ok(containers)
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<ContainerId, Handle>> {
        self.0.table.lock()
    }

    /// Containers of other runtimes on our networks.
    pub fn cni(&self) -> &CniContainers {
        &self.0.cni
    }

    fn spawn_controller(&self, definition: Definition, found: bool, console_size: Option<(u16, u16)>) {
        let id = definition.id.clone();
        let (commands, inbox) = mpsc::channel(16);
        let (controller, seen) = ContainerController::new(self.clone(), definition, inbox);
        let handle = Handle { commands, seen, changing: Arc::default(), last_attached: None, console_size };
        self.table().insert(id, handle);
        tokio::spawn(controller.run(found));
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

    /// The networks of the containers started by hand, running or not, as their users have named them.
    pub fn named_networks(&self) -> BTreeSet<String> {
        let statuses = self.statuses();
        statuses.iter().flat_map(|status| &status.definition.networks).map(|n| n.network.clone()).collect()
    }

    /// Follows the state of a container.
    pub fn watch(&self, id: &ContainerId) -> Option<watch::Receiver<Arc<ContainerStatus>>> {
        self.table().get(id).map(|h| h.seen.clone())
    }

    fn status(&self, id: &ContainerId) -> Result<Arc<ContainerStatus>, ApiError> {
        let seen = self.watch(id).ok_or_else(|| no_such(id))?;
        let seen = seen.borrow().clone();
        Ok(seen)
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

fn no_such(id: &ContainerId) -> ApiError {
    ApiError::not_found(format!("No such container: {id}"))
}
