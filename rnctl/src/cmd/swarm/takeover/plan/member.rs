//! How one service or container moves, or why it cannot. Pure.

use std::collections::{BTreeMap, BTreeSet};

use compose_file::translate::NAMESPACE;
use docker_api::{
    service::{Service, mount::Mount, spec::ServiceSpec},
    task::Task,
};
use proto::model::{HOST_NETWORK, Port, ServiceMode, TaskState};

use super::super::{
    container,
    objects::Object,
    record::{ContainerMove, MachineId, Record, Scale, ServiceMove},
    survey::{Container, Details, Inventory, Survey},
};
use crate::cmd::stack::import::convert::{self, Ids};

const PROJECT_LABEL: &str = "com.docker.compose.project";
/// Each engine has these, and they join nobody by name.
const PREDEFINED_NETWORKS: [&str; 4] = [HOST_NETWORK, "bridge", "none", "ingress"];

/// What two members may share, so that they have to move together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tie {
    Network(Option<MachineId>, String),
    Volume(MachineId, String),
}

pub enum Move {
    Service(ServiceMove),
    Container(ContainerMove),
}

pub struct Member {
    pub name: String,
    pub is_service: bool,
    /// Or its project of Compose.
    pub stack: Option<String>,
    pub title: String,
    pub summary: String,
    pub notes: Vec<String>,
    pub ties: BTreeSet<Tie>,
    /// The names of [`Object`]s.
    pub needs: BTreeSet<String>,
    pub volumes: BTreeSet<(MachineId, String)>,
    pub moves: Result<Move, String>,
}

/// All that Docker runs and that has not moved. `objects` are those that rn does not have yet.
pub fn all(survey: &Survey, record: &Record, recreate: &[String], objects: &[Object]) -> Vec<Member> {
    let ids = Ids::with_nodes(&survey.docker, |node| Some(node.id.clone()));
    let has_moved =
        |name: &str| record.groups.iter().flat_map(|group| &group.services).any(|s| s.name == name);
    let services = survey.docker.services.iter().filter(|service| !has_moved(&service.spec.name));
    let mut members: Vec<Member> = services.map(|theirs| service(survey, &ids, theirs)).collect();
    for (id, machine) in &survey.machines {
        let by_hand = machine.containers.iter().filter_map(|c| Some((c, machine.details.get(&c.id)?)));
        members.extend(by_hand.map(|(listed, details)| container(id, machine, listed, details, recreate)));
    }
    for member in &mut members {
        let has_twin = |(id, name): &&(MachineId, String)| {
            survey.machines.get(id).is_some_and(|m| m.rn_volumes.contains(name))
        };
        if let Some((id, name)) = member.volumes.iter().find(has_twin) {
            let machine = survey.name_of(id);
            member.moves =
                Err(format!("rn has a volume {name} with files on {machine} already; remove one of the two"));
        }
        if let Some(object) = objects.iter().find(|o| o.request.is_err() && member.needs.contains(&o.name)) {
            member.moves = Err(format!("it needs {}", object.name));
        }
        member.ties.extend(member.volumes.iter().map(|(id, name)| Tie::Volume(id.clone(), name.clone())));
    }
    members
}

/// The node of each slot, in their order. A slot whose task has ended keeps the node on which its data is.
pub fn placement<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> BTreeMap<u64, &'a Task> {
    let mut placed: Vec<&Task> = tasks
        .into_iter()
        .filter(|task| !task.node_id.is_empty() && task.desired() != TaskState::Remove)
        .collect();
    placed.sort_by_key(|task| {
        (task.state() == TaskState::Running, task.state() >= TaskState::Running, task.age())
    });
    placed.into_iter().map(|task| (task.slot, task)).collect()
}

