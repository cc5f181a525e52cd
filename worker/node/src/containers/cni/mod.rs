//! Containers of other runtimes (podman, CRI-O, nerdctl), which connect them to our networks by CNI through the program
//! `rn-cni`.
//!
//! * `container`: what is stored about one. Pure. `check`: compares its interfaces with what they should be. Pure.
//! * Container and namespace belong to the other runtime, which adds and removes the interfaces. If a namespace disappears
//!   without notice, we detect that and release what the container had.
//! * They are stored below the exec root and restored when the daemon starts. They have no shim of ours to keep the
//!   resolver's sockets, so DNS only works while the daemon runs.

mod check;
mod container;
mod membership;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use concurrency::KeyedLocks;
use gossip::EndpointState;
use kernel::{Kernel, Ns, Scope, netns};
use network::{
    desired::Interface,
    error::{NetworkError as Cause, UnitError, UnitFailure},
    reconciler::SandboxInfo,
};
use parking_lot::Mutex;
use proto::{
    error::ApiError,
    model::{ContainerId, Task, TaskId, TaskState, TaskStatus, Timestamp, Workload, WorkloadId},
};
use tokio::time::timeout;

pub use container::{CniContainer, CniInterface, CniRequest};

use super::{SwarmServices, attach::change_attachment, run::released};
use crate::{
    dataplane::DataPlane,
    internal,
    networks::LocalNetworks,
    tasks::{Network, NetworkError, publish, records},
};
use container::container_id;

/// Interval of the check whether their namespaces still exist.
const LOOK: Duration = Duration::from_secs(2);
/// How long to wait until the managers know that addresses are free.
const TELLING: Duration = Duration::from_secs(3);

/// A connected interface.
#[derive(Debug, Clone, PartialEq)]
pub struct CniAttached {
    /// The container.
    pub container: Arc<CniContainer>,
    /// The interface and, if the container leaves the machine through the gateway bridge, its interface there.
    pub interfaces: Vec<Interface>,
}

struct Shared {
    dir: PathBuf,
    network: Arc<DataPlane>,
    networks: LocalNetworks,
    kernel: Arc<dyn Kernel>,
    /// Set while this node is in a swarm.
    swarm: Mutex<Option<Arc<SwarmServices>>>,
    table: Mutex<BTreeMap<ContainerId, Arc<CniContainer>>>,
    /// Serialises changes to each container.
    locks: KeyedLocks<ContainerId>,
}

/// All containers of other runtimes. Cheap to clone.
#[derive(Clone)]
pub struct CniContainers(Arc<Shared>);

