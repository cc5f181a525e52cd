//! How one service moves, or why it cannot.

use std::collections::{BTreeMap, BTreeSet};

use compose_file::translate::NAMESPACE;
use docker_api::{
    node::DockerNode,
    service::{Service, spec::ServiceSpec},
    takeover::Sides,
};
use proto::model::{FOLLOW_VOLUMES, HAS_RUN, HOST_NETWORK, Port, Protocol, ServiceMode, Side};

use super::{
    super::{
        definition::{self, Shape, is_parked, operands},
        objects,
        record::{MachineId, Scale, ServiceMove, VolumeId},
    },
    member::{Kind, Member, Move, PREDEFINED_NETWORKS, Situation, Tie, is_daemon_socket},
    nodes,
    tasks::Tasks,
    volumes::{self, mounts, named_mounts},
};
use crate::{
    cmd::stack::import::convert::{self, Ids},
    view::service::{image, image_of},
};

pub const NO_INTERRUPTION: &str = "no interruption";

pub fn member(situation: &Situation<'_>, service: &Service) -> Member {
    let Situation { survey, from, .. } = *situation;
    let tasks = Tasks::of(situation, service);
    let earlier = tasks.earlier_release();
    let spec = earlier.as_ref().ok().and_then(Option::as_ref).unwrap_or(&service.spec);
    let ids = Ids::with_nodes(&survey.swarms[from], |_| None);
    let attachments = spec.networks.iter().chain(&spec.task_template.networks);
    let networks: Vec<&str> = attachments.map(|network| ids.network(&network.target)).collect();
    let needs: BTreeSet<String> =
        networks.iter().map(|name| format!("network {name}")).chain(objects::files_of(spec)).collect();
    let volumes = volumes::of_service(survey, from, spec);

    let draft = Draft {
        situation,
        service,
        spec,
        tasks: &tasks,
        networks: &networks,
        needs: &needs,
        volumes: &volumes,
    };
    let moves = earlier.as_ref().map_err(String::clone).and_then(|_| draft.moves());
    let mut notes = volumes::notes(situation, &volumes);
    let mut summary = convert::summary(spec);
    if let Ok(moves) = &moves {
        notes.extend(draft.notes(moves));
        summary =
            format!("{}; {}", convert::summary(moves.definition.as_ref().unwrap_or(spec)), manner(moves));
    }
    let shared = networks.iter().filter(|name| !PREDEFINED_NETWORKS.contains(name));
    Member {
        kind: Kind::Service,
        name: spec.name.clone(),
        stack: spec.labels.get(NAMESPACE).cloned(),
        title: format!("service {}", spec.name),
        ties: shared.map(|name| Tie::Network(None, (*name).to_owned())).collect(),
        controls_daemon: mounts(spec).any(|mount| is_daemon_socket(&mount.source)),
        moves: moves.map(Move::Service),
        summary,
        notes,
        needs,
        volumes,
    }
}

fn manner(moves: &ServiceMove) -> &'static str {
    match moves.scale {
        Scale::Finished => "has finished, and does not run again",
        Scale::Waiting => "is between two runs",
        _ if moves.running == 0 => "no task of it works now",
        _ if moves.stops_first => "stops, then starts",
        _ => NO_INTERRUPTION,
    }
}

/// The id of the image that is to have this name on each machine: the one that the tasks of `service` run, or else the one that has it.
pub fn images(situation: &Situation<'_>, service: &str, name: &str) -> BTreeMap<MachineId, String> {
    let mut images = BTreeMap::new();
    for (id, machine) in &situation.survey.machines {
        let engine = &machine.engines[situation.from];
        let named = engine.image(name).map(|image| &image.id);
        let mut running =
            engine.containers.iter().filter(|container| container.runs() && container.service().is_some());
        // A name leads to one image, and nobody is set back to an earlier one.
        let is_in_use = running.any(|container| Some(&container.image_id) == named);
        let own = engine.tasks_of(service).filter(|task| task.runs()).min_by_key(|task| task.created);
        let chosen = own.map(|task| &task.image_id).filter(|_| !is_in_use).or(named);
        images.extend(chosen.map(|image| (id.clone(), image.clone())));
    }
    images
}

