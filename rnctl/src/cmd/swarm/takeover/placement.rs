//! Starts the tasks of a service on the machines where they were. Neither scheduler can be told a slot's node, but both fill the lowest
//! slot first, prefer the node with the fewest tasks of the service, and leave a task alone if its node still meets the constraints.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use docker_api::{
    node::{DockerNode, DockerNodeSpec},
    task::Task,
};
use proto::model::{Side, TaskState};

use super::{
    definition::Shape,
    formation,
    group::Mover,
    poll,
    record::{MachineId, ServiceMove},
    retry,
};
use crate::exit::Failure;

const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The task that says where each slot is. A slot whose task has ended keeps the node on which its data is. Pure.
pub fn slots<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> BTreeMap<u64, &'a Task> {
    let mut placed: Vec<&Task> = tasks
        .into_iter()
        .filter(|task| !task.node_id.is_empty() && task.desired() != TaskState::Remove)
        .collect();
    placed.sort_by_key(|task| {
        (task.state() == TaskState::Running, task.state() >= TaskState::Running, task.age())
    });
    placed.into_iter().map(|task| (task.slot, task)).collect()
}

/// One step of a start.
#[derive(Debug, PartialEq, Eq)]
struct Stage<'a> {
    replicas: u64,
    allowed: BTreeSet<&'a MachineId>,
    /// Those among them that the scheduler might prefer.
    paused: BTreeSet<&'a MachineId>,
}

/// The stages that give the tasks their machines. Pure.
fn stages(placement: &[MachineId], is_tied_to_slots: bool) -> Vec<Stage<'_>> {
    let mut order: Vec<&MachineId> = placement.iter().collect();
    if !is_tied_to_slots {
        // Each machine gets one task at least, and the rest are spread among them.
        let mut seen = BTreeSet::new();
        order.retain(|machine| seen.insert(*machine));
    }
    let mut stages: Vec<Stage<'_>> = (1..=order.len())
        .filter_map(|count| {
            let (next, earlier) = order.get(..count)?.split_last()?;
            let others = earlier.iter().copied().filter(|machine| machine != next);
            let paused = if earlier.contains(next) { others.clone().collect() } else { BTreeSet::new() };
            Some(Stage { replicas: count as u64, allowed: others.chain([*next]).collect(), paused })
        })
        .collect();
    if order.len() < placement.len() {
        stages.push(Stage {
            replicas: placement.len() as u64,
            allowed: order.into_iter().collect(),
            paused: BTreeSet::new(),
        });
    }
    stages
}

