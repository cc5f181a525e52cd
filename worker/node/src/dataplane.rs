//! The data plane for task supervisors: combines sandboxes from the [`Reconciler`], resolvers from the [`DnsServer`] and
//! interfaces from plugins. While the daemon is down, containers' shims keep the resolvers' sockets.

use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, SocketAddr, TcpListener, UdpSocket},
    os::fd::OwnedFd,
    path::Path,
    sync::Arc,
};

use async_trait::async_trait;
use dns::{DnsServer, DnsSockets, Inside, LinkedName, Requester};
use futures::{StreamExt, stream::FuturesUnordered};
use kernel::{
    LinuxKernel, Ns,
    connections::{Connections, Kind},
    listeners::{self, Listeners},
    netns,
};
use network::{
    assigned::Assigned,
    desired::netns_file,
    egress::Lookups,
    flows::End,
    reconciler::{Adopted, Reconciler, SandboxInfo, SandboxRequest, Status},
};
use parking_lot::Mutex;
use proto::model::{
    ContainerId, Endpoint, Network, NetworkDriver, NetworkId, Port, PortConfig, Protocol, Workload,
    WorkloadId, policy::ALLOW_TO_LABEL,
};
use runtime::{Container, NameServers, Runtime};
use tokio::{sync::watch, task::JoinHandle};

use crate::{
    containers::guest,
    defaults::CurrentDefaults,
    host_gateway,
    listener_watch::{ListenerWatch, Subscription},
    networks::LocalNetworks,
    plugins::PluginNetworks,
    tasks::{self, NetworkError, Sockets, TaskNetwork},
};

/// Name under which the shim keeps a sandbox's resolver sockets. Before them, where earlier releases do not look, comes the socket
/// that [owns](kernel::owner) the tables for containers' way out. Any container may get such rules while it runs.
const PARKED: &str = "dns";
/// Port of DNS servers.
const DNS_PORT: u16 = 53;

/// The node's data plane.
pub struct DataPlane {
    reconciler: Reconciler,
    dns: DnsServer,
    runtime: Arc<dyn Runtime>,
    assigned: watch::Receiver<Arc<Assigned>>,
    networks: LocalNetworks,
    plugins: PluginNetworks,
    defaults: CurrentDefaults,
    table_owner: Option<OwnedFd>,
    listeners: Option<Arc<ListenerWatch>>,
    /// Sandboxes that existed before this start of the daemon, until their supervisors ask for them.
    adopted: Mutex<HashMap<WorkloadId, Result<SandboxInfo, NetworkError>>>,
    /// Resolver sockets of new sandboxes, until their container exists.
    unparked: Mutex<HashMap<WorkloadId, DnsSockets>>,
    /// Sandboxes that are being removed.
    leaving: Arc<Mutex<HashMap<WorkloadId, JoinHandle<()>>>>,
    /// The endpoints that users have added to tasks.
    added: Mutex<HashMap<WorkloadId, Vec<Endpoint>>>,
}

/// An error with the resolver's sockets.
fn no_resolver(error: impl std::fmt::Display) -> NetworkError {
    NetworkError::Resolver(error.to_string())
}

/// Goes on with the socket that owns an earlier daemon's table, which the shims have kept.
pub(crate) async fn reclaim_table(kernel: &LinuxKernel, table: &str, runtime: &dyn Runtime) {
    if !kernel.is_owned_by_other(table) {
        return;
    }
    let mut parked: FuturesUnordered<_> = runtime
        .list()
        .into_iter()
        .map(async |container| runtime.unpark(&container.record.id, PARKED).await)
        .collect();
    while let Some(sockets) = parked.next().await {
        if let Ok(Ok([owner, _, _])) = sockets.map(<[OwnedFd; 3]>::try_from)
            && kernel.reclaim(table, owner)
        {
            return;
        }
    }
    tracing::error!(
        table,
        "no container's shim has the socket that owns this table, so its rules cannot be changed"
    );
}

impl DataPlane {
    /// An empty data plane.
    pub fn new(
        reconciler: Reconciler,
        dns: DnsServer,
        runtime: Arc<dyn Runtime>,
        assigned: watch::Receiver<Arc<Assigned>>,
        networks: LocalNetworks,
        plugins: PluginNetworks,
        defaults: CurrentDefaults,
    ) -> Self {
        let (adopted, unparked, leaving, added) = Default::default();
        Self {
            reconciler,
            dns,
            runtime,
            assigned,
            networks,
            plugins,
            defaults,
            table_owner: None,
            listeners: None,
            adopted,
            unparked,
            leaving,
            added,
        }
    }

