//! The engine runs containers and their networks on this machine, in a swarm or not. It starts and ends with the daemon, and
//! owns the reconciler, the resolver, the data plane, the supervisors and the containers. A membership in a swarm provides
//! it with assignments and gossip ([`Engine::enter`]), until it is suspended or ends ([`Engine::suspend`],
//! [`Engine::leave`]).

mod border;
mod dial;
mod endpoints;
mod facts;
mod forward;
mod workload_facts;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use dns::{DnsCounts, DnsServer, Forwarder, Hold, UpstreamConfig};
pub use dns::{Unresolved, UnresolvedCause};
use futures::stream::BoxStream;
use gossip::Gossip;
use kernel::LinuxKernel;
use network::{
    assigned::Assigned,
    desired::{BridgeSettings, Member, Underlay},
    flows::{ConnectionCounter, Flows},
    keys::DataKeys,
    plan::names::{Marks, Names},
    reconciler::{self, Applied, MeshPrograms, OnApplied, Reconciler, Translator},
};
use plugin::{Directories, Plugins};
use proto::{
    error::ApiError,
    model::{ContainerId, Event, HandoverStep, Port, Protocol, Timestamp},
};
use runtime::{ContainerRecord, ContainerState, Events, Runtime, ShimRuntime};
use tokio::{
    sync::{Mutex, mpsc, watch},
    task::JoinSet,
};
use tokio_util::sync::{CancellationToken, DropGuard};

pub use self::endpoints::Endpoints;
use crate::{
    builds::Builds,
    containers::{ContainerNetworks, Containers, NoNetwork, SwarmServices, cni::CniContainers},
    dataplane::DataPlane,
    defaults::CurrentDefaults,
    events,
    examination::Examiner,
    execs::Execs,
    files::Files,
    images::Images,
    internal,
    listener_watch::ListenerWatch,
    managers::{AgentStatus, Attachments, Reports, images::Peers},
    networks::{DefaultBridge, LocalNetworks, Stored},
    plugins::PluginNetworks,
    stdio::Stdio,
    tasks::{NodeName, RuntimeLogs, StartLimiter, Supervisor, SupervisorConfig},
    top::{self, Top},
    volumes::Volumes,
};

/// How long [`Engine::leave`] waits for tasks beyond their longest grace period, and for the networks to be removed.
const STOP_MARGIN: Duration = Duration::from_secs(20);
/// Short, since containers get no DNS answers until the next daemon runs.
const RELEASES_TIMEOUT: Duration = Duration::from_secs(3);

/// Configuration of the engine.
pub struct EngineConfig {
    /// Directory for state that survives a reboot.
    pub data_root: PathBuf,
    /// Directory for state that does not.
    pub exec_root: PathBuf,
    /// The daemon's id, stored in its data root. It marks everything that we create in the kernel.
    pub daemon_id: String,
    /// Defaults for containers and networks.
    pub defaults: CurrentDefaults,
    /// The default network; none = containers have to name one.
    pub default_bridge: Option<DefaultBridge>,
    /// Settings for all bridges on this machine.
    pub bridge_settings: BridgeSettings,
    /// Another rn daemon uses the same network namespace, so devices and tables need names of their own.
    pub shared_namespace: bool,
    /// Add rules to other firewalls' forward chains that would drop our traffic.
    pub firewall_compat: bool,
    /// Accept VXLAN only from members' data-path addresses.
    pub vxlan_members_only: bool,
    /// How virtual IPs are translated.
    pub translator: Translator,
    /// The programs of the mesh's fast path, if it is used.
    pub fast_path: Option<Arc<MeshPrograms>>,
    /// The program that counts connections, if they are counted.
    pub connection_counter: Option<Arc<ConnectionCounter>>,
    /// Limits how many tasks start at the same time.
    pub starts: StartLimiter,
    /// How long to wait for a task without a health check to listen. After that it counts as ready. Zero = do not wait.
    pub listen_timeout: Duration,
    /// The container runtime.
    pub runtime: Arc<ShimRuntime>,
}

