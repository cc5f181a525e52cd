//! One pass of the scheduler.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use proto::model::{
    ConditionCode::{NoSuitableNode, VolumeLeftBehind},
    NodeId, SlotId, Task, TaskState, Timestamp,
};

use super::{
    NodeInfo, claims,
    equipment::is_equipped,
    filter::{self, Refusal},
    moves, spread,
    succession::Successions,
    volumes::{self, Homes, Tie},
};
use crate::{
    backup::stragglers,
    control_loop::Plan,
    orchestrator::predecessors,
    store::{
        command::{Command, ObjectId},
        state::State,
    },
};

/// Places every task that waits for a node, or sets a condition that says why no node is suitable.
pub fn plan(state: &State, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    nowhere(state, &mut plan, now);
    claims::plan(state, &mut plan, now);
    place_waiting(state, now, plan)
}

pub(super) fn place_waiting(state: &State, now: Timestamp, mut plan: Plan) -> Plan {
    let mut has_predecessor = predecessors::has_returned(state);
    let last_arrival = stragglers::last_arrival(state, now);
    let mut waiting = Vec::new();
    for task in state.tasks.values().filter(|task| is_waiting(task)) {
        let unknown_end =
            last_arrival.and_then(|at| Some(at.after(predecessors::unknown_stop_time(state, task)?)));
        let why = if has_predecessor(task) {
            "waiting for the previous task to stop: its node is back"
        } else if let Some(end) = unknown_end.filter(|end| now < *end) {
            plan.wake(end);
            "waiting for all nodes to follow the restored manager, and to stop the tasks that it does not know"
        } else {
            waiting.push(task);
            continue;
        };
        plan.settle(
            ObjectId::Task(task.id.clone()),
            &task.conditions,
            NoSuitableNode,
            Err::<(), _>(why),
            now,
        );
    }
    if waiting.is_empty() {
        return plan;
    }
    // Groups identical tasks, the oldest group first. Tasks of global services have a fixed node, so they go first and the
    // others adapt.
    waiting.sort_by(|a, b| order(a).cmp(&order(b)));
    let successions = Successions::of(state);
    let nodes = state.nodes.values().map(|n| NodeInfo::of(n, state, now, &successions)).collect();
    let mut pass = Pass { state, now, nodes, successions, awaited: awaited(state), plan };
    let same =
        |a: &&Arc<Task>, b: &&Arc<Task>| (&a.service_id, a.spec_version) == (&b.service_id, b.spec_version);
    for group in waiting.chunk_by(same) {
        if group.iter().any(|task| task.node_id.is_some() || task.is_successor() || volumes::matter(task)) {
            pass.place_singly(group);
        } else {
            pass.place_alike(group, None);
        }
    }
    pass.plan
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

/// The slots for whose next task it is too early to say that it has no place. Their running task would be stopped for that,
/// although some nodes have only not found a new leader yet.
fn awaited(state: &State) -> HashSet<SlotId<'_>> {
    if !state.nodes.values().any(|node| node.is_reconnecting()) {
        return HashSet::new();
    }
    let runs =
        |task: &&Arc<Task>| task.desired == TaskState::Running && task.status.state == TaskState::Running;
    state.tasks.values().filter(runs).map(|task| task.slot_id()).collect()
}

fn is_waiting(task: &Task) -> bool {
    task.status.state == TaskState::Pending && task.desired <= TaskState::Running
}

fn order(task: &Task) -> impl Ord + '_ {
    (task.node_id.is_none(), task.meta.created_in, &task.service_id, task.spec_version, task.slot, &task.id)
}

struct Pass<'a> {
    state: &'a State,
    now: Timestamp,
    /// In the order of their ids.
    nodes: Vec<NodeInfo>,
    successions: Successions<'a>,
    awaited: HashSet<SlotId<'a>>,
    plan: Plan,
}

impl<'a> Pass<'a> {
    fn index(&self, node: &NodeId) -> Option<usize> {
        self.nodes.binary_search_by(|info| info.node.id.cmp(node)).ok()
    }