    /// Uses the kernel's reports about listening sockets, if there are any.
    pub fn with_listener_watch(self, listeners: Option<Arc<ListenerWatch>>) -> Self {
        Self { listeners, ..self }
    }

    /// Lets containers' shims keep the socket that owns the tables for their way out.
    pub fn with_table_owner(self, socket: OwnedFd) -> Self {
        Self { table_owner: Some(socket), ..self }
    }

    /// Gives a task further endpoints, from its sandbox's next change on.
    pub(crate) fn set_added(&self, workload: &WorkloadId, endpoints: Vec<Endpoint>) {
        match endpoints.is_empty() {
            true => self.added.lock().remove(workload),
            false => self.added.lock().insert(workload.clone(), endpoints),
        };
    }

    /// Waits until an earlier sandbox of the workload is removed, if that is in progress.
    async fn await_removal(&self, workload: &WorkloadId) {
        let leaving = self.leaving.lock().remove(workload);
        if let Some(end) = leaving {
            // An error means that everything is being shut down.
            let _ = end.await;
        }
    }

    /// The request for a workload's sandbox, with swarm and local networks.
    fn request(
        &self,
        workload: &Arc<Workload>,
        assigned: &Assigned,
    ) -> Result<SandboxRequest, network::error::NetworkError> {
        // For networks that each node sets up by itself, this node knows more than the managers.
        let known = |id: &NetworkId| self.networks.get(id).or_else(|| assigned.networks.get(id).cloned());
        let mut workload = self.networks.with_addresses(workload);
        if let Some(added) = self.added.lock().get(&workload.id) {
            Arc::make_mut(&mut workload).endpoints.extend_from_slice(added);
        }
        SandboxRequest::of(&workload, known)
    }

    /// This node's assignments, and what the reconciler has made of them.
    pub(crate) fn snapshot(&self) -> (Arc<Assigned>, Arc<Status>) {
        let assigned = self.assigned.borrow().clone();
        (assigned, self.reconciler.status().borrow().clone())
    }

    /// The sandboxes to keep when a membership begins or when there is none: those of running containers whose tasks are in
    /// the stored assignments, and those of `others`.
    pub fn kept(&self, known: &Assigned, others: Vec<Arc<Workload>>) -> Vec<SandboxRequest> {
        let alive: Vec<_> = self.runtime.list().into_iter().filter(|c| c.state.pid().is_some()).collect();
        // If a sandbox's file is gone, its container is still in the namespace, and a new one would be of no use to it.
        let inside = |c: &Container| {
            Some((c.record.netns.as_ref()?.file_name()?.to_str()?.to_owned(), c.state.pid()?))
        };
        let guests: HashMap<String, i32> = alive.iter().filter_map(inside).collect();
        let tasks = alive.into_iter().filter_map(|c| known.tasks.get(&c.record.task?.task).cloned());
        let workloads = tasks.map(|task| Arc::new(Workload::of_task(&task))).chain(others);
        let workloads: Vec<_> = workloads.filter(|workload| !workload.host_network).collect();
        self.networks.recover_addresses(&workloads);
        let requests = workloads.iter().filter_map(|workload| {
            let guest = guests.get(&netns_file(workload)).copied();
            Some(SandboxRequest { guest, ..self.request(workload, known).ok()? })
        });
        requests.map(|request| self.plugins.known(request)).collect()
    }

    /// Stores the result of adopting them, until their supervisors ask.
    pub fn adopted(&self, adopted: Adopted) {
        let adopted = adopted.into_iter().map(|(id, result)| (id, result.map_err(NetworkError::from)));
        let adopted: HashMap<_, _> = adopted.collect();
        self.dns.retain(|id| adopted.contains_key(id));
        self.plugins.sweep(|id| adopted.contains_key(id));
        *self.adopted.lock() = adopted;
        self.unparked.lock().clear();
    }

    /// Closes the sockets of all other sandboxes, which would otherwise keep their namespaces alive.
    pub fn release_all_but(&self, kept: &[SandboxRequest]) {
        let is_kept = |id: &WorkloadId| kept.iter().any(|request| request.workload.id == *id);
        self.dns.retain(is_kept);
        self.adopted.lock().retain(|id, _| is_kept(id));
        self.unparked.lock().retain(|id, _| is_kept(id));
    }

