//! The processes of managers and agents, started in the same way as by the daemon.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, anyhow};
use certs::{CertificateDir, Identity, JoinToken, SharedIdentity, join::join, transport::DialOptions};
use gossip::{Gossip, GossipConfig, Timing};
use manager::{
    api::validate::cluster::Limits,
    backup::{Backup, Heir},
    bootstrap::Bootstrap,
    loops::LoopSettings,
    raft::no_hints,
    run::{Environment, Manager, ManagerConfig, Start},
    store::database::{Database, OpenDatabase},
};
use parking_lot::Mutex;
use proto::{
    model::{Availability, Grants, NodeDescription},
    pb,
};
use tokio::sync::{mpsc, watch};
use worker::{agent::Agent, agent::AgentConfig, agent::Progress, agent::WorkerDir};

use crate::{
    agent::{self, Containers, NoLogs, Supervisor},
    backups,
    disk::Disk,
    endpoints::Ends,
    host::{Shown, ShownWorker, Window},
    net::{self, Lines, Net},
    placement, udp,
    users::{self, Ledger, Op},
    volumes::{HostVolumes, Volumes},
};

/// Pause between attempts to join.
const AGAIN: Duration = Duration::from_millis(300);
/// How long a worker that leaves tries to tell the managers.
const LAST_WORDS: Duration = Duration::from_secs(2);
/// Exists once a manager has stored its state. From then on it restarts with that state, as the daemon does.
const STATE: &str = "raft/db/CURRENT";

/// How a process gets its identity if there is none on its disk.
pub enum Origin {
    /// It creates the cluster.
    First(Box<Bootstrap>),
    /// It goes on with the cluster of this backup.
    Restores(Box<Backup>),
    /// It joins through a manager.
    Joins(SocketAddr, String),
}

/// The parameters of a manager's process.
pub struct ManagerProcess {
    /// Its host.
    pub host: usize,
    /// Its files.
    pub dir: PathBuf,
    /// Its database.
    pub disk: Disk,
    /// The network.
    pub net: Net,
    /// `None` if its disk already has an identity.
    pub origin: Option<Origin>,
    /// Records what users were told.
    pub ledger: Ledger,
}

fn show(window: &Window, change: impl FnOnce(&mut Shown)) {
    change(&mut window.lock());
}

