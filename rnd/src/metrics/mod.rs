//! Metrics for Prometheus at `/metrics` (`--metrics-addr`). `docs/reference/metrics.md` describes them.
//!
//! Each request reads the current values from the daemon's parts. [`Meters`] has the little that they do not keep.

mod docker;
mod edge;
mod findings;
mod restarts;
mod services;
mod usage;
mod work;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result};
use http::{Method, Request, Response, StatusCode, header};
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use manager::store::Store;
use node::engine::Engine;
use prometheus_client::{
    encoding::text::encode,
    metrics::{counter::Counter, family::Family, gauge::Gauge, info::Info},
    registry::Registry,
};
use proto::model::{NodeState, TaskState};
use tokio::{net::TcpListener, sync::Mutex};
use worker::worker::Worker;

pub use self::restarts::Restarts;
use crate::{
    disk::Space,
    flows,
    swarm::{Swarm, SwarmState},
};

/// Media type that Prometheus expects.
const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const TIMEOUT_HEADER: &str = "x-prometheus-scrape-timeout-seconds";

type Labels = Vec<(&'static str, String)>;

/// What lasts from one scrape to the next.
#[derive(Default)]
pub struct Meters {
    pub restarts: Arc<Restarts>,
    cpu: Mutex<usage::CpuMeter>,
    surveys: findings::Surveys,
}

/// Opens the socket. The returned future serves it until it fails.
pub async fn serve(swarm: Swarm, addr: SocketAddr) -> Result<impl Future<Output = ()>> {
    let listener =
        TcpListener::bind(addr).await.with_context(|| format!("metrics: cannot listen on {addr}"))?;
    Ok(async move {
        loop {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "metrics");
                    // For instance no file descriptors are left: wait instead of spinning.
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                    continue;
                }
            };
            let swarm = swarm.clone();
            let service = service_fn(move |request| answer(swarm.clone(), request));
            // Disconnects are normal.
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    })
}

async fn answer<B>(swarm: Swarm, request: Request<B>) -> Result<Response<String>, !> {
    let respond = |status, kind: &'static str, body: String| {
        let mut response = Response::new(body);
        *response.status_mut() = status;
        response.headers_mut().insert(header::CONTENT_TYPE, http::HeaderValue::from_static(kind));
        Ok(response)
    };
    let plain = "text/plain; charset=utf-8";
    let timeout = scrape_timeout(&request);
    match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, "/metrics") => {
            let mut text = String::new();
            match encode(&mut text, &collect(&swarm, timeout).await) {
                Ok(()) => respond(StatusCode::OK, CONTENT_TYPE, text),
                Err(error) => respond(StatusCode::INTERNAL_SERVER_ERROR, plain, format!("{error}\n")),
            }
        }
        (_, "/metrics") => respond(StatusCode::METHOD_NOT_ALLOWED, plain, "only GET\n".into()),
        _ => respond(StatusCode::NOT_FOUND, plain, "the metrics are at /metrics\n".into()),
    }
}

fn scrape_timeout<B>(request: &Request<B>) -> Option<Duration> {
    let seconds = request.headers().get(TIMEOUT_HEADER)?.to_str().ok()?.parse().ok()?;
    Duration::try_from_secs_f64(seconds).ok()
}

/// A set of metrics under construction. Counters whose names lack `_total` are registered as gauges.
struct Numbers<'a>(&'a mut Registry);

impl Numbers<'_> {
    fn one(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        let gauge: Gauge = Gauge::default();
        gauge.set(value.try_into().unwrap_or(i64::MAX));
        self.0.register(name, help, gauge);
    }

    fn many<V: TryInto<i64>>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Labels, V)>,
    ) {
        let family = Family::<Labels, Gauge>::default();
        for (labels, value) in values {
            family.get_or_create(&labels).set(value.try_into().unwrap_or(i64::MAX));
        }
        self.0.register(name, help, family);
    }

    fn fractions(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (Labels, f64)>) {
        let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
        for (labels, value) in values {
            family.get_or_create(&labels).set(value);
        }
        self.0.register(name, help, family);
    }

    /// The series' name is `name` with `_total`.
    fn counters(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (Labels, f64)>) {
        let family = Family::<Labels, Counter<f64, AtomicU64>>::default();
        for (labels, value) in values {
            family.get_or_create(&labels).inc_by(value);
        }
        self.0.register(name, help, family);
    }
}

fn with(labels: &Labels, label: &'static str, value: &str) -> Labels {
    labels.iter().cloned().chain([(label, value.to_owned())]).collect()
}

fn by<K: ToString>(label: &'static str, counts: BTreeMap<K, usize>) -> Vec<(Labels, usize)> {
    counts.into_iter().map(|(key, count)| (vec![(label, key.to_string())], count)).collect()
}