    /// Connects a sandbox to its workload's networks. If that fails, addresses on networks that each node sets up by itself
    /// are as before. `guest`: a process that is still in the namespace of an earlier run.
    async fn wire(&self, workload: &Arc<Workload>, guest: Option<i32>) -> Result<SandboxInfo, NetworkError> {
        // A container that has run on when the node joined a swarm has never asked for this, and its next supervisor must not get it.
        drop(self.adopted.lock().remove(&workload.id));
        let known = self.assigned.borrow().clone();
        let assigned = self.networks.assign_addresses(workload, &known.networks).await;
        let assigned = assigned.map_err(NetworkError::LocalNetwork)?;
        let result = match self.request(workload, &known) {
            Ok(request) => self.ensure_sandbox(SandboxRequest { guest, ..request }).await,
            Err(error) => Err(error.into()),
        };
        let completed = self.networks.with_addresses(workload);
        let is_on = |id: &NetworkId| completed.endpoints.iter().any(|e| e.network == *id);
        match &result {
            Ok(_) => self.networks.release_addresses(&workload.id, |id| !is_on(id)).await,
            Err(_) => self.networks.release_addresses(&workload.id, |id| assigned.contains(id)).await,
        }
        result
    }

    /// Creates or updates the sandbox in the kernel and through plugins.
    async fn ensure_sandbox(&self, request: SandboxRequest) -> Result<SandboxInfo, NetworkError> {
        let has_work = self.plugins.has_work(&request);
        if has_work {
            // Plugins get the path of the sandbox, and may look into it.
            let sandbox = self.reconciler.ensure(self.plugins.known(request.clone())).await?;
            self.plugins.join(&request, &sandbox.netns).await?;
        }
        let request = self.plugins.known(request);
        let mut info = self.reconciler.ensure(request.clone()).await?;
        let there: Vec<NetworkId> = request.networks.iter().map(|n| n.id.clone()).collect();
        self.plugins.leave(&request.workload.id, &there).await;
        if has_work && let Some(ports) = self.plugins.publish(&request).await? {
            self.note_ports(&request.workload.id, &mut info, ports).await?;
        }
        Ok(info)
    }

    /// Shows the ports that a plugin has chosen.
    async fn note_ports(
        &self,
        workload: &WorkloadId,
        info: &mut SandboxInfo,
        ports: Vec<PortConfig>,
    ) -> Result<(), NetworkError> {
        info.host_ports.clone_from(&ports);
        Ok(self.reconciler.set_host_ports(workload.clone(), ports).await?)
    }

    /// Connects a container of another runtime to its networks and serves DNS there; also updates or restores it. Only this
    /// daemon has the resolver's sockets, so DNS stops with it.
    ///
    /// # Errors
    /// It cannot be connected. What was set up by then remains.
    pub async fn attach_borrowed(&self, workload: &Arc<Workload>) -> Result<SandboxInfo, NetworkError> {
        let info = self.wire(workload, None).await?;
        if !self.dns.change(&workload.id, self.requester(workload, &info)) {
            let sockets = self.open_sockets(&info).await?;
            self.serve_names(workload, &info, sockets).await?;
        }
        Ok(info)
    }

    /// Starts the sandbox's resolver and redirects port 53 to it.
    async fn serve_names(
        &self,
        workload: &Arc<Workload>,
        info: &SandboxInfo,
        sockets: DnsSockets,
    ) -> Result<(), NetworkError> {
        let ports = sockets.ports().map_err(no_resolver)?;
        // Queries that arrived before are answered now, but the answers only reach the container once the redirection
        // exists.
        self.reconciler.set_dns(workload.id.clone(), ports).await?;
        self.dns.attach(workload.id.clone(), sockets, self.requester(workload, info)).map_err(no_resolver)
    }

    /// How a workload's resolver answers, and which name servers it uses.
    fn requester(&self, workload: &Workload, info: &SandboxInfo) -> Requester {
        let mut servers = workload.spec.dns.or(&self.defaults.borrow().dns).nameservers;
        // Stack files often name the resolver itself first, which would forward to itself.
        servers.retain(|server| *server != dns::server::ADDR);
        let links = workload.endpoints.iter().flat_map(|endpoint| {
            endpoint
                .links
                .iter()
                .map(|link| LinkedName { network: endpoint.network.clone(), link: link.clone() })
        });
        let ns = Ns::Path(info.netns.clone());
        let own = info.interfaces.iter().filter(|interface| interface.network.is_some());
        let subnets =
            own.flat_map(|i| i.addrs.iter().map(|own| own.subnet()).chain(i.routes.iter().copied()));
        let is_inner =
            |server: &IpAddr| server.is_loopback() || subnets.clone().any(|subnet| subnet.contains(server));
        Requester {
            has_inner_server: servers.iter().any(is_inner),
            lookups: self.lookups(&workload.id),
            caller: End::of(workload),
            networks: info.networks.clone(),
            links: links.collect(),
            servers: servers.into_iter().map(|addr| SocketAddr::new(addr, DNS_PORT)).collect(),
            inside: Inside::new(info.netns.clone(), move |open| netns::in_ns(&ns, open)),
            forward: !info.is_internal,
        }
    }

