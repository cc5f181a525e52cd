//! Decides what moves, what moves together, and what cannot, in either direction. Pure.
//!
//! * A [`member`] is a [`service`], whose [`tasks`] say what runs, a [`container`], or one of the [`volumes`].
//! * [`nodes`]: whether the other side can take a task. [`machines`]: joining and leaving.

mod container;
mod machines;
mod member;
mod nodes;
mod service;
mod tasks;
#[cfg(test)]
mod tests;
mod volumes;

use std::{collections::BTreeSet, fmt};

use proto::model::{Side, TaskState};

use self::{
    member::{Kind, Member, Move, Situation, connected},
    volumes::Room,
};
use super::{
    definition::is_parked,
    objects::Object,
    record::{ContainerMove, Group, MachineId, Record, Scale, Step, VolumeId},
    service::KEEPER_PREFIX,
    survey::Survey,
};
use crate::cmd::stack::import::convert;

/// What the user has asked for.
pub struct Choices<'a> {
    pub to: Side,
    /// Stacks, services, containers and volumes; all if empty.
    pub names: &'a [String],
    pub recreate: &'a [String],
    /// The groups that this command has already dealt with.
    pub resumed: &'a [Group],
}

impl Choices<'_> {
    pub fn all(to: Side) -> Self {
        Self { to, names: &[], recreate: &[], resumed: &[] }
    }
}

/// What has moved to rn, and has been started in Docker again.
#[derive(Debug)]
pub enum Restart {
    Service(String),
    Container(ContainerMove),
}

impl fmt::Display for Restart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(name) => write!(f, "service {name}"),
            Self::Container(container) => write!(f, "container {}", container.name),
        }
    }
}

/// An image for a machine that joins after its service has moved.
#[derive(Debug)]
pub struct Image {
    pub machine: MachineId,
    pub id: String,
    pub name: String,
}

/// A label for the other side's node of a machine.
#[derive(Debug)]
pub struct Label {
    pub machine: MachineId,
    pub key: String,
    pub value: String,
}

#[derive(Debug)]
pub struct Plan {
    pub to: Side,
    pub restarts: Vec<Restart>,
    pub joins: usize,
    pub images: Vec<Image>,
    pub labels: Vec<Label>,
    pub objects: Vec<Object>,
    pub groups: Vec<Group>,
    /// Groups and objects that should move and cannot.
    pub blocked: Vec<String>,
    /// rn's swarm ends when all has arrived.
    pub dissolves: bool,
    /// A verb and its object.
    lines: Vec<(&'static str, String)>,
}

impl Plan {
    /// # Errors
    /// The user has named something that is not there, or no part of this swarm can move.
    pub fn new(survey: &Survey, record: &Record, choices: &Choices<'_>) -> Result<Self, String> {
        let to = choices.to;
        let objects = Object::all(survey, record, to);
        let situation =
            Situation { survey, record, from: to.other(), to, recreate: choices.recreate, objects: &objects };
        let mut plan = Self {
            to,
            restarts: restarts(survey, record),
            joins: 0,
            images: Vec::new(),
            labels: Vec::new(),
            objects: Vec::new(),
            groups: Vec::new(),
            blocked: Vec::new(),
            dissolves: false,
            lines: Vec::new(),
        };
        for restart in &plan.restarts {
            let text = format!(
                "{restart} in Docker, where it was started after its move; what was deployed there does not come to rn"
            );
            plan.lines.push(("stop", text));
        }
        if to == Side::Rn {
            plan.add_joins(&situation)?;
        }
        let first_lines = std::mem::take(&mut plan.lines);

        let (groups, unused) = chosen(&situation, choices)?;
        let needs: BTreeSet<String> =
            groups.iter().flatten().flat_map(|member| member.needs.clone()).collect();
        let mut room = Room::of(survey, to);
        for members in groups {
            plan.add_group(&situation, members, &mut room);
        }
        let is_whole = choices.names.is_empty();
        if is_whole {
            plan.add_what_stays(&situation, &unused);
        }
        let group_lines = std::mem::replace(&mut plan.lines, first_lines);

        let remainder = machines::remainder(&situation, &plan.groups);
        let may_dissolve = to == Side::Docker && is_whole && record.owns_swarm;
        plan.dissolves = may_dissolve && remainder.is_empty() && plan.blocked.is_empty();
        let takes_all = plan.dissolves || to == Side::Rn && is_whole;
        let is_wanted = |object: &&Object| needs.contains(&object.name) || takes_all && !object.is_dismissed;
        for object in objects.iter().filter(is_wanted) {
            plan.add_object(object);
        }
        plan.dissolves &= plan.blocked.is_empty();
        plan.add_labels(&situation);
        plan.lines.extend(group_lines);
        if plan.dissolves {
            plan.line("leave", "rn's swarm".into());
        } else if may_dissolve && plan.blocked.is_empty() {
            plan.line("stays", format!("rn's swarm, for its {}", remainder.join(", ")));
        }
        Ok(plan)
    }