/// What a membership in a swarm provides to the engine.
pub struct Membership {
    /// This node.
    pub node: NodeName,
    /// Address and device for VXLAN.
    pub underlay: Underlay,
    /// Keys of encrypted overlays, as stored on disk.
    pub data_keys: DataKeys,
    /// Endpoints of this node and of others.
    pub gossip: Gossip,
    /// Takes task statuses for the managers.
    pub reports: Reports,
    /// Attaches containers to the swarm's networks.
    pub attachments: Attachments,
    /// The images of other nodes.
    pub images: Arc<dyn Peers>,
    /// This node's assignments.
    pub assigned: watch::Receiver<Arc<Assigned>>,
    /// Status of the connection to the managers.
    pub status: watch::Receiver<AgentStatus>,
    /// Called after each pass of the reconciler.
    pub on_applied: OnApplied,
    /// Is told once entering cannot fail any more, which may be long before it is done.
    pub begun: tokio::sync::oneshot::Sender<()>,
}

/// Background tasks of a membership.
#[derive(Default)]
struct Work {
    /// Forwards the assignments.
    relay: JoinSet<()>,
    supervisor: JoinSet<()>,
    /// Makes the supervisor stop its tasks and end.
    closing: CancellationToken,
    /// Tells it that actors are about to be aborted.
    suspending: CancellationToken,
}

/// How many images there are, and how many containers of the runtime in each state.
#[derive(Debug, Default)]
pub struct Counts {
    pub images: usize,
    pub created: usize,
    /// Includes the paused ones.
    pub running: usize,
    pub paused: usize,
    pub exited: usize,
}

struct Inner {
    daemon_id: String,
    started_at: Timestamp,
    gateway_bridge: String,
    marks: Marks,
    runtime: Arc<ShimRuntime>,
    containers: Containers,
    execs: Execs,
    stdio: Stdio,
    files: Files,
    images: Images,
    builds: Builds,
    volumes: Volumes,
    reconciler: Reconciler,
    networks: LocalNetworks,
    plugins: PluginNetworks,
    network: Arc<DataPlane>,
    dns_counts: Arc<DnsCounts>,
    /// Lasts from a start until the names that running containers could resolve are known again.
    dns_hold: Hold,
    forwarder: Arc<Forwarder>,
    /// The name servers that did not answer their last check.
    silent_servers: watch::Sender<BTreeSet<dns::Server>>,
    /// Whether the daemon switches forwarding on.
    sets_forwarding: bool,
    /// For IPv4 and IPv6: whether bridges get rules, and so a way out.
    filters_bridges: [bool; 2],
    examiner: Examiner,
    defaults: CurrentDefaults,
    starts: StartLimiter,
    listen_timeout: Duration,
    /// The assignments that all parts follow; empty outside a swarm.
    assigned: watch::Sender<Arc<Assigned>>,
    work: Mutex<Work>,
    _stop: DropGuard,
}

/// The engine. Cheap to clone. Dropping the last clone stops it, but leaves containers and kernel as they are.
#[derive(Clone)]
pub struct Engine(Arc<Inner>);

