//! Moves a group from one swarm to the other, step by step. The way back has the same steps, and can begin after any of them.

use std::{collections::BTreeSet, time::Duration};

use docker_api::takeover::{Connections, PortsRequest};
use futures::future::join_all;
use proto::model::{HandoverStep, Protocol, Side};
use serde_json::json;
use tokio::{sync::Mutex, time::Instant};

use super::{
    about, found,
    machines::Machines,
    plan, poll,
    readiness::Watch,
    record::{ContainerMove, Group, Journal, MachineId, Scale, ServiceMove, Step},
    retry,
    survey::{Container, Volume},
};
use crate::{cmd::stack::import::swarm::Swarm, exit::Failure, output};

/// How long tasks without volumes get to start before the others stop. They may need those to become ready.
const HEAD_START: Duration = Duration::from_secs(10);
/// How long the new tasks must run before the old ones are stopped.
const MONITOR_PERIOD: Duration = Duration::from_secs(3);
/// How long Docker's nodes take to learn of each other's new tasks.
const DOCKER_GOSSIP_DELAY: Duration = Duration::from_secs(2);

pub struct Mover<'a> {
    pub(super) machines: &'a Machines,
    pub(super) journal: &'a Journal,
    pub(super) ready_timeout: Duration,
    drain_timeout: Duration,
    pub(super) placing: Mutex<()>,
}

/// Those that have to be stopped before any of them starts again, because they share volumes.
#[derive(Default)]
struct Unit<'a> {
    services: Vec<&'a ServiceMove>,
    containers: Vec<&'a ContainerMove>,
    volumes: BTreeSet<&'a (MachineId, String)>,
}

fn units(group: &Group) -> Vec<Unit<'_>> {
    let services = group.services.iter().filter(|service| service.stops_first).map(|service| Unit {
        services: vec![service],
        volumes: service.volumes.iter().collect(),
        ..Unit::default()
    });
    let containers = group.containers.iter().map(|container| Unit {
        containers: vec![container],
        volumes: container.volumes.iter().collect(),
        ..Unit::default()
    });
    let mut units: Vec<Unit<'_>> = Vec::new();
    for mut unit in services.chain(containers) {
        let volumes = unit.volumes.clone();
        for other in units.extract_if(.., |other| !other.volumes.is_disjoint(&volumes)) {
            unit.services.extend(other.services);
            unit.containers.extend(other.containers);
            unit.volumes.extend(other.volumes);
        }
        units.push(unit);
    }
    units
}

/// Lets all come to their end, so that none is left in the middle of a step.
async fn together<T>(
    all: impl IntoIterator<Item = T>,
    work: impl AsyncFn(T) -> Result<(), Failure>,
) -> Result<(), Failure> {
    join_all(all.into_iter().map(|one| work(one))).await.into_iter().collect()
}

fn of_service(service: &ServiceMove) -> impl FnOnce(Failure) -> Failure + use<> {
    about(format!("service {}", service.name))
}

fn of_container(container: &ContainerMove) -> impl FnOnce(Failure) -> Failure + use<> {
    about(format!("container {}", container.name))
}

impl<'a> Mover<'a> {
    pub fn new(
        machines: &'a Machines,
        journal: &'a Journal,
        ready_timeout: Duration,
        drain_timeout: Duration,
    ) -> Self {
        Self { machines, journal, ready_timeout, drain_timeout, placing: Mutex::default() }
    }