fn service(survey: &Survey, ids: &Ids, theirs: &Service) -> Member {
    let (spec, name) = (&theirs.spec, &theirs.spec.name);
    let attachments = spec.networks.iter().chain(&spec.task_template.networks);
    let networks: Vec<&str> = attachments.map(|network| ids.network(&network.target)).collect();
    let files = spec.task_template.container_spec.iter().flat_map(|container| {
        let secrets = container.secrets.iter().map(|secret| format!("secret {}", secret.name));
        secrets.chain(container.configs.iter().map(|config| format!("config {}", config.name)))
    });

    let named: Vec<&Mount> = mounts(spec).filter(|m| m.kind != "bind" && !m.source.is_empty()).collect();
    let fixed: BTreeSet<String> =
        named.iter().map(|m| m.source.clone()).filter(|name| !name.contains("{{")).collect();
    let (mut volumes, mut anonymous) = (BTreeSet::new(), BTreeSet::new());
    for (id, machine) in &survey.machines {
        let there = machine.volumes.iter().filter(|volume| fixed.contains(&volume.name));
        volumes.extend(there.map(|volume| (id.clone(), volume.name.clone())));
        for mount in
            machine.containers.iter().filter(|c| c.service() == Some(name)).flat_map(Container::volumes)
        {
            match named.iter().any(|wanted| wanted.target.trim_end_matches('/') == mount.destination) {
                true => _ = volumes.insert((id.clone(), mount.name.clone())),
                false => _ = anonymous.insert(&mount.destination),
            }
        }
    }

    let is_exclusive = |name: &&str| {
        let is_lan = |driver: &str| matches!(driver, "macvlan" | "ipvlan");
        *name == HOST_NETWORK || survey.docker.networks.iter().any(|n| n.name == **name && is_lan(&n.driver))
    };
    let writes_to_host =
        mounts(spec).any(|m| m.kind == "bind" && !m.read_only && !m.source.ends_with(".sock"));
    let reserves_devices = spec
        .task_template
        .resources
        .iter()
        .flat_map(|r| &r.reservations)
        .any(|r| !r.generic_resources.is_empty());
    let stops_first =
        !named.is_empty() || writes_to_host || reserves_devices || networks.iter().any(is_exclusive);

    let converted = convert::service(theirs, ids);
    let summary = convert::summary(converted.as_ref().unwrap_or(spec));
    let moves = converted.and_then(|_| {
        if survey.rn.iter().flat_map(|rn| &rn.services).any(|ours| ours.spec.name == *name) {
            return Err("rn has a service of that name already; remove one of the two".into());
        }
        let tasks: Vec<&Task> = survey.tasks.iter().filter(|task| task.service_id == theirs.id).collect();
        let scale = scale(spec, &tasks)?;
        let is_tied_to_slots = named.iter().any(|mount| mount.source.contains(".Task.Slot"));
        if let Some(mount) =
            named.iter().find(|m| [".Node.ID", ".Service.ID"].iter().any(|id| m.source.contains(id)))
        {
            return Err(format!("the name of its volume {} has an id, which is another in rn", mount.source));
        }
        let constraints =
            spec.task_template.placement.as_ref().map(|p| p.constraints.clone()).unwrap_or_default();
        engine_labels_are_there(survey, &constraints)?;
        let published = theirs.endpoint.ports.iter().chain(spec.endpoint_spec.iter().flat_map(|e| &e.ports));
        let ports = published.filter_map(|port| {
            let number = Port::try_from(port.published_port).ok().filter(|number| *number != 0)?;
            Some((port.protocol.parse().unwrap_or_default(), number))
        });
        Ok(ServiceMove {
            name: name.clone(),
            stack: spec.labels.get(NAMESPACE).cloned(),
            placement: machines_of(survey, scale, &tasks, (stops_first, is_tied_to_slots))?,
            running: tasks
                .iter()
                .filter(|task| task.state() == TaskState::Running && is_wanted(task))
                .count(),
            scale,
            constraints,
            is_tied_to_slots,
            stops_first,
            ports: Vec::from_iter(BTreeSet::from_iter(ports)),
            volumes: volumes.clone(),
        })
    });

    let mut notes = volume_notes(survey.machines.iter(), &volumes);
    notes.extend(
        anonymous
            .iter()
            .map(|path| format!("{path} has no named volume: it begins empty, as after each update")),
    );
    let how = match &moves {
        Ok(ServiceMove { scale: Scale::Finished, .. }) => "has finished, so it comes without tasks",
        _ if stops_first => "stops, then starts",
        _ => "no interruption",
    };
    let shared = networks.iter().filter(|name| !PREDEFINED_NETWORKS.contains(name));
    Member {
        name: name.clone(),
        is_service: true,
        stack: spec.labels.get(NAMESPACE).cloned(),
        title: format!("service {name}"),
        summary: format!("{summary}; {how}"),
        notes,
        ties: shared.map(|name| Tie::Network(None, (*name).to_owned())).collect(),
        needs: networks.iter().map(|name| format!("network {name}")).chain(files).collect(),
        volumes,
        moves: moves.map(Move::Service),
    }
}

fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task_template.container_spec.iter().flat_map(|container| &container.mounts)
}

fn is_wanted(task: &Task) -> bool {
    task.desired() <= TaskState::Complete && !task.state().is_terminal()
}

