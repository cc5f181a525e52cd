//! A host's daemon: the real membership, manager, agent, gossip, WireGuard paths and floating addresses, on a simulated machine.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use floating::{Floating, MeshHealth};
use gossip::{Gossip, GossipConfig, Timing};
use kernel::facts::{Device, HostFacts};
use manager::{
    run::{Manager, ManagerConfig, Start},
    store::database::{Database, OpenDatabase},
};
use member::Settings;
use membership::{Machine, MemberSpec, VpnSpec};
use node::managers::Attachments;
use parking_lot::Mutex;
use proto::{
    error::{ApiError, Reason},
    model::{Grants, NodeDescription, SubnetAddr, engine_version},
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::timeout,
};
use vpn::Vpn;
use worker::{
    addresses,
    agent::{Agent, AgentConfig, LeaveNotice, Links, Progress, Tenure, WorkerDir},
    worker::WorkerSetup,
};

use crate::{
    agent::{self, Containers, NoLogs, Supervisor},
    commands::{self, Command},
    disk::Disk,
    endpoints::Ends,
    front,
    host::Window,
    net::{Lines, Net},
    placement,
    site::{GOSSIP_PORT, Site, VXLAN_PORT, WIREGUARD_PORT},
    udp,
    users::Ledger,
    volumes::{HostVolumes, Volumes},
    wireguard,
};

/// How long a worker that leaves tries to tell the managers.
const LAST_WORDS: Duration = Duration::from_secs(2);

pub type Swarm = member::Swarm<Daemon>;
pub type Member = member::Member<Worker>;

pub struct Daemon {
    pub host: usize,
    pub dir: PathBuf,
    pub disk: Disk,
    pub net: Net,
    pub containers: Containers,
    pub volumes: Arc<Mutex<HostVolumes>>,
    /// What the managers have declared to be over.
    pub over: Ends,
    /// The probability that a container fails within a second.
    pub failures: f64,
    pub ledger: Ledger,
    pub timing: Timing,
    pub tenure: Tenure,
    /// The time from a worker's start to its first pass.
    pub warm_up: Duration,
}

pub struct Worker {
    pub attachments: Attachments,
    /// What it tells the managers of its progress.
    pub progress: watch::Receiver<Progress>,
    gossip: Gossip,
    floating: Floating,
    leave_notice: LeaveNotice,
    tasks: JoinSet<()>,
}

/// Runs until it is told to stop.
pub async fn run(daemon: Daemon, window: Window, mut inbox: mpsc::UnboundedReceiver<Command>) {
    let settings = Settings {
        data_root: daemon.dir.clone(),
        default_advertise_addr: None,
        wireguard_port: WIREGUARD_PORT,
        limits: Default::default(),
        loops: Default::default(),
        database: database(daemon.disk.clone()),
    };
    let daemon = Arc::new(daemon);
    let swarm = Arc::new(Swarm::start(daemon.clone(), settings).await);
    window.lock().swarm = Some(swarm.clone());
    while let Some(command) = inbox.recv().await.filter(|command| !matches!(command, Command::Terminate)) {
        tokio::spawn(commands::run(command, swarm.clone(), daemon.clone(), window.clone()));
    }
    let Some(remains) = swarm.close().await else { return };
    if let Some(worker) = remains.worker {
        member::Host::stop_worker(&*daemon, worker).await;
    }
    if let Some(manager) = remains.manager {
        manager.shutdown().await;
    }
}

/// Opens the database on `disk`, or creates it.
fn database(disk: Disk) -> OpenDatabase {
    OpenDatabase::by(move |path| {
        let mark = path.join("CURRENT");
        if !mark.exists() {
            disk.erase();
            let io = |source| manager::store::OpenError::Io { path: path.to_owned(), source };
            std::fs::create_dir_all(path).map_err(io)?;
            std::fs::write(&mark, "").map_err(io)?;
        }
        Ok(Arc::new(disk.clone()) as Arc<dyn Database>)
    })
}