    /// Completes the move of a recorded group, and says where it is then. One that fails in rn goes back.
    pub async fn resume(&self, name: &str) -> Result<Side, Failure> {
        self.restore_availabilities().await?;
        let Some(mut group) = self.journal.read().groups.into_iter().find(|group| group.name == name) else {
            return Ok(Side::Docker);
        };
        while !group.is_done() {
            match self.take_step(&group).await {
                Ok(next) => group.step = next,
                Err(failure) if group.to == Side::Rn && group.step <= Step::Drain => {
                    output::error_line(&format!("{name} goes back to Docker, because of {failure}"));
                    self.turn_back(&mut group).await?;
                }
                Err(failure) => {
                    let help = "remove the cause and run the same command again, which goes on here";
                    return Err(about(format!("{name}, on its way to {}", group.to))(failure).with_help(help));
                }
            }
            match (group.step, group.to) {
                (Step::Done, Side::Docker) => {
                    self.journal.update(|record| record.groups.retain(|g| g.name != name)).await?
                }
                _ => self.journal.save(&group).await?,
            }
        }
        output::line(&format!("{name}: runs in {}.", group.to));
        Ok(group.to)
    }

    /// Points a group back to Docker. Since it has arrived, its tasks may have been scaled or moved, and have made volumes.
    pub async fn turn_back(&self, group: &mut Group) -> Result<(), Failure> {
        let has_arrived = group.is_done();
        let of_machines = self.machines.each(async |machine| {
            let (volumes, containers) =
                (Volume::list(&machine.rn).await?, Container::list(&machine.rn, true).await?);
            Ok((machine.id.clone(), volumes, containers))
        });
        let of_machines = of_machines.await?;
        for service in &mut group.services {
            let Some(ours) = self.inspect(Side::Rn, &service.name).await? else { continue };
            let mounts =
                ours.spec.task_template.container_spec.iter().flat_map(|container| &container.mounts);
            let named: Vec<_> =
                mounts.filter(|mount| mount.kind != "bind" && !mount.source.is_empty()).collect();
            for (id, volumes, containers) in &of_machines {
                let tasks = containers.iter().filter(|container| container.service() == Some(&service.name));
                let mounted = tasks.flat_map(Container::volumes);
                let mounted =
                    mounted.filter(|m| named.iter().any(|n| n.target.trim_end_matches('/') == m.destination));
                let idle = volumes
                    .iter()
                    .map(|volume| &volume.name)
                    .filter(|name| named.iter().any(|n| n.source == **name));
                service.volumes.extend(
                    mounted.map(|mount| &mount.name).chain(idle).map(|name| (id.clone(), name.clone())),
                );
            }
            service.stops_first |= !service.volumes.is_empty();
            if has_arrived {
                let tasks = self.tasks(Side::Rn, &service.name).await?;
                service.running = tasks.iter().filter(|task| super::readiness::runs(task)).count();
                if let (Scale::Replicated(replicas), Some(mode)) =
                    (&mut service.scale, &ours.spec.mode.replicated)
                {
                    *replicas = mode.replicas.unwrap_or(1);
                    let slots = plan::placement(&tasks);
                    if service.is_tied_to_slots && slots.keys().copied().ne(1..=*replicas) {
                        let (name, highest) = (&service.name, slots.keys().max().unwrap_or(replicas));
                        let why = format!(
                            "the volumes of service {name} are named after slots, and Docker would give its tasks 1 to {replicas}"
                        );
                        return Err(Failure::local(why).with_help(format!(
                            "fill the gaps first: rnctl service update --follow-volumes --replicas {highest} {name}"
                        )));
                    }
                    let nodes =
                        slots.into_values().map(|task| self.machines.by_node(Side::Rn, &task.node_id));
                    match nodes.map(|machine| Some(machine?.id.clone())).collect() {
                        Some(placement) => service.placement = placement,
                        None if service.stops_first => {
                            let why = format!(
                                "service {} has data on a node that is down or has no Docker",
                                service.name
                            );
                            return Err(Failure::local(why)
                                .with_help("start that node, or move the task and its volumes"));
                        }
                        None => service.placement.clear(),
                    }
                }
            }
        }
        (group.to, group.step) = (Side::Docker, Step::Prepare);
        self.journal.save(group).await
    }

