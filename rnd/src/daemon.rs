//! The daemon's life: starts all parts, serves the API, and stops.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result};
use member::Remains;
use node::{
    defaults::Defaults,
    engine::{Engine, EngineConfig},
    managed_plugins::ManagedPlugins,
    tasks::StartLimiter,
};
use runtime::{LogLimits, ShimConfig, ShimRuntime};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;
use worker::{agent::InboundTunnel, worker::Worker};

use crate::{
    api,
    config::{Config, Live, Settings, SettingsFile},
    docker_paths,
    fast_path::FastPathChoice,
    flows::Counting,
    format, host,
    machine::{self, Machine},
    metrics, mounted_sockets,
    paths::Paths,
    reload::{self, LogFilter, Reloader},
    swarm::{NodeContext, Swarm},
    systemd::{self, KeptSockets},
    virtual_addresses::TranslatorChoice,
};

/// How long a stopping daemon waits for a change of its membership, which is as long as one may take.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts everything except the API, and resumes the node's membership.
async fn start(
    config: Config,
    settings_file: SettingsFile,
    paths: Paths,
    daemon_id: String,
    live: watch::Receiver<Arc<Live>>,
    defaults: watch::Sender<Arc<Defaults>>,
    tunnels: mpsc::Sender<InboundTunnel>,
) -> Result<(Swarm, Arc<ShimRuntime>)> {
    let machine = tokio::task::spawn_blocking(Machine::detect).await?;
    for warning in config.warnings.iter().map(String::as_str).chain(machine::user_namespace_warning()) {
        tracing::warn!("{warning}");
    }
    let (wanted, id, exec_root) = (config.virtual_addresses, daemon_id.clone(), paths.exec_root.clone());
    let mut translation =
        tokio::task::spawn_blocking(move || TranslatorChoice::choose(wanted, &id, &exec_root)).await??;
    if let Some(why) = &translation.why {
        tracing::warn!("virtual addresses are translated by nftables, not at sockets: {why}");
    }
    let wanted = config.mesh_fast_path;
    let fast_path = tokio::task::spawn_blocking(move || FastPathChoice::choose(wanted)).await?;
    let (wanted, id) = (config.count_connections, daemon_id.clone());
    let counting = tokio::task::spawn_blocking(move || Counting::choose(wanted, &id)).await?;
    let shim_config = ShimConfig {
        data_root: paths.data_root.clone(),
        exec_root: paths.exec_root.clone(),
        daemon_id: daemon_id.clone(),
        shim: ShimConfig::find_shim(),
        log: LogLimits::default(),
        log_driver: Arc::new(config.live.log_driver.clone().into()),
        registries: reload::registries(&config.live),
        unpack_limit: config.unpack_limit,
        needs_group: translation.needs_group(),
        keeps_group: counting.counter().is_some(),
        cdi: config.cdi.clone(),
    };
    let runtime = Arc::new(ShimRuntime::open(shim_config.clone()).await?);
    let managed_plugins =
        ManagedPlugins::open(shim_config, runtime.events().clone(), defaults.subscribe()).await?;
    if !runtime.is_busy() {
        translation.clear(false);
    }
    let engine = Engine::start(EngineConfig {
        data_root: paths.data_root.clone(),
        exec_root: paths.exec_root.clone(),
        daemon_id: daemon_id.clone(),
        defaults: defaults.subscribe(),
        default_bridge: config.default_bridge.clone(),
        bridge_settings: config.bridge_settings.clone(),
        shared_namespace: config.shared_namespace,
        firewall_compat: config.firewall_compat,
        vxlan_members_only: config.vxlan_members_only,
        translator: translation.translator.clone(),
        fast_path: fast_path.programs(),
        connection_counter: counting.counter(),
        starts: config.max_concurrent_starts.map_or_else(StartLimiter::by_cores, StartLimiter::new),
        listen_timeout: config.listen_timeout.into(),
        runtime: runtime.clone(),
    })
    .await?;
    engine.images().set_sharing(config.live.manager_access);
    runtime.files.retain(|id| engine.containers().watch(id).is_some()).await;
    for open in config.hosts.iter().filter(|l| l.is_open()) {
        tracing::warn!("{}", host::warning(open));
    }
    let vpn = vpn::Config {
        daemon: daemon_id.clone(),
        netns_dir: paths.exec_root.join("netns"),
        port: config.wireguard_port,
        // Prometheus finds the nodes by their inner addresses, and usually runs in a container.
        container_ports: config
            .wireguard_container_ports
            .iter()
            .copied()
            .chain(config.metrics_addr.map(|addr| addr.port()))
            .collect(),
    };
    let context = NodeContext {
        vpn,
        machine_changes: Default::default(),
        meters: Default::default(),
        config,
        settings_file,
        live,
        defaults,
        paths,
        machine,
        daemon_id,
        engine,
        managed_plugins,
        tunnels,
        refusals: Default::default(),
        tenure: Default::default(),
        translation,
        fast_path,
        counting,
    };
    Ok((Swarm::start(context).await, runtime))
}

