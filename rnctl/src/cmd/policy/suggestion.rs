//! Writes the labels that allow what was seen, as a stack file. What they leave out or cannot say is in its comments. Pure.

use std::collections::{BTreeMap, BTreeSet};

use docker_api::flows::{Crossing, Flows};
use proto::model::{
    Caller, ServiceSpec, Timestamp,
    policy::{ALLOW_FROM_LABEL, ALLOW_TO_LABEL, Destination, Destinations, ISOLATE_LABEL, PolicyMode, Ports},
};

use crate::output::time;

/// Of a published port's clients.
const MAX_NAMED: usize = 10;

pub struct Observation<'a> {
    pub flows: &'a Flows,
    /// Since when all nodes have watched all of the stack's services.
    pub since: Timestamp,
    /// The names of those that exist.
    pub services: BTreeSet<&'a str>,
    /// Those of networks, by id and by name.
    pub drivers: BTreeMap<&'a str, &'a str>,
}

#[derive(Default)]
struct Suggestion {
    labels: BTreeMap<&'static str, String>,
    notes: BTreeSet<String>,
}

/// A rule for all ports needs no other beside it.
fn least(all: BTreeSet<Ports>) -> BTreeSet<Ports> {
    if all.contains(&Ports::All) { [Ports::All].into() } else { all }
}

impl Observation<'_> {
    pub fn stack_file(&self, stack: &str, specs: &[ServiceSpec], now: Timestamp) -> String {
        let watched = time::span(now.0.saturating_sub(self.since.0)).to_lowercase();
        let mut lines = vec![format!(
            "# Watched for {watched}. What has not happened in that time, such as a nightly job, would be refused."
        )];
        lines.extend(
            self.flows
                .unanswered
                .iter()
                .map(|gap| format!("# Node {} has not answered, so its connections are missing.", gap.node)),
        );
        lines.push("services:".into());
        for spec in specs {
            let Suggestion { labels, notes } = self.suggest(spec);
            let name = spec.name.strip_prefix(&format!("{stack}_")).unwrap_or(&spec.name);
            lines.push(format!("  {name}:{}", if labels.is_empty() { " {}" } else { "" }));
            // The words come from other machines.
            lines.extend(notes.iter().map(|note| format!("    # {}", note.replace(char::is_control, " "))));
            if !labels.is_empty() {
                lines.extend(["    deploy:".into(), "      labels:".into()]);
                lines.extend(
                    labels.iter().map(|(key, value)| format!("        {key}: {}", serde_json::json!(value))),
                );
            }
        }
        lines.join("\n") + "\n"
    }

    fn suggest(&self, spec: &ServiceSpec) -> Suggestion {
        let mut suggestion = Suggestion::default();
        let drivers =
            spec.task.networks.iter().filter_map(|network| self.drivers.get(network.target.as_str()));
        let drivers: BTreeSet<&str> = drivers.copied().collect();
        if spec.is_on_host_network() || drivers.iter().any(|driver| !["overlay", "bridge"].contains(driver)) {
            suggestion.notes.insert("Its networks cannot be restricted.".into());
            return suggestion;
        }
        self.destinations(&spec.name, &mut suggestion);
        if drivers == ["overlay"].into() {
            self.callers(spec, &mut suggestion);
        }
        self.refusals(&spec.name, &mut suggestion);
        suggestion
    }

    fn destinations(&self, service: &str, Suggestion { labels, notes }: &mut Suggestion) {
        let (lookups, connections): (Vec<_>, Vec<_>) =
            self.flows.calls_out_of(service).partition(|seen| seen.protocol == Crossing::LOOKUP);
        let mut hosts = BTreeMap::<&str, BTreeSet<Ports>>::new();
        for seen in connections {
            hosts.entry(&seen.remote).or_default().insert(seen.ports());
            if seen.ports() == Ports::All {
                notes.insert(format!(
                    "{} is allowed at all ports, because of {}.",
                    seen.remote,
                    seen.service()
                ));
            }
        }
        for seen in lookups {
            hosts.entry(&seen.remote).or_insert_with(|| [Ports::All].into());
        }
        let mut rules = Destinations::default();
        for (text, ports) in hosts {
            match text.parse::<Destination>() {
                Ok(Destination { host, .. }) => {
                    rules.extend(
                        least(ports).into_iter().map(|ports| Destination { host: host.clone(), ports }),
                    );
                }
                Err(_) => _ = notes.insert(format!("No rule can name {text}.")),
            }
        }
        if self.flows.incomplete.iter().any(|end| end.service() == Some(service)) {
            notes.insert("It has had more destinations than the nodes remember, so some are missing.".into());
        }
        labels.insert(ALLOW_TO_LABEL, rules.to_string());
    }

    fn callers(&self, spec: &ServiceSpec, Suggestion { labels, notes }: &mut Suggestion) {
        let is_audited = spec.endpoint.callers.is_some() && PolicyMode::of(&spec.labels) == PolicyMode::Audit;
        if !is_audited {
            if let Some(gap) = self.flows.uncounted.first() {
                notes.insert(format!(
                    "Its callers are not known, since {} counts no connections. Audit them.",
                    gap.node
                ));
                return;
            }
            notes.insert("Only its TCP callers are known. An audit shows the others.".into());
        }
        let mut callers = BTreeMap::<&str, BTreeSet<Ports>>::new();
        for (from, ports) in self.flows.calls_to(&spec.name) {
            match from.service() {
                Some(caller) if self.services.contains(caller) => {
                    _ = callers.entry(caller).or_default().insert(ports)
                }
                Some(_) => {}
                None => _ = notes.insert(format!("{from} has called it, but only services can be allowed.")),
            }
        }
        let of_caller = |(name, ports): (&str, _)| {
            Vec::from_iter(
                least(ports).into_iter().map(|ports| Caller::Service(name.to_owned(), ports).to_string()),
            )
        };
        let rules = Vec::from_iter(callers.into_iter().flat_map(of_caller));
        if rules.is_empty() {
            labels.insert(ISOLATE_LABEL, "true".into());
        } else {
            labels.insert(ALLOW_FROM_LABEL, rules.join(","));
        }
    }

    /// What a rule refuses today is more likely meant than needed. Clients from outside are too many to be listed by a machine.
    fn refusals(&self, service: &str, Suggestion { notes, .. }: &mut Suggestion) {
        let mut clients = BTreeMap::<String, Vec<&str>>::new();
        for seen in &self.flows.crossings {
            let owner = if seen.to.is_outside() { &seen.from } else { &seen.to };
            if owner.service() != Some(service) {
                continue;
            }
            if seen.from.is_outside() {
                clients
                    .entry(seen.service())
                    .or_default()
                    .extend((!seen.is_refused()).then_some(&*seen.remote));
            } else if seen.is_refused() {
                notes.insert(format!(
                    "Refused, and left out: {} to {}, {}.",
                    seen.source(),
                    seen.destination(),
                    seen.service()
                ));
            }
        }
        for (port, mut audited) in clients.into_iter().filter(|(_, audited)| !audited.is_empty()) {
            let more = audited.split_off(audited.len().min(MAX_NAMED)).len();
            let more = if more == 0 { String::new() } else { format!(" and {more} more") };
            notes.insert(format!(
                "Clients of port {port} that its rule would refuse: {}{more}.",
                audited.join(", ")
            ));
        }
    }
}