    pub fn is_empty(&self) -> bool {
        self.joins == 0
            && self.restarts.is_empty()
            && self.objects.is_empty()
            && self.groups.is_empty()
            && !self.dissolves
    }

    fn line(&mut self, verb: &'static str, text: String) {
        self.lines.push((verb, text));
    }

    fn add_object(&mut self, object: &Object) {
        match &object.request {
            Ok(request) => {
                let replaces =
                    if object.replaces { format!(", in place of {}'s", self.to) } else { String::new() };
                self.line("bring", format!("{}{request}{replaces}", object.name));
                self.objects.push(object.clone());
            }
            Err(why) => {
                self.line("cannot", format!("{}: {why}", object.name));
                self.blocked.push(object.name.clone());
            }
        }
    }

    fn group_name(&self, record: &Record, members: &[Member]) -> String {
        let names = members.iter().map(|member| match member.kind {
            Kind::Volume => &member.name,
            Kind::Service | Kind::Container => member.stack.as_ref().unwrap_or(&member.name),
        });
        let names: Vec<&str> = names.map(String::as_str).collect::<BTreeSet<_>>().into_iter().collect();
        let wanted = names.join("+");
        let moving = || record.groups.iter().filter(|group| !group.is_done()).chain(&self.groups);
        let numbered = (2..=u16::MAX).map(|number| format!("{wanted} ({number})"));
        let mut candidates = std::iter::once(wanted.clone()).chain(numbered);
        candidates.find(|name| moving().all(|group| group.name != *name)).unwrap_or_default()
    }

    fn add_group(&mut self, situation: &Situation<'_>, mut members: Vec<Member>, room: &mut Room) {
        let name = self.group_name(situation.record, &members);
        for member in &mut members {
            let mut missing = situation.objects.iter().filter(|object| object.request.is_err());
            if let Some(object) = missing.find(|object| member.needs.contains(&object.name)) {
                member.moves = Err(format!("it needs {}", object.name));
            }
        }
        let volumes: BTreeSet<VolumeId> = members.iter().flat_map(|member| member.volumes.clone()).collect();
        if members.iter().all(|member| member.moves.is_ok())
            && let Err(why) = room.take(situation, &volumes)
        {
            members
                .iter_mut()
                .filter(|member| !member.volumes.is_empty())
                .take(1)
                .for_each(|member| member.moves = Err(why.clone()));
        }
        if members.iter().any(|member| member.moves.is_err()) {
            // Docker's containers outlive its swarm, so they need not come.
            let must_move =
                self.to == Side::Docker || members.iter().any(|member| member.kind != Kind::Container);
            for member in &members {
                match &member.moves {
                    Err(why) => self
                        .line(if must_move { "cannot" } else { "stays" }, format!("{}: {why}", member.title)),
                    Ok(_) => self
                        .line("stays", format!("{}: it can only move with the rest of {name}", member.title)),
                }
                for note in
                    volumes::notes(situation, &member.volumes).iter().filter(|_| member.kind != Kind::Volume)
                {
                    self.line("", format!("  {note}"));
                }
            }
            self.blocked.extend(must_move.then_some(name));
            return;
        }

        self.line(if self.to == Side::Rn { "move" } else { "back" }, name.clone());
        let stops = |member: &&Member| match &member.moves {
            Ok(Move::Service(service)) => service.stops_first && service.running > 0,
            moves => matches!(moves, Ok(Move::Container(_))),
        };
        let stopping: Vec<&str> = members.iter().filter(stops).map(|member| member.name.as_str()).collect();
        let exception = match stopping.as_slice() {
            [] => String::new(),
            [one] => format!(", but for calls to {one}"),
            _ => ", but for calls to those that stop".to_owned(),
        };
        let mut group = Group {
            name,
            to: self.to,
            step: Step::Prepare,
            services: Vec::new(),
            containers: Vec::new(),
            volumes: BTreeSet::new(),
        };
        for member in members {
            let exception =
                if member.summary.ends_with(service::NO_INTERRUPTION) { exception.as_str() } else { "" };
            self.line("", format!("{}: {}{exception}", member.title, member.summary));
            self.lines.extend(member.notes.into_iter().map(|note| ("", format!("  {note}"))));
            match member.moves {
                Ok(Move::Service(service)) => group.services.push(service),
                Ok(Move::Container(container)) => group.containers.push(container),
                Ok(Move::Volume(volume)) => _ = group.volumes.insert(volume),
                Err(_) => {}
            }
        }
        self.groups.push(group);
    }