/// Whether the runtime has removed or replaced the namespace.
fn is_gone(container: &CniContainer) -> bool {
    match netns::id(&container.netns) {
        Ok(id) => id != container.netns_id,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

impl CniContainers {
    /// Loads the containers stored below the exec root. Those on local networks are restored at once, others when the
    /// membership begins.
    ///
    /// # Errors
    /// The directory cannot be created or read.
    pub fn open(
        exec_root: &Path,
        network: Arc<DataPlane>,
        networks: LocalNetworks,
        kernel: Arc<dyn Kernel>,
    ) -> io::Result<Self> {
        use std::os::unix::fs::DirBuilderExt;
        let dir = exec_root.join("cni");
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        durable::sweep(&dir)?;
        let mut table = BTreeMap::new();
        for entry in std::fs::read_dir(&dir)? {
            let path = entry?.path();
            if path.extension().is_some() {
                continue;
            }
            let kept = durable::load_or_set_aside(&path, CniContainer::decode).map_err(io::Error::other)?;
            let kept = kept.or_tell(|aside| {
                tracing::error!("{aside}; a container of another runtime has lost its networks: restart it");
            });
            match kept {
                Some(container) if is_gone(&container) => durable::remove(&path)?,
                Some(container) => _ = table.insert(container.id.clone(), Arc::new(container)),
                None => {}
            }
        }
        for container in table.values() {
            for interface in &container.interfaces {
                if let Some(addrs) = &interface.addrs {
                    networks.holds(&interface.network, &container.id, addrs);
                }
            }
        }
        let (swarm, locks) = Default::default();
        let shared =
            Arc::new(Shared { dir, network, networks, kernel, swarm, table: Mutex::new(table), locks });
        tokio::spawn(watch(Arc::downgrade(&shared)));
        let all = Self(shared);
        for container in all.list().into_iter().filter(|c| c.task.is_none()) {
            tokio::spawn(all.clone().take_up(container.id.clone()));
        }
        Ok(all)
    }

    /// All containers.
    pub fn list(&self) -> Vec<Arc<CniContainer>> {
        self.0.table.lock().values().cloned().collect()
    }

    /// A container by our id.
    pub fn get(&self, id: &ContainerId) -> Option<Arc<CniContainer>> {
        self.0.table.lock().get(id).cloned()
    }

    fn member(&self) -> Option<Arc<SwarmServices>> {
        self.0.swarm.lock().clone()
    }

    /// The task that holds a container's addresses on the swarm's networks, unless the managers have ended it.
    fn task_of(&self, task: &TaskId) -> Option<Arc<Task>> {
        let task = self.member()?.assigned.borrow().tasks.get(task).cloned();
        task.filter(|task| !task.status.state.is_terminal())
    }

    /// Stores a changed container; one without interfaces is forgotten.
    fn keep(&self, mut container: CniContainer) -> io::Result<Arc<CniContainer>> {
        container.is_up = true;
        let path = self.0.dir.join(container.id.as_str());
        let container = Arc::new(container);
        if container.interfaces.is_empty() {
            self.0.table.lock().remove(&container.id);
            concurrency::blocking(|| durable::remove(&path))?;
        } else {
            self.0.table.lock().insert(container.id.clone(), container.clone());
            durable::save_unsynced(&path, &durable::record::seal(&container.encode()), durable::PRIVATE)?;
        }
        Ok(container)
    }

    /// Connects a container to a network. Returns when the interface works and all other nodes on the network know about it.
    /// Completes even if the caller stops waiting.
    ///
    /// # Errors
    /// The reason; nothing is left behind then.
    pub async fn add(&self, request: CniRequest) -> Result<CniAttached, ApiError> {
        let this = self.clone();
        tokio::spawn(async move { this.add_now(request).await }).await.map_err(internal)?
    }

    async fn add_now(&self, request: CniRequest) -> Result<CniAttached, ApiError> {
        let none = |error: &dyn std::fmt::Display| {
            ApiError::invalid(format!("{} is not a network namespace: {error}", request.netns.display()))
                .help("the daemon and the runtime must see the same files")
        };
        let netns_id = netns::id(&request.netns).map_err(|e| none(&e))?;
        if netns::id(Path::new("/proc/thread-self/ns/net")).is_ok_and(|own| own == netns_id) {
            return Err(ApiError::invalid(format!(
                "container {} uses the host's network",
                request.container
            )));
        }
        let _mine = self.0.locks.lock(&container_id(&request.container)).await;
        let mut known = self.get(&container_id(&request.container));
        if let Some(old) = known.take_if(|known| known.netns_id != netns_id) {
            // The runtime has replaced the container without telling us.
            self.remove(CniContainer::clone(&old), |_| true).await;
        }
        let mut container =
            known.map_or_else(|| CniContainer::new(&request, netns_id), |known| (*known).clone());
        container.check(&request)?;
        let had_ports = container.ports.clone();
        if had_ports.is_empty() {
            container.ports.clone_from(&request.ports);
        }
        let interface = self.join_network(&mut container, &request).await?;
        container.interfaces.push(interface);
        let brought = async {
            let info = self.set_up_and_announce(&container).await?;
            let kept = self.keep(container.clone());
            let kept = kept.map_err(|e| ApiError::internal(format!("cannot store the container: {e}")))?;
            self.attached(kept, info, &request.ifname).await
        };
        let done = brought.await.map(|(attached, _)| attached);
        if done.is_err() {
            container.ports = had_ports;
            self.remove(container, |i| i.ifname == request.ifname).await;
        }
        done
    }

    /// Gets addresses, from this machine or from the managers.
    async fn join_network(
        &self,
        container: &mut CniContainer,
        request: &CniRequest,
    ) -> Result<CniInterface, ApiError> {
        let interface = |network, addrs| CniInterface {
            ifname: request.ifname.clone(),
            config: request.config.clone(),
            settings: request.endpoint.clone(),
            network,
            addrs,
        };
        if let Some(own) = self.0.networks.find(&request.endpoint.network) {
            container.check_network(&own.id)?;
            let addrs = self.0.networks.join(&own.id, &container.id, &request.endpoint, &[]).await?;
            return Ok(interface(own.id.clone(), Some(addrs)));
        }
        let name = &request.endpoint.network;
        let swarm = self.member().ok_or_else(|| {
            ApiError::not_found(format!("network {name} not found")).help(
                "create it: rnctl network create; for attachable overlays, this node must be in a swarm",
            )
        })?;
        let task = change_attachment(&swarm, container.attachment(Some(request))).await?;
        container.task = Some(task.id.clone());
        let new = task.allocation.iter().flat_map(|a| &a.attachments).next_back();
        let network = new.ok_or_else(|| {
            ApiError::internal(format!("network {name}: the managers did not assign an address"))
        })?;
        Ok(interface(network.network.clone(), None))
    }

    /// Configures the kernel and the resolver for a container.
    async fn set_up(&self, container: &CniContainer) -> Result<(Arc<Workload>, SandboxInfo), ApiError> {
        let task = container.task.as_ref().and_then(|task| self.task_of(task));
        let workload = Arc::new(container.workload(task.as_deref()));
        match self.0.network.attach_borrowed(&workload).await {
            Ok(info) => Ok((self.0.network.with_addresses(&workload), info)),
            Err(error) => Err(refused(container, &error)),
        }
    }

    /// Like [`Self::set_up`], and on a swarm's networks also tells the other nodes and the managers.
    async fn set_up_and_announce(&self, container: &CniContainer) -> Result<SandboxInfo, ApiError> {
        let (workload, info) = self.set_up(container).await?;
        if let (Some(swarm), Some(attachment)) = (self.member(), workload.owner.attachment()) {
            let (names, assigned) = ([container.id.short().to_owned()], swarm.assigned.borrow().clone());
            let records = records(&workload, &swarm.node.id, &assigned, &names, EndpointState::Ready);
            let said = publish(&swarm.gossip, records).await;
            if !said.all {
                tracing::warn!(container = %container.id, missing = ?said.missing, "not all nodes have confirmed the endpoint yet");
            }
            let status = TaskStatus {
                state: TaskState::Running,
                at: Timestamp::now(),
                message: TaskState::Running.message().into(),
                container_id: container.id.to_string(),
                ..TaskStatus::default()
            };
            swarm.reports.report(attachment.task.clone(), status);
        }
        Ok(info)
    }

    /// Removes interfaces of a container for a caller that has nobody to tell of a failure.
    async fn remove(&self, container: CniContainer, is_meant: impl Fn(&CniInterface) -> bool) {
        let id = container.id.clone();
        if let Err(error) = self.try_remove(container, is_meant).await {
            tracing::warn!(container = %id, %error, "cannot store the state of a container");
        }
    }

    /// Removes interfaces of a container. What the kernel refuses now is done by the next check. They are removed even if that
    /// cannot be stored, so that a runtime gets on to the last interface, whose removal needs no room.
    async fn try_remove(
        &self,
        mut container: CniContainer,
        is_meant: impl Fn(&CniInterface) -> bool,
    ) -> io::Result<()> {
        let gone: Vec<CniInterface> = container.interfaces.extract_if(.., |i| is_meant(i)).collect();
        let swarm = self.member();
        let task = container.task.clone();
        if let (Some(swarm), Some(task)) = (&swarm, &task) {
            // First stop new connections to it.
            for interface in gone.iter().filter(|i| i.addrs.is_none()) {
                swarm.gossip.withdraw(interface.network.clone(), task.clone()).await;
            }
        }
        if container.of_swarm().next().is_none() {
            container.task = None;
        }
        if let Err(error) = self.set_up_and_announce(&container).await {
            tracing::warn!(container = %container.id, %error, "cannot remove an interface yet");
        }
        if container.interfaces.is_empty() {
            self.0.network.down(&WorkloadId::from(&container.id)).await;
        }
        // From here on its addresses are free.
        for interface in gone.iter().filter(|i| i.addrs.is_some()) {
            self.0.networks.leave(&interface.network, &container.id);
        }
        if let (Some(swarm), Some(task)) = (swarm, task) {
            if container.task.is_none() {
                swarm.reports.report(task.clone(), released("its container has left the swarm's networks"));
                let _ = timeout(TELLING, swarm.reports.delivered(|t| *t == task)).await;
            } else if gone.iter().any(|i| i.addrs.is_none()) {
                tokio::spawn(self.clone().update_attachment(container.id.clone()));
            }
        }
        self.keep(container).map(drop)
    }

    /// Tells the managers which of the swarm's networks a container is still on. They may take a while.
    async fn update_attachment(self, id: ContainerId) {
        let _mine = self.0.locks.lock(&id).await;
        let (Some(container), Some(swarm)) = (self.get(&id), self.member()) else { return };
        let request = container.attachment(None);
        if request.task.is_some()
            && let Err(error) = change_attachment(&swarm, request).await
        {
            tracing::warn!(container = %id, %error, "cannot release an address before the container is removed");
        }
    }

    /// Removes an interface, if it exists.
    ///
    /// # Errors
    /// Its removal cannot be stored.
    pub async fn delete(&self, runtime_id: &str, ifname: &str) -> Result<(), ApiError> {
        let (this, id, name) = (self.clone(), container_id(runtime_id), ifname.to_owned());
        let done = tokio::spawn(async move {
            let _mine = this.0.locks.lock(&id).await;
            match this.get(&id).filter(|known| known.interfaces.iter().any(|i| i.ifname == name)) {
                Some(known) => this.try_remove(CniContainer::clone(&known), |i| i.ifname == name).await,
                None => Ok(()),
            }
        });
        done.await.map_err(internal)?.map_err(|error| {
            ApiError::internal(format!(
                "{ifname} of container {runtime_id} is removed, but that cannot be stored: {error}"
            ))
            .help("remove the container's other interfaces too, or it returns with the next daemon")
        })
    }

    /// Removes all interfaces of a CNI configuration except `valid` ones (container and interface, by the runtime's names).
    ///
    /// # Errors
    /// The first removal that cannot be stored. The others are done nevertheless.
    pub async fn collect(&self, config: &str, valid: &BTreeSet<(String, String)>) -> Result<(), ApiError> {
        let mut result = Ok(());
        for container in self.list() {
            for interface in container.interfaces.iter().filter(|i| i.config == config) {
                if !valid.contains(&(container.runtime_id.clone(), interface.ifname.clone())) {
                    tracing::info!(container = %container.id, ifname = interface.ifname, "no longer valid: removed");
                    result = result.and(self.delete(&container.runtime_id, &interface.ifname).await);
                }
            }
        }
        result
    }

    /// Checks an interface.
    ///
    /// # Errors
    /// It does not exist, or is not as it should be.
    pub async fn check(&self, runtime_id: &str, ifname: &str) -> Result<CniAttached, ApiError> {
        let id = container_id(runtime_id);
        let _mine = self.0.locks.lock(&id).await;
        let has_it = |known: &Arc<CniContainer>| known.interfaces.iter().any(|i| i.ifname == ifname);
        let container = self.get(&id).filter(has_it).ok_or_else(|| {
            ApiError::not_found(format!("container {runtime_id} has no interface {ifname} on networks of rn"))
        })?;
        let (_, info) = self.set_up(&container).await?;
        match self.attached(container, info, ifname).await? {
            (attached, Some(what)) => {
                Err(ApiError::internal(format!("container {}: {what}", attached.container.name))
                    .help("the daemon repairs it within ten seconds"))
            }
            (attached, None) => Ok(attached),
        }
    }

    /// The interfaces of a container in the result of a CNI request, and what is wrong with them.
    async fn attached(
        &self,
        container: Arc<CniContainer>,
        info: SandboxInfo,
        ifname: &str,
    ) -> Result<(CniAttached, Option<String>), ApiError> {
        let (ns, kernel) = (Ns::Path(info.netns), self.0.kernel.clone());
        let scope = Scope::of([ns.clone()]);
        let seen = tokio::task::spawn_blocking(move || kernel.observe(&scope)).await.map_err(internal)?;
        let seen = seen.map_err(internal)?;
        let is_meant = |i: &Interface| i.ifname == ifname || i.network.is_none();
        let mut interfaces: Vec<Interface> = info.interfaces.into_iter().filter(is_meant).collect();
        let deviation = interfaces.iter().find_map(|i| check::deviation(i, seen.ns(&ns)));
        for interface in &mut interfaces {
            // On macvlan and similar networks, the kernel may have chosen the MAC.
            let link = seen.link(&ns, &interface.ifname);
            interface.mac = interface.mac.or(link.and_then(|link| link.mac));
            interface.mtu = interface.mtu.or(link.map(|link| link.mtu));
        }
        Ok((CniAttached { container, interfaces }, deviation))
    }
}

/// Explains to the user why a container could not be connected.
fn refused(container: &CniContainer, error: &NetworkError) -> ApiError {
    let message = format!("container {}: {error}", container.name);
    match error {
        NetworkError::Sandbox(
            Cause::Port(_) | Cause::Unit(UnitFailure { error: UnitError::Obstacle(_), .. }),
        ) => ApiError::conflict(message),
        _ => ApiError::internal(message),
    }
}

/// Finds containers whose runtime has died, or never removed their interfaces.
async fn watch(shared: Weak<Shared>) {
    loop {
        concurrency::next_tick(LOOK).await;
        let Some(all) = shared.upgrade().map(CniContainers) else { return };
        for container in all.list().into_iter().filter(|c| is_gone(c)) {
            let (all, id) = (all.clone(), container.id.clone());
            tokio::spawn(async move {
                let _mine = all.0.locks.lock(&id).await;
                if let Some(gone) = all.get(&id).filter(|c| is_gone(c)) {
                    tracing::info!(container = %id, name = gone.name, "the container's network namespace no longer exists; removing its endpoints");
                    all.remove(CniContainer::clone(&gone), |_| true).await;
                }
            });
        }
    }
}
