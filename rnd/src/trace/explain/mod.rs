//! Turns what was found into hops. Pure.
//!
//! The tables predict, and the connection decides: if it arrives, what should have stopped it is only a warning.

mod delivery;
mod destination;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, net::SocketAddr};

use docker_api::trace::{Hop, Target, Trace, Verdict};
use proto::{
    error::ApiError,
    model::{NodeId, Port, Protocol},
};

use super::{
    directory::Directory,
    facts::{Attempt, Backend, Outcome, Route},
};

/// All that the nodes have said.
#[derive(Default)]
pub struct Evidence {
    /// The container or machine that has connected.
    pub client: String,
    /// The node of the container, or of the published port.
    pub node: Option<NodeId>,
    pub to: Option<Target>,
    /// None if the user has named none and nothing is known to listen.
    pub port: Option<Port>,
    pub protocol: Protocol,
    pub route: Route,
    pub inspected: Vec<Inspected>,
    pub attempts: Vec<Attempt>,
}

/// A backend, and where it listens.
pub struct Inspected {
    pub backend: Backend,
    pub listeners: Result<Vec<SocketAddr>, ApiError>,
}

pub fn trace(evidence: &Evidence, directory: &Directory) -> Trace {
    let mut way = Way { evidence, route: &evidence.route, directory, hops: Vec::new() };
    let goes_on = match (&evidence.route.source, &evidence.to) {
        (Some(source), Some(to)) => way.name_and_network(source, &to.host),
        _ => way.published_port(),
    };
    if goes_on {
        way.policy();
        way.backends();
        way.nodes();
        way.firewall();
        way.listener();
        way.connection();
    }
    let attempts = &evidence.attempts;
    let arrived = goes_on && !attempts.is_empty() && attempts.iter().all(|a| a.outcome == Outcome::Answered);
    let overruled = way.hops.iter_mut().filter(|hop| arrived && hop.result == Verdict::Failed);
    overruled.for_each(|hop| hop.result = Verdict::Warning);
    Trace { arrived, hops: way.hops }
}

struct Way<'a> {
    evidence: &'a Evidence,
    route: &'a Route,
    directory: &'a Directory,
    hops: Vec<Hop>,
}

impl Way<'_> {
    fn add(&mut self, step: &str, result: Verdict, message: impl Into<String>, help: impl Into<String>) {
        self.hops.push(Hop { step: step.into(), result, message: message.into(), help: help.into() });
    }

    fn pass(&mut self, step: &str, message: impl Into<String>) {
        self.add(step, Verdict::Ok, message, "");
    }

    fn fail(&mut self, step: &str, message: impl Into<String>, help: impl Into<String>) {
        self.add(step, Verdict::Failed, message, help);
    }

    fn has_failed(&self) -> bool {
        self.hops.iter().any(|hop| hop.result == Verdict::Failed)
    }

    /// `web.2 on host1`; for a global service, whose tasks are named after their nodes' ids, `agent on host1`.
    fn located(&self, name: &str, node: Option<&NodeId>) -> String {
        let Some(id) = node else { return name.to_owned() };
        format!(
            "{} on {}",
            name.strip_suffix(&format!(".{id}")).unwrap_or(name),
            self.directory.name_of(node)
        )
    }

    fn described(&self, backend: &Backend) -> String {
        self.located(&backend.name, backend.node.as_ref())
    }
}

/// The first few, sorted and each once.
fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    const SHOWN: usize = 4;
    let all: BTreeSet<String> = items.into_iter().map(|item| item.to_string()).collect();
    let first = all.iter().take(SHOWN).map(String::as_str).collect::<Vec<_>>().join(", ");
    if all.len() > SHOWN { format!("{first} and {} more", all.len() - SHOWN) } else { first }
}
