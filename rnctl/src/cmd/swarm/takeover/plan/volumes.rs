//! Which volumes are a service's, what their move takes, and what becomes of those that nothing uses.

use std::collections::{BTreeMap, BTreeSet};

use docker_api::service::{mount::Mount, spec::ServiceSpec};
use proto::{model::Side, template::Context};

use super::{
    super::{
        record::{MachineId, VolumeId},
        survey::{Container, Survey},
    },
    member::{Kind, Member, Move, Situation, Tie},
};
use crate::output::{short_id, units};

pub fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task_template.container_spec.iter().flat_map(|container| &container.mounts)
}

pub fn named_mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    mounts(spec).filter(|mount| mount.kind != "bind" && !mount.source.is_empty())
}

/// Whether a task of the service would mount this volume on this machine, in whichever slot.
fn would_mount(spec: &ServiceSpec, hostname: &str, volume: &str) -> bool {
    let context = Context::example(&spec.name, &spec.labels);
    let digits = |start: usize| volume[start..].bytes().take_while(u8::is_ascii_digit).count();
    let numbers = volume
        .char_indices()
        .flat_map(|(start, _)| (1..=digits(start)).map(move |len| &volume[start..start + len]));
    let slots: Vec<&str> = numbers.chain(["1"]).collect();
    named_mounts(spec).any(|mount| {
        let template = mount.source.replace(".Node.Hostname", &format!("{hostname:?}"));
        let expand = |slot: &&str| context.expand(&template.replace(".Task.Slot", &format!("{slot:?}")));
        slots.iter().map(expand).any(|name| name.is_ok_and(|name| name == volume))
    })
}

/// The volumes that a side has for a service, also for slots and on machines where it has no task now.
pub fn of_service(survey: &Survey, side: Side, spec: &ServiceSpec) -> BTreeSet<VolumeId> {
    let mut volumes = BTreeSet::new();
    for (id, machine) in &survey.machines {
        let engine = &machine.engines[side];
        let listed = engine.volumes.iter().map(|volume| &volume.name);
        let matching = listed.filter(|name| would_mount(spec, &machine.name, name));
        let mounted = engine.tasks_of(&spec.name).filter(|task| task.runs()).flat_map(Container::volumes);
        let mounted = mounted.filter(|mount| is_named(spec, &mount.destination)).map(|mount| &mount.name);
        volumes.extend(matching.chain(mounted).map(|name| (id.clone(), name.clone())));
    }
    volumes
}

/// What becomes of the volumes without a name that tasks of the service have.
pub fn anonymous_notes(survey: &Survey, side: Side, spec: &ServiceSpec) -> Vec<String> {
    let mut places: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for machine in survey.machines.values() {
        let tasks = machine.engines[side].tasks_of(&spec.name).filter(|task| task.runs());
        for mount in tasks.flat_map(Container::volumes).filter(|mount| !is_named(spec, &mount.destination)) {
            places.entry(&mount.destination).or_default().push(format!(
                "{} on {}",
                short_id(&mount.name),
                machine.name
            ));
        }
    }
    let note = |(path, places): (&str, Vec<String>)| {
        format!(
            "{path} has no named volume: it begins empty, as after each update; {side} keeps {}",
            places.join(", ")
        )
    };
    places.into_iter().map(note).collect()
}

fn is_named(spec: &ServiceSpec, target: &str) -> bool {
    named_mounts(spec).any(|mount| mount.target.trim_end_matches('/') == target)
}

/// A line for each name.
pub fn notes(situation: &Situation<'_>, volumes: &BTreeSet<VolumeId>) -> Vec<String> {
    let survey = situation.survey;
    let mut places: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for volume in volumes {
        let (id, name) = volume;
        let Some(machine) = survey.machines.get(id) else { continue };
        let listed = machine.engines[situation.from].volumes.iter().find(|listed| listed.name == *name);
        if listed.is_some_and(|listed| !listed.has_own_files()) {
            continue;
        }
        let place = match survey.files(volume).copy_bytes {
            Some(bytes) => format!("{} (copied, {})", machine.name, units::decimal(bytes)),
            None => machine.name.clone(),
        };
        places.entry(name).or_default().push(place);
    }
    places.iter().map(|(name, machines)| format!("volume {name} on {}", machines.join(", "))).collect()
}