    fn add_what_stays(&mut self, situation: &Situation<'_>, unused: &[VolumeId]) {
        let Situation { survey, record, .. } = *situation;
        if self.to == Side::Docker {
            let recorded = record.groups.iter().filter(|group| group.is_done());
            for service in recorded.clone().flat_map(|group| &group.services) {
                if survey.service(Side::Rn, &service.name).is_none() {
                    self.line(
                        "note",
                        format!(
                            "service {} has been removed in rn, and is not started in Docker",
                            service.name
                        ),
                    );
                }
            }
            for moved in recorded.flat_map(|group| &group.containers) {
                let machine = survey.machines.get(&moved.machine);
                if !machine
                    .and_then(|machine| machine.engines.rn.container(&moved.name))
                    .is_some_and(|ours| ours.runs())
                {
                    self.line(
                        "note",
                        format!("container {} does not run in rn, and is not started in Docker", moved.name),
                    );
                }
            }
            for node in survey.absent_nodes(Side::Rn) {
                self.line(
                    "stays",
                    format!("node {}: rnd or dockerd is down there", node.description.hostname),
                );
            }
            return;
        }
        for (id, machine) in &survey.machines {
            for container in
                machine.engines.docker.containers.iter().filter(|c| !c.runs() && c.service().is_none())
            {
                let name = container.name();
                if !name.starts_with(KEEPER_PREFIX) && record.container(id, name).is_none() {
                    self.line("stays", format!("container {name} on {}: it does not run", machine.name));
                }
            }
            let own = unused.iter().filter(|(other, _)| other == id).map(|(_, name)| name);
            let (anonymous, named): (Vec<&String>, Vec<&String>) = own.partition(|name| is_anonymous(name));
            for name in named {
                let text = format!(
                    "volume {name} on {}: nothing that runs uses it; --stack {name} brings it",
                    machine.name
                );
                self.line("stays", text);
            }
            if !anonymous.is_empty() {
                self.line(
                    "stays",
                    format!(
                        "volumes without a name on {}, which nothing uses: {}",
                        machine.name,
                        anonymous.len()
                    ),
                );
            }
        }
    }
}

fn is_anonymous(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|digit| digit.is_ascii_hexdigit())
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (verb, text) in &self.lines {
            writeln!(f, "{verb:<8}{text}")?;
        }
        if self.is_empty() && self.blocked.is_empty() {
            writeln!(f, "Nothing is left to move.")
        } else {
            Ok(())
        }
    }
}

/// Whether rn has taken a service of Docker's over, and the user has not given it back by hand.
fn has_moved(survey: &Survey, record: &Record, name: &str) -> bool {
    let is_started = |side| survey.service(side, name).is_some_and(|service| !is_parked(&service.spec));
    record.service(name).is_some_and(|moved| {
        is_started(Side::Rn)
            || !is_started(Side::Docker)
            || moved.scale == Scale::Finished && survey.service(Side::Rn, name).is_some()
    })
}

