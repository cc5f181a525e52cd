//! What goes wrong after changes that the managers accept. `changed` are the ids of their objects.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    model::{ConditionCode, Service, Task, TaskState},
    pb::{DryRunProblem, DryRunTask},
    rules::names,
};

use super::slots::{SlotChange, placed_on};
use crate::{
    dispatcher::faults,
    orchestrator::{is_outdated, stall},
    scheduler::volumes,
    store::state::State,
};

fn condition(code: ConditionCode, object: String, message: String) -> DryRunProblem {
    let severity = code.severity().as_str().into();
    DryRunProblem { code: code.as_str().into(), severity, object, message, help: code.help().into() }
}

fn tasks(count: usize) -> String {
    format!("{count} task{}", if count == 1 { "" } else { "s" })
}

pub(super) fn incomplete() -> DryRunProblem {
    let message =
        "the changes take too many steps to follow them to the end, so tasks and problems are missing";
    let help = "try fewer changes at once, or a greater --update-parallelism".into();
    DryRunProblem { help, ..condition(ConditionCode::NotChecked, "dry run".into(), message.into()) }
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
    // `volumes_left` tells it for each task, and only if it is the changes' doing.
    waiting.retain(|(code, _), _| *code != ConditionCode::VolumeLeftBehind);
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
        Some(condition(ConditionCode::AmbiguousName, format!("service {owner}"), message))
    });
    problems.collect()
}

/// A task that moves to another node, away from its data.
pub(super) fn volumes_left(slot: &SlotChange<'_>, state: &State, after: &State) -> Option<DryRunProblem> {
    let SlotChange::Replace { old, new } = slot else { return None };
    // The scheduler knows whether it moves away from its slot's data, or back to it.
    new.conditions.iter().find(|c| c.kind.code() == ConditionCode::VolumeLeftBehind)?;
    let left = volumes::left(old, new, placed_on(new)?, after)?.1.join(", ");
    let DryRunTask { service, name, from, to, .. } = slot.shown(state);
    let message = format!("{name} would move to {to}, and the data of volume {left} would stay on {from}");
    let help = format!(
        "move the data first: rnctl volume move; to go on without it: rnctl service update --follow-volumes=false {service}"
    );
    Some(DryRunProblem {
        help,
        ..condition(ConditionCode::VolumeLeftBehind, format!("service {service}"), message)
    })
}

/// A task that has to make way for one of a spec that is known to fail. Here, all tasks are taken to start.
pub(super) fn failing_replacement(
    slot: &SlotChange<'_>,
    state: &State,
    changed: &BTreeSet<String>,
) -> Option<DryRunProblem> {
    let SlotChange::Replace { old, .. } = slot else { return None };
    let service =
        state.services.get(&old.service_id).filter(|service| !changed.contains(service.id.as_str()))?;
    let why = stall(state, service)?.message;
    let DryRunTask { service, name, .. } = slot.shown(state);
    let message = format!("{name} would be replaced by a task of the update that has failed ({why})");
    Some(condition(ConditionCode::UpdateStalled, format!("service {service}"), message))
}
