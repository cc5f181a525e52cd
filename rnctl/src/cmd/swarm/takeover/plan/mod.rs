//! Decides what moves, what moves together, and what cannot. Pure.

mod member;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, fmt};

use proto::model::Side;

pub use self::member::placement;
use self::member::{Member, Move, Tie};
use super::{
    formation::Ports,
    objects::Object,
    record::{Group, Record, Step},
    survey::Survey,
};

/// The user's options.
#[derive(Default)]
pub struct Choices<'a> {
    /// Stacks, services and containers; all if empty.
    pub names: &'a [String],
    pub recreate: &'a [String],
}

#[derive(Debug, Default)]
pub struct Plan {
    pub objects: Vec<Object>,
    pub groups: Vec<Group>,
    /// Groups with services, and secrets, that cannot move.
    pub blocked: Vec<String>,
    joins: usize,
    /// A verb and its object.
    lines: Vec<(&'static str, String)>,
}

impl Plan {
    /// # Errors
    /// The user has named something that Docker does not have, or no part of this swarm can move.
    pub fn new(survey: &Survey, record: &Record, choices: &Choices<'_>) -> Result<Self, String> {
        let mut plan = Self::default();
        plan.add_machines(survey, record)?;

        let objects = Object::all(survey, record);
        let mut groups = connected(member::all(survey, record, choices.recreate, &objects));
        let is_named = |members: &[Member], name: &String| {
            members.iter().any(|member| member.name == *name || member.stack.as_ref() == Some(name))
        };
        let is_known = |name: &&String| {
            groups.iter().any(|members| is_named(members, name))
                || record.groups.iter().any(|g| g.is_named(name))
        };
        if let Some(name) = choices.names.iter().chain(choices.recreate).find(|name| !is_known(name)) {
            return Err(format!("Docker runs no stack, service or container {name:?}"));
        }
        let is_partial = !choices.names.is_empty();
        groups.retain(|members| !is_partial || choices.names.iter().any(|name| is_named(members, name)));

        let is_needed =
            |object: &Object| groups.iter().flatten().any(|member| member.needs.contains(&object.name));
        for object in objects.into_iter().filter(|object| !is_partial || is_needed(object)) {
            match &object.request {
                Ok(request) => {
                    plan.line("bring", format!("{}{request}", object.name));
                    plan.objects.push(object);
                }
                Err(why) => {
                    plan.line("cannot", format!("{}: {why}", object.name));
                    plan.blocked.push(object.name.clone());
                }
            }
        }
        for members in groups {
            plan.add_group(members, record);
        }
        if !is_partial {
            plan.add_stopped_containers(survey, record);
        }
        Ok(plan)
    }

    pub fn is_empty(&self) -> bool {
        self.joins == 0 && self.objects.is_empty() && self.groups.is_empty()
    }

    fn line(&mut self, verb: &'static str, text: String) {
        self.lines.push((verb, text));
    }

    fn add_machines(&mut self, survey: &Survey, record: &Record) -> Result<(), String> {
        if survey.rn.is_none() {
            self.line(
                "form",
                format!("a swarm on the ports {}", record.ports.unwrap_or_else(|| Ports::free(survey))),
            );
        }
        for node in &survey.docker.nodes {
            let name = &node.description.hostname;
            let Some((id, machine)) = survey.machines.iter().find(|(id, _)| id.0 == node.id) else {
                self.line("stays", format!("node {name}: it is down"));
                continue;
            };
            let (docker, rn) = (&machine.facts.docker, &machine.rn);
            if docker.security_options.iter().any(|option| option.contains("name=userns")) {
                return Err(format!(
                    "dockerd on {name} has userns-remap, so the files in its volumes have other owners"
                ));
            }
            if record.joined.contains(id) {
                continue;
            }
            self.joins += 1;
            let labels = node.spec.labels.iter().map(|(key, value)| format!(", {key}={value}"));
            let spec = &node.spec;
            self.line(
                "join",
                format!("node {name}: {}, {}{}", spec.role, spec.availability, labels.collect::<String>()),
            );
            let insecure = |info: &docker_api::system::SystemInfo| -> BTreeSet<String> {
                info.registry_config.index_configs.keys().cloned().collect()
            };
            for (key, differs) in [
                ("labels", !docker.labels.iter().all(|label| rn.labels.contains(label))),
                ("log-driver", docker.logging_driver != rn.logging_driver),
                ("insecure-registries", !insecure(docker).is_subset(&insecure(rn))),
                ("registry-mirrors", docker.registry_config.mirrors.len() > rn.registry_config.mirrors.len()),
                ("node-generic-resources", docker.generic_resources.len() > rn.generic_resources.len()),
            ] {
                if differs {
                    self.line("note", format!("node {name}: copy the setting {key} to /etc/rn/daemon.json"));
                }
            }
        }
        if survey.rn.is_none() && !survey.cluster.spec.ca_config.external_cas.is_empty() {
            self.line(
                "note",
                "rn's swarm gets a CA of its own; to change that: rnctl swarm ca --rotate".into(),
            );
        }
        Ok(())
    }