    pub(crate) fn lookups(&self, workload: &WorkloadId) -> Lookups {
        self.reconciler.egress().lookups(workload)
    }

    /// The network settings for the container in a sandbox.
    fn network(&self, workload: &Workload, info: &SandboxInfo) -> TaskNetwork {
        // Addresses on the gateway bridge only identify a workload that has no others.
        let addrs = if info.addrs.is_empty() { &info.gateway_addrs } else { &info.addrs };
        let own: Vec<Arc<Network>> =
            workload.endpoints.iter().filter_map(|endpoint| self.networks.get(&endpoint.network)).collect();
        let is_nameless = |network: &Arc<Network>| matches!(&network.spec.driver, NetworkDriver::Bridge(options) if options.is_default);
        // The default bridge has no DNS for names, so containers on it alone do not need our resolver, unless rules are about names.
        let nameless = !own.is_empty()
            && own.len() == workload.endpoints.len()
            && own.iter().all(is_nameless)
            && !workload.spec.labels.contains_key(ALLOW_TO_LABEL);
        let name_servers = match nameless {
            true => NameServers::Machine { ipv6: own.iter().any(|network| network.spec.ipv6) },
            false => NameServers::Resolver,
        };
        TaskNetwork {
            netns: Some(info.netns.clone()),
            addrs: addrs.clone(),
            host_ports: info.host_ports.clone(),
            shared: None,
            name_servers,
        }
    }

    async fn open_sockets(&self, info: &SandboxInfo) -> Result<DnsSockets, NetworkError> {
        let ns = Ns::Path(info.netns.clone());
        let opened = tokio::task::spawn_blocking(move || netns::in_ns(&ns, DnsSockets::open)).await;
        opened.map_err(no_resolver)?.and_then(|sockets| sockets).map_err(no_resolver)
    }

    async fn unpark(&self, container: &ContainerId) -> Option<DnsSockets> {
        let mut fds: Vec<OwnedFd> = self.runtime.unpark(container, PARKED).await.ok()?;
        let (tcp, udp) = (fds.pop()?, fds.pop()?);
        Some(DnsSockets { udp: UdpSocket::from(udp), tcp: TcpListener::from(tcp) })
    }
}