fn count<K: Ord>(keys: impl IntoIterator<Item = K>) -> BTreeMap<K, usize> {
    let mut counts = BTreeMap::new();
    for key in keys {
        *counts.entry(key).or_default() += 1;
    }
    counts
}

/// `timeout` is how long the client waits, if it says so.
pub async fn collect(swarm: &Swarm, timeout: Option<Duration>) -> Registry {
    let mut registry = Registry::default();
    own_series(&mut Numbers(registry.sub_registry_with_prefix("rn")), swarm, timeout).await;
    docker::series(&mut Numbers(&mut registry), swarm);
    registry
}

async fn own_series(numbers: &mut Numbers<'_>, swarm: &Swarm, timeout: Option<Duration>) {
    let (machine, engine) = (&swarm.context.machine, &swarm.context.engine);
    numbers.0.register(
        "build",
        "Version of the daemon",
        Info::new(vec![
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ("commit", option_env!("RN_GIT_COMMIT").unwrap_or_default().to_owned()),
            ("arch", machine.arch.clone()),
            ("kernel", machine.kernel.clone()),
        ]),
    );
    numbers.one(
        "start_time_seconds",
        "Start time of the daemon, in seconds since the epoch",
        engine.started_at().0 / 1000,
    );
    let counts = engine.counts();
    let states = [("created", counts.created), ("running", counts.running), ("exited", counts.exited)];
    let states = states.into_iter().filter(|(_, count)| *count > 0).collect();
    numbers.many("containers", "Containers of this node", by("state", states));
    numbers.one("images", "Images of this node", counts.images);
    if let Some(space) = Space::of(&swarm.context.paths.data_root).await {
        numbers.one("disk_size_bytes", "Size of the data root's file system", space.bytes);
        numbers.one("disk_free_bytes", "Space that is left there", space.free_bytes);
        let is_short = space.pressure().is_some();
        numbers.one("disk_pressure", "Whether space or inodes are running out there", i64::from(is_short));
    }
    flows_part(numbers, engine).await;
    let meters = &swarm.context.meters;
    meters.surveys.series(numbers, swarm, timeout).await;
    usage::series(numbers, engine, &mut *meters.cpu.lock().await).await;
    work::of_process(numbers);
    if let SwarmState::Member(member) = &*swarm.state() {
        worker_part(numbers, &member.worker, engine);
        work::of_worker(numbers, &member.worker, engine);
        edge::addresses(numbers, member);
        swarm.vpn_facts().inspect(|facts| edge::paths(numbers, facts));
        let store = member.local_manager.store();
        if member.is_manager() {
            numbers.one("manager_running", "Whether this node's manager runs", i64::from(store.is_some()));
        }
        if let Some(store) = store {
            manager_part(numbers, &store);
            concurrency::blocking(|| services::series(numbers, &store.read(), &meters.restarts));
        }
    }
}

async fn flows_part(numbers: &mut Numbers<'_>, engine: &Engine) {
    let labels = |[kind, name]: [&'static str; 2], end| {
        let end = flows::end(end);
        vec![(kind, end.kind), (name, end.name)]
    };
    let connections = engine.current_flows().await.connections(None).into_iter().flat_map(|flow| {
        let ends = [labels(["from_kind", "from"], flow.from), labels(["to_kind", "to"], flow.to)].concat();
        let results = [
            ("opened", flow.outcomes.opened),
            ("refused", flow.outcomes.refused),
            ("failed", flow.outcomes.failed),
        ];
        results.map(|(result, n)| ([ends.clone(), vec![("result", result.to_owned())]].concat(), n))
    });
    numbers.many("connections", "TCP connections of containers since the daemon started", connections);
    let unresolved = engine.dns_counts().unresolved.by_caller().into_iter();
    let unresolved = unresolved.map(|(from, n)| (labels(["from_kind", "from"], from), n));
    numbers.many("dns_unresolved", "Queries for names that did not resolve", unresolved);
    let audited = engine.flows().audited();
    numbers.one(
        "audited_connections",
        "Connections that rules would have refused, and have only counted",
        audited,
    );
    let drops = flows::drops(engine).await.into_iter();
    let drops = drops.map(|(reason, n)| (vec![("reason", reason.to_string())], n));
    numbers.many("dropped_packets", "Packets that rn's rules have dropped or rejected", drops);
}