    /// Places tasks of one service, each by what its own slot has: a node, a predecessor, data.
    fn place_singly(&mut self, group: &[&'a Arc<Task>]) {
        let Some(first) = group.first() else { return };
        let service = self.state.services.get(&first.service_id).filter(|_| volumes::matter(first));
        let homes = service.map(|service| Homes::of(self.state, service, self.now));
        for &task in group {
            self.inherit(task, |_| true);
            let placed = match &task.node_id {
                Some(node) => self.place_bound(task, node),
                None => {
                    let tie = moves::tie(self.state, task).or_else(|| homes.as_ref()?.tie(task, &self.nodes));
                    if let Some(until) = tie.as_ref().and_then(|tie| tie.until) {
                        self.plan.wake(until);
                    }
                    self.place_alike(&[task], tie.as_ref())
                }
            };
            let node = placed.map(|i| self.nodes[i].node.clone());
            self.inherit(task, |id| node.as_ref().is_some_and(|node| node.id == *id));
            // Only a move binds a slot's task to a node, and it brings the data along.
            if let Some((to, homes)) = node.zip(homes.as_ref()).filter(|_| task.node_id.is_none()) {
                let (object, moved) =
                    (ObjectId::Task(task.id.clone()), homes.warning(task, &to).map_or(Ok(()), Err));
                self.plan.settle(object, &task.conditions, VolumeLeftBehind, moved, self.now);
            }
        }
    }

    /// Lets a successor have what its predecessors hold on these nodes.
    fn inherit(&mut self, task: &'a Task, on: impl Fn(&NodeId) -> bool) {
        for node in self.successions.decide(task, on) {
            if let Some(i) = self.index(node) {
                self.nodes[i].recount(self.state, self.now, &self.successions);
            }
        }
    }

    fn place_bound(&mut self, task: &Arc<Task>, node: &NodeId) -> Option<usize> {
        let result = match self.index(node) {
            Some(i) => filter::check(task, &self.nodes[i], self.state).map(|()| i).map_err(|refusal| {
                let advice = self.advice(task, |_| Some(&refusal));
                explain(std::slice::from_ref(&refusal)) + advice
            }),
            None => Err("the task's node no longer exists".to_owned()),
        };
        self.place(task, result)
    }

    /// The tasks are identical, so the nodes are filtered once; a node is checked again only after it got a task. Returns
    /// the node of the last task.
    fn place_alike(&mut self, group: &[&Arc<Task>], tie: Option<&Tie>) -> Option<usize> {
        let first = group.first()?;
        let mut suitable = Vec::new();
        let mut refusals: BTreeMap<usize, Refusal> = BTreeMap::new();
        let is_allowed = |info: &NodeInfo| tie.is_none_or(|tie| tie.nodes.contains(&info.node.id));
        for (i, node) in self.nodes.iter().enumerate().filter(|(_, info)| is_allowed(info)) {
            match filter::check(first, node, self.state) {
                Ok(()) => suitable.push(i),
                Err(refusal) => _ = refusals.insert(i, refusal),
            }
        }
        let mut equipped = suitable.clone();
        equipped.retain(|i| is_equipped(&self.nodes[*i].node, &first.spec));
        // Once no node is suitable, the reason is the same for the rest of the group, which may be thousands of tasks.
        let mut why: Option<String> = None;
        let mut picked = None;
        let mut ranks: Vec<_> = self.nodes.iter().map(|info| spread::rank(info, first)).collect();
        for task in group {
            let candidates = if equipped.is_empty() { &suitable } else { &equipped };
            picked = spread::pick(task, &self.nodes, candidates, |i| ranks[i]);
            let explained = || {
                let advice = self.advice(task, |node| refusals.get(&self.index(node)?));
                let why = explain(&refusals.values().cloned().collect::<Vec<_>>()) + advice;
                tie.map_or(why.clone(), |tie| format!("{}: {why}", tie.reason))
            };
            let result = picked.ok_or_else(|| why.get_or_insert_with(explained).clone());
            self.place(task, result);
            let Some(i) = picked else { continue };
            ranks[i] = spread::rank(&self.nodes[i], task);
            if let Err(refusal) = filter::check(task, &self.nodes[i], self.state) {
                suitable.retain(|s| *s != i);
                equipped.retain(|s| *s != i);
                refusals.insert(i, refusal);
            }
        }
        picked
    }

    /// The way out for a task that is to start first, and lacks what the task that it replaces would give up.
    fn advice<'r>(&self, task: &Task, refusal_of: impl Fn(&NodeId) -> Option<&'r Refusal>) -> &'static str {
        let is_in_the_way = |old: &Arc<Task>| {
            let refusal = old.node_id.as_ref().and_then(&refusal_of);
            old.slot_id() == task.slot_id()
                && (old.desired, old.status.state) == (TaskState::Running, TaskState::Running)
                && matches!(
                    refusal,
                    Some(Refusal::HostPort(..) | Refusal::MaxReplicas | Refusal::Resources(_))
                )
        };
        match !task.is_successor() && self.state.tasks_by_service(&task.service_id).any(is_in_the_way) {
            true => "; the task that it replaces is in its way: use --update-order stop-first",
            false => "",
        }
    }

    fn place(&mut self, task: &Arc<Task>, result: Result<usize, String>) -> Option<usize> {
        if result.is_err() && self.awaited.contains(&task.slot_id()) {
            return None;
        }
        let object = ObjectId::Task(task.id.clone());
        let i = self.plan.settle(object, &task.conditions, NoSuitableNode, result, self.now)?;
        let generic_resources = self.nodes[i].give(task);
        let (id, node) = (task.id.clone(), self.nodes[i].node.id.clone());
        self.plan.push(Command::PlaceTask { id, node, generic_resources });
        Some(i)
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
