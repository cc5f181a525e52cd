//! Checks of how nodes stand with the managers.

use std::{collections::BTreeMap, net::SocketAddr, slice};

use proto::model::{ConditionCode::*, Node, NodeState};

use super::{Directory, Evidence, Finding, NodeNames, facts::NodeFacts, finding::Findings};

/// Less does no harm to logs and certificates.
const MAX_CLOCK_OFFSET_MILLIS: u64 = 30_000;
const STALE: &str = "it belongs to the swarm as it was before a restore";

pub(crate) fn check_node(node: &NodeFacts, names: &NodeNames, findings: &mut Findings) {
    let (name, membership) = (&names.of(node), &node.membership);
    if let Some(failure) = &membership.failure {
        let code = if membership.is_clone { NodeCloned } else { MembershipFailed };
        findings.saying(code, failure.clone()).on(name);
        return;
    }
    if !membership.ahead.is_empty() {
        findings
            .saying(StaleEpoch, STALE.into())
            .on(name)
            .because(Evidence::LaterEpoch(membership.ahead.clone()));
        return;
    }
    let links = &membership.managers;
    let failed: Vec<_> = links.iter().filter(|link| link.error.is_some()).collect();
    let lacks_quorum = !failed.is_empty() && 2 * failed.len() >= links.len();
    let has_no_leader = membership.is_leaderless && (lacks_quorum || membership.disconnected.is_some());
    if has_no_leader {
        let message = "the managers have no leader; tasks go on, but nothing can change";
        advise_following(findings.saying(NoLeader, message.into()).on(name), slice::from_ref(node));
    }
    // One manager that is away may be restarting, and the others will say if it is down.
    let is_stranded = has_no_leader || failed.len() == links.len();
    for &link in failed.iter().filter(|link| link.is_heard || is_stranded) {
        let finding = findings
            .saying(
                ManagerUnreachable,
                format!("no connection to the manager's port {}/tcp", link.addr.port()),
            )
            .between(name, &names.peer(link.id.as_ref(), &link.name))
            .because(Evidence::ManagerLink(link.clone()));
        if !link.is_heard {
            advise_following(finding, &[]);
        }
    }
    if let Some(error) = membership.disconnected.as_ref().filter(|_| failed.is_empty() || !is_stranded) {
        let finding = findings
            .saying(ManagerUnreachable, "it has no session with the managers".into())
            .on(name)
            .because(Evidence::Reported(error.clone()));
        if node.id.is_some() && links.is_empty() {
            advise_following(finding, &[]);
        }
    }
}

pub(crate) fn check_swarm(directory: &Directory, answered: &[NodeFacts], findings: &mut Findings) {
    // Whatever else these managers know is about a swarm that has gone on without them.
    if !answered.is_empty() && answered.iter().all(|facts| !facts.membership.ahead.is_empty()) {
        return;
    }
    let Directory { nodes, names, .. } = directory;
    let behind: BTreeMap<_, _> = answered.iter().flat_map(|facts| facts.membership.behind.clone()).collect();
    for (id, name) in &behind {
        let listed = || nodes.values().find_map(|node| node.raft_addr);
        let manager = join_addr(answered).or_else(listed).filter(|_| nodes.contains_key(id));
        let node = names.peer(Some(id), name);
        findings.saying(StaleEpoch, STALE.into()).on(&node).because(Evidence::EarlierEpoch { node, manager });
    }
    for node in nodes.values().filter(|node| !behind.contains_key(&node.id)) {
        let has_answered = answered.iter().any(|facts| facts.id.as_ref() == Some(&node.id));
        let is_missing = matches!(node.status.state, NodeState::Down | NodeState::Disconnected)
            || directory.stragglers.contains(&node.id);
        if is_missing && !has_answered {
            check_down(node, answered, names, findings);
        } else {
            check_up(node, has_answered, names, findings);
        }
    }
    check_clocks(answered, names, findings);
    let up = || nodes.values().filter(|node| node.status.state == NodeState::Ready);
    for node in up().filter(|node| names.owners(node.hostname()).len() > 1) {
        if up().any(|other| other.id != node.id && other.hostname() == node.hostname()) {
            let message = format!(
                "several nodes are called {}, so commands and constraints cannot tell them apart by name",
                node.hostname()
            );
            let name = names.get(&node.id);
            let addr = node.description.as_ref().and_then(|description| description.advertise_addr);
            findings
                .saying(DuplicateHostname, message)
                .on(&name)
                .evidence
                .extend(addr.map(|addr| Evidence::NodeAddress(name, addr)));
        }
    }
}

fn check_down(node: &Node, answered: &[NodeFacts], names: &NodeNames, findings: &mut Findings) {
    let name = names.get(&node.id);
    let hears = |facts: &&NodeFacts| facts.membership.hears_down.contains(&node.id);
    let witnesses: Vec<_> = answered.iter().filter(hears).map(|facts| names.of(facts)).collect();
    if witnesses.is_empty() {
        let finding = findings.saying(NodeDown, "neither the managers nor other nodes hear it".into());
        finding.on(&name).because(Evidence::Reported(format!("{name}: {}", node.status.message)));
        advise_following(finding, answered);
    } else {
        let finding = findings.saying(ManagerUnreachable, "it runs, but does not reach the managers".into());
        finding.on(&name).because(Evidence::HeardBy { node: name, witnesses });
        advise_following(finding, answered);
    }
}

fn join_addr(answered: &[NodeFacts]) -> Option<SocketAddr> {
    let managers = answered
        .iter()
        .map(|facts| &facts.membership)
        .filter(|node| node.join_addr.is_some() && node.ahead.is_empty());
    managers.min_by_key(|node| node.is_leaderless)?.join_addr
}

/// Nothing tells a node of the managers' new addresses if it is behind NAT, or if it was away while all of them changed.
pub(crate) fn advise_following(finding: &mut Finding, answered: &[NodeFacts]) {
    let manager = join_addr(answered).map_or_else(|| "MANAGER".to_owned(), |addr| addr.to_string());
    let help = finding.code.help();
    finding.advise(format!(
        "{help}; on a node that knows only former addresses of the managers: rnctl swarm follow {manager}"
    ));
}

fn check_up(node: &Node, has_answered: bool, names: &NodeNames, findings: &mut Findings) {
    for condition in &node.conditions {
        let code = condition.kind.code();
        // What a node has just said is newer than its last heartbeat. Of its clones it knows nothing.
        let is_outdated = has_answered && code.is_reported() && code != NodeCloned;
        if !is_outdated && code != KeyWorn {
            findings.saying(code, condition.message.clone()).on(&names.get(&node.id));
        }
    }
}

/// The median is taken to be right, since the wrong clock may be that of the manager that has asked.
fn check_clocks(answered: &[NodeFacts], names: &NodeNames, findings: &mut Findings) {
    let mut offsets: Vec<_> =
        answered.iter().filter_map(|facts| Some((facts.clock_offset?, facts))).collect();
    offsets.sort_by_key(|(offset, _)| *offset);
    let Some(&(median, _)) = offsets.get(offsets.len() / 2) else { return };
    for (offset, facts) in
        offsets.iter().filter(|(offset, _)| offset.abs_diff(median) >= MAX_CLOCK_OFFSET_MILLIS)
    {
        let (node, seconds) = (names.of(facts), offset.saturating_sub(median) / 1000);
        findings
            .saying(ClockSkew, "its clock differs from the other nodes'".into())
            .on(&node)
            .because(Evidence::ClockOffset { node, seconds });
    }
}
