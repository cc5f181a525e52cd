//! How one container that was started by hand moves, or why it cannot.

use std::collections::BTreeSet;

use docker_api::{network::NetworkInspect, takeover::Sides, time};
use proto::model::Side;

use super::{
    super::{
        container::{networks, own_file},
        record::{ContainerMove, MachineId},
        survey::{Container, Details, Engine, Inventory},
    },
    member::{Kind, Member, Move, PREDEFINED_NETWORKS, Situation, Tie, is_daemon_socket},
    nodes, volumes,
};

const PROJECT_LABEL: &str = "com.docker.compose.project";
const SERVICE_LABEL: &str = "com.docker.compose.service";
/// `db:service_healthy:false,cache:service_started:false`.
const DEPENDENCIES_LABEL: &str = "com.docker.compose.depends_on";

pub fn member(
    situation: &Situation<'_>,
    id: &MachineId,
    machine: &Inventory,
    listed: &Container,
    details: &Details,
) -> Member {
    let Situation { record, from, to, .. } = *situation;
    let (name, engine) = (listed.name().to_owned(), &machine.engines[from]);
    let networks = own_networks(details);
    let is_local = |name: &str| engine.networks.iter().any(|n| n.name == name && n.scope == "local");
    let volumes: BTreeSet<_> = listed.volumes().map(|mount| (id.clone(), mount.name.clone())).collect();
    let recorded = record.container(id, &name);
    let twin = machine.engines[to].container(&name);
    let written = own_file(listed, &details.changes);

    let mut notes = volumes::notes(situation, &volumes);
    let mut is_outdated = Sides::default();
    let is_replaced = |side: Side, container: &Container| {
        recorded.and_then(|moved| moved.ids[side].as_ref()).is_some_and(|id| *id != container.id)
    };
    is_outdated[to] =
        twin.is_some_and(|twin| to == Side::Rn || is_replaced(from, listed) || is_replaced(to, twin));
    if is_outdated[to] {
        notes.push(format!("{to}'s container of that name may differ, and gets another name"));
    }
    let mut ids = Sides::default();
    ids[from] = Some(listed.id.clone());
    let why_not =
        if twin.is_some() && recorded.is_none() {
            Some(format!("{to} has a container of that name already"))
        } else if let Some(path) = written.filter(|_| to == Side::Rn && !situation.recreate.contains(&name)) {
            Some(format!(
                "it has written {path} outside its volumes; to move it without such files: --recreate {name}"
            ))
        } else {
            notes.extend(written.map(|path| {
                format!("what it has written outside its volumes, such as {path}, stays in {from}")
            }));
            nodes::missing_path(machine, listed).or_else(|| volumes::obstacle(situation, &volumes))
        };
    let moves = ContainerMove {
        machine: id.clone(),
        name: name.clone(),
        project: listed.labels.get(PROJECT_LABEL).cloned(),
        restart_policy: details.inspected["HostConfig"]["RestartPolicy"].clone(),
        volumes: volumes.clone(),
        after: dependencies(listed, details, engine, recorded),
        ids,
        is_outdated,
    };
    Member {
        kind: Kind::Container,
        stack: moves.project.clone(),
        title: format!("container {name} on {}", machine.name),
        summary: format!(
            "{}; stops, then starts",
            details.inspected["Config"]["Image"].as_str().unwrap_or_default()
        ),
        ties: networks
            .iter()
            .map(|name| Tie::Network(is_local(name).then(|| id.clone()), (*name).to_owned()))
            .collect(),
        needs: networks.iter().filter(|name| !is_local(name)).map(|name| format!("network {name}")).collect(),
        controls_daemon: listed.binds().any(|path| is_daemon_socket(path)),
        moves: obstacle(listed, details, engine, from).or(why_not).map_or(Ok(Move::Container(moves)), Err),
        notes,
        volumes,
        name,
    }
}

fn own_networks(details: &Details) -> BTreeSet<&str> {
    networks(&details.inspected)
        .map(|(name, _)| name)
        .filter(|name| !PREDEFINED_NETWORKS.contains(name))
        .collect()
}

/// The containers that have to be ready before it starts. Without Compose's word, one that nothing would start again comes after its
/// older neighbours.
fn dependencies(
    listed: &Container,
    details: &Details,
    engine: &Engine,
    recorded: Option<&ContainerMove>,
) -> Vec<String> {
    let others = engine.containers.iter().filter(|other| other.id != listed.id);
    let mut others: Vec<(&Container, &Details)> =
        others.filter_map(|other| Some((other, engine.details.get(&other.id)?))).collect();
    if let Some(label) = listed.labels.get(DEPENDENCIES_LABEL) {
        let services: Vec<&str> = label.split(',').filter_map(|entry| entry.split(':').next()).collect();
        others.retain(|(other, _)| {
            other.labels.get(PROJECT_LABEL) == listed.labels.get(PROJECT_LABEL)
                && other.labels.get(SERVICE_LABEL).is_some_and(|service| services.contains(&service.as_str()))
        });
    } else if let Some(recorded) = recorded {
        // Their copies are all of one age.
        return recorded.after.clone();
    } else {
        let restarts = !matches!(
            details.inspected["HostConfig"]["RestartPolicy"]["Name"].as_str(),
            None | Some("" | "no")
        );
        let created =
            |details: &Details| time::parse_time(details.inspected["Created"].as_str().unwrap_or_default());
        others.retain(|(_, other)| {
            !restarts
                && created(other) < created(details)
                && !own_networks(other).is_disjoint(&own_networks(details))
        });
    }
    others.into_iter().map(|(other, _)| other.name().to_owned()).collect()
}

/// Why no container like it can be created on the other side.
fn obstacle(listed: &Container, details: &Details, engine: &Engine, from: Side) -> Option<String> {
    let host = &details.inspected["HostConfig"];
    let joins_another = |key: &&str| host[*key].as_str().is_some_and(|mode| mode.starts_with("container:"));
    let refers_to_another = ["NetworkMode", "PidMode", "IpcMode"].iter().any(joins_another)
        || ["Links", "VolumesFrom"]
            .iter()
            .any(|key| host[*key].as_array().is_some_and(|all| !all.is_empty()));
    let is_referred_to = engine.details.values().any(|other| {
        let host = other.inspected["HostConfig"].to_string();
        [format!("container:{}", listed.id), format!("\"/{}:", listed.name())]
            .iter()
            .any(|text| host.contains(text))
    });
    let local = networks(&details.inspected).filter_map(|(name, endpoint)| {
        Some((
            engine.networks.iter().find(|network| network.name == name && network.scope == "local")?,
            endpoint,
        ))
    });
    let mut reasons = local.filter_map(|(NetworkInspect { name, driver, .. }, endpoint)| {
        let has_address =
            ["IPv4Address", "IPv6Address"].iter().any(|key| endpoint["IPAMConfig"][*key].as_str() > Some(""));
        match driver.as_str() {
            "bridge" | "host" | "null" if !has_address => None,
            "bridge" => Some(format!("it has a fixed address on {name}, whose subnet {from} keeps")),
            _ => Some(format!("its network {name} has the driver {driver}, and {from} keeps its addresses")),
        }
    });
    if host["AutoRemove"] == true {
        Some(format!("{from} would remove it when it stops (--rm)"))
    } else if listed.state == "paused" {
        Some("it is paused".into())
    } else if listed.state == "restarting" {
        Some("it keeps failing".into())
    } else if refers_to_another || is_referred_to {
        Some("it shares a namespace, a link or --volumes-from with another container".into())
    } else {
        reasons.next()
    }
}
