//! Turns facts into findings. Pure.
//!
//! A node calls [`conditions`] with its own facts; `doctor` calls [`diagnose`] with those of all nodes and the managers' state.
//! Both run the same checks.
//!
//! * [`facts`]: the input. `finding`: the output, and how effects are folded under their cause.
//! * The checks: `paths` between nodes, with the `barrier` at which packets end; `nat`; a `host` by itself; a node's
//!   `membership`; `services`.

mod barrier;
pub mod facts;
mod finding;
mod host;
mod membership;
mod nat;
mod paths;
mod services;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use facts::{NodeFacts, SwarmFacts};
use finding::Findings;
pub use finding::{Finding, Repair};
use proto::model::ConditionCode;

/// One finding for each cause, the gravest first. `swarm` is none unless a manager has collected the facts.
pub fn diagnose(nodes: &[NodeFacts], swarm: Option<&SwarmFacts>) -> Vec<Finding> {
    let mut findings = Findings::default();
    for node in nodes {
        // A restored swarm is silent towards nodes that it has removed.
        if node.membership.ahead.is_empty() {
            paths::check_inbound(node, &mut findings);
            paths::check_gossip(node, swarm.map(|_| nodes), &mut findings);
            nat::check(node, &mut findings);
        }
        host::check(node, &mut findings);
        membership::check_node(node, &mut findings);
    }
    if let Some(swarm) = swarm {
        membership::check_swarm(swarm, nodes, &mut findings);
        services::check(swarm, nodes, &mut findings);
    }
    let mut findings = findings.folded();
    if let Some(swarm) = swarm {
        findings.iter_mut().for_each(|finding| finding.affects = services::affected(swarm, finding));
    }
    findings
}

/// What a node reports to the managers: a message for each code.
pub fn conditions(node: &NodeFacts) -> BTreeMap<ConditionCode, String> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for finding in
        diagnose(std::slice::from_ref(node), None).into_iter().filter(|f| f.code.is_self_diagnosed())
    {
        all.entry(finding.code).or_default().push(match finding.directions.is_empty() {
            true => finding.message,
            false => format!("{}: {}", finding.place(), finding.message),
        });
    }
    all.into_iter().map(|(code, messages)| (code, messages.join("; "))).collect()
}
