//! Joins what the controllers, the runtime, the assignments and the reconciler know into [`ContainerView`]s.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use network::{assigned::Assigned, desired::way_out, reconciler::Status};
use proto::model::{
    BRIDGE_NETWORK, ContainerNetwork, ContainerRun, ContainerSpec, ContainerView, Definition, Endpoint,
    EndpointSettings, HOST_NETWORK, LogDriver, NetworkDriver, NetworkScope, PublishMode, RunState, TaskId,
    Timestamp, Workload, WorkloadId,
};
use runtime::{Container, ContainerRecord, ContainerState, Runtime};

use super::{ContainerStatus, Containers, add_exposed, task_networks};
use crate::{plugins::endpoint_id, tasks::expanded_spec};

pub(super) struct Viewer<'a> {
    containers: &'a Containers,
    assigned: Arc<Assigned>,
    network: Arc<Status>,
}

impl<'a> Viewer<'a> {
    pub(super) fn new(containers: &'a Containers) -> Self {
        let (assigned, network) = containers.0.network.snapshot();
        Self { containers, assigned, network }
    }

    /// Newest first.
    pub(super) fn all(&self) -> Vec<ContainerView> {
        let (statuses, made) = (self.containers.statuses(), self.containers.0.runtime.list());
        let mut made: BTreeMap<_, _> = made.into_iter().map(|c| (c.record.id.clone(), c)).collect();
        let by_hand = statuses.iter().filter_map(|s| self.one(Some(s), made.remove(&s.definition.id)));
        let mut all: Vec<_> = by_hand.collect();
        all.extend(made.into_values().filter_map(|container| self.one(None, Some(container))));
        all.sort_by_key(|view| Reverse(view.definition.created_at));
        all
    }

    /// A task's container has no controller, and one that was never started is not `made` in the runtime.
    pub(super) fn one(
        &self,
        by_hand: Option<&ContainerStatus>,
        made: Option<Container>,
    ) -> Option<ContainerView> {
        let runtime = &self.containers.0.runtime;
        let (mut definition, mut networks) = match by_hand {
            Some(status) => self.of_user(status, made.is_some()),
            None => self.of_task(&made.as_ref()?.record),
        };
        let mut run = made.as_ref().map(|made| self.run(made, by_hand)).unwrap_or_default();
        if let Some(failure) = definition.failure.as_ref().filter(|_| run.pid.is_none()) {
            (run.exit_code, run.error) = (failure.exit_code, failure.message.clone());
        }
        run.error = by_hand.and_then(|status| status.unsaved.clone()).unwrap_or(run.error);
        let spec = &mut definition.spec;
        spec.log_driver = Some(LogDriver::effective(spec.log_driver.as_ref(), &runtime.default_log_driver()));
        let Some(Container { record, .. }) = made else {
            let image_id = runtime.image_of(&definition.id).unwrap_or_else(|| definition.image_id.clone());
            let mounts = runtime.files.mount_points(&definition.id, spec);
            definition.spec.labels = self.containers.labels(&definition);
            return Some(ContainerView {
                task: None,
                has_image_moved: self.has_moved(&definition.spec.image, &image_id),
                image_id,
                run,
                networks,
                mounts,
                size: None,
                definition,
            });
        };
        definition.created_at = Timestamp(record.created_at);
        let ContainerRecord { task, image_id, mounts, logging, .. } = record;
        (spec.image, spec.hostname, spec.labels) = (record.image, record.hostname, record.labels);
        if !logging.driver.is_empty() {
            spec.log_driver = Some(LogDriver { name: logging.driver, options: logging.options });
        }
        if record.netns.is_none() && networks.is_empty() {
            networks.push(ContainerNetwork { name: HOST_NETWORK.into(), ..Default::default() });
        }
        let task = task.map(|of| of.task);
        let has_image_moved = self.has_moved(&definition.spec.image, &image_id);
        Some(ContainerView { definition, task, image_id, has_image_moved, run, networks, mounts, size: None })
    }

