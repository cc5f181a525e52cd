//! The reconciler keeps this node's network as desired: observe, plan, execute, report, repeat.
//!
//! The loop is level-triggered. A wake-up (new assignments, a change in the gossip view, a request from a supervisor, a
//! timer) only says that something has changed. Each pass derives the desired state from the last one, and looks at the kernel where
//! they differ. Whenever somebody changes the machine's firewall, and within a second of any other change that the
//! kernel reports, the host's tables, all networks' devices and the sandboxes concerned are checked (`state/pass.rs`). Without
//! such a report, the devices of the host and of networks are checked twice a minute, and each namespace is read whole every ten
//! minutes (`schedule`).
//!
//! A pass itself cannot fail, but its units can. Failures appear in [`Status`] and are retried in the next pass.
//!
//! The reconciler lives as long as the daemon, while memberships in a swarm come and go: [`Reconciler::enter`],
//! [`Reconciler::suspend`], [`Reconciler::stand_alone`]. Before the first of these, nothing is removed, and only containers
//! on local networks get sandboxes. In a swarm that this node has served before, removals wait until gossip has
//! filled the view (`warm_up`).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use gossip::PeerView;
use ipam::network::Pool;
use kernel::{Kernel, facts::Ipv6};
use proto::model::{
    HandoverStep, Network, NetworkId, NetworkScope, Port, PortConfig, Protocol, SubnetAddr, Timestamp,
    WireguardEnd, Workload, WorkloadId,
};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    assigned::Assigned,
    desired::{
        BridgeSettings, DnsPorts, GatewaySubnets, Interface, PairKey, RestrictedPort, RestrictedPorts,
        Underlay,
    },
    egress::Egress,
    error::{Fault, NetworkError, UnitFailure},
    flows::{ConnectionCounter, Flows},
    keys::DataKeys,
    plan::{firewall::DroppingChain, names::Names},
    services::ServiceTable,
};

mod chosen_gateway;
mod chosen_ports;
mod control_loop;
mod fast_path;
mod firewall_watch;
mod flows;
mod gateway;
mod handover;
mod membership;
mod pairs;
mod policies;
mod port_conflict;
mod ports;
mod relay;
mod repairs;
mod request;
mod schedule;
mod splice;
mod state;
mod table;
mod translation;
mod warm_up;

use control_loop::ControlLoop;
pub use ebpf::mesh::MeshPrograms;
pub use fast_path::load_fast_path;
pub use gateway::{subnets_in_use, unique_local};
pub use membership::Membership;
pub use port_conflict::{ConflictCause, PortConflict};
pub use repairs::RecentRepairs;
use request::Request;
use schedule::Schedule;
use state::State;
pub use translation::Translator;
pub use warm_up::WARM_UP;

/// Configuration of the reconciler.
#[derive(Debug, Clone)]
pub struct Config {
    /// Names of the kernel objects that this daemon creates.
    pub names: Names,
    /// Directory for the gateway bridge's subnets: `<data-root>/network`.
    pub state_dir: PathBuf,
    /// Directory of the network namespaces' files: `<exec-root>/netns`. Host numbers on the gateway bridge are beside it.
    pub netns_dir: PathBuf,
    /// The gateway bridge if a user has created it; none = an automatic one with the first free subnet.
    pub gateway: Option<Arc<Network>>,
    /// Add rules to other firewalls' forward chains that would drop our traffic.
    pub firewall_compat: bool,
    /// Settings for all bridges on this machine.
    pub bridge_settings: BridgeSettings,
    /// Pools for the gateway bridge's IPv4 subnet. Docker's pools apply if none is for IPv4.
    pub pools: Vec<Pool>,
    /// Accept VXLAN only from members' data-path addresses.
    pub vxlan_members_only: bool,
    /// The local networks at the daemon's start.
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    /// How virtual IPs are translated.
    pub translator: Translator,
    /// The programs of the mesh's fast path ([`load_fast_path`]); none = conntrack carries all connections.
    pub fast_path: Option<Arc<MeshPrograms>>,
    /// The program that counts connections, if they are counted.
    pub connection_counter: Option<Arc<ConnectionCounter>>,
}

/// A request for a workload's sandbox.
#[derive(Debug, Clone)]
pub struct SandboxRequest {
    /// The workload.
    pub workload: Arc<Workload>,
    /// The networks of its endpoints.
    pub networks: Vec<Arc<Network>>,
    /// A process in the namespace of a previous run, which is then reused.
    pub guest: Option<i32>,
}