/// Runs the daemon until SIGTERM or SIGINT, or SIGPWR, which says that the machine goes down.
///
/// # Errors
/// The machine lacks something that the daemon needs.
pub async fn run(settings: Settings, log: LogFilter) -> Result<()> {
    let mut kept = KeptSockets::inherited();
    // Before anything else: from here on this signal ends nobody.
    let hangup = signal(SignalKind::hangup())?;
    let mut config = settings.config.clone();
    format::check(&config.data_root)?;
    let paths = Paths::create(&config.data_root, &config.exec_root)?;
    let _lock = paths.lock()?;
    format::mark(&paths.data_root);
    let daemon_id = paths.daemon_id()?;
    if let Some(pidfile) = &config.pidfile {
        durable::save_unsynced(pidfile, format!("{}\n", std::process::id()).as_bytes(), durable::PUBLIC)
            .with_context(|| format!("cannot write {}", pidfile.display()))?;
    }
    let (mut term, mut int) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let mut power = signal(SignalKind::from_raw(nix::libc::SIGPWR))?;

    // Before any container starts: one that mounts a socket would find none, and `-v` would create a directory in its place.
    let listeners = api::listen(&config, &mut kept)?;
    config.hosts.retain(|listen| !listeners.activated.contains(listen));
    let created: Vec<_> = config.sockets().cloned().collect();
    config.hosts.extend(listeners.activated.iter().cloned());

    let live = watch::Sender::new(Arc::new(config.live.clone()));
    let defaults = watch::Sender::new(reload::defaults(&config.live, docker_paths::take(&config)));
    let (tunnels, inbound) = mpsc::channel(1);
    let (swarm, runtime) =
        start(config, settings.file(), paths, daemon_id, live.subscribe(), defaults.clone(), tunnels).await?;
    let config = &swarm.context.config;
    mounted_sockets::renew(config.sockets(), &*runtime).await;
    let serving = api::serve(swarm.clone(), listeners, inbound);
    // None of these ends by itself. If one does, so does the daemon, and the service manager starts another.
    let mut upkeep = JoinSet::new();
    let membership = swarm.clone();
    upkeep.spawn(async move { membership.closed().await });
    upkeep.spawn(swarm.clone().watch_machine());
    upkeep.spawn(crate::doctor::facts::watch(swarm.clone()));
    upkeep.spawn(crate::image_gc::run(swarm.clone()));
    upkeep.spawn(
        Reloader { settings, log, live, defaults, runtime: runtime.clone() }.run(hangup, swarm.clone()),
    );
    if let Some(addr) = config.metrics_addr {
        tokio::spawn(metrics::serve(swarm.clone(), addr).await?);
    }
    let listens: Vec<String> = config.hosts.iter().map(host::listen_text).collect();
    tracing::info!(hosts = listens.join(", "), "ready");
    // Also if the swarm is locked or has no quorum: the remedy goes through the API.
    systemd::notify_ready();
    let mut serving = Box::pin(serving);
    let mut result = Ok(());
    let machine_goes_down = tokio::select! {
        _ = power.recv() => true,
        _ = term.recv() => systemd::is_shutting_down().await,
        _ = int.recv() => false,
        () = &mut serving => false,
        Some(ended) = upkeep.join_next() => {
            result = Err(anyhow::anyhow!("a task of the daemon has ended: {ended:?}"));
            false
        }
    };
    // Containers may need the API until they have ended.
    let _serving = machine_goes_down.then(|| AbortOnDropHandle::new(tokio::spawn(serving)));
    upkeep.abort_all();
    let Remains { mut worker, manager } =
        timeout(CHANGE_TIMEOUT, swarm.close()).await.ok().flatten().unwrap_or_else(|| {
            tracing::warn!("stopping during a change of this node's membership");
            Remains { worker: None, manager: None }
        });
    if machine_goes_down {
        stop_containers(&swarm.context.engine, worker.as_mut()).await;
    } else {
        tracing::info!("stopping; containers keep running");
    }
    if let Some(worker) = worker {
        worker.shutdown().await;
    }
    if let Some(manager) = manager {
        manager.shutdown().await;
    }
    swarm.context.engine.finish_releases().await;
    // Another daemon may have taken the path meanwhile; then there is nothing to remove.
    if !KeptSockets::are_kept() {
        docker_paths::release(config);
        for path in created {
            let _ = std::fs::remove_file(path);
        }
    }
    if let Some(pidfile) = &config.pidfile {
        let _ = std::fs::remove_file(pidfile);
    }
    if !runtime.is_busy() {
        swarm.context.counting.end();
        swarm.context.translation.clone().clear(true);
    }
    result
}

/// Stops all containers, then lets the managers replace the tasks.
async fn stop_containers(engine: &Engine, mut worker: Option<&mut Worker>) {
    tracing::info!("the machine goes down; stopping all containers");
    if let Some(worker) = &mut worker {
        worker.hand_addresses_over().await;
    }
    tokio::select! {
        () = engine.stop_all() => {}
        never = systemd::extend_stop_timeout() => match never {},
    }
    // Not earlier: other nodes stop talking to a node that is down, and its tasks may need them to finish.
    if let Some(worker) = worker {
        let alive = worker.gossip().view().borrow().nodes.values().filter(|node| node.alive).count();
        // Alone, it simply runs the same tasks again.
        if alive > 1 {
            worker.sign_off().await;
        }
    }
    tracing::info!("all containers have stopped");
}