fn scale(spec: &ServiceSpec, tasks: &[&Task]) -> Result<Scale, String> {
    let is_live = tasks.iter().any(|task| is_wanted(task));
    let restarts =
        spec.task_template.restart_policy.as_ref().is_none_or(|p| matches!(&*p.condition, "" | "any"));
    match convert::mode(spec) {
        mode if mode.is_job() && is_live => Err("the job is still running; wait for its end".into()),
        mode if mode.is_job() => Ok(Scale::Finished),
        _ if !(is_live || restarts || tasks.is_empty()) => Ok(Scale::Finished),
        ServiceMode::Replicated(replicas) => Ok(Scale::Replicated(replicas)),
        _ => Ok(Scale::Global),
    }
}

/// Where the tasks have to start, because their data, their images or their clients are there.
fn machines_of(
    survey: &Survey,
    scale: Scale,
    tasks: &[&Task],
    (stops_first, is_tied_to_slots): (bool, bool),
) -> Result<Vec<MachineId>, String> {
    let Scale::Replicated(replicas) = scale else { return Ok(Vec::new()) };
    let slots = placement(tasks.iter().copied());
    if is_tied_to_slots && slots.keys().copied().ne(1..=replicas) {
        return Err(format!(
            "its volumes are named after slots, and those of its tasks are not 1 to {replicas}, as they will be in rn"
        ));
    }
    let machines: Vec<MachineId> = slots.values().map(|task| MachineId(task.node_id.clone())).collect();
    match machines.iter().find(|id| !survey.machines.contains_key(id)) {
        Some(down) if stops_first => Err(format!("its data is on node {}, which is down", down.0)),
        Some(_) => Ok(Vec::new()),
        None => Ok(machines),
    }
}

fn engine_labels_are_there(survey: &Survey, constraints: &[String]) -> Result<(), String> {
    for machine in survey.machines.values() {
        for label in machine.facts.docker.labels.iter().filter(|label| !machine.rn.labels.contains(label)) {
            let key = format!("engine.labels.{}", label.split('=').next().unwrap_or_default());
            if constraints.iter().any(|constraint| constraint.contains(&key)) {
                return Err(format!(
                    "it is placed by {key}; add {label} to rnd's setting labels on {}",
                    machine.name
                ));
            }
        }
    }
    Ok(())
}

fn volume_notes<'a>(
    machines: impl Iterator<Item = (&'a MachineId, &'a Inventory)>,
    volumes: &BTreeSet<(MachineId, String)>,
) -> Vec<String> {
    let mut places: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (id, machine) in machines {
        let own = machine
            .volumes
            .iter()
            .filter(|v| v.has_own_files() && volumes.contains(&(id.clone(), v.name.clone())));
        own.for_each(|volume| places.entry(&volume.name).or_default().push(&machine.name));
    }
    places.iter().map(|(name, machines)| format!("volume {name} on {}", machines.join(", "))).collect()
}

fn container(
    id: &MachineId,
    machine: &Inventory,
    listed: &Container,
    details: &Details,
    recreate: &[String],
) -> Member {
    let name = listed.name().to_owned();
    let attached = container::networks(&details.inspected).map(|(name, _)| name);
    let networks: Vec<&str> = attached.filter(|name| !PREDEFINED_NETWORKS.contains(name)).collect();
    let is_local = |name: &str| machine.networks.iter().any(|n| n.name == name && n.scope == "local");
    let volumes: BTreeSet<_> = listed.volumes().map(|mount| (id.clone(), mount.name.clone())).collect();

    let written = container::own_file(listed, &details.changes).filter(|_| !recreate.contains(&name));
    let obstacle = container::obstacle(listed, details, machine).or_else(|| {
        Some(format!(
            "it has written {} outside its volumes; to move it without such files: --recreate {name}",
            written?
        ))
    });
    let restart_policy = details.inspected["HostConfig"]["RestartPolicy"].clone();
    let moves = Move::Container(ContainerMove {
        machine: id.clone(),
        name: name.clone(),
        restart_policy,
        volumes: volumes.clone(),
    });
    Member {
        is_service: false,
        stack: listed.labels.get(PROJECT_LABEL).cloned(),
        title: format!("container {name} on {}", machine.name),
        summary: format!(
            "{}; stops, then starts",
            details.inspected["Config"]["Image"].as_str().unwrap_or_default()
        ),
        notes: volume_notes([(id, machine)].into_iter(), &volumes),
        ties: networks
            .iter()
            .map(|name| Tie::Network(is_local(name).then(|| id.clone()), (*name).to_owned()))
            .collect(),
        needs: networks.iter().filter(|name| !is_local(name)).map(|name| format!("network {name}")).collect(),
        volumes,
        moves: obstacle.map_or(Ok(moves), Err),
        name,
    }
}