impl Engine {
    /// Starts the engine. Containers in the host's network are adopted at once. Other containers and the kernel's network
    /// are left alone until [`Engine::enter`] or [`Engine::stand_alone`] is called.
    ///
    /// # Errors
    /// The containers' definitions cannot be read, or the resolver's thread cannot be started.
    pub async fn start(config: EngineConfig) -> Result<Self, ApiError> {
        let stop = CancellationToken::new();
        let kernel = Arc::new(LinuxKernel::new());
        let (names, marks) = match config.shared_namespace {
            true => (Names::shared(&config.daemon_id), Marks::shared(&config.daemon_id)),
            false => (Names::well_known(&config.daemon_id), Marks::default()),
        };
        crate::dataplane::reclaim_table(&kernel, &names.egress_table, config.runtime.as_ref()).await;
        let gateway_bridge = names.gateway_bridge.clone();
        let EngineConfig { defaults, default_bridge, bridge_settings, .. } = &config;
        let dir = config.data_root.join("networks");
        let stored = Stored::open(dir, &names, default_bridge.as_ref(), &*kernel)?;
        let defaults = defaults.clone();
        let reconciler = Reconciler::start(
            reconciler::Config {
                names,
                state_dir: config.data_root.join("network"),
                netns_dir: config.exec_root.join("netns"),
                gateway: stored.gateway(),
                firewall_compat: config.firewall_compat,
                bridge_settings: bridge_settings.clone(),
                pools: defaults.borrow().pools.clone(),
                vxlan_members_only: config.vxlan_members_only,
                fast_path: config.fast_path.clone(),
                connection_counter: config.connection_counter.clone(),
                networks: stored.with_subnets(),
                translator: config.translator.clone(),
            },
            kernel.clone(),
            stop.clone(),
        );
        let forwarder = Arc::new(Forwarder::new(UpstreamConfig::default()));
        let dns =
            DnsServer::new(reconciler.table(), forwarder.clone(), reconciler.flows()).map_err(internal)?;
        let (dns_counts, dns_hold) = (dns.counts(), dns.hold());
        dns_hold.begin();
        let assigned = watch::Sender::new(Arc::default());
        let runtime = config.runtime;
        let plugins = Plugins::new(Directories::of(&config.data_root, &config.exec_root));
        let plugins = PluginNetworks::open(config.data_root.join("made-by-plugins"), plugins, kernel.clone())
            .map_err(|e| internal(format!("cannot read what plugins have created: {e}")))?;
        let netns_dir = config.exec_root.join("netns");
        let networks = LocalNetworks::new(
            stored,
            reconciler.clone(),
            kernel.clone(),
            plugins.clone(),
            netns_dir,
            defaults.clone(),
            runtime.events().clone(),
        );
        let programs = config.connection_counter.clone();
        let listeners =
            programs.and_then(|programs| ListenerWatch::start(programs, reconciler.status(), stop.clone()));
        let network = DataPlane::new(
            reconciler.clone(),
            dns,
            runtime.clone(),
            assigned.subscribe(),
            networks.clone(),
            plugins.clone(),
            defaults.clone(),
        );
        let network = Arc::new(
            network.with_listener_watch(listeners).with_table_owner(kernel.table_owner().map_err(internal)?),
        );
        let cni = CniContainers::open(&config.exec_root, network.clone(), networks.clone(), kernel.clone())
            .map_err(|e| internal(format!("cannot read the containers of other runtimes: {e}")))?;
        let networks_of_containers = ContainerNetworks {
            sandboxes: network.clone(),
            own: networks.clone(),
            none: NoNetwork::new(kernel, runtime.clone(), config.exec_root.join("isolated")),
            cni,
        };
        let containers =
            Containers::open(&config.data_root, runtime.clone(), defaults.clone(), networks_of_containers)
                .map_err(|e| internal(format!("cannot read the containers' definitions: {e}")))?;
        let images = Images { runtime: runtime.clone(), containers: containers.clone() };
        Ok(Self(Arc::new(Inner {
            execs: Execs::new(runtime.clone()),
            stdio: Stdio { runtime: runtime.clone(), containers: containers.clone() },
            files: Files { runtime: runtime.clone(), containers: containers.clone() },
            builds: Builds::new(images.clone(), &config.data_root, &config.exec_root),
            images,
            volumes: Volumes::new(runtime.clone(), containers.clone()),
            daemon_id: config.daemon_id,
            started_at: Timestamp::now(),
            gateway_bridge,
            marks,
            examiner: Examiner::new(runtime.clone()),
            runtime,
            containers,
            reconciler,
            networks,
            plugins,
            network,
            dns_counts,
            dns_hold,
            forwarder,
            silent_servers: watch::Sender::default(),
            sets_forwarding: config.bridge_settings.forwarding,
            filters_bridges: config.bridge_settings.filtered,
            defaults,
            starts: config.starts,
            listen_timeout: config.listen_timeout,
            assigned,
            work: Mutex::default(),
            _stop: stop.drop_guard(),
        })))
    }