fn worker_part(numbers: &mut Numbers<'_>, worker: &Worker, engine: &Engine) {
    let assigned = engine.assigned();
    numbers.one("agent_tasks", "Tasks assigned to this node", assigned.tasks.len());
    numbers.one("agent_generation", "Raft index of the newest assignments", assigned.generation);
    numbers.one(
        "agent_synced",
        "Whether a manager has confirmed the assignments since the node connected",
        i64::from(worker.status().synced),
    );
    let network = engine.network_status();
    numbers.one(
        "reconciler_passes",
        "Passes of the network reconciler since the daemon started",
        network.passes,
    );
    numbers.one("reconciler_repairs", "Steps that undid changes made by others", network.repairs);
    numbers.one(
        "reconciler_failed_units",
        "Parts of the network that are not in the desired state",
        network.failed.len(),
    );
    numbers.one(
        "reconciler_last_pass_microseconds",
        "Duration of the last pass",
        network.last_pass.as_micros(),
    );
    numbers.one("port_conflicts", "Published ports that another program uses", network.port_conflicts.len());
    let paths = worker.prober().status().borrow().faults.inbound.clone();
    let codes = paths.iter().filter_map(|path| Some(path.verdict.code()?.as_str()));
    numbers.many("probe_faulty_paths", "Nodes whose probes do not all arrive here", by("code", count(codes)));
    let view = worker.gossip().view().borrow().clone();
    let alive = view.nodes.values().map(|fact| if fact.alive { "alive" } else { "dead" });
    numbers.many("gossip_nodes", "Nodes known by gossip, including this one", by("state", count(alive)));
    let states = view.endpoints.iter().map(|record| match record.state {
        gossip::EndpointState::Starting => "starting",
        gossip::EndpointState::Ready => "ready",
        gossip::EndpointState::Draining => "draining",
    });
    numbers.many("gossip_endpoints", "Endpoints known by gossip", by("state", count(states)));
    numbers.one("gossip_revision", "Changes in the gossip view", view.revision);
    let dns = engine.dns_counts();
    numbers.many(
        "dns_queries",
        "Requests to the embedded resolver since the daemon started",
        [
            (vec![("result", "answered".to_owned())], dns.answered.load(Ordering::Relaxed)),
            (vec![("result", "forwarded".to_owned())], dns.forwarded.load(Ordering::Relaxed)),
        ],
    );
}

fn manager_part(numbers: &mut Numbers<'_>, store: &Store) {
    let raft = store.metrics();
    numbers.one("raft_term", "Raft's term", raft.term);
    numbers.one("raft_leader", "Whether this manager is the leader", i64::from(raft.leadership.is_leader()));
    numbers.one("raft_members", "Managers in raft's configuration", raft.members.len());
    numbers.one("raft_last_log_index", "The last entry in the log", raft.last_log);
    numbers.one("raft_applied_index", "The last applied entry", raft.applied);
    numbers.one("raft_snapshot_index", "The last entry in the newest snapshot", raft.snapshot);
    numbers.one(
        "raft_election_time_milliseconds",
        "How long the leader may be silent before this manager starts an election",
        store.election_time().as_millis(),
    );
    let failures = store.message_failures().into_iter();
    let failures = failures
        .map(|(peer, kind, n)| (vec![("peer", peer.to_string()), ("kind", kind.as_str().to_owned())], n));
    numbers.many("raft_rpc_failures", "Messages to other managers that failed", failures);
    let state = store.read();
    numbers.one("swarm_services", "Services", state.services.len());
    numbers.one("swarm_networks", "Networks of the swarm", state.networks.len());
    let nodes = state.nodes.values().map(|node| match node.status.state {
        NodeState::Unknown => "unknown",
        NodeState::Down => "down",
        NodeState::Ready => "ready",
        NodeState::Disconnected => "disconnected",
    });
    numbers.many("swarm_nodes", "Nodes, as the dispatcher sees them", by("state", count(nodes)));
    let up = state.nodes.values().filter(|node| node.status.state != NodeState::Down);
    let conditions =
        count(up.flat_map(|node| node.conditions.iter().map(|c| (node.hostname(), c.kind.code()))));
    let conditions = conditions.into_iter().map(|((node, code), n)| {
        let labels = [("node", node), ("code", code.as_str()), ("severity", code.severity().as_str())];
        (labels.map(|(label, value)| (label, value.escape_default().to_string())).to_vec(), n)
    });
    numbers.many("swarm_node_conditions", "Conditions of the nodes that are not down", conditions);
    // Includes states without tasks, so that graphs fall to zero instead of ending.
    let observed = TaskState::ALL.into_iter().filter(|state| *state != TaskState::Remove);
    let mut tasks: BTreeMap<&str, usize> = observed.map(|state| (state.as_str(), 0)).collect();
    for task in state.tasks.values() {
        *tasks.entry(task.status.state.as_str()).or_default() += 1;
    }
    let tasks = tasks.into_iter().map(|(state, n)| (vec![("state", state.to_lowercase())], n));
    numbers.many("swarm_tasks", "Tasks by observed state", tasks);
}
