//! The series of dockerd that public dashboards use, under its names.

use manager::store::State;
use node::engine::Engine;
use proto::model::{NodeState, TaskState};

use super::{Labels, Numbers, by, count};
use crate::{
    machine,
    swarm::{Swarm, SwarmState},
};

/// dockerd's names for actions on containers, and the events that count them.
const CONTAINER_ACTIONS: [(&str, &str); 4] =
    [("commit", "commit"), ("create", "create"), ("delete", "destroy"), ("start", "start")];
const NETWORK_ACTIONS: [(&str, &str); 3] =
    [("allocate", "connect"), ("connect", "connect"), ("release", "disconnect")];

pub(super) fn series(numbers: &mut Numbers<'_>, swarm: &Swarm) {
    let context = &swarm.context;
    let (os, os_version) = machine::os();
    let info = [
        ("architecture", context.machine.arch.clone()),
        ("commit", option_env!("RN_GIT_COMMIT").unwrap_or_default().to_owned()),
        ("daemon_id", context.daemon_id.clone()),
        ("graphdriver", "overlay2".to_owned()),
        ("kernel", context.machine.kernel.clone()),
        ("os", os.escape_default().to_string()),
        ("os_type", "linux".to_owned()),
        ("os_version", os_version),
        ("version", docker_api::system::DOCKER_VERSION.to_owned()),
    ];
    numbers.many("engine_daemon_engine_info", "The engine and its system", [(info.to_vec(), 1)]);
    numbers.one("engine_daemon_engine_cpus_cpus", "Processors of the machine", machine::cpus());
    numbers.one("engine_daemon_engine_memory_bytes", "Memory of the machine", machine::memory());
    engine_series(numbers, &context.engine);

    if let SwarmState::Member(member) = &*swarm.state() {
        let ids = vec![
            ("node_id", member.node_id().to_string()),
            ("swarm_id", member.identity.current().cluster_id().to_string()),
        ];
        numbers.many("swarm_node_info", "This node and its swarm", [(ids, 1)]);
        numbers.one("swarm_node_manager", "Whether this node is a manager", i64::from(member.is_manager()));
        if let Some(store) = member.local_manager.store() {
            numbers.one(
                "swarm_manager_leader",
                "Whether this manager is the leader",
                i64::from(store.metrics().leadership.is_leader()),
            );
            manager_series(numbers, &store.read());
        }
    }
}

fn engine_series(numbers: &mut Numbers<'_>, engine: &Engine) {
    let counts = engine.counts();
    let states = [
        ("paused", counts.paused),
        ("running", counts.running - counts.paused),
        ("stopped", counts.created + counts.exited),
    ];
    numbers.many(
        "engine_daemon_container_states_containers",
        "Containers of this node",
        by("state", states.into()),
    );

    let events = engine.events().counts();
    numbers.one(
        "engine_daemon_events_total",
        "Events since the daemon started",
        events.values().sum::<u64>(),
    );
    numbers.one("engine_daemon_events_subscribers_total", "Readers of events", engine.events().subscribers());
    let actions = |kind: &'static str, names: &[(&str, &str)]| -> Vec<(Labels, u64)> {
        let times = |event: &str| events.get(&(kind, event.to_owned())).copied().unwrap_or_default();
        names.iter().map(|(action, event)| (vec![("action", (*action).to_owned())], times(event))).collect()
    };
    numbers.many(
        "engine_daemon_container_actions_seconds_count",
        "Actions on containers",
        actions("container", &CONTAINER_ACTIONS),
    );
    numbers.many(
        "engine_daemon_network_actions_seconds_count",
        "Actions on networks",
        actions("network", &NETWORK_ACTIONS),
    );

    let (checks, failed) = node::tasks::health_check_counts();
    numbers.one("engine_daemon_health_checks_total", "Health checks since the daemon started", checks);
    numbers.one("engine_daemon_health_checks_failed_total", "Health checks that have failed", failed);
}

fn manager_series(numbers: &mut Numbers<'_>, state: &State) {
    numbers.one("swarm_manager_services_total", "Services", state.services.len());
    numbers.one("swarm_manager_networks_total", "Networks of the swarm", state.networks.len());
    numbers.one("swarm_manager_secrets_total", "Secrets", state.secrets.len());
    numbers.one("swarm_manager_configs_total", "Configs", state.configs.len());

    let nodes = [
        ("disconnected", NodeState::Disconnected),
        ("down", NodeState::Down),
        ("ready", NodeState::Ready),
        ("unknown", NodeState::Unknown),
    ];
    let nodes = nodes.map(|(name, wanted)| {
        (name, state.nodes.values().filter(|node| node.status.state == wanted).count())
    });
    numbers.many("swarm_manager_nodes", "Nodes by state", by("state", nodes.into()));
    let tasks = count(state.tasks.values().map(|task| task.status.state));
    let tasks = TaskState::ALL
        .map(|state| (state.as_str().to_lowercase(), tasks.get(&state).copied().unwrap_or_default()));
    numbers.many("swarm_manager_tasks_total", "Tasks by observed state", by("state", tasks.into()));
}