    /// Returns the next one.
    async fn take_step(&self, group: &Group) -> Result<Step, Failure> {
        let (from, to) = (group.to.other(), group.to);
        let say = |what: &str| output::line(&format!("{}: {what}", group.name));
        let all: Vec<&ServiceMove> = group.services.iter().collect();
        let (stopping, overlapping): (Vec<&ServiceMove>, Vec<_>) =
            all.iter().partition(|service| service.stops_first);
        let start =
            async |service: &ServiceMove| self.start_service(to, service).await.map_err(of_service(service));
        match group.step {
            Step::Prepare => {
                say("preparing images, volumes and ports");
                self.prepare(group).await?;
                Ok(Step::Start)
            }
            Step::Start => {
                say(&format!("starting in {to}"));
                together(overlapping.iter().copied(), start).await?;
                if !units(group).is_empty() {
                    let _ = Watch::begin(self, to, &overlapping, &[]).await?.until_ready(HEAD_START).await;
                }
                Ok(Step::Swap)
            }
            Step::Swap => {
                together(units(group), async |unit| self.swap(group, &unit).await).await?;
                Ok(Step::Ready)
            }
            Step::Ready => {
                say("waiting until all is ready");
                Watch::begin(self, to, &stopping, &group.containers)
                    .await?
                    .until_ready(self.ready_timeout)
                    .await?;
                for service in overlapping.iter().filter(|service| service.running > 0) {
                    // It may have used up its attempts while the others were away.
                    if self.tasks(to, &service.name).await?.iter().all(|task| task.state().is_terminal()) {
                        self.stop_service(to, service).await.map_err(of_service(service))?;
                    }
                    start(service).await?;
                }
                Watch::begin(self, to, &all, &group.containers)
                    .await?
                    .until_ready(self.ready_timeout)
                    .await?;
                if to == Side::Docker && overlapping.iter().any(|service| !service.ports.is_empty()) {
                    together(&overlapping, async |service| self.await_listeners(&service.name).await).await?;
                    tokio::time::sleep(DOCKER_GOSSIP_DELAY).await;
                }
                Ok(Step::Switch)
            }
            Step::Switch => {
                say(&format!("new connections go to {to}"));
                self.hand_over(HandoverStep::Switch(to), &all).await?;
                Ok(Step::Drain)
            }
            Step::Drain => {
                say("waiting for open connections");
                let watch = Watch::begin(self, to, &all, &group.containers).await?;
                self.drain(&overlapping, Some(&watch).filter(|_| to == Side::Rn)).await?;
                Ok(Step::Stop)
            }
            Step::Stop => {
                say(&format!("stopping in {from}"));
                together(overlapping, async |service| {
                    self.stop_service(from, service).await.map_err(of_service(service))
                })
                .await?;
                Ok(Step::Release)
            }
            Step::Release | Step::Done => {
                if to == Side::Docker {
                    self.remove_from_rn(group).await?;
                }
                self.hand_over(HandoverStep::End, &all).await?;
                Ok(Step::Done)
            }
        }
    }

    /// All that takes long or may be refused, while nothing has stopped.
    async fn prepare(&self, group: &Group) -> Result<(), Failure> {
        let (from, to) = (group.to.other(), group.to);
        self.hand_over(HandoverStep::Share(from), &Vec::from_iter(&group.services)).await?;
        for (id, name) in units(group).into_iter().flat_map(|unit| unit.volumes) {
            let machine = self.machines.get(id)?;
            let create = async {
                let volume: Option<Volume> =
                    found(machine.client(from).get(&["volumes", name]).json().await)?;
                match volume {
                    Some(volume) => {
                        machine.client(to).post(&["volumes", "create"]).body(&volume).done().await
                    }
                    None => Ok(()),
                }
            };
            create.await.map_err(about(format!("volume {name} on {}", machine.name)))?;
        }
        if to == Side::Rn {
            let docker = Swarm::read(&self.machines.manager(from)).await?;
            for service in &group.services {
                self.create_service(&docker, &service.name).await.map_err(of_service(service))?;
            }
            for container in &group.containers {
                self.create_container(container).await.map_err(of_container(container))?;
            }
        }
        Ok(())
    }