impl Mover<'_> {
    /// Grows a replicated service from `current` replicas, and returns when each machine has its task.
    pub(super) async fn place_replicas(
        &self,
        side: Side,
        service: &ServiceMove,
        current: u64,
        wanted: &Shape,
    ) -> Result<(), Failure> {
        let name = service.name.as_str();
        let mut stages = stages(&service.placement, service.is_tied_to_slots);
        stages.retain(|stage| current <= stage.replicas && Some(stage.replicas) <= wanted.replicas);
        for stage in stages {
            // Paused nodes would get in the way of other services.
            let _turn = self.placing.lock().await;
            let nodes = self.nodes(side).await?;
            let is_excluded = |node: &&DockerNode| {
                self.machines
                    .by_node(side, &node.id)
                    .is_none_or(|machine| !stage.allowed.contains(&machine.id))
            };
            let mut shape = Shape { replicas: Some(stage.replicas), constraints: wanted.constraints.clone() };
            shape
                .constraints
                .extend(nodes.iter().filter(is_excluded).map(|node| format!("node.id!={}", node.id)));
            self.set_availabilities(side, &nodes, &stage.allowed, &stage.paused).await?;
            let is_placed = |tasks: &[Task]| slots(tasks).len() as u64 >= stage.replicas;
            let placed = self.place(side, name, &shape, is_placed).await;
            self.restore_availabilities().await?;
            placed?;
        }
        Ok(())
    }

    /// Starts a global service, also on the paused nodes on which it ran.
    pub(super) async fn place_globally(
        &self,
        side: Side,
        service: &ServiceMove,
        wanted: &Shape,
    ) -> Result<(), Failure> {
        let _turn = self.placing.lock().await;
        let machines: BTreeSet<&MachineId> = service.placement.iter().collect();
        self.set_availabilities(side, &self.nodes(side).await?, &machines, &BTreeSet::new()).await?;
        let is_placed = |tasks: &[Task]| {
            let assigned = tasks.iter().filter(|task| task.state() >= TaskState::Assigned);
            let live = assigned.filter(|task| task.desired() <= TaskState::Running);
            let nodes: BTreeSet<&str> = live.map(|task| task.node_id.as_str()).collect();
            let mut up = machines.iter().filter_map(|id| self.machines.get(id).ok());
            up.all(|machine| nodes.contains(machine.node_id(side)))
        };
        let has_activated = !self.journal.read().availabilities.is_empty();
        let placed =
            self.place(side, &service.name, wanted, |tasks| !has_activated || is_placed(tasks)).await;
        self.restore_availabilities().await?;
        placed
    }

    pub(super) async fn nodes(&self, side: Side) -> Result<Vec<DockerNode>, Failure> {
        retry(async || self.machines.manager(side).get(&["nodes"]).json().await).await
    }

    async fn place(
        &self,
        side: Side,
        name: &str,
        shape: &Shape,
        is_placed: impl Fn(&[Task]) -> bool,
    ) -> Result<(), Failure> {
        self.reshape(side, name, shape).await?;
        let mut why = String::new();
        let placed = poll(self.ready_timeout.min(PLACEMENT_TIMEOUT), async || {
            let tasks = self.tasks(side, name).await?;
            let pending = tasks.iter().find(|task| task.state() < TaskState::Assigned);
            why = pending.map(|task| task.reason().to_owned()).unwrap_or_default();
            Ok(is_placed(&tasks).then_some(()))
        });
        placed
            .await?
            .ok_or_else(|| Failure::local(format!("{side} does not place its tasks where they were: {why}")))
    }

    /// Pauses some of the `allowed` machines for a moment, and activates the others: a task may run on a paused node, but none would
    /// start there.
    async fn set_availabilities(
        &self,
        side: Side,
        nodes: &[DockerNode],
        allowed: &BTreeSet<&MachineId>,
        paused: &BTreeSet<&MachineId>,
    ) -> Result<(), Failure> {
        let manager = self.machines.manager(side);
        for node in nodes {
            let machine = self.machines.by_node(side, &node.id).map(|machine| &machine.id);
            let Some(id) = machine.filter(|id| allowed.contains(id)) else { continue };
            let wanted = if paused.contains(id) { "pause" } else { "active" };
            if [wanted, "drain"].contains(&node.spec.availability.as_str()) {
                continue;
            }
            let before = (side, id.clone(), node.spec.availability.clone());
            self.journal.update(|record| record.availabilities.push(before)).await?;
            retry(async || {
                formation::update_node(&manager, &node.id, |spec| spec.availability = wanted.into()).await
            })
            .await?;
        }
        Ok(())
    }

    /// Those of machines that are away stay on record.
    pub(super) async fn restore_availabilities(&self) -> Result<(), Failure> {
        for (index, (side, id, before)) in self.journal.read().availabilities.into_iter().enumerate().rev() {
            let Ok(machine) = self.machines.get(&id) else { continue };
            let manager = self.machines.manager(side);
            let restore = |spec: &mut DockerNodeSpec| spec.availability.clone_from(&before);
            retry(async || formation::update_node(&manager, machine.node_id(side), restore).await).await?;
            self.journal.update(|record| _ = record.availabilities.remove(index)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(placement: &str, is_tied_to_slots: bool) -> Vec<String> {
        let placement: Vec<MachineId> = placement.chars().map(|name| MachineId(name.into())).collect();
        let names = |ids: &BTreeSet<&MachineId>| ids.iter().map(|id| id.0.as_str()).collect::<String>();
        let stages = stages(&placement, is_tied_to_slots);
        stages
            .iter()
            .map(|stage| format!("{} {}-{}", stage.replicas, names(&stage.allowed), names(&stage.paused)))
            .collect()
    }

    #[test]
    fn stages_leave_the_scheduler_no_choice_where_slots_have_data() {
        assert_eq!(shown("bab", true), ["1 b-", "2 ab-", "3 ab-a"]);
        assert_eq!(shown("bbab", false), ["1 b-", "2 ab-", "4 ab-"]);
        assert!(shown("", true).is_empty());
    }
}
