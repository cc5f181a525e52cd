//! One pass of the scheduler.

use std::{collections::BTreeMap, sync::Arc};

use proto::model::{ConditionCode::NoSuitableNode, Task, TaskState, Timestamp};

use super::{
    NodeInfo,
    equipment::is_equipped,
    filter::{self, Refusal},
    spread,
};
use crate::{
    control_loop::Plan,
    store::{
        command::{Command, ObjectId},
        state::State,
    },
};

/// Places every task that waits for a node, or sets a condition that says why no node is suitable.
pub fn plan(state: &State, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    nowhere(state, &mut plan, now);
    let mut waiting: Vec<&Arc<Task>> = state.tasks.values().filter(|t| is_waiting(t)).collect();
    if waiting.is_empty() {
        return plan;
    }
    // Groups identical tasks, the oldest group first. Tasks of global services have a fixed node, so they go first and the
    // others adapt.
    waiting.sort_by(|a, b| order(a).cmp(&order(b)));
    let mut nodes: Vec<NodeInfo> = state.nodes.values().map(|n| NodeInfo::of(n, state, now)).collect();
    let (bound, free): (Vec<&Arc<Task>>, Vec<&Arc<Task>>) =
        waiting.into_iter().partition(|t| t.node_id.is_some());
    for task in bound {
        let node = nodes.iter().position(|n| task.node_id.as_ref() == Some(&n.node.id));
        let result = match node {
            Some(i) => filter::check(task, &nodes[i], state).map(|()| i).map_err(|r| explain(&[r])),
            None => Err("the task's node no longer exists".to_owned()),
        };
        place(task, result, &mut nodes, &mut plan, now);
    }
    let same =
        |a: &&Arc<Task>, b: &&Arc<Task>| (&a.service_id, a.spec_version) == (&b.service_id, b.spec_version);
    for group in free.chunk_by(same) {
        place_group(group, state, &mut nodes, &mut plan, now);
    }
    plan
}

/// Sets a condition on a global service or job that runs on no node at all.
fn nowhere(state: &State, plan: &mut Plan, now: Timestamp) {
    for service in state.services.values().filter(|s| s.spec.mode.is_global()) {
        let lives = || state.tasks_by_service(&service.id).any(|t| t.desired <= TaskState::Running);
        let constraints = &service.spec.task.placement.constraints;
        let refusals = || -> Vec<Refusal> {
            state.nodes.values().filter_map(|n| filter::eligible(constraints, n).err()).collect()
        };
        let result = match lives() {
            true => Ok(()),
            false => match refusals() {
                all if all.len() == state.nodes.values().count() => Err(explain(&all)),
                _ => Ok(()),
            },
        };
        let object = ObjectId::Service(service.id.clone());
        plan.settle(object, &service.conditions, NoSuitableNode, result, now);
    }
}

fn is_waiting(task: &Task) -> bool {
    task.status.state == TaskState::Pending && task.desired <= TaskState::Running
}

fn order(task: &Task) -> impl Ord + '_ {
    (task.meta.created_in, &task.service_id, task.spec_version, task.slot, &task.id)
}

/// The tasks of a group are identical, so the nodes are filtered once; a node is checked again only after it got a task.
fn place_group(group: &[&Arc<Task>], state: &State, nodes: &mut [NodeInfo], plan: &mut Plan, now: Timestamp) {
    let Some(first) = group.first() else { return };
    let mut suitable = Vec::new();
    let mut refusals: BTreeMap<usize, Refusal> = BTreeMap::new();
    for (i, node) in nodes.iter().enumerate() {
        match filter::check(first, node, state) {
            Ok(()) => suitable.push(i),
            Err(refusal) => {
                refusals.insert(i, refusal);
            }
        }
    }
    let mut equipped = suitable.clone();
    equipped.retain(|i| is_equipped(&nodes[*i].node, &first.spec));
    // Once no node is suitable, the reason is the same for the rest of the group, which may be thousands of tasks.
    let mut why: Option<String> = None;
    for task in group {
        let picked = spread::pick(task, nodes, if equipped.is_empty() { &suitable } else { &equipped });
        let explained = || explain(&refusals.values().cloned().collect::<Vec<_>>());
        let result = picked.ok_or_else(|| why.get_or_insert_with(explained).clone());
        place(task, result, nodes, plan, now);
        if let Some(i) = picked
            && let Err(refusal) = filter::check(task, &nodes[i], state)
        {
            suitable.retain(|s| *s != i);
            equipped.retain(|s| *s != i);
            refusals.insert(i, refusal);
        }
    }
}

fn place(
    task: &Arc<Task>,
    result: Result<usize, String>,
    nodes: &mut [NodeInfo],
    plan: &mut Plan,
    now: Timestamp,
) {
    let object = ObjectId::Task(task.id.clone());
    if let Some(i) = plan.settle(object, &task.conditions, NoSuitableNode, result, now) {
        let generic_resources = nodes[i].give(task);
        let (id, node) = (task.id.clone(), nodes[i].node.id.clone());
        plan.push(Command::PlaceTask { id, node, generic_resources });
    }
}

/// `no suitable node (scheduling constraint node.labels.zone==a not satisfied on 2 nodes; insufficient resources (CPU) on 1 node)`.
fn explain(refusals: &[Refusal]) -> String {
    if refusals.is_empty() {
        return "no suitable node (the cluster has no nodes)".into();
    }
    let mut counts: BTreeMap<&Refusal, usize> = BTreeMap::new();
    for refusal in refusals {
        *counts.entry(refusal).or_default() += 1;
    }
    let mut counts: Vec<(&Refusal, usize)> = counts.into_iter().collect();
    counts.sort_by_key(|(refusal, count)| (std::cmp::Reverse(*count), *refusal));
    let parts: Vec<String> = counts
        .iter()
        .map(|(refusal, count)| format!("{refusal} on {count} node{}", if *count == 1 { "" } else { "s" }))
        .collect();
    format!("no suitable node ({})", parts.join("; "))
}
