//! Starts and stops the tasks of a service in either swarm. A service without tasks is parked: it keeps its definition, and has
//! no replicas or a constraint that no node meets.

use std::{collections::BTreeSet, time::Duration};

use docker_api::{
    service::{
        Service,
        spec::{Replicated, ServiceSpec},
    },
    task::Task,
};
use proto::model::{Side, TaskState};
use serde_json::{Value, json};

use super::{
    formation, found,
    group::Mover,
    machines::Machine,
    poll,
    record::{MachineId, Scale, ServiceMove},
    retry,
    survey::Container,
};
use crate::{
    cmd::stack::import::{
        convert::{self, Ids},
        make,
        swarm::Swarm,
    },
    exit::Failure,
    output::{filter::Filters, short_id},
    view::service::image_of,
};

const PARKED: &str = "node.id==parked-by-takeover";
/// How the names of the containers begin that keep the anonymous volumes of Docker's tasks.
pub const KEEPER_PREFIX: &str = "rn-takeover-keeps-";
/// How long one of Docker's tasks may take to listen. Some never do.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(30);

/// How many tasks a service has, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Shape {
    replicas: Option<u64>,
    constraints: Vec<String>,
}

impl Shape {
    fn of(spec: &ServiceSpec) -> Self {
        let constraints =
            spec.task_template.placement.as_ref().map(|placement| placement.constraints.clone());
        let replicas = spec.mode.replicated.as_ref().map(|mode| mode.replicas.unwrap_or(1));
        Self { replicas, constraints: constraints.unwrap_or_default() }
    }

    fn parked(mut self) -> Self {
        match self.replicas {
            Some(_) => self.replicas = Some(0),
            None if self.constraints.iter().any(|constraint| constraint == PARKED) => {}
            None => self.constraints.push(PARKED.into()),
        }
        self
    }
}