    fn add_group(&mut self, members: Vec<Member>, record: &Record) {
        let names: BTreeSet<&str> = members.iter().map(|m| m.stack.as_deref().unwrap_or(&m.name)).collect();
        let wanted = Vec::from_iter(names).join("+");
        let is_free =
            |name: &String| record.groups.iter().chain(&self.groups).all(|group| group.name != *name);
        let numbered = (2..=u16::MAX).map(|number| format!("{wanted} ({number})"));
        let name = std::iter::once(wanted.clone()).chain(numbered).find(is_free).unwrap_or_default();

        let obstacles =
            members.iter().filter_map(|m| Some(format!("{}: {}", m.title, m.moves.as_ref().err()?)));
        let obstacles: Vec<String> = obstacles.collect();
        if !obstacles.is_empty() {
            let has_services = members.iter().any(|member| member.is_service);
            for obstacle in &obstacles {
                self.line(if has_services { "cannot" } else { "stays" }, obstacle.clone());
            }
            for member in members.iter().filter(|member| member.moves.is_ok()) {
                self.line("stays", format!("{}: it can only move with the rest of {name}", member.title));
            }
            self.blocked.extend(has_services.then_some(name));
            return;
        }

        self.line("move", name.clone());
        let (services, containers) = Default::default();
        let mut group = Group { name, to: Side::Rn, step: Step::Prepare, services, containers };
        for member in members {
            self.line("", format!("{}: {}", member.title, member.summary));
            self.lines.extend(member.notes.into_iter().map(|note| ("", format!("  {note}"))));
            match member.moves {
                Ok(Move::Service(service)) => group.services.push(service),
                Ok(Move::Container(container)) => group.containers.push(container),
                Err(_) => {}
            }
        }
        self.groups.push(group);
    }

    fn add_stopped_containers(&mut self, survey: &Survey, record: &Record) {
        let moved: Vec<_> = record.groups.iter().flat_map(|group| &group.containers).collect();
        for (id, machine) in &survey.machines {
            for container in machine.containers.iter().filter(|c| !c.runs() && c.service().is_none()) {
                let name = container.name();
                let is_ours = name.starts_with(super::service::KEEPER_PREFIX)
                    || moved.iter().any(|moved| moved.machine == *id && moved.name == name);
                if !is_ours {
                    self.line("stays", format!("container {name} on {}: it does not run", machine.name));
                }
            }
        }
    }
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

/// Joins the members that share something, directly or through others.
fn connected(members: Vec<Member>) -> Vec<Vec<Member>> {
    let mut groups: Vec<Vec<Member>> = Vec::new();
    for member in members {
        let ties: &BTreeSet<Tie> = &member.ties;
        let is_tied = |group: &mut Vec<Member>| group.iter().any(|other| !other.ties.is_disjoint(ties));
        let mut joined: Vec<Member> = groups.extract_if(.., is_tied).flatten().collect();
        joined.push(member);
        joined.sort_by(|a, b| (!a.is_service, &a.title).cmp(&(!b.is_service, &b.title)));
        groups.push(joined);
    }
    groups.sort_by_key(|group| group.first().map(|member| (!member.is_service, member.title.clone())));
    groups
}