    /// Containers started by hand.
    pub fn containers(&self) -> &Containers {
        &self.0.containers
    }

    /// Additional processes in containers.
    pub fn execs(&self) -> &Execs {
        &self.0.execs
    }

    /// Logs, attachments and terminals of containers.
    pub fn stdio(&self) -> &Stdio {
        &self.0.stdio
    }

    /// The files of containers.
    pub fn files(&self) -> &Files {
        &self.0.files
    }

    /// Images and registries.
    pub fn images(&self) -> &Images {
        &self.0.images
    }

    /// The image builder.
    pub fn builds(&self) -> &Builds {
        &self.0.builds
    }

    /// Volumes.
    pub fn volumes(&self) -> &Volumes {
        &self.0.volumes
    }

    /// What `ps` with these arguments says about a container's processes.
    pub async fn top(&self, id: &ContainerId, arguments: &str) -> Result<Top, ApiError> {
        top::top(&self.0.runtime, id, arguments).await
    }

    /// The machine's local networks.
    pub fn networks(&self) -> &LocalNetworks {
        &self.0.networks
    }

    /// Who is on which network.
    pub fn endpoints(&self) -> Endpoints<'_> {
        Endpoints(self)
    }

    /// A running container or a local network that needs the plugin with this short name.
    pub fn user_of_plugin(&self, name: &str) -> Option<String> {
        let is_it = |driver: &str| proto::model::plugin_name(driver) == name;
        let uses = |record: &ContainerRecord| {
            is_it(&record.logging.driver)
                || record.mounts.iter().filter_map(|mount| mount.plugin.as_deref()).any(is_it)
        };
        let mut running =
            self.0.runtime.list().into_iter().filter(|container| container.state.pid().is_some());
        let container = running
            .find(|container| uses(&container.record))
            .map(|found| format!("container {}", found.record.name));
        let mut networks = self.0.networks.list().into_iter();
        let network =
            networks.find(|network| is_it(network.spec.driver.name()) || is_it(&network.spec.ipam_driver));
        container.or(network.map(|found| format!("network {}", found.spec.name)))
    }

    /// Network and IPAM plugins.
    pub fn plugins(&self) -> &PluginNetworks {
        &self.0.plugins
    }

    /// This node's assignments; empty outside a swarm.
    pub fn assigned(&self) -> Arc<Assigned> {
        self.0.assigned.borrow().clone()
    }

    /// Changes the ports that are shared with dockerd.
    ///
    /// # Errors
    /// The change cannot be stored, or the kernel refuses it.
    pub async fn hand_over(&self, step: HandoverStep, ports: Vec<(Protocol, Port)>) -> Result<(), ApiError> {
        self.0.reconciler.hand_over(step, ports).await.map_err(internal)
    }

    /// Status of the reconciler.
    pub fn network_status(&self) -> Arc<reconciler::Status> {
        self.0.reconciler.status().borrow().clone()
    }

    /// The resolver's address in a sandbox and the search domains, for runtimes that write `resolv.conf` themselves.
    pub fn resolver(&self) -> (&'static str, Vec<String>) {
        let defaults = self.0.defaults.borrow().clone();
        (runtime::RESOLVER, concurrency::blocking(|| runtime::search_domains(&defaults.dns)))
    }

    /// Gives running containers the machine's present name servers and search domains. Blocks.
    pub fn follow_resolvers(&self, followed: &mut runtime::FollowedResolvers) {
        self.0.runtime.follow_resolvers(followed);
    }

    /// The addresses that `host-gateway` stands for.
    ///
    /// # Errors
    /// The settings name none, and there is no default bridge.
    pub async fn host_gateways(&self) -> Result<Vec<std::net::IpAddr>, ApiError> {
        Ok(crate::host_gateway::addresses(&self.0.networks, &self.0.defaults).await?)
    }

    /// The resolver's counters.
    pub fn dns_counts(&self) -> &DnsCounts {
        &self.0.dns_counts
    }

    /// The latest names that did not resolve for containers of this machine.
    pub fn unresolved_names(&self) -> Vec<Unresolved> {
        self.0.dns_counts.unresolved.list()
    }

    /// Connections up to now, and dropped packets.
    pub async fn current_flows(&self) -> Arc<Flows> {
        self.0.reconciler.collect_flows().await;
        self.flows()
    }

    /// The same, without the connections of the last few seconds.
    pub fn flows(&self) -> Arc<Flows> {
        self.0.reconciler.flows()
    }

    /// What has happened on this machine and, on a manager, in the swarm.
    pub fn events(&self) -> &Arc<Events> {
        self.0.runtime.events()
    }

    /// Events in a time range, in ns since the epoch. Without `since`, only future ones; without `until`, the
    /// stream does not end.
    pub fn events_between(&self, since: Option<u64>, until: Option<u64>) -> BoxStream<'static, Event> {
        events::between(self.events(), since, until)
    }

    /// When the daemon started.
    pub fn started_at(&self) -> Timestamp {
        self.0.started_at
    }

    /// For `info` and the metrics.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts { images: self.0.runtime.images.store.list().len(), ..Counts::default() };
        for container in self.0.runtime.list() {
            match container.state {
                ContainerState::Created { .. } => counts.created += 1,
                ContainerState::Running { .. } => {
                    counts.running += 1;
                    counts.paused += usize::from(container.paused);
                }
                ContainerState::Exited(_) => counts.exited += 1,
            }
        }
        counts
    }

    /// Logs of tasks that are assigned or still present.
    pub fn task_logs(&self, assigned: watch::Receiver<Arc<Assigned>>) -> RuntimeLogs {
        RuntimeLogs { runtime: self.0.runtime.clone(), assigned }
    }

    /// Follows a change of this node's place in the underlay.
    pub fn set_underlay(&self, underlay: Underlay) {
        self.0.reconciler.set_underlay(underlay);
    }

    /// Replaces the keys of encrypted overlays, and returns when the kernel has them.
    pub async fn set_data_keys(&self, keys: DataKeys) {
        self.0.reconciler.set_data_keys(keys).await;
    }

    /// Starts a membership, or resumes it after a restart of the daemon or [`Engine::suspend`]. Adopts running tasks and
    /// containers, and returns once their networks have been checked.
    ///
    /// # Errors
    /// The state on disk cannot be read or written. Nothing has been changed then.
    pub async fn enter(&self, membership: Membership) -> Result<(), ApiError> {
        let Membership {
            node,
            underlay,
            data_keys,
            gossip,
            reports,
            attachments,
            images,
            assigned,
            status,
            on_applied,
            begun,
        } = membership;
        let inner = &self.0;
        let mut work = inner.work.lock().await;
        let known = assigned.borrow().clone();
        inner.assigned.send_replace(known.clone());
        inner.containers.keep_task_networks(&known);
        let by_hand = inner.containers.returning(&known);
        let own_addr = underlay.addr;
        let keep = inner.network.kept(&known, by_hand);
        let alive: Vec<_> = keep.iter().map(|request| request.workload.clone()).collect();
        let hold = inner.dns_hold.clone();
        if alive.is_empty() {
            hold.end();
        } else {
            hold.begin();
        }
        let on_applied: OnApplied = Box::new(move |applied: Applied<'_>| {
            if hold.is_on() && knows_all_endpoints(&applied) {
                hold.end();
            }
            on_applied(applied);
        });
        let entry = reconciler::Membership {
            member: Member { me: node.id.clone(), underlay, marks: inner.marks, keys: data_keys },
            assigned: inner.assigned.subscribe(),
            view: gossip.view(),
            on_applied,
            keep,
        };
        let adoption = inner.reconciler.begin_to_enter(entry).await.map_err(internal)?;
        _ = begun.send(());
        let adopted = adoption.await.map_err(internal)?.map_err(internal)?;
        inner.runtime.images.set_peers(Some(images));
        inner.network.adopted(adopted);
        inner.networks.release_all_but(&alive).await;
        let (view, follows) = (gossip.view(), inner.assigned.subscribe());
        work.relay.spawn(inner.plugins.clone().follow(node.id.clone(), own_addr, view, follows));
        let settling = mpsc::channel(1);
        let swarm = SwarmServices {
            node: node.clone(),
            gossip: gossip.clone(),
            reports: reports.clone(),
            assigned: inner.assigned.subscribe(),
            attachments,
        };
        inner.containers.enter(swarm, settling.0.clone()).await;
        // Newer assignments may be waiting. After a restore they lack the containers' addresses, so those were taken up first.
        work.relay.spawn(relay(self.clone(), gossip.clone(), assigned));
        let supervisor = Supervisor::new(SupervisorConfig {
            node,
            defaults: inner.defaults.clone(),
            listen_timeout: inner.listen_timeout,
            starts: inner.starts.clone(),
            runtime: inner.runtime.clone(),
            network: inner.network.clone(),
            gossip,
            reports,
            assigned: inner.assigned.subscribe(),
            status,
            settling,
        });
        work.closing = supervisor.closing();
        work.suspending = supervisor.suspending();
        work.supervisor.spawn(supervisor.run());
        drop(work);
        self.follow_settings().await;
        Ok(())
    }

    /// The first step of [`Self::suspend`], while the agent still answers the containers' requests.
    pub async fn suspend_containers(&self) {
        self.0.work.lock().await.suspending.cancel();
        self.0.containers.suspend().await;
    }

    /// Suspends the membership because the daemon stops or its address changes. Containers and their networks continue.
    pub async fn suspend(&self) {
        let mut work = self.0.work.lock().await;
        work.relay.shutdown().await;
        // Ends before the requests that it makes, so that none is left unanswered.
        self.abort_supervisor(&mut work).await;
        self.0.reconciler.suspend().await;
    }

    async fn abort_supervisor(&self, work: &mut Work) {
        let _held = self.0.runtime.hold_creation().await;
        work.supervisor.shutdown().await;
    }

    /// Leaves the swarm: stops and removes its tasks, and removes its networks. Containers started by hand have been
    /// disconnected before ([`Containers::unplug`]), and the agent has stopped.
    pub async fn leave(&self) {
        let mut work = self.0.work.lock().await;
        // So that no late assignments follow.
        work.relay.shutdown().await;
        // The tasks end before their networks do, so that other nodes can stop connecting to them first.
        self.0.assigned.send_modify(|assigned| Arc::make_mut(assigned).tasks = BTreeMap::new());
        let grace = self.task_records().iter().map(|record| record.stop_grace_ms).max().unwrap_or_default();
        let limit = Duration::from_millis(grace) + STOP_MARGIN;
        let ended = async {
            while !self.task_records().is_empty() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        if work.supervisor.is_empty() {
            self.stop_unsupervised().await;
        } else if tokio::time::timeout(limit, ended).await.is_err() {
            tracing::warn!("tasks did not end within {} s; killing them", limit.as_secs());
        }
        // First, or a task that was about to get its container would still get it.
        self.abort_supervisor(&mut work).await;
        for record in self.task_records() {
            if let Err(error) = self.0.runtime.delete_with_volumes(&record.id).await {
                tracing::warn!(container = %record.id, %error, "cannot remove a task's container");
            }
        }
        drop(work);
        let mut status = self.0.reconciler.status();
        let gone = async {
            self.stand_alone().await;
            let _ = status.wait_for(|status| status.failed.is_empty()).await;
        };
        if tokio::time::timeout(STOP_MARGIN, gone).await.is_err() {
            tracing::warn!("cannot remove all of the swarm's networks");
        }
    }

    /// There is no swarm: removes everything that a membership has created in the kernel. Returns after one pass of the
    /// reconciler, whose later passes retry what has failed: a network that cannot work must not delay the daemon's start.
    pub async fn stand_alone(&self) {
        self.0.runtime.images.set_peers(None);
        self.0.containers.cni().unplug().await;
        self.0.assigned.send_replace(Arc::default());
        let none = Assigned::default();
        let kept = self.0.network.kept(&none, self.0.containers.returning(&none));
        self.0.network.release_all_but(&kept);
        let alive: Vec<_> = kept.iter().map(|request| request.workload.clone()).collect();
        self.0.network.adopted(self.0.reconciler.stand_alone(kept).await);
        self.0.dns_hold.end();
        self.0.networks.release_all_but(&alive).await;
        self.follow_settings().await;
    }

    /// Applies the settings of the default network, now that it is known which containers run.
    async fn follow_settings(&self) {
        if let Err(error) = self.0.networks.follow_settings().await {
            tracing::error!(%error, "cannot change the default bridge");
        }
    }

    /// Drains all tasks, gives them and all other containers their stop signal and grace period, and returns when they have
    /// ended. Their networks work until then. Nothing starts any more; the next daemon starts what it would after a power
    /// failure.
    pub async fn stop_all(&self) {
        tokio::join!(self.stop_tasks(), self.0.containers.stop_all());
    }

    /// Before the daemon ends, lets plugins take back what containers have just left. No later daemon would know of it.
    pub async fn finish_releases(&self) {
        if tokio::time::timeout(RELEASES_TIMEOUT, self.0.plugins.releases().wait_for_all()).await.is_err() {
            tracing::warn!(
                "a plugin has not answered in time, and may keep the addresses of ended containers"
            );
        }
    }

    async fn stop_tasks(&self) {
        let mut work = self.0.work.lock().await;
        work.closing.cancel();
        let grace = self.running_tasks().iter().map(|record| record.stop_grace_ms).max().unwrap_or_default();
        let limit = Duration::from_millis(grace).saturating_add(STOP_MARGIN);
        if tokio::time::timeout(limit, work.supervisor.join_next()).await.is_err() {
            tracing::warn!("tasks did not end within {} s", limit.as_secs());
        }
        self.stop_unsupervised().await;
    }

    /// Stops the tasks that have no supervisor: the node is locked or refused, or has not heard from the managers since it lost
    /// its assignments.
    async fn stop_unsupervised(&self) {
        let runtime = &self.0.runtime;
        let stop = async |record: ContainerRecord| {
            let stopped =
                runtime.stop(&record.id, record.stop_signal, Duration::from_millis(record.stop_grace_ms));
            if let Err(error) = stopped.await.and_then(|_| runtime.note_interrupted(&record.id)) {
                tracing::warn!(container = %record.id, %error, "cannot stop a task's container in order");
            }
        };
        futures::future::join_all(self.running_tasks().into_iter().map(stop)).await;
    }

    fn running_tasks(&self) -> Vec<ContainerRecord> {
        let alive = self.0.runtime.list().into_iter().filter(|container| container.state.pid().is_some());
        alive.map(|container| container.record).filter(|record| record.task.is_some()).collect()
    }

    /// Containers that belong to tasks.
    fn task_records(&self) -> Vec<ContainerRecord> {
        let all = self.0.runtime.list().into_iter().map(|container| container.record);
        all.filter(|record| record.task.is_some()).collect()
    }
}

/// Whether the view has as many endpoints as the managers have counted.
fn knows_all_endpoints(Applied { assigned, view, .. }: &Applied<'_>) -> bool {
    assigned.digests.iter().all(|(network, theirs)| view.digest_of(network).count >= theirs.count)
}

/// Forwards the assignments: to gossip first, which tells other nodes this node's ingress addresses and zone.
async fn relay(engine: Engine, gossip: Gossip, mut assigned: watch::Receiver<Arc<Assigned>>) {
    loop {
        let now = assigned.borrow_and_update().clone();
        gossip.set_ingress_addrs(now.ingress_addrs());
        gossip.set_zone(now.zone().to_owned());
        engine.0.assigned.send_replace(now);
        if assigned.changed().await.is_err() {
            return;
        }
    }
}