    /// A name with a digest cannot move, but need not be known here.
    fn has_moved(&self, name: &str, image_id: &str) -> bool {
        let store = &self.containers.0.runtime.images.store;
        !image_id.is_empty() && !name.contains('@') && store.id_of(name).is_none_or(|now| now != image_id)
    }

    fn of_user(&self, status: &ContainerStatus, has_run: bool) -> (Definition, Vec<ContainerNetwork>) {
        let local = &self.containers.0.networks;
        let mut definition = status.definition.clone();
        let bridge = definition.networks.iter_mut().filter(|n| n.network == BRIDGE_NETWORK);
        for link in bridge.flat_map(|endpoint| &mut endpoint.links) {
            if let Some(other) = link.container.parse().ok().and_then(|id| self.containers.watch(&id)) {
                link.container.clone_from(&other.borrow().definition.name);
            }
        }
        let workload = status.workload.as_ref().map(|workload| local.with_addresses(workload));
        let network = |settings: &EndpointSettings| {
            let (key, mut of_swarm) = (&settings.network, self.assigned.networks.values());
            let of_swarm = || of_swarm.find(|n| n.id.as_str() == key || n.spec.name == *key).cloned();
            let network = local.find(key).or_else(of_swarm);
            let mut endpoints = workload.iter().flat_map(|workload| &workload.endpoints);
            let found = match network.as_ref().and_then(|n| endpoints.find(|e| e.network == n.id)) {
                Some(endpoint) => {
                    self.connected(endpoint, status.definition.id.as_str(), status.definition.task.as_ref())
                }
                None => ContainerNetwork {
                    id: network.as_ref().filter(|_| has_run).map(|n| n.id.clone()),
                    name: network.map_or_else(|| key.clone(), |n| n.spec.name.clone()),
                    mac: settings.mac,
                    ..Default::default()
                },
            };
            ContainerNetwork { settings: settings.clone(), ..found }
        };
        (definition, status.definition.networks.iter().map(network).collect())
    }

    /// A task stays among the assignments, which are stored, until its container is to be deleted. Without
    /// it, as on a locked manager, the runtime's record has to do.
    fn of_task(&self, record: &ContainerRecord) -> (Definition, Vec<ContainerNetwork>) {
        let mut definition = Definition::new(record.id.clone());
        definition.name = record.name.clone();
        let mut env = record.env.clone();
        let Some(task) = record.task.as_ref().and_then(|of| self.assigned.tasks.get(&of.task)) else {
            let (command, tty) = (record.command.clone(), record.tty);
            definition.spec = ContainerSpec { command, env, tty, ..definition.spec };
            return (definition, Vec::new());
        };
        let workload = self.containers.0.networks.with_addresses(&Arc::new(Workload::of_task(task)));
        let spec = expanded_spec(&workload, &self.assigned).unwrap_or_else(|_| workload.spec.clone());
        // The runtime's own additions are no options.
        env.retain(|entry| match entry.split_once('=') {
            Some(("HOME" | "HOSTNAME" | "PATH" | "TERM", _)) => spec.env.contains(entry),
            _ => true,
        });
        definition.spec = ContainerSpec { env, pull_auth: None, ..spec };
        self.containers.0.defaults.borrow().choose_cgroup_namespace(&mut definition.spec.machine);
        definition.limits = workload.limits;
        definition.ports = workload.ports.iter().filter(|p| p.mode == PublishMode::Host).cloned().collect();
        let connected = |endpoint| self.connected(endpoint, record.id.as_str(), Some(&task.id));
        let mut networks: Vec<_> = workload.endpoints.iter().map(connected).collect();
        if let Some(more) = self.containers.0.task_networks.get(&record.id) {
            let endpoints = task_networks::added(&more, &self.assigned).endpoints;
            networks.extend(
                endpoints
                    .iter()
                    .map(|endpoint| self.connected(endpoint, record.id.as_str(), more.task.as_ref())),
            );
        }
        (definition, networks)
    }