impl SandboxRequest {
    /// The request for a workload. `known` provides its networks; fails if one is missing.
    pub fn of(
        workload: &Arc<Workload>,
        known: impl Fn(&NetworkId) -> Option<Arc<Network>>,
    ) -> Result<Self, NetworkError> {
        let networks = workload
            .endpoints
            .iter()
            .map(|e| known(&e.network).ok_or_else(|| NetworkError::NoNetwork(e.network.clone())));
        Ok(Self {
            workload: Arc::clone(workload),
            networks: networks.collect::<Result<_, _>>()?,
            guest: None,
        })
    }
}

/// Whether a workload's sandbox on these networks ends with the membership.
fn needs_swarm(workload: &Workload, networks: &[Arc<Network>]) -> bool {
    workload.task().is_some() || networks.iter().any(|n| n.spec.scope() == NetworkScope::Swarm)
}

/// A working sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxInfo {
    /// Path of its namespace.
    pub netns: PathBuf,
    /// Its networks in order, which its resolver uses.
    pub networks: Vec<NetworkId>,
    /// Its addresses on its networks, for `/etc/hosts`.
    pub addrs: Vec<IpAddr>,
    /// Its addresses on the gateway bridge.
    pub gateway_addrs: Vec<IpAddr>,
    /// Host-mode ports that are bound.
    pub host_ports: Vec<PortConfig>,
    /// None of its networks has a way out.
    pub is_internal: bool,
    /// Its interfaces; that on the gateway bridge comes last.
    pub interfaces: Vec<Interface>,
}

/// Status of this node's network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// Number of passes.
    pub passes: u64,
    /// Those of them that have read everything back from the kernel.
    pub full_passes: u64,
    /// Elements of nftables sets and eBPF maps that were added or deleted.
    pub elements_written: u64,
    /// The machine's IPv6.
    pub ipv6: Ipv6,
    /// Steps made by periodic checks, to undo what others have changed.
    pub repairs: u64,
    /// The last of them that had no other possible cause.
    pub recent_repairs: RecentRepairs,
    /// The devices between which the host forwards containers' packets.
    pub routed_devices: Vec<String>,
    /// Units that are not as desired.
    pub failed: Vec<UnitFailure>,
    /// Published ports that other programs use.
    pub port_conflicts: Vec<PortConflict>,
    /// Other firewalls' forward chains that drop unknown traffic.
    pub dropping: Vec<DroppingChain>,
    /// Number of addresses from which VXLAN is accepted; none = from anywhere, or this node uses none.
    pub senders: Option<usize>,
    /// Nodes for which frames are encrypted, and when something from them was last decrypted.
    pub pairs: BTreeMap<PairKey, Option<Timestamp>>,
    /// Those of them that are alive, but from which nothing was decrypted for several probes.
    pub overdue_pairs: Vec<PairKey>,
    /// A key has been used for half of the packets that it allows.
    pub worn_key: bool,
    /// Host-mode ports of workloads that are bound.
    pub host_ports: BTreeMap<WorkloadId, Vec<PortConfig>>,
    /// The published ports that not everybody may connect to, table by table.
    pub restricted_ports: Vec<RestrictedPorts>,
    /// The gateway bridge's subnets; the default if it has not been needed since this start.
    pub gateway: GatewaySubnets,
    /// The host number that was assigned there last.
    pub last_gateway_host: u32,
    /// The workloads' addresses on it.
    pub gateway_places: BTreeMap<WorkloadId, [SubnetAddr; 2]>,
    /// Duration of the last pass.
    pub last_pass: Duration,
}

impl Status {
    /// The rule for a port of the machine, at this address or at any.
    pub fn restriction(
        &self,
        addr: Option<IpAddr>,
        protocol: Protocol,
        port: Port,
    ) -> Option<&RestrictedPort> {
        let mut all = self.restricted_ports.iter().flat_map(|ports| ports.iter());
        all.find(|rule| rule.ports.contains(protocol, port) && addr.is_none_or(|addr| rule.is_at(addr)))
    }

