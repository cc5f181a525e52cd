//! Checks of how nodes stand with the managers.

use std::collections::BTreeMap;

use proto::model::{ConditionCode::*, Node, NodeState};

use super::{
    facts::{NodeFacts, SwarmFacts},
    finding::{Findings, list},
};

const STALE: &str = "it belongs to the swarm as it was before a restore";

pub(crate) fn check_node(NodeFacts { name, membership, .. }: &NodeFacts, findings: &mut Findings) {
    if let Some(failure) = &membership.failure {
        let code = if membership.is_clone { NodeCloned } else { MembershipFailed };
        findings.saying(code, failure.clone()).on(name);
        return;
    }
    if !membership.ahead.is_empty() {
        let evidence =
            format!("{} follow the new managers; rnctl info there lists those", list(&membership.ahead));
        findings.saying(StaleEpoch, STALE.into()).on(name).because(evidence);
        return;
    }
    let links = &membership.managers;
    let failed: Vec<_> = links.iter().filter_map(|link| Some((link, link.error.as_ref()?))).collect();
    let lacks_quorum = !failed.is_empty() && 2 * failed.len() >= links.len();
    let has_no_leader = membership.is_leaderless && (lacks_quorum || membership.disconnected.is_some());
    if has_no_leader {
        findings
            .saying(NoLeader, "the managers have no leader; tasks go on, but nothing can change".into())
            .on(name);
    }
    // One manager that is away may be restarting, and the others will say if it is down.
    let is_stranded = has_no_leader || failed.len() == links.len();
    for (link, error) in failed.iter().filter(|(link, _)| link.is_heard || is_stranded) {
        let heard = if link.is_heard { "; that node answers gossip" } else { "" };
        findings
            .saying(
                ManagerUnreachable,
                format!("no connection to the manager's port {}/tcp", link.addr.port()),
            )
            .between(name, &link.name)
            .because(format!("{}: {error}{heard}", link.addr));
    }
    if let Some(error) = membership.disconnected.as_ref().filter(|_| failed.is_empty() || !is_stranded) {
        findings
            .saying(ManagerUnreachable, "it has no session with the managers".into())
            .on(name)
            .because(error.clone());
    }
}

pub(crate) fn check_swarm(swarm: &SwarmFacts, answered: &[NodeFacts], findings: &mut Findings) {
    // Whatever else these managers know is about a swarm that has gone on without them.
    if !answered.is_empty() && answered.iter().all(|facts| !facts.membership.ahead.is_empty()) {
        return;
    }
    let behind: BTreeMap<_, _> = answered.iter().flat_map(|facts| facts.membership.behind.clone()).collect();
    let manager = swarm.nodes.iter().find_map(|node| node.raft_addr);
    for (id, name) in &behind {
        let evidence = match manager.filter(|_| swarm.nodes.iter().any(|node| node.id == *id)) {
            Some(manager) => format!("{name} has not followed; run there: rnctl swarm follow {manager}"),
            None => format!("{name} has joined after the backup, and is no member any more"),
        };
        findings.saying(StaleEpoch, STALE.into()).on(name).because(evidence);
    }
    for node in swarm.nodes.iter().filter(|node| !behind.contains_key(&node.id)) {
        let has_answered = answered.iter().any(|facts| facts.id.as_ref() == Some(&node.id));
        match node.status.state {
            NodeState::Down | NodeState::Disconnected if !has_answered => {
                check_down(node, answered, findings)
            }
            _ => check_up(node, has_answered, findings),
        }
    }
}

fn check_down(node: &Node, answered: &[NodeFacts], findings: &mut Findings) {
    let name = Some(node.hostname()).filter(|name| !name.is_empty()).unwrap_or(node.id.as_str());
    let hears = |facts: &&NodeFacts| facts.membership.hears_down.contains(&node.id);
    let witnesses = list(answered.iter().filter(hears).map(|facts| &facts.name));
    if witnesses.is_empty() {
        let finding = findings.saying(NodeDown, "neither the managers nor other nodes hear it".into());
        finding.on(name).because(format!("{name}: {}", node.status.message));
    } else {
        let finding = findings.saying(ManagerUnreachable, "it runs, but does not reach the managers".into());
        finding
            .on(name)
            .because(format!("{name} answers the gossip of {witnesses}; doctor on {name} says more"));
    }
}

fn check_up(node: &Node, has_answered: bool, findings: &mut Findings) {
    for condition in &node.conditions {
        let code = condition.kind.code();
        // What a node has just said is newer than its last heartbeat. Of its clones it knows nothing.
        let is_outdated = has_answered && code.is_reported() && code != NodeCloned;
        if !is_outdated && code != KeyWorn {
            findings.saying(code, condition.message.clone()).on(node.hostname());
        }
    }
    // The leader stores the offset only in these words.
    if node.status.message.starts_with("its clock is ") {
        findings.saying(ClockSkew, node.status.message.clone()).on(node.hostname());
    }
}