struct Draft<'a> {
    situation: &'a Situation<'a>,
    service: &'a Service,
    /// The definition that runs.
    spec: &'a ServiceSpec,
    tasks: &'a Tasks<'a>,
    networks: &'a [&'a str],
    needs: &'a BTreeSet<String>,
    volumes: &'a BTreeSet<VolumeId>,
}

impl Draft<'_> {
    fn moves(&self) -> Result<ServiceMove, String> {
        let Situation { survey, record, from, to, .. } = *self.situation;
        let (spec, name) = (self.spec, &self.spec.name);
        let definition = definition::portable(survey, from, self.service, spec)?;
        let recorded = record.service(name);
        if self.twin().is_some_and(|twin| recorded.is_none() && !is_parked(&twin.spec)) {
            return Err(format!("{to} has a service of that name already; remove one of the two"));
        }
        // Release 1.0 brought a finished service without tasks.
        let came_finished =
            recorded.is_some_and(|moved| moved.scale == Scale::Finished) && self.tasks.is_empty();
        let scale = if came_finished { Scale::Finished } else { self.tasks.scale(spec)? };
        let has_data = self.has_data();
        let is_tied_to_slots = self.check_volumes()?;
        let placement = match scale {
            Scale::Replicated(replicas) => self.tasks.placement(replicas, has_data, is_tied_to_slots)?,
            Scale::Global => self.tasks.machines(),
            Scale::Finished | Scale::Waiting => {
                let machine = |node: &str| {
                    survey.machine_of(from, node).cloned().unwrap_or_else(|| MachineId(node.into()))
                };
                self.tasks.past_nodes().into_iter().map(machine).collect()
            }
        };
        let busy = if matches!(scale, Scale::Replicated(_)) && has_data {
            placement.clone()
        } else {
            self.tasks.machines()
        };
        if let Some(why) = busy.iter().find_map(|id| nodes::obstacle(self.situation, id, spec)) {
            return Err(why);
        }
        let mut is_outdated = Sides::default();
        is_outdated[from] = self.spec != &self.service.spec;
        is_outdated[to] = !self.changes(&definition).is_empty();
        Ok(ServiceMove {
            name: name.clone(),
            stack: spec.labels.get(NAMESPACE).cloned(),
            scale,
            constraints: Shape::of(&definition).constraints,
            placement,
            running: self.tasks.running().len(),
            is_tied_to_slots,
            stops_first: has_data || self.is_exclusive() || scale == Scale::Waiting,
            ports: self.ports(),
            volumes: self.volumes.clone(),
            images: images(self.situation, name, image_of(&spec.task_template)),
            definition: Some(definition),
            is_outdated,
        })
    }

    /// The service of its name on the other side.
    fn twin(&self) -> Option<&Service> {
        self.situation.survey.service(self.situation.to, &self.spec.name)
    }

    /// In what its twin differs.
    fn changes(&self, definition: &ServiceSpec) -> Vec<&'static str> {
        let Some(twin) = self.twin() else { return Vec::new() };
        let Ok(theirs) = definition::portable(self.situation.survey, self.situation.to, twin, &twin.spec)
        else {
            return vec!["options"];
        };
        let changes = definition::differences(definition, &theirs);
        let is_replaced =
            self.situation.objects.iter().any(|object| object.replaces && self.needs.contains(&object.name));
        if changes.is_empty() && is_replaced { vec!["secrets or configs"] } else { changes }
    }

    fn has_data(&self) -> bool {
        let mut binds = mounts(self.spec).filter(|mount| mount.kind == "bind");
        named_mounts(self.spec).next().is_some()
            || binds.any(|mount| !mount.read_only && !mount.source.ends_with(".sock"))
    }

    /// Whether a task must not run beside its successor, for another reason than its data.
    fn is_exclusive(&self) -> bool {
        let swarm = &self.situation.survey.swarms[self.situation.from];
        let is_lan = |name: &&str| {
            let network = swarm.networks.iter().find(|network| network.name == **name);
            *name == HOST_NETWORK
                || network.is_some_and(|network| matches!(&*network.driver, "macvlan" | "ipvlan"))
        };
        let mut reservations =
            self.spec.task_template.resources.iter().flat_map(|resources| &resources.reservations);
        let starts_first =
            self.spec.update_config.as_ref().is_some_and(|update| update.order == "start-first");
        convert::mode(self.spec) == ServiceMode::Replicated(1) && !starts_first
            || self.networks.iter().any(is_lan)
            || reservations.any(|reserved| !reserved.generic_resources.is_empty())
    }

    /// Returns whether their names depend on the slot.
    fn check_volumes(&self) -> Result<bool, String> {
        let Situation { survey, record, from, to, .. } = *self.situation;
        let is_global = convert::mode(self.spec).is_global();
        let has_slot = |source: &str| source.contains(".Task.Slot");
        // The slot of a global task is its node's id.
        let has_id = |source: &str| {
            source.contains(".Node.ID") || source.contains(".Service.ID") || is_global && has_slot(source)
        };
        if let Some(mount) = named_mounts(self.spec).find(|mount| has_id(&mount.source)) {
            return Err(format!(
                "the name of its volume {} has an id, which is another in {to}",
                mount.source
            ));
        }
        // Nothing would bring back later what rn has on a machine that is away now.
        let may_have_data = |node: &&DockerNode| {
            let has_had_task = survey.tasks_of(from, self.service).iter().any(|task| task.node_id == node.id);
            let mut recorded = record.service(&self.spec.name).into_iter().flat_map(|moved| &moved.volumes);
            has_had_task || recorded.any(|(id, _)| survey.name_of(id) == node.description.hostname)
        };
        let absent = survey.absent_nodes(from).find(may_have_data);
        if let Some(node) = absent.filter(|_| to == Side::Docker && named_mounts(self.spec).next().is_some())
        {
            let name = &node.description.hostname;
            return Err(format!(
                "it has data on node {name}, where rnd or dockerd is down; start them, or give that up: rnctl node rm --force {name}"
            ));
        }
        volumes::obstacle(self.situation, self.volumes).map_or(Ok(()), Err)?;
        Ok(named_mounts(self.spec).any(|mount| has_slot(&mount.source)))
    }

    fn ports(&self) -> Vec<(Protocol, Port)> {
        let chosen = [Some(self.service), self.twin()]
            .into_iter()
            .flatten()
            .flat_map(|service| &service.endpoint.ports);
        let asked = self.spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports);
        let ports = chosen.chain(asked).filter_map(|port| {
            let number = Port::try_from(port.published_port).ok().filter(|number| *number != 0)?;
            Some((port.protocol.parse().unwrap_or_default(), number))
        });
        ports.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// What the user loses by the move, or has to do afterwards.
    fn notes(&self, moves: &ServiceMove) -> Vec<String> {
        let Situation { survey, from, to, .. } = *self.situation;
        let spec = self.spec;
        let mut notes = volumes::anonymous_notes(survey, from, spec);
        let may_have_data =
            to == Side::Rn && named_mounts(spec).next().is_some() && convert::mode(spec).is_global();
        for node in survey.absent_nodes(from).filter(|_| may_have_data) {
            let name = &node.description.hostname;
            notes.push(format!(
                "its volumes on {name} stay until that is back, and this command is run again"
            ));
        }
        notes.extend(self.release_note(moves));
        notes.extend(self.image_notes(moves));
        notes.extend(self.definition_note(moves));
        // The file has been written for Docker, and may never have been changed.
        let known = self.twin().filter(|_| to == Side::Docker).map(|twin| Shape::of(&twin.spec).constraints);
        let is_known =
            known.is_some_and(|known| moves.constraints.iter().all(|constraint| known.contains(constraint)));
        for constraint in Shape::of(spec).constraints.into_iter().filter(|_| !is_known) {
            let Some((_, id)) = operands(&constraint).filter(|(key, _)| key.eq_ignore_ascii_case("node.id"))
            else {
                continue;
            };
            let by_name =
                constraint.replace("node.id", "node.hostname").replace(id, survey.hostname(from, id));
            notes.push(format!(
                "the node has another id in {to}; in its stack file, change {constraint} to {by_name}"
            ));
        }
        let ports = spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports);
        let mut targets = BTreeSet::new();
        for port in ports.rev().filter(|port| port.publish_mode == "host" && to == Side::Docker) {
            if !targets.insert((&port.protocol, port.target_port)) {
                let (published, target) = (port.published_port, port.target_port);
                notes.push(format!(
                    "port {published} may not answer: in host mode, Docker publishes {target} only once"
                ));
            }
        }
        let own_labels = spec
            .labels
            .keys()
            .filter(|key| key.starts_with("rn.") && *key != HAS_RUN && *key != FOLLOW_VOLUMES);
        notes.extend(
            own_labels
                .filter(|_| to == Side::Docker)
                .map(|key| format!("its label {key} has no effect in Docker")),
        );
        notes
    }

    /// Neither swarm can be given a previous definition without running it.
    fn release_note(&self, moves: &ServiceMove) -> Option<String> {
        let of = |spec: &ServiceSpec| image(image_of(&spec.task_template)).to_owned();
        if moves.is_outdated[self.situation.from] {
            let failed = of(&self.service.spec);
            return Some(format!(
                "its update to {failed} has paused; the release that runs moves, and that update is dropped"
            ));
        }
        let previous = self.service.previous_spec.as_ref()?;
        let is_other = previous.task_template.container_spec != self.spec.task_template.container_spec;
        is_other.then(|| format!("a rollback no longer leads to its previous release, of {}", of(previous)))
    }

    fn image_notes(&self, moves: &ServiceMove) -> Vec<String> {
        let name = image_of(&self.spec.task_template);
        let mut notes = Vec::new();
        for (id, chosen) in &moves.images {
            let Some(machine) = self.situation.survey.machines.get(id) else { continue };
            let engine = &machine.engines[self.situation.from];
            let (host, shown) = (&machine.name, image(name));
            if engine.image(name).is_some_and(|named| named.id != *chosen) {
                notes.push(format!("on {host} it runs an earlier image than {shown} is now; that one moves, and gets the name"));
            } else if engine.tasks_of(&self.spec.name).any(|task| task.runs() && task.image_id != *chosen) {
                notes.push(format!("on {host} it gets the newer image {shown}, which other tasks run there"));
            }
        }
        notes
    }

    fn definition_note(&self, moves: &ServiceMove) -> Option<String> {
        let Situation { from, to, .. } = *self.situation;
        let changes = self.changes(moves.definition.as_ref()?).join(", ");
        let is_kept = self.twin().is_some_and(|twin| !is_parked(&twin.spec));
        match (moves.scale, to) {
            (Scale::Waiting, Side::Rn) => Some("its restart delay begins anew".into()),
            (Scale::Waiting, Side::Docker) => {
                Some("it runs once at its start, since Docker cannot be told to wait".into())
            }
            (Scale::Finished, Side::Docker) if !is_kept => {
                Some("it comes without tasks; deploy it when it is to run".into())
            }
            _ if changes.is_empty() => None,
            (Scale::Finished, Side::Docker) => Some(format!(
                "Docker keeps its own definition, since a change would run it; rn's has other {changes}"
            )),
            _ => Some(format!("{from}'s definition replaces {to}'s, which has other {changes}")),
        }
    }
}
