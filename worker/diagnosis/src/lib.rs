//! Turns facts into findings. Pure, and the only place that judges.
//!
//! A node calls [`conditions`] with its own facts; `doctor` calls [`diagnose`] with those of all nodes. Both run the same checks.
//!
//! * The input: the [`facts`] of nodes, and the `directory` of the swarm with its `node_names` and its `parties`.
//! * The output: a `finding` with its `evidence`.
//! * The checks: `paths` between nodes, with the `barrier` at which packets end; `nat`; the `vpn`; a `host` by itself; a node's
//!   `membership`; `services`; `floating` addresses; the `docker` beside a node. `next_hops` adds causes to faulty paths. For a dry run, [`taken_ports`].
//! * The checks that begin with a symptom: `tasks` that are missing or keep ending, `calls` that fail, `published` ports
//!   that do not answer, and `mentions` of names that cannot resolve. For the last three, a trace finds where the connection ends.
//!   `settings` has the calls that fail without a handshake.
//! * The checks within containers: those that are `running` and suffer, whose `health` check fails, or whose `requests` the API refuses.
//! * The `border`: what rules have refused, and the [`remedy`] for it.
//! * [`acknowledgements`]: findings that are meant.
//! * [`trace`]: the way of one connection. [`relays`]: commands that cut nodes off.

pub mod acknowledgements;
mod barrier;
mod border;
mod calls;
mod directory;
mod docker;
mod evidence;
pub mod facts;
mod finding;
mod floating;
mod health;
mod host;
mod membership;
mod mentions;
mod nat;
mod next_hops;
mod node_names;
mod parties;
mod paths;
mod published;
pub mod relays;
pub mod remedy;
mod requests;
mod running;
mod services;
mod settings;
pub mod taken_ports;
mod tasks;
#[cfg(test)]
mod tests;
pub mod trace;
mod vpn;

use std::collections::BTreeMap;

pub use calls::{Call, suspicious_calls};
pub use directory::Directory;
pub use evidence::Evidence;
use facts::NodeFacts;
use finding::Findings;
pub use finding::{Finding, Repair, Subject};
pub use mentions::{Mention, doubtful_mentions};
pub use node_names::{NodeNames, NodeRef};
pub use paths::probed_paths;
use proto::model::ConditionCode;
pub use published::{PortProbe, SilentPort, port_probes};

/// The connections that were seen to fail.
#[derive(Default)]
pub struct Symptoms {
    pub calls: Vec<Call>,
    pub ports: Vec<SilentPort>,
    pub mentions: Vec<Mention>,
}

/// One finding for each cause, the gravest first.
pub fn diagnose(nodes: &[NodeFacts], directory: &Directory, symptoms: &Symptoms) -> Vec<Finding> {
    let mut findings = Findings::default();
    let names = &directory.names;
    for node in nodes {
        // A restored swarm is silent towards nodes that it has removed.
        if node.membership.ahead.is_empty() {
            paths::check_inbound(node, names, &mut findings);
            paths::check_gossip(node, directory.is_manager.then_some(nodes), names, &mut findings);
            nat::check(node, names, &mut findings);
            vpn::check(node, nodes, names, &mut findings);
        }
        host::check(&names.of(node), node, directory, &mut findings);
        tasks::check_containers(&names.of(node), node, &mut findings);
        requests::check(node, directory, &mut findings);
        border::check(node, directory, &mut findings);
        membership::check_node(node, names, &mut findings);
        if let Some(beside) = &node.docker {
            docker::check(&names.of(node), beside, directory, &mut findings);
        }
    }
    running::check(nodes, directory, &mut findings);
    floating::check(nodes, names, &mut findings);
    if directory.is_manager {
        membership::check_swarm(directory, nodes, &mut findings);
        services::check(directory, nodes, &mut findings);
    }
    // A worker does not know which names exist.
    for node in nodes.iter().filter(|_| !directory.is_worker()) {
        calls::check_names(node, directory, &mut findings);
    }
    for call in &symptoms.calls {
        calls::check(call, nodes, directory, &mut findings);
    }
    for mention in &symptoms.mentions {
        mentions::check(mention, nodes, directory, &mut findings);
    }
    published::check(&symptoms.ports, directory, &mut findings);
    for finding in findings.iter_mut() {
        next_hops::explain(finding, nodes, names);
    }
    acknowledgements::apply(nodes, directory, &mut findings);
    let mut findings = findings.folded();
    for finding in &mut findings {
        finding.affects = services::affected(directory, finding);
    }
    findings
}

/// What a node reports to the managers: a message for each code.
pub fn conditions(node: &NodeFacts) -> BTreeMap<ConditionCode, String> {
    let findings = diagnose(std::slice::from_ref(node), &Directory::default(), &Symptoms::default());
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for finding in findings.into_iter().filter(|finding| finding.code.is_self_diagnosed()) {
        let place = if finding.directions.is_empty() { String::new() } else { finding.place() + ": " };
        all.entry(finding.code).or_default().push(place + &finding.message);
    }
    all.into_iter().map(|(code, messages)| (code, messages.join("; "))).collect()
}