fn internal(error: impl ToString) -> ApiError {
    ApiError::internal(error.to_string())
}

impl Daemon {
    pub fn hostname(&self) -> String {
        format!("host{}", self.host)
    }

    fn start_floating(
        &self,
        links: &Links,
        config: floating::Stored,
        tasks: &mut JoinSet<()>,
        me: proto::model::NodeId,
    ) -> Floating {
        let (offered, offers) = watch::channel(floating::Offers::new());
        tasks.spawn(addresses::follow_offers(links.session.clone(), links.status.clone(), offered));
        let (net, host) = (self.net.clone(), self.host);
        let hook = (net.inner().site == Site::Cloud).then(|| "hook".into());
        // What the probes of other nodes would find.
        let mesh_health = move || match net.inner().hosts[host].place.closed.contains(&VXLAN_PORT) {
            true => MeshHealth::Impaired,
            false => MeshHealth::Sound,
        };
        let (gossip, links) = (links.gossip.clone(), links.clone());
        let mesh = Box::new(move || addresses::mesh(&links, mesh_health()));
        Floating::start(floating::Config { me, gossip, offers, hook, mesh, on_event: Box::new(drop) }, config)
    }
}

impl member::Host for Daemon {
    type Worker = Worker;

    fn machine(&self) -> Result<Machine, ApiError> {
        let inner = self.net.inner();
        let host = &inner.hosts[self.host];
        let device = |name: &str, addr, managed| Device {
            name: name.into(),
            mtu: 1500,
            up: true,
            managed,
            addrs: vec![SubnetAddr::single(addr)],
        };
        let mut devices = vec![device("eth0", host.place.addr.into(), false)];
        devices.extend(host.wireguard.as_ref().map(|wireguard| device("rn-wg", wireguard.own.host(), true)));
        Ok(Machine {
            hostname: self.hostname(),
            network: HostFacts { devices, ..HostFacts::default() },
            cards: vec![("eth0".into(), host.place.mac.0)],
            ..Machine::default()
        })
    }

    async fn machine_changed(&self) {
        let changes = self.net.inner().hosts[self.host].changes.clone();
        changes.notified().await;
    }

    fn source_towards(&self, _: SocketAddr) -> Option<IpAddr> {
        Some(self.net.inner().hosts[self.host].place.addr.into())
    }

    fn check(&self, _: &MemberSpec, _: bool) -> Result<(), ApiError> {
        Ok(())
    }

    fn describe(&self, spec: &MemberSpec) -> NodeDescription {
        NodeDescription {
            hostname: self.hostname(),
            os: "linux".into(),
            arch: "x86_64".into(),
            engine_version: engine_version(),
            nano_cpus: 4_000_000_000,
            memory_bytes: 8 << 30,
            advertise_addr: Some(spec.advertise_addr.ip()),
            data_path_addr: Some(spec.data_path_addr),
            underlay_mtu: 1500,
            grants: Grants { privileged: placement::is_permissive(self.host), devices: Vec::new() },
            ..NodeDescription::default()
        }
    }

    async fn start_manager(&self, mut config: ManagerConfig, start: Start) -> Result<Manager, ApiError> {
        if self.net.inner().hosts[self.host].taken_port == Some(config.listen_addr.port()) {
            return Err(ApiError::precondition("the manager's port is in use").because(Reason::PortInUse));
        }
        let lines = Lines {
            net: self.net.clone(),
            host: self.host,
            node: config.identity.current().node_id().clone(),
        };
        config.environment.peers = (!self.net.is_thin()).then(|| Arc::new(lines) as _);
        Ok(Manager::start(config, start).await?)
    }

    async fn manager_failed(&self, _: &ApiError) {}