/// One step of a start. Neither scheduler can be told a slot's node, but both fill the lowest slot first, prefer the node with the
/// fewest tasks of the service, and leave a task alone if its node still meets the constraints.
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
    /// The ids of Docker's objects, and which of rn's nodes are the same.
    pub(super) fn ids(&self, docker: &Swarm) -> Ids {
        // A constraint on a node that is down names no node here either.
        let twin = |id: &String| {
            self.machines.by_node(Side::Docker, id).map_or(Some(id.clone()), |m| m.rn_id.clone())
        };
        Ids::with_nodes(docker, |node| twin(&node.id))
    }

    pub(super) async fn inspect(&self, side: Side, name: &str) -> Result<Option<Service>, Failure> {
        let manager = self.machines.manager(side);
        let service: Option<Service> =
            retry(async || found(manager.get(&["services", name]).json().await)).await?;
        // A name may also be the beginning of another's id.
        Ok(service.filter(|service| service.spec.name == name))
    }

    pub(super) async fn tasks(&self, side: Side, name: &str) -> Result<Vec<Task>, Failure> {
        let Some(service) = self.inspect(side, name).await? else { return Ok(Vec::new()) };
        let (manager, filters) =
            (self.machines.manager(side), Filters::default().with("service", &service.id));
        retry(async || manager.get(&["tasks"]).filters(&filters).json().await).await
    }

    /// Copies its images on each machine, and creates it in rn, parked.
    pub(super) async fn create_service(&self, docker: &Swarm, name: &str) -> Result<(), Failure> {
        let gone = || Failure::local("it has been removed in Docker");
        let theirs = docker.services.iter().find(|service| service.spec.name == name).ok_or_else(gone)?;
        let image = image_of(&theirs.spec.task_template);
        let copies = self.machines.each(async |machine| {
            let daemon = machine.client(Side::Docker);
            let mut tasks = Container::list(&daemon, false).await?;
            tasks.retain(|container| container.service() == Some(name));
            for task in &tasks {
                keep_anonymous_volumes(machine, task, &theirs.spec).await?;
            }
            found(machine.rn.post(&["rn", "takeover", "images"]).query("name", image).done().await)
        });
        copies.await?;
        if self.inspect(Side::Rn, name).await?.is_some() {
            return Ok(());
        }
        let mut spec = convert::service(theirs, &self.ids(docker)).map_err(Failure::local)?;
        let Shape { replicas, constraints } = Shape::of(&spec).parked();
        match &mut spec.mode.replicated_job {
            Some(job) => job.total_completions = Some(0),
            None if replicas.is_some() => spec.mode.replicated = Some(Replicated { replicas }),
            None => spec.task_template.placement.get_or_insert_default().constraints = constraints,
        }
        let auth = super::survey::secrets(&self.machines.rn).await?.registry_auth.remove(&theirs.id);
        make::service(&self.machines.rn, spec, auth.as_deref()).await
    }

    /// Works on the JSON itself, since dockerd may have fields that this program does not know.
    async fn reshape(&self, side: Side, name: &str, shape: &Shape) -> Result<(), Failure> {
        let manager = self.machines.manager(side);
        retry(async || {
            let mut service: Value = manager.get(&["services", name]).json().await?;
            let spec = &mut service["Spec"];
            if let Some(replicas) = shape.replicas {
                spec["Mode"]["Replicated"]["Replicas"] = replicas.into();
            }
            let has_some = spec["TaskTemplate"]["Placement"].get("Constraints").is_some();
            if has_some || !shape.constraints.is_empty() {
                spec["TaskTemplate"]["Placement"]["Constraints"] = json!(shape.constraints);
            }
            let update =
                manager.post(&["services", name, "update"]).query("version", &service["Version"]["Index"]);
            update.body(&service["Spec"]).done().await
        })
        .await
    }

    /// Returns when no container of the service runs any more on that side.
    pub(super) async fn stop_service(&self, side: Side, service: &ServiceMove) -> Result<(), Failure> {
        let name = service.name.as_str();
        let Some(current) = self.inspect(side, name).await? else { return Ok(()) };
        if service.scale == Scale::Finished && side == Side::Docker {
            return Ok(());
        }
        let shape = Shape::of(&current.spec);
        if shape != shape.clone().parked() && current.spec.mode.replicated_job.is_none() {
            self.reshape(side, name, &shape.parked()).await?;
        }
        let container =
            current.spec.task_template.container_spec.and_then(|container| container.stop_grace_period);
        let grace = Duration::from_nanos(container.unwrap_or_default().unsigned_abs());
        let stopped = poll(self.ready_timeout.max(2 * grace) + LISTEN_TIMEOUT, async || {
            let is_live = |task: &Task| {
                !task.state().is_terminal() && self.machines.by_node(side, &task.node_id).is_some()
            };
            if self.tasks(side, name).await?.iter().any(is_live) {
                return Ok(None);
            }
            let running = self
                .machines
                .each(async |machine| Container::list(&machine.client(side), false).await)
                .await?;
            Ok((!running.iter().flatten().any(|container| container.service() == Some(name))).then_some(()))
        });
        stopped.await?.ok_or_else(|| Failure::local(format!("its tasks in {side} do not stop")))
    }

    /// Returns when its tasks have their nodes.
    pub(super) async fn start_service(&self, side: Side, service: &ServiceMove) -> Result<(), Failure> {
        let name = service.name.as_str();
        let replicas = match service.scale {
            Scale::Finished => return Ok(()),
            Scale::Replicated(replicas) => Some(replicas),
            Scale::Global => None,
        };
        let mut wanted = Shape { replicas, constraints: service.constraints.clone() };
        if side == Side::Rn {
            let docker = Swarm {
                nodes: self.machines.manager(Side::Docker).get(&["nodes"]).json().await?,
                ..Swarm::default()
            };
            let ids = self.ids(&docker);
            let converted = wanted.constraints.iter().map(|constraint| ids.constraint(constraint));
            wanted.constraints = converted.collect::<Result<_, _>>().map_err(Failure::local)?;
        }
        let current = self
            .inspect(side, name)
            .await?
            .ok_or_else(|| Failure::local(format!("it has been removed in {side}")))?;
        let current = Shape::of(&current.spec);
        if current == wanted {
            return Ok(());
        }
        for stage in stages(&service.placement, service.is_tied_to_slots) {
            if current.replicas <= Some(stage.replicas) && Some(stage.replicas) <= replicas {
                self.run_stage(side, name, &wanted.constraints, &stage).await?;
            }
        }
        // The second time, it also becomes what a rollback leads to.
        self.reshape(side, name, &wanted).await?;
        self.reshape(side, name, &wanted).await
    }

    async fn run_stage(
        &self,
        side: Side,
        name: &str,
        constraints: &[String],
        stage: &Stage<'_>,
    ) -> Result<(), Failure> {
        // Paused nodes would get in the way of other services.
        let _turn = self.placing.lock().await;
        let manager = self.machines.manager(side);
        let nodes: Vec<docker_api::node::DockerNode> =
            retry(async || manager.get(&["nodes"]).json().await).await?;
        let machine_of = |id: &str| self.machines.by_node(side, id).map(|machine| &machine.id);
        let excluded =
            nodes.iter().filter(|node| machine_of(&node.id).is_none_or(|id| !stage.allowed.contains(id)));
        let constraints =
            constraints.iter().cloned().chain(excluded.map(|node| format!("node.id!={}", node.id)));

        // A task may run on a paused node, but none would start there.
        let mut changed = Vec::new();
        for node in &nodes {
            let Some(id) = machine_of(&node.id).filter(|id| stage.allowed.contains(id)) else { continue };
            let wanted = if stage.paused.contains(id) { "pause" } else { "active" };
            if ![wanted, "drain"].contains(&node.spec.availability.as_str()) {
                changed.push((node, id, wanted));
            }
        }
        for (node, id, wanted) in changed {
            let before = (side, id.clone(), node.spec.availability.clone());
            self.journal.update(|record| record.availabilities.push(before)).await?;
            retry(async || {
                formation::update_node(&manager, &node.id, |spec| spec.availability = wanted.into()).await
            })
            .await?;
        }

        self.reshape(
            side,
            name,
            &Shape { replicas: Some(stage.replicas), constraints: constraints.collect() },
        )
        .await?;
        let mut why = String::new();
        let placed = poll(self.ready_timeout.min(LISTEN_TIMEOUT), async || {
            let tasks = self.tasks(side, name).await?;
            why = tasks
                .iter()
                .find(|task| task.node_id.is_empty())
                .map(|task| task.reason().to_owned())
                .unwrap_or_default();
            Ok((super::plan::placement(&tasks).len() as u64 >= stage.replicas).then_some(()))
        });
        let placed = placed.await;
        self.restore_availabilities().await?;
        placed?
            .ok_or_else(|| Failure::local(format!("{side} does not place its tasks where they were: {why}")))
    }

    pub(super) async fn restore_availabilities(&self) -> Result<(), Failure> {
        while let Some((side, id, before)) = self.journal.read().availabilities.pop() {
            let (manager, node) = (self.machines.manager(side), self.machines.get(&id)?.node_id(side));
            retry(async || {
                formation::update_node(&manager, node, |spec| spec.availability.clone_from(&before)).await
            })
            .await?;
            self.journal.update(|record| _ = record.availabilities.pop()).await?;
        }
        Ok(())
    }

    /// Waits until Docker's tasks listen on their published ports. rn's are running only then.
    pub(super) async fn await_listeners(&self, name: &str) -> Result<(), Failure> {
        let ports =
            self.inspect(Side::Docker, name).await?.map(|service| service.endpoint.ports).unwrap_or_default();
        let wanted: BTreeSet<u32> =
            ports.iter().filter(|port| port.protocol == "tcp").map(|port| port.target_port).collect();
        for task in
            self.tasks(Side::Docker, name).await?.iter().filter(|task| task.state() == TaskState::Running)
        {
            let machine = self.machines.by_node(Side::Docker, &task.node_id).filter(|_| !wanted.is_empty());
            let Some((machine, status)) = machine.zip(task.status.container_status.as_ref()) else {
                continue;
            };
            let listens = poll(LISTEN_TIMEOUT, async || {
                let ports =
                    machine.rn.get(&["rn", "takeover", "listeners", &status.container_id]).json().await;
                Ok(ports.map_or(true, |ports: BTreeSet<u32>| !wanted.is_disjoint(&ports)).then_some(()))
            });
            listens.await?;
        }
        Ok(())
    }
}

/// Docker deletes a task's anonymous volumes with the task, unless another container has them. This one never runs.
async fn keep_anonymous_volumes(
    machine: &Machine,
    task: &Container,
    spec: &ServiceSpec,
) -> Result<(), Failure> {
    let named = spec.task_template.container_spec.iter().flat_map(|container| &container.mounts);
    let named: Vec<&str> =
        named.filter(|mount| !mount.source.is_empty()).map(|m| m.target.trim_end_matches('/')).collect();
    let anonymous = task.volumes().filter(|mount| !named.contains(&mount.destination.as_str()));
    let binds: Vec<String> =
        anonymous.map(|mount| format!("{}:{}:nocopy", mount.name, mount.destination)).collect();
    let (docker, name) =
        (machine.client(Side::Docker), format!("{KEEPER_PREFIX}{}-{}", spec.name, short_id(&task.id)));
    if binds.is_empty() || found(docker.get(&["containers", &name, "json"]).done().await)?.is_some() {
        return Ok(());
    }
    let keeper = json!({"Image": task.image_id, "Cmd": ["none"], "HostConfig": {"Binds": binds, "NetworkMode": "none"}});
    docker.post(&["containers", "create"]).query("name", name).body(&keeper).done().await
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