/// Why one of these volumes cannot move.
pub fn obstacle(situation: &Situation<'_>, volumes: &BTreeSet<VolumeId>) -> Option<String> {
    let (survey, to) = (situation.survey, situation.to);
    volumes.iter().find_map(|volume| {
        let (id, name) = volume;
        let (files, machine) = (survey.files(volume).has_files, survey.name_of(id));
        if !survey.machines.contains_key(id) {
            Some(format!("its volume {name} is on node {machine}, which is down"))
        } else if survey.volume_moves.iter().any(|moving| moving.holds_slots && moving.volumes.contains(name)) {
            Some(format!(
                "its volume {name} is on its way to another node; wait for that, or call it off: rnctl volume move --cancel {name}"
            ))
        } else if files.docker && files.rn {
            Some(format!("{to} has a volume {name} with files on {machine} already; remove one of the two"))
        } else {
            None
        }
    })
}

/// The free bytes on each machine's disk, as the groups of a plan take them.
pub struct Room(BTreeMap<MachineId, u64>);

impl Room {
    pub fn of(survey: &Survey, side: Side) -> Self {
        let free = survey
            .machines
            .iter()
            .filter_map(|(id, machine)| Some((id.clone(), machine.storage.free_bytes[side]?)));
        Self(free.collect())
    }

    /// Takes the room for copies of all of these volumes, or none.
    pub fn take<'a>(
        &mut self,
        situation: &Situation<'_>,
        volumes: impl IntoIterator<Item = &'a VolumeId>,
    ) -> Result<(), String> {
        let survey = situation.survey;
        let mut rest = self.0.clone();
        for volume in volumes {
            let (id, name) = volume;
            let files = survey.files(volume);
            let (Some(bytes), Some(free)) = (files.copy_bytes, rest.get_mut(id)) else { continue };
            let needed =
                if files.has_files[situation.from] { bytes.saturating_sub(files.reusable_bytes) } else { 0 };
            *free = free.checked_sub(needed).ok_or_else(|| {
                format!(
                    "the copy of volume {name} needs {} on {}, and {}'s disk has {} free",
                    units::decimal(needed),
                    survey.name_of(id),
                    situation.to,
                    units::decimal(*free)
                )
            })?;
        }
        self.0 = rest;
        Ok(())
    }
}

/// The volumes with files that none of `members` takes along.
pub fn idle(situation: &Situation<'_>, members: &[Member]) -> Vec<VolumeId> {
    let mut idle = Vec::new();
    for (id, machine) in &situation.survey.machines {
        let running = machine.engines[situation.from].containers.iter().filter(|container| container.runs());
        let mounted: BTreeSet<&String> =
            running.flat_map(Container::volumes).map(|mount| &mount.name).collect();
        for (name, files) in &machine.storage.volumes {
            let volume = (id.clone(), name.clone());
            let is_taken = members.iter().any(|member| member.volumes.contains(&volume));
            let is_recorded =
                situation.record.groups.iter().any(|group| group.all_volumes().contains(&volume));
            // Docker starts nothing on a volume that it has lost, so that comes back even without files.
            let is_lost = situation.to == Side::Docker && is_recorded;
            let is_wanted = situation.to == Side::Rn && stack_in_rn(situation, &volume).is_some();
            if !is_taken
                && (is_lost || files.has_files[situation.from] && (is_wanted || !mounted.contains(name)))
            {
                idle.push(volume);
            }
        }
    }
    idle
}

/// The stack, or the name, of a service that has moved to rn and would mount the volume.
pub fn stack_in_rn<'a>(situation: &Situation<'a>, (id, name): &VolumeId) -> Option<&'a str> {
    let survey = situation.survey;
    let mut specs = survey.swarms.rn.services.iter().map(|service| &service.spec);
    specs.find_map(|spec| {
        let moved =
            situation.record.service(&spec.name).filter(|_| would_mount(spec, survey.name_of(id), name))?;
        Some(moved.stack.as_deref().unwrap_or(&moved.name))
    })
}

/// A volume that moves by itself.
pub fn member(situation: &Situation<'_>, volume: VolumeId) -> Member {
    let volumes = BTreeSet::from([volume.clone()]);
    let mut services = situation.record.groups.iter().flat_map(|group| &group.services);
    let former_stack = services
        .find(|service| service.volumes.contains(&volume))
        .and_then(|service| service.stack.as_deref());
    Member {
        kind: Kind::Volume,
        name: volume.1.clone(),
        stack: stack_in_rn(situation, &volume).or(former_stack).map(str::to_owned),
        title: notes(situation, &volumes).concat(),
        summary: "no task has it now".into(),
        notes: Vec::new(),
        ties: [Tie::IdleVolume(volume.1.clone())].into(),
        needs: BTreeSet::new(),
        controls_daemon: false,
        moves: obstacle(situation, &volumes).map_or(Ok(Move::Volume(volume)), Err),
        volumes,
    }
}