    async fn start_worker(&self, setup: WorkerSetup) -> Result<(Worker, Links), ApiError> {
        let WorkerSetup { spec, identity, description, managers, .. } = setup;
        let (me, dir) = (identity.current(), WorkerDir::open(&self.dir).map_err(internal)?);
        let (node, trace) = (me.node_id().clone(), self.ledger.trace());
        let generation = dir.next_generation().map_err(internal)?;
        let held = floating::Stored::open(
            dir.floating_addresses(),
            Arc::new(front::Kernel { net: self.net.clone(), host: self.host }),
        );
        let agent = Agent::open(AgentConfig { dir, identity, description, managers }).map_err(internal)?;
        let advertise = SocketAddr::new(spec.advertise_addr.ip(), GOSSIP_PORT);
        let config = GossipConfig {
            cluster: me.cluster_id().clone(),
            node: node.clone(),
            hostname: self.hostname(),
            ingress_addrs: agent.assigned().borrow().ingress_addrs(),
            bind: advertise,
            advertise,
            vtep: spec.data_path_addr,
            claims: held.claims(),
            host_addrs: Vec::new(),
            seeds: agent.gossip_seeds(GOSSIP_PORT),
            generation,
            level: agent.level(),
            timing: self.timing,
        };
        let gossip = Gossip::start_on(
            Arc::new(udp::Socket::bind(self.net.clone(), self.host, advertise)),
            config,
            agent.keys(),
        );
        gossip.set_roster(agent.assigned().borrow().roster.clone());
        let (links, reports) = (agent.links(&gossip), agent.reports());
        let (attachments, leave_notice) = (agent.attachments(), agent.leave_notice());
        let (reached, progress) = watch::channel(Progress::default());
        let arrivals = self.ledger.book().arrivals.clone();
        let volumes = Arc::new(Volumes {
            host: self.volumes.clone(),
            arrivals,
            progress: reached.clone(),
            trace: trace.clone(),
        });
        let agent = agent.with_tenure(self.tenure.clone()).with_mover(volumes.clone());
        let mut tasks = agent.start(gossip.clone(), Arc::new(NoLogs), progress.clone());
        let passes = agent::reconcile(links.clone(), node.clone(), reached, self.net.clone(), self.host);
        let warm_up = self.warm_up;
        tasks.spawn(async move {
            if !warm_up.is_zero() {
                tokio::time::sleep(warm_up).await;
            }
            passes.await;
        });
        tasks.spawn(self.over.clone().watch(
            self.host,
            links.assigned.clone(),
            gossip.clone(),
            trace.clone(),
        ));
        let floating = self.start_floating(&links, held, &mut tasks, node.clone());
        let (containers, failures, trace) = (self.containers.clone(), self.failures, trace.clone());
        let supervisor =
            Supervisor { node, gossip: gossip.clone(), reports, containers, volumes, failures, trace };
        tasks.spawn(supervisor.run(links.assigned.clone()));
        Ok((Worker { attachments, progress, gossip, floating, leave_notice, tasks }, links))
    }

    async fn stop_worker(&self, mut worker: Worker) {
        worker.floating.suspend().await;
        worker.tasks.shutdown().await;
        worker.gossip.shutdown().await;
    }

    async fn leave(&self, worker: Option<Worker>) {
        if let Some(mut worker) = worker {
            worker.floating.leave().await;
            let _ = timeout(LAST_WORDS, worker.leave_notice.send()).await;
            worker.tasks.shutdown().await;
            worker.gossip.leave_cluster().await;
        }
        self.containers.lock().clear();
        self.net.inner().hosts[self.host].entry.mesh.clear();
    }

    async fn stand_alone(&self) {}

    async fn start_vpn(&self, spec: VpnSpec) -> io::Result<Vpn> {
        Vpn::start_on(WIREGUARD_PORT, wireguard::Device::open(self.net.clone(), self.host), spec).await
    }

    fn remove_vpn(&self, _: bool) {
        self.net.inner().hosts[self.host].wireguard = None;
    }
}