    /// Problems that this node cannot solve by itself.
    pub fn faults(&self) -> Vec<Fault> {
        let ports = self.port_conflicts.iter().cloned().map(Fault::Port);
        let blocked = self.dropping.iter().find(|chain| !chain.is_opened()).cloned().map(Fault::Firewall);
        let failed = self.failed.iter().find(|unit| unit.key.is_of_host()).cloned().map(Fault::Network);
        failed
            .into_iter()
            .chain(ports)
            .chain(blocked)
            .chain(self.worn_key.then_some(Fault::WornKey))
            .collect()
    }
}

/// The result of a pass: the kernel corresponds to …
pub struct Applied<'a> {
    /// these assignments,
    pub assigned: &'a Assigned,
    /// and this gossip view,
    pub view: &'a PeerView,
    /// except these networks.
    pub failed_networks: BTreeSet<NetworkId>,
    /// The first problem, if any.
    pub failed: Option<UnitFailure>,
    /// Problems that this node cannot solve by itself.
    pub faults: Vec<Fault>,
    /// How other nodes reach this node's WireGuard device, if it has one.
    pub wireguard: Option<WireguardEnd>,
    /// Nothing has been removed since the daemon's start, so the kernel may still lead to tasks that have ended.
    pub is_warming_up: bool,
}