async fn joined(dir: &Path, manager: SocketAddr, token: &str, host: usize) -> Result<Identity> {
    let files = CertificateDir::new(dir);
    if let Some(identity) = files.load()? {
        return Ok(identity);
    }
    let token: JoinToken = token.parse()?;
    let (name, options) = (format!("host{host}"), DialOptions::default());
    let joined = loop {
        match join(manager, &token, pb::Availability::Active, &name, options).await {
            Ok(joined) => break joined,
            Err(error) => tracing::info!(%error, "cannot join yet"),
        }
        tokio::time::sleep(AGAIN).await;
    };
    files.save(&joined.identity)?;
    files.load()?.context("the identity that was saved")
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

/// Runs a manager until it ends.
pub async fn manager(process: ManagerProcess, window: Window, ops: mpsc::UnboundedReceiver<Op>) {
    let ended = match manage(process, &window, ops).await {
        Ok(()) => "its work is done".into(),
        Err(error) => format!("{error:#}"),
    };
    tracing::warn!(ended, "the manager ended");
    show(&window, |shown| *shown = Shown { ended: Some(ended), ..Shown::default() });
}

async fn manage(
    process: ManagerProcess,
    window: &Window,
    mut ops: mpsc::UnboundedReceiver<Op>,
) -> Result<()> {
    let ManagerProcess { host, dir, disk, net, origin, ledger } = process;
    let files = CertificateDir::new(&dir);
    let start = match origin {
        _ if dir.join(STATE).exists() => Start::Again,
        Some(Origin::First(bootstrap)) => {
            files.save(&bootstrap.identity)?;
            Start::First(bootstrap)
        }
        Some(Origin::Restores(backup)) => {
            let heir = Heir { addr: net::addr(host), availability: Availability::Active, description: None };
            let restored = backup.restore(heir).await.map_err(|e| anyhow!(e.message))?;
            files.save(&restored.identity)?;
            restored
                .install(&dir.join("raft"), database(disk.clone()))
                .await
                .map_err(|e| anyhow!(e.message))?;
            Start::Restored
        }
        Some(Origin::Joins(at, token)) => {
            joined(&dir, at, &token, host).await?;
            Start::Joining(vec![at])
        }
        None => anyhow::bail!("this host has neither a seat nor a way to one"),
    };
    let addr = net::addr(host);
    let identity = files.load()?.context("an identity")?;
    let config = ManagerConfig {
        dir: dir.join("raft"),
        identity: SharedIdentity::new(identity.clone()),
        listen_addr: addr,
        advertise_addr: addr,
        loops: LoopSettings::default(),
        unlock: None,
        limits: Limits::default(),
        hints: no_hints(),
        environment: Environment {
            database: database(disk),
            peers: (!net.is_thin()).then(|| Arc::new(Lines { net, host }) as _),
            ..Environment::default()
        },
    };
    let mut manager = Manager::start(config, start).await?;
    let gate = manager.local();
    show(window, |shown| shown.manager = Some((manager.store().clone(), gate.clone())));
    loop {
        tokio::select! {
            biased;
            error = manager.failed() => return Err(error.into()),
            Some(op) = ops.recv() => {
                let (gate, ledger) = (gate.clone(), ledger.clone());
                match op {
                    Op::Terminate => break,
                    Op::Backup => tokio::spawn(backups::take(manager.store().clone(), gate, identity.clone(), ledger)),
                    op => tokio::spawn(users::ask(op, gate, ledger)),
                };
            }
        }
    }
    manager.shutdown().await;
    Ok(())
}

/// The parameters of an agent's process.
pub struct AgentProcess {
    /// Its host.
    pub host: usize,
    /// Its files.
    pub dir: PathBuf,
    /// The containers on its host.
    pub containers: Containers,
    /// The volumes on its host.
    pub volumes: Arc<Mutex<HostVolumes>>,
    /// The network.
    pub net: Net,
    /// What the managers have declared to be over.
    pub over: Ends,
    /// The manager through which it joins, and the token.
    pub joins: (SocketAddr, String),
    /// The probability that a container fails within a second.
    pub failures: f64,
    /// What users have been told.
    pub ledger: Ledger,
    /// The settings of its gossip.
    pub timing: Timing,
}

/// An agent, until it ends.
pub async fn worker(process: AgentProcess, window: Window, ops: mpsc::UnboundedReceiver<Op>) {
    if let Err(error) = serve(process, &window, ops).await {
        show(&window, |shown| shown.ended = Some(format!("{error:#}")));
    }
}

async fn serve(process: AgentProcess, window: &Window, mut ops: mpsc::UnboundedReceiver<Op>) -> Result<()> {
    let AgentProcess {
        host,
        dir,
        containers,
        volumes,
        net,
        over,
        joins: (manager, token),
        failures,
        ledger,
        timing,
    } = process;
    let identity = joined(&dir, manager, &token, host).await?;
    let description = NodeDescription {
        hostname: format!("host{host}"),
        os: "linux".into(),
        arch: "x86_64".into(),
        nano_cpus: 4_000_000_000,
        memory_bytes: 8 << 30,
        advertise_addr: Some(net::addr(host).ip()),
        underlay_mtu: 1500,
        grants: Grants { privileged: placement::is_permissive(host), devices: Vec::new() },
        ..NodeDescription::default()
    };
    let (node, cluster) = (identity.node_id().clone(), identity.cluster_id().clone());
    let dir = WorkerDir::open(&dir)?;
    let generation = dir.next_generation()?;
    let config = AgentConfig {
        dir,
        identity: SharedIdentity::new(identity),
        description,
        managers: worker::managers::Managers::given(vec![manager]),
    };
    let agent = Agent::open(config)?;
    let config = GossipConfig {
        cluster,
        node: node.clone(),
        hostname: format!("host{host}"),
        ingress_addrs: agent.assigned().borrow().ingress_addrs(),
        bind: udp::addr(host),
        advertise: udp::addr(host),
        vtep: udp::addr(host).ip(),
        claims: Default::default(),
        host_addrs: Vec::new(),
        seeds: agent
            .session()
            .borrow()
            .iter()
            .flat_map(|s| &s.gossip_seeds)
            .flat_map(|s| s.parse())
            .collect(),
        generation,
        timing,
    };
    let gossip = Gossip::start_on(Arc::new(udp::Socket::bind(net, host)), config, agent.keys());
    gossip.set_roster(agent.assigned().borrow().roster.clone());
    let (assigned, mut status, reports) = (agent.assigned(), agent.status(), agent.reports());
    let (attachments, leave_notice, trace) = (agent.attachments(), agent.leave_notice(), ledger.trace());
    let (reached, progress) = watch::channel(Progress::default());
    let worker = ShownWorker {
        node: node.clone(),
        assigned: assigned.clone(),
        view: gossip.view(),
        progress: progress.clone(),
    };
    show(window, |shown| shown.worker = Some(worker));
    let arrivals = ledger.book().arrivals.clone();
    let volumes =
        Arc::new(Volumes { host: volumes, arrivals, progress: reached.clone(), trace: trace.clone() });
    let mut tasks = agent.with_mover(volumes.clone()).start(gossip.clone(), Arc::new(NoLogs), progress);
    tasks.spawn(agent::reconcile(assigned.clone(), gossip.clone(), reached));
    tasks.spawn(over.watch(host, assigned.clone(), gossip.clone(), trace.clone()));
    let supervisor = Supervisor {
        node,
        gossip: gossip.clone(),
        reports,
        containers,
        volumes,
        failures,
        trace: trace.clone(),
    };
    tasks.spawn(supervisor.run(assigned));
    loop {
        let manager = status.borrow_and_update().manager;
        show(window, |shown| shown.in_session = manager.is_some());
        tokio::select! {
            changed = status.changed() => changed?,
            Some(op) = ops.recv() => match op {
                Op::Run(network) => drop(tokio::spawn(users::run(network, attachments.clone(), ledger.clone()))),
                Op::Leave => {
                    let _ = tokio::time::timeout(LAST_WORDS, leave_notice.send()).await;
                    tasks.shutdown().await;
                    gossip.leave_cluster().await;
                    anyhow::bail!("it has left");
                }
                op => anyhow::bail!("{op:?} is for managers"),
            },
            ended = tasks.join_next() => anyhow::bail!("a part of the agent ended: {ended:?}"),
        }
    }
}
