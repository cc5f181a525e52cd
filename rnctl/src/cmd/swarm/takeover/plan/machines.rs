//! What a plan does with the machines and with rn's swarm as a whole.

use std::collections::BTreeSet;

use proto::model::Side;

use super::{
    super::{container::networks, formation::Ports, record::Group},
    Image, Label, Plan,
    member::Situation,
    nodes, service,
};
use crate::view::service::image_of;

impl Plan {
    /// # Errors
    /// No part of this swarm can move.
    pub(super) fn add_joins(&mut self, situation: &Situation<'_>) -> Result<(), String> {
        let Situation { survey, record, .. } = *situation;
        if !survey.is_formed {
            let ports = record.ports.unwrap_or_else(|| Ports::free(survey));
            self.line("form", format!("a swarm on the ports {ports}"));
        }
        for node in &survey.swarms.docker.nodes {
            let name = &node.description.hostname;
            let Some((id, machine)) = survey.machines.iter().find(|(id, _)| id.0 == node.id) else {
                self.line(
                    "stays",
                    format!("node {name}, with its volumes: it is down; run this again when it is back"),
                );
                continue;
            };
            if machine.facts.docker.security_options.iter().any(|option| option.contains("name=userns")) {
                return Err(format!(
                    "dockerd on {name} has userns-remap, so the files in its volumes have other owners"
                ));
            }
            if record.joined.contains(id) {
                continue;
            }
            self.joins += 1;
            let spec = &node.spec;
            let labels: String = spec.labels.iter().map(|(key, value)| format!(", {key}={value}")).collect();
            self.line("join", format!("node {name}: {}, {}{labels}", spec.role, spec.availability));
            let settings = &machine.settings;
            let list =
                |keys: &BTreeSet<String>| keys.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
            if !settings.added.is_empty() {
                self.line(
                    "",
                    format!("Docker's settings go into {}: {}", settings.file, list(&settings.added)),
                );
            }
            if !settings.later.is_empty() {
                self.line("", format!("after rnd's next start, these apply too: {}", list(&settings.later)));
            }
            for (key, why) in &settings.refused {
                self.line("", format!("rnd does not get Docker's setting {key}: {why}"));
            }
            for moved in survey
                .swarms
                .rn
                .services
                .iter()
                .filter(|service| record.service(&service.spec.name).is_some())
            {
                let name = image_of(&moved.spec.task_template);
                let image = service::images(situation, &moved.spec.name, name).remove(id);
                self.images.extend(image.map(|image| Image {
                    machine: id.clone(),
                    id: image,
                    name: name.to_owned(),
                }));
            }
        }
        if !survey.is_formed && !survey.cluster.spec.ca_config.external_cas.is_empty() {
            self.line(
                "note",
                "rn's swarm gets a CA of its own; to change that: rnctl swarm ca --rotate".into(),
            );
        }
        Ok(())
    }

    /// The labels that nodes lack on the other side: those by which the groups are placed, or all before rn's swarm ends.
    pub(super) fn add_labels(&mut self, situation: &Situation<'_>) {
        let Situation { survey, from, to, .. } = *situation;
        let services = self.groups.iter().flat_map(|group| &group.services);
        let needed: Vec<String> =
            services.filter_map(|service| service.definition.as_ref()).flat_map(nodes::label_keys).collect();
        for (id, machine) in &survey.machines {
            let Some((source, target)) = survey.node_of(from, id).zip(survey.node_of(to, id)) else {
                continue;
            };
            for (key, value) in &source.spec.labels {
                if !target.spec.labels.contains_key(key) && (self.dissolves || needed.contains(key)) {
                    self.line("bring", format!("label {key}={value} of node {}", machine.name));
                    self.labels.push(Label { machine: id.clone(), key: key.clone(), value: value.clone() });
                }
            }
        }
    }
}

/// What rn's swarm is still needed for when these groups have left it.
pub fn remainder(situation: &Situation<'_>, groups: &[Group]) -> Vec<String> {
    let survey = situation.survey;
    let leaves =
        |name: &String| groups.iter().flat_map(|group| &group.services).any(|service| service.name == *name);
    let services =
        survey.swarms.rn.services.iter().map(|service| &service.spec.name).filter(|name| !leaves(name));
    let mut rest: Vec<String> = services.map(|name| format!("service {name}")).collect();
    rest.extend(
        survey.floating_addresses.iter().map(|address| format!("floating address {}", address.address)),
    );
    rest.extend(survey.absent_nodes(Side::Rn).map(|node| format!("node {}", node.description.hostname)));
    let is_overlay = |name: &str| {
        survey.swarms.rn.networks.iter().any(|network| network.name == name && network.scope == "swarm")
    };
    for (id, machine) in &survey.machines {
        let engine = &machine.engines[Side::Rn];
        for container in &engine.containers {
            let mut leaving = groups.iter().flat_map(|group| &group.containers);
            let mut attached = engine
                .details
                .get(&container.id)
                .into_iter()
                .flat_map(|details| networks(&details.inspected));
            if attached.any(|(name, _)| is_overlay(name))
                && !leaving.any(|moved| moved.machine == *id && moved.name == container.name())
            {
                rest.push(format!("container {} on {}", container.name(), machine.name));
            }
        }
    }
    rest
}