fn restarts(survey: &Survey, record: &Record) -> Vec<Restart> {
    let mut restarts = Vec::new();
    for group in record.groups.iter().filter(|group| group.is_done()) {
        for moved in group.services.iter().filter(|moved| has_moved(survey, record, &moved.name)) {
            let Some(theirs) = survey.service(Side::Docker, &moved.name) else { continue };
            let has_tasks =
                survey.tasks_of(Side::Docker, theirs).iter().any(|task| task.desired() <= TaskState::Running);
            let is_job = convert::mode(&theirs.spec).is_job();
            if !is_parked(&theirs.spec) && !is_job && (moved.scale != Scale::Finished || has_tasks) {
                restarts.push(Restart::Service(moved.name.clone()));
            }
        }
        for moved in &group.containers {
            let Some(machine) = survey.machines.get(&moved.machine) else { continue };
            let runs = |side: Side| {
                machine.engines[side].container(&moved.name).is_some_and(|container| container.runs())
            };
            if runs(Side::Docker) && runs(Side::Rn) {
                restarts.push(Restart::Container(moved.clone()));
            }
        }
    }
    restarts
}

/// The services and running containers of the side that is left, except those that have moved or are on their way.
fn members(situation: &Situation<'_>, resumed: &[Group]) -> Vec<Member> {
    let Situation { survey, record, from, .. } = *situation;
    let busy = || record.groups.iter().filter(|group| !group.is_done()).chain(resumed);
    let mut members = Vec::new();
    for theirs in &survey.swarms[from].services {
        let name = &theirs.spec.name;
        let is_busy = busy().flat_map(|group| &group.services).any(|service| service.name == *name);
        if !is_busy && (from == Side::Rn || !has_moved(survey, record, name)) {
            members.push(service::member(situation, theirs));
        }
    }
    for (id, machine) in &survey.machines {
        let engine = &machine.engines[from];
        for (listed, details) in
            engine.containers.iter().filter_map(|c| Some((c, engine.details.get(&c.id)?)))
        {
            let name = listed.name();
            let is_busy = busy()
                .flat_map(|group| &group.containers)
                .any(|moved| moved.machine == *id && moved.name == name);
            let runs_in_rn = machine.engines.rn.container(name).is_some_and(|ours| ours.runs());
            let has_moved = from == Side::Docker && runs_in_rn && record.container(id, name).is_some();
            if !is_busy && !has_moved {
                members.push(container::member(situation, id, machine, listed, details));
            }
        }
    }
    members
}

/// The groups that the user means, and the volumes that stay because nothing needs them.
fn chosen(
    situation: &Situation<'_>,
    choices: &Choices<'_>,
) -> Result<(Vec<Vec<Member>>, Vec<VolumeId>), String> {
    let Situation { record, to, .. } = *situation;
    let mut members = members(situation, choices.resumed);
    let busy = record.groups.iter().filter(|group| !group.is_done()).chain(choices.resumed);
    let busy: BTreeSet<VolumeId> = busy.flat_map(Group::all_volumes).collect();
    let (idle, unused): (Vec<VolumeId>, Vec<VolumeId>) = volumes::idle(situation, &members)
        .into_iter()
        .filter(|volume| !busy.contains(volume))
        .partition(|volume| {
            to == Side::Docker
                || choices.names.contains(&volume.1)
                || volumes::stack_in_rn(situation, volume).is_some()
        });
    members.extend(idle.into_iter().map(|volume| volumes::member(situation, volume)));

    let mut groups = connected(members);
    if to == Side::Docker {
        groups.retain(|members| members.iter().any(|member| member.is_recorded(record)));
    }
    let is_named = |members: &[Member], name: &str| members.iter().any(|member| member.is_named(name));
    let is_known = |name: &&String| {
        groups.iter().any(|members| is_named(members, name))
            || record.groups.iter().chain(choices.resumed).any(|group| group.is_named(name))
    };
    if let Some(name) = choices.names.iter().chain(choices.recreate).find(|name| !is_known(name)) {
        return Err(match to {
            Side::Rn => format!("Docker has no stack, service, running container or volume {name:?}"),
            Side::Docker => format!("no stack, service, container or volume {name:?} has been taken over"),
        });
    }
    groups.retain(|members| {
        choices.names.is_empty() || choices.names.iter().any(|name| is_named(members, name))
    });
    Ok((groups, unused))
}
