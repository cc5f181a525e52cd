//! What goes wrong after changes that the managers accept. `changed` are the ids of their objects.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    model::{ConditionCode, Mount, MountKind, Service, Severity, Task, TaskState},
    pb::{DryRunProblem, DryRunTask},
    rules::names::{self, SharedName},
};

use super::slots::{SlotChange, placed_on};
use crate::{dispatcher::faults, orchestrator::is_outdated, store::state::State};

fn warning(code: &str, object: String, message: String, help: &str) -> DryRunProblem {
    DryRunProblem {
        code: code.into(),
        severity: Severity::Warning.as_str().into(),
        object,
        message,
        help: help.into(),
    }
}

fn condition(code: ConditionCode, object: String, message: String) -> DryRunProblem {
    DryRunProblem {
        severity: code.severity().as_str().into(),
        ..warning(code.as_str(), object, message, code.help())
    }
}

fn tasks(count: usize) -> String {
    format!("{count} task{}", if count == 1 { "" } else { "s" })
}

pub(super) fn incomplete() -> DryRunProblem {
    let message =
        "the changes take too many steps to follow them to the end, so tasks and problems are missing";
    warning(
        "not-checked",
        "dry run".into(),
        message.into(),
        "try fewer changes at once, or a greater --update-parallelism",
    )
}

/// The conditions of the changed objects, and of services that are worse off than they would be `anyway`.
pub(super) fn unsettled(after: &State, anyway: &State, changed: &BTreeSet<String>) -> Vec<DryRunProblem> {
    let mut problems = Vec::new();
    for network in after.networks.values().filter(|network| changed.contains(network.id.as_str())) {
        let object = format!("network {}", network.spec.name);
        problems.extend(
            network.conditions.iter().map(|c| condition(c.kind.code(), object.clone(), c.message.clone())),
        );
    }
    let troubles = |state: &State, service: &Service| {
        faults::shown(state, service).conditions.len()
            + wanted(state, service).filter(|t| placed_on(t).is_none()).count()
    };
    for service in after.services.values() {
        let is_worse = |other: &Service| troubles(after, service) > troubles(anyway, other);
        if changed.contains(service.id.as_str())
            || anyway.services.get(&service.id).is_some_and(|s| is_worse(s))
        {
            problems.extend(of_service(after, service));
        }
    }
    problems.sort_by(|a, b| a.object.cmp(&b.object));
    problems
}

fn wanted<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a Task> + use<'a> {
    state.tasks_by_service(&service.id).map(|task| &**task).filter(|task| task.desired <= TaskState::Running)
}

fn of_service(state: &State, service: &Service) -> Vec<DryRunProblem> {
    let own = faults::shown(state, service).conditions;
    let mut waiting: BTreeMap<(ConditionCode, &str), usize> =
        own.iter().map(|c| ((c.kind.code(), c.message.as_str()), 0)).collect();
    for c in wanted(state, service).flat_map(|task| &task.conditions) {
        *waiting.entry((c.kind.code(), &c.message)).or_default() += 1;
    }
    let is_old = |task: &&Task| {
        let node = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
        is_outdated(task, service, node.map(|node| &**node))
    };
    let stall = match wanted(state, service).filter(is_old).count() {
        0 => String::new(),
        old => format!("; the update would stop there, and leave {} as before", tasks(old)),
    };
    let problems = waiting.into_iter().map(|((code, why), count)| {
        let message = match count {
            0 => why.to_owned(),
            _ => format!("{} would wait: {why}{stall}", tasks(count)),
        };
        condition(code, format!("service {}", service.spec.name), message)
    });
    problems.collect()
}

/// Names that a changed service shares with another.
pub(super) fn shared_names(state: &State, changed: &BTreeSet<String>) -> Vec<DryRunProblem> {
    let is_changed =
        |name: &String| state.services.named(name).is_some_and(|s| changed.contains(s.id.as_str()));
    let shared = names::shared(state.services.values().map(|service| &**service));
    let problems = shared.iter().filter_map(|shared| {
        let owner = shared.owners.iter().find(|owner| is_changed(owner))?;
        let message = shared.message(&state.networks.get(&shared.network)?.spec.name);
        Some(warning(SharedName::CODE, format!("service {owner}"), message, SharedName::HELP))
    });
    problems.collect()
}

/// Whether it is a volume on the node's own disk, in which the next task expects to find this one's data.
fn stays_on_node(mount: &Mount) -> bool {
    let is_per_task = [".Task.ID", ".Task.Name"].iter().any(|field| mount.source.contains(field));
    // `host:/export` for NFS and Ceph, `//host/share` for SMB.
    let is_remote =
        mount.driver_options.get("device").is_some_and(|d| d.contains(":/") || d.starts_with("//"));
    let is_memory = mount.driver_options.get("type").is_some_and(|kind| kind == "tmpfs");
    let is_named = mount.kind == MountKind::Volume && !mount.source.is_empty();
    is_named && mount.plugin().is_none() && !(is_per_task || is_remote || is_memory)
}

/// A task that moves to another node, away from its data.
pub(super) fn volumes_left(slot: &SlotChange<'_>, state: &State) -> Option<DryRunProblem> {
    let SlotChange::Replace { old, new } = slot else { return None };
    let is_kept = |mount: &&Mount| new.spec.container.mounts.iter().any(|m| m.source == mount.source);
    let left = old.spec.container.mounts.iter().filter(|mount| stays_on_node(mount)).filter(is_kept);
    let left: Vec<&str> = left.map(|mount| mount.source.as_str()).collect();
    if left.is_empty() || placed_on(old)? == placed_on(new)? {
        return None;
    }
    let DryRunTask { service, name, from, to, .. } = slot.shown(state);
    let message =
        format!("{name} would move to {to}, and the data of volume {} would stay on {from}", left.join(", "));
    let help = format!(
        "copy the data, use a volume on shared storage, or keep the task there by the constraint node.hostname=={from}"
    );
    Some(warning("volume-left-behind", format!("service {service}"), message, &help))
}