impl Sockets for Listeners {
    fn ports(&mut self, protocol: Protocol) -> Result<BTreeSet<Port>, String> {
        match Listeners::ports(self, protocol) {
            Ok(ports) => Ok(ports),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// The settings for a workload in the host's network, where nothing has to be created.
fn own_network(workload: &Workload) -> Option<TaskNetwork> {
    workload.host_network.then(TaskNetwork::default)
}

#[async_trait]
impl tasks::Network for DataPlane {
    async fn up(
        &self,
        workload: &Arc<Workload>,
        container: &ContainerId,
    ) -> Result<TaskNetwork, NetworkError> {
        if let Some(own) = own_network(workload) {
            return Ok(own);
        }
        self.await_removal(&workload.id).await;
        let guest = guest(self.runtime.as_ref(), container);
        let up = async {
            let info = self.wire(workload, guest).await?;
            let sockets = self.open_sockets(&info).await?;
            let parked = sockets.try_clone().map_err(no_resolver)?;
            self.serve_names(workload, &info, sockets).await?;
            self.unparked.lock().insert(workload.id.clone(), parked);
            Ok(self.network(workload, &info))
        };
        let result = up.await;
        if result.is_err() {
            self.down(&workload.id).await;
        }
        result
    }

    async fn created(&self, workload: &Arc<Workload>, container: &ContainerId) {
        let sockets = self.unparked.lock().remove(&workload.id);
        let Some(DnsSockets { udp, tcp }) = sockets else { return };
        let owner = self.table_owner.as_ref().and_then(|socket| socket.try_clone().ok());
        let fds = owner.into_iter().chain([udp.into(), tcp.into()]).collect();
        if let Err(error) = self.runtime.park(container, PARKED, fds).await {
            // This only matters while the daemon is away: the container loses its DNS queries then, and may lose its rules.
            tracing::warn!(workload = %workload.id, %error, "cannot park the daemon's sockets with the shim");
        }
    }

    async fn adopt(
        &self,
        workload: &Arc<Workload>,
        container: &ContainerId,
    ) -> Result<TaskNetwork, NetworkError> {
        if let Some(own) = own_network(workload) {
            return Ok(own);
        }
        let adopted = self.adopted.lock().remove(&workload.id);
        let mut info = match adopted {
            Some(result) => result?,
            None => {
                let pid = self.runtime.watch(container).ok().and_then(|state| state.borrow().pid());
                self.wire(workload, pid).await?
            }
        };
        if let Some(ports) = self.plugins.published(&workload.id).await {
            self.note_ports(&workload.id, &mut info, ports).await?;
        }
        let sockets = match self.unpark(container).await {
            Some(sockets) => sockets,
            // The start was interrupted before the shim got them. Create new ones; the redirection follows.
            None => self.open_sockets(&info).await?,
        };
        // The tables' owner may be another socket than the one that the shim has.
        let parked = sockets.try_clone().map_err(no_resolver)?;
        self.unparked.lock().insert(workload.id.clone(), parked);
        self.created(workload, container).await;
        self.serve_names(workload, &info, sockets).await?;
        Ok(self.network(workload, &info))
    }

    async fn host_gateways(&self) -> Result<Vec<IpAddr>, NetworkError> {
        host_gateway::addresses(&self.networks, &self.defaults).await
    }

    async fn change(&self, workload: &Arc<Workload>) -> Result<TaskNetwork, NetworkError> {
        let info = self.wire(workload, None).await?;
        self.dns.change(&workload.id, self.requester(workload, &info));
        Ok(self.network(workload, &info))
    }

    fn set_ipv4_only(&self, workload: &WorkloadId, ipv4_only: bool) {
        self.reconciler.set_ipv4_only(workload.clone(), ipv4_only);
    }

    fn watch_listeners(&self, netns: &Path) -> Option<Subscription> {
        concurrency::blocking(|| self.listeners.as_ref()?.subscribe(netns))
    }

    fn with_addresses(&self, workload: &Arc<Workload>) -> Arc<Workload> {
        self.networks.with_addresses(workload)
    }

    async fn sockets(&self, netns: Option<&Path>, pid: i32) -> Result<Box<dyn Sockets>, String> {
        let (ns, of) = match netns {
            Some(path) => (Ns::Path(path.to_owned()), None),
            None => (Ns::Host, Some(pid)),
        };
        let opened = tokio::task::spawn_blocking(move || Listeners::open(&ns, of)).await;
        let opened = opened.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
        Ok(Box::new(opened))
    }

    async fn half_open(&self, netns: &Path) -> BTreeSet<u64> {
        let ns = Ns::Path(netns.to_owned());
        let look = move || Connections::open(&ns)?.list(Kind::Answered, None);
        let found = tokio::task::spawn_blocking(look).await.ok().and_then(Result::ok);
        found.unwrap_or_default().into_iter().map(|connection| connection.cookie).collect()
    }

    async fn overflows(&self, netns: &Path) -> u64 {
        let ns = Ns::Path(netns.to_owned());
        tokio::task::spawn_blocking(move || listeners::overflows(&ns))
            .await
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    async fn down(&self, workload: &WorkloadId) {
        self.down_in_background(workload).await;
        self.await_removal(workload).await;
    }

    async fn down_in_background(&self, workload: &WorkloadId) {
        self.dns.detach(workload);
        drop(self.unparked.lock().remove(workload));
        drop(self.adopted.lock().remove(workload));
        if let Some(bare) = self.plugins.bare(workload)
            && let Err(error) = self.reconciler.ensure(bare).await
        {
            tracing::warn!(%workload, %error, "cannot return an interface to its plugin");
        }
        let removed = self.reconciler.remove(workload.clone());
        {
            // The reconciler may be busy with other sandboxes.
            let (all, id) = (self.leaving.clone(), workload.clone());
            let mut leaving = self.leaving.lock();
            let end = tokio::spawn(async move {
                if let Err(error) = removed.await {
                    tracing::warn!(workload = %id, %error, "cannot remove a sandbox yet; the reconciler tries again");
                }
                drop(all.lock().remove(&id));
            });
            drop(leaving.insert(workload.clone(), end));
        }
        self.plugins.leave(workload, &[]).await;
        self.networks.release_addresses(workload, |_| true).await;
    }
}