    async fn swap(&self, group: &Group, unit: &Unit<'_>) -> Result<(), Failure> {
        let (from, to) = (group.to.other(), group.to);
        let names = unit
            .services
            .iter()
            .map(|s| s.name.as_str())
            .chain(unit.containers.iter().map(|c| c.name.as_str()));
        output::line(&format!(
            "{}: stopping {} in {from}, to start in {to}",
            group.name,
            Vec::from_iter(names).join(", ")
        ));
        futures::future::try_join(
            together(&unit.services, async |s| self.stop_service(from, s).await.map_err(of_service(s))),
            together(&unit.containers, async |c| self.stop_container(from, c).await.map_err(of_container(c))),
        )
        .await?;
        let moves = together(&unit.volumes, async |(id, name)| {
            let machine = self.machines.get(id)?;
            let volume: Option<Volume> =
                found(machine.client(Side::Docker).get(&["volumes", name]).json().await)?;
            if volume.is_some_and(|volume| !volume.has_own_files()) {
                return Ok(());
            }
            let request = machine.rn.post(&["rn", "takeover", "volumes", name]).body(&json!({ "To": to }));
            request.done().await.map_err(about(&machine.name))
        });
        moves.await?;
        self.hand_over(HandoverStep::Switch(to), &unit.services).await?;
        together(&unit.services, async |s| self.start_service(to, s).await.map_err(of_service(s))).await?;
        together(&unit.containers, async |c| self.start_container(to, c).await.map_err(of_container(c))).await
    }

    async fn hand_over(&self, step: HandoverStep, services: &[&ServiceMove]) -> Result<(), Failure> {
        let request =
            PortsRequest { step, ports: services.iter().flat_map(|service| service.ports.clone()).collect() };
        if request.ports.is_empty() {
            return Ok(());
        }
        let changes = self.machines.each(async |machine| {
            retry(async || machine.rn.post(&["rn", "takeover", "ports"]).body(&request).done().await).await
        });
        changes.await.map(drop)
    }

    /// Waits for the connections that are open now, which the old tasks may have. Fails if a new task does meanwhile.
    async fn drain(&self, services: &[&ServiceMove], watch: Option<&Watch<'_>>) -> Result<(), Failure> {
        let ports = services
            .iter()
            .flat_map(|service| &service.ports)
            .filter(|(protocol, _)| *protocol == Protocol::Tcp);
        let ports = ports.map(|(_, port)| port.to_string()).collect::<Vec<_>>().join(",");
        let open = async || -> Result<Connections, Failure> {
            if ports.is_empty() {
                return Ok(Connections::new());
            }
            let lists = self.machines.each(async |machine| {
                machine
                    .rn
                    .get(&["rn", "takeover", "connections"])
                    .query("ports", &ports)
                    .json::<Connections>()
                    .await
            });
            Ok(lists.await?.into_iter().flatten().collect())
        };
        let (begun, mut old) = (Instant::now(), open().await?);
        let monitor_period = watch.map_or(Duration::ZERO, |_| MONITOR_PERIOD);
        let drained = poll(self.drain_timeout.max(monitor_period), async || {
            if let Some(watch) = watch {
                watch.check_stable().await?;
            }
            if !old.is_empty() {
                old = &old & &open().await?;
            }
            Ok((old.is_empty() && begun.elapsed() >= monitor_period).then_some(()))
        });
        if drained.await?.is_none() && !old.is_empty() {
            output::line(&format!("{} connections are still open, and end with their tasks.", old.len()));
        }
        Ok(())
    }

    async fn remove_from_rn(&self, group: &Group) -> Result<(), Failure> {
        for service in &group.services {
            if let Some(ours) = self.inspect(Side::Rn, &service.name).await? {
                retry(async || found(self.machines.rn.delete(&["services", &ours.id]).done().await)).await?;
            }
        }
        together(&group.containers, async |c| self.remove_container(c).await.map_err(of_container(c))).await
    }
}