    /// On the swarm's networks, an endpoint has the id of the `task` that holds its addresses.
    fn connected(&self, endpoint: &Endpoint, container: &str, task: Option<&TaskId>) -> ContainerNetwork {
        let id = &endpoint.network;
        // For networks that each node sets up by itself, this node knows more than the managers.
        let network = self.containers.0.networks.get(id).or_else(|| self.assigned.networks.get(id).cloned());
        let network = network.as_deref();
        let has_own_mac = network.is_none_or(|network| network.spec.driver.has_own_macs());
        let task = task.filter(|_| network.is_none_or(|network| network.spec.scope() == NetworkScope::Swarm));
        let mut addrs = endpoint.addrs.clone();
        addrs.retain(|a| network.is_none_or(|network| network.carries(a.addr)));
        ContainerNetwork {
            endpoint: task.map_or_else(|| endpoint_id(id, container), ToString::to_string),
            name: network.map(|network| network.spec.name.clone()).unwrap_or_default(),
            id: Some(id.clone()),
            gateways: addrs.iter().filter_map(|a| network?.gateway_of(a.addr)).collect(),
            addrs,
            mac: if has_own_mac { endpoint.mac() } else { endpoint.mac },
            settings: EndpointSettings::default(),
        }
    }

    fn routed_families(&self, workload: &Arc<Workload>) -> [bool; 2] {
        let local = &self.containers.0.networks;
        let workload = local.with_addresses(workload);
        let networks: Vec<_> =
            workload.endpoints.iter().filter_map(|endpoint| local.get(&endpoint.network)).collect();
        [true, false].map(|v4| {
            let driver = way_out(&workload, &networks, v4).map(|(_, network)| &network.spec.driver);
            matches!(driver, Some(NetworkDriver::Bridge(options)) if !options.mode(v4).translates())
        })
    }

    fn run(&self, container: &Container, by_hand: Option<&ContainerStatus>) -> ContainerRun {
        let Container { record, state, paused } = container;
        let run = ContainerRun {
            command: record.command.clone(),
            apparmor_profile: record.apparmor_profile.clone(),
            pid: state.pid(),
            health: self.containers.0.runtime.health(&record.id),
            netns: record.netns.clone(),
            ..ContainerRun::default()
        };
        let is_restarting = |code| by_hand.is_some_and(|status| status.is_between_runs(code));
        match state {
            ContainerState::Created { .. } if is_restarting(0) => {
                ContainerRun { state: RunState::Restarting, pid: None, ..run }
            }
            ContainerState::Created { .. } => run,
            ContainerState::Running { started_at, .. } => {
                let id = match (&record.task, by_hand.and_then(|status| status.workload.as_ref())) {
                    (Some(of), _) => WorkloadId::from(&of.task),
                    (None, Some(workload)) => workload.id.clone(),
                    (None, None) => WorkloadId::from(&record.id),
                };
                let mut ports = self.network.host_ports.get(&id).cloned().unwrap_or_default();
                if let Some(status) = by_hand.filter(|status| status.definition.has_sandbox()) {
                    add_exposed(&mut ports, status.definition.exposed.iter().cloned());
                }
                let workload = by_hand.and_then(|status| status.workload.as_ref());
                let is_routed = workload.map(|workload| self.routed_families(workload)).unwrap_or_default();
                let state = if *paused { RunState::Paused } else { RunState::Running };
                let oom_killed = self.containers.0.runtime.was_out_of_memory(&record.id);
                ContainerRun {
                    state,
                    started_at: Timestamp(*started_at),
                    ports,
                    is_routed,
                    oom_killed,
                    ..run
                }
            }
            ContainerState::Exited(end) => ContainerRun {
                state: match by_hand {
                    _ if is_restarting(end.code) => RunState::Restarting,
                    Some(status) if status.definition.restarts > 0 => RunState::Exited,
                    // Stopped before its program was started.
                    _ if end.started_at == 0 && end.error.is_empty() => RunState::Created,
                    _ => RunState::Exited,
                },
                started_at: Timestamp(end.started_at),
                finished_at: Timestamp(end.finished_at),
                exit_code: end.code,
                error: end.error.clone(),
                oom_killed: end.oom,
                ..run
            },
        }
    }
}