/// Called after each pass.
pub type OnApplied = Box<dyn Fn(Applied<'_>) + Send + Sync>;

/// The result for each sandbox that was to be adopted.
pub type Adopted = Vec<(WorkloadId, Result<SandboxInfo, NetworkError>)>;

/// Completes once the sandboxes that are to be kept have been checked and repaired.
pub type Adoption = oneshot::Receiver<Result<Adopted, NetworkError>>;

/// A handle of the running loop. Cheap to clone.
#[derive(Clone)]
pub struct Reconciler {
    requests: mpsc::UnboundedSender<Request>,
    table: Arc<ArcSwap<ServiceTable>>,
    status: watch::Receiver<Arc<Status>>,
    flows: Arc<Flows>,
    egress: Arc<Egress>,
}

impl Reconciler {
    /// Starts the loop. It ends with `shutdown` and leaves the kernel as it is.
    pub fn start(config: Config, kernel: Arc<dyn Kernel>, shutdown: CancellationToken) -> Self {
        let schedule = Schedule::new(kernel.as_ref());
        let mut state = State::new(config, kernel);
        // A locked manager can only restore tables that it has seen, so they are copied before the daemon says that it is ready.
        state.hold();
        let (flows, egress) = (state.flows(), state.egress());
        let (requests, inbox) = mpsc::unbounded_channel();
        let table = Arc::new(ArcSwap::default());
        let (status_out, status) = watch::channel(Arc::new(state.status()));
        let control_loop = ControlLoop::new(state, schedule, inbox, Arc::clone(&table), status_out);
        tokio::spawn(control_loop.run(shutdown));
        Self { requests, table, status, flows, egress }
    }

    /// Starts or resumes a membership. Removes sandboxes on its networks that are not to be kept, and returns once the
    /// others have been checked and repaired.
    ///
    /// # Errors
    /// The state on disk cannot be read or written. Nothing has been changed then.
    pub async fn enter(&self, membership: Membership) -> Result<Adopted, NetworkError> {
        self.begin_to_enter(membership).await?.await.unwrap_or(Err(NetworkError::Stopping))
    }

    /// The same, but returns as soon as it cannot fail any more. The first pass may take long on a busy machine.
    ///
    /// # Errors
    /// Like [`Self::enter`].
    pub async fn begin_to_enter(&self, membership: Membership) -> Result<Adoption, NetworkError> {
        self.ask(|reply| Request::Enter(Box::new(membership), reply)).await
    }

    /// Runs without a swarm. Removes everything that a membership has created since this start, as far as the kernel allows
    /// ([`Status::failed`]). `keep`: sandboxes on local networks.
    pub async fn stand_alone(&self, keep: Vec<SandboxRequest>) -> Adopted {
        self.ask(|reply| Request::StandAlone(keep, reply)).await.unwrap_or_default()
    }

    /// Replaces the machine's local networks. Returns once the kernel has them, with those that failed.
    pub async fn set_networks(&self, networks: BTreeMap<NetworkId, Arc<Network>>) -> Vec<UnitFailure> {
        let (reply, answer) = oneshot::channel();
        _ = self.requests.send(Request::Networks(networks, reply));
        answer.await.unwrap_or_default()
    }

    /// Replaces the gateway bridge by one that a user has created, or by an automatic one again. Returns once the kernel has
    /// it.
    ///
    /// # Errors
    /// The current one is in use, or the kernel refuses the new one.
    pub async fn set_gateway(&self, made: Option<Arc<Network>>) -> Result<(), NetworkError> {
        self.ask(|reply| Request::Gateway(made, reply)).await
    }

    /// Disconnects the membership's inputs. Everything else stays as it is until it is entered again.
    pub async fn suspend(&self) {
        let (reply, answer) = oneshot::channel();
        _ = self.requests.send(Request::Suspend(reply));
        _ = answer.await;
    }

    /// Creates or updates a workload's sandbox, and returns when its network works.
    pub async fn ensure(&self, request: SandboxRequest) -> Result<SandboxInfo, NetworkError> {
        self.ask(|reply| Request::Ensure(request, reply)).await
    }

    /// Redirects port 53 of 127.0.0.11 in the sandbox to its resolver, and returns when that works.
    pub async fn set_dns(&self, workload: WorkloadId, ports: DnsPorts) -> Result<(), NetworkError> {
        self.ask(|reply| Request::Dns(workload, ports, reply)).await
    }

    /// Sets the host ports of a workload if its network's plugin has chosen them.
    pub async fn set_host_ports(
        &self,
        workload: WorkloadId,
        ports: Vec<PortConfig>,
    ) -> Result<(), NetworkError> {
        self.ask(|reply| Request::HostPorts(workload, ports, reply)).await
    }

    /// Changes the ports that are shared with dockerd, and returns when new connections go accordingly.
    ///
    /// # Errors
    /// The change cannot be stored, or the kernel refuses it.
    pub async fn hand_over(
        &self,
        step: HandoverStep,
        ports: Vec<(Protocol, Port)>,
    ) -> Result<(), NetworkError> {
        self.ask(|reply| Request::HandOver(step, ports, reply)).await
    }

    /// Says whether a workload's programs listen on IPv4 only. Clients of its published ports are relayed from IPv6 then.
    pub fn set_ipv4_only(&self, workload: WorkloadId, ipv4_only: bool) {
        _ = self.requests.send(Request::Ipv4Only(workload, ipv4_only));
    }

    /// Removes a workload's sandbox, if there is one. Later requests see it removed, even if the result is not awaited.
    pub fn remove(
        &self,
        workload: WorkloadId,
    ) -> impl Future<Output = Result<(), NetworkError>> + Send + use<> {
        let (reply, answer) = oneshot::channel();
        // If the loop has ended, nobody can answer.
        _ = self.requests.send(Request::Remove(workload, reply));
        async move { answer.await.unwrap_or(Err(NetworkError::Stopping)) }
    }

    /// Follows a change of the machine's devices or routes, or of VXLAN's port, which a node learns after it has joined.
    pub fn set_underlay(&self, underlay: Underlay) {
        _ = self.requests.send(Request::Underlay(underlay));
    }

    /// Replaces the keys of encrypted overlays, and waits for the pass that gives them to the kernel.
    pub async fn set_data_keys(&self, keys: DataKeys) {
        let (reply, passed) = oneshot::channel();
        _ = self.requests.send(Request::DataKeys(keys, reply));
        // If the loop has ended, the next one begins with these keys.
        _ = passed.await;
    }

    /// The service table for the resolver. Replaced after the kernel was updated.
    pub fn table(&self) -> Arc<ArcSwap<ServiceTable>> {
        Arc::clone(&self.table)
    }

    /// Adds what the kernel has counted up to now to the [flows](Self::flows).
    pub async fn collect_flows(&self) {
        let (reply, done) = oneshot::channel();
        _ = self.requests.send(Request::CollectFlows(reply));
        _ = done.await;
    }

    /// Connections and dropped packets.
    pub fn flows(&self) -> Arc<Flows> {
        Arc::clone(&self.flows)
    }

    /// Containers' way out, for the resolver.
    pub fn egress(&self) -> &Arc<Egress> {
        &self.egress
    }

    /// The status after each pass.
    pub fn status(&self) -> watch::Receiver<Arc<Status>> {
        self.status.clone()
    }

    async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, NetworkError>>) -> Request,
    ) -> Result<T, NetworkError> {
        let (reply, answer) = oneshot::channel();
        self.requests.send(request(reply)).map_err(|_| NetworkError::Stopping)?;
        answer.await.unwrap_or(Err(NetworkError::Stopping))
    }
}

#[cfg(test)]
mod tests;
