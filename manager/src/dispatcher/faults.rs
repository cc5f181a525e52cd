//! Faults: problems that a node cannot solve by itself, such as a port held by another program or a blocking firewall. Nodes
//! report them in heartbeats. They become conditions of the node and of the affected services, and the cluster does not
//! count as converged while they last.

use std::collections::BTreeSet;

use proto::{
    model::{
        Condition, ConditionCode, ConditionKind, Node, NodeId, NodeState, PublishMode, Service, Severity,
        Timestamp,
    },
    pb,
};

use super::sessions::Progress;
use crate::store::{
    command::{Command, ObjectId},
    state::State,
};

/// Limits on what a node can report: number of faults, and length of each in bytes.
const FAULTS: usize = 64;
const TEXT: usize = 512;

/// A fault as the leader keeps it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    pub(super) kind: ConditionKind,
    pub(super) message: String,
}

/// Whether nodes report this kind. The managers' loops set the others, and maybe those of later releases.
fn is_own(kind: &ConditionKind) -> bool {
    kind.code().is_reported()
}

/// The reported faults within those limits, with one per kind, since a node has one condition per kind. Two would replace
/// each other for ever.
pub fn bounded(faults: Vec<pb::Fault>) -> Vec<Fault> {
    let cut = |text: &str| text[..text.floor_char_boundary(TEXT)].to_owned();
    let faults = faults.iter().map(|f| Fault { kind: cut(&f.kind).into(), message: cut(&f.message) });
    // The leader adds these, from what two machines say.
    let mut kinds =
        BTreeSet::from([ConditionCode::GossipBlocked, ConditionCode::NodeCloned].map(ConditionKind::from));
    let own = faults.filter(|f| is_own(&f.kind) && !f.message.is_empty());
    own.filter(|f| kinds.insert(f.kind.clone())).take(FAULTS).collect()
}

/// The first fault that prevents convergence. A firewall that the administrator closed on purpose does not.
pub fn first(progress: &Progress) -> Option<&str> {
    let is_error = |fault: &&Fault| fault.kind.code().severity() == Severity::Error;
    progress.faults.iter().flatten().find(is_error).map(|fault| fault.message.as_str())
}

/// Updates the nodes' conditions to the reported faults. A node that has not reported in this term keeps its conditions.
pub fn plan(state: &State, said: impl Fn(&NodeId) -> Option<Vec<Fault>>, now: Timestamp) -> Vec<Command> {
    let mut commands = Vec::new();
    for node in state.nodes.values() {
        let Some(said) = said(&node.id) else { continue };
        let mut set = |kind: &ConditionKind, message: &str| {
            let condition = Condition { kind: kind.clone(), message: message.to_owned(), since: now };
            commands.push(Command::SetCondition { object: ObjectId::Node(node.id.clone()), condition });
        };
        for fault in &said {
            let stands = node.conditions.iter().any(|c| c.kind == fault.kind && c.message == fault.message);
            if !stands {
                set(&fault.kind, &fault.message);
            }
        }
        let over = |c: &&Condition| is_own(&c.kind) && !said.iter().any(|f| f.kind == c.kind);
        node.conditions.iter().filter(over).for_each(|c| set(&c.kind, ""));
    }
    commands
}

/// The service with additional conditions that are computed on demand and not stored: problems with its ports on the nodes,
/// options that cannot take effect, data that its tasks have left behind, and an update that does not get on.
pub fn shown(state: &State, service: &Service) -> Service {
    let ports = service.allocation.iter().flat_map(|a| &a.ports).filter(|p| p.mode == PublishMode::Ingress);
    let mut shown = service.clone();
    for port in ports {
        let kind = ConditionKind::port(port.published, port.protocol);
        let on = |node: &Node| {
            let condition = node.conditions.iter().find(|c| c.kind == kind)?;
            Some((format!("{}: {}", node.hostname(), condition.message), condition.since))
        };
        let live = state.nodes.values().filter(|n| n.status.state == NodeState::Ready);
        let (texts, times): (Vec<String>, Vec<Timestamp>) = live.filter_map(|n| on(n)).unzip();
        if let Some(since) = times.into_iter().min() {
            shown.conditions.push(Condition { kind, message: texts.join("; "), since });
        }
    }
    shown.conditions.extend(super::reach::gaps(state, service));
    shown.conditions.extend(crate::scheduler::volumes::left_behind(state, service));
    shown.conditions.extend(crate::orchestrator::stall(state, service));
    shown
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proto::model::ServiceAllocation;

    use super::*;
    use crate::tests::fixture::{self, port};

    fn fault(kind: &str, message: &str) -> Fault {
        Fault { kind: kind.into(), message: message.into() }
    }

    #[test]
    fn what_a_node_says_stands_on_it_until_it_says_otherwise() {
        let mut state = fixture::state();
        fixture::add_nodes(&mut state, &["n1", "n2"]);
        let of_allocator =
            Condition { kind: "allocation".into(), message: "why".into(), since: Timestamp(1) };
        let object = ObjectId::Node(fixture::node_id("n1"));
        fixture::must(
            &mut state,
            vec![Command::SetCondition { object, condition: of_allocator }],
            Timestamp(1),
        );
        let mut pass = |said: Option<Vec<Fault>>| {
            let at = Timestamp(2);
            let commands = plan(&state, |id| said.clone().filter(|_| id.as_str() == "n1"), at);
            let count = commands.len();
            fixture::must(&mut state, commands, at);
            let node = state.nodes.get("n1").unwrap();
            let kinds: Vec<String> = node.conditions.iter().map(|c| c.kind.to_string()).collect();
            (count, kinds)
        };
        let all = |kinds: &[&str]| kinds.iter().map(|k| (*k).to_owned()).collect::<Vec<_>>();
        assert_eq!(pass(None), (0, all(&["allocation"])));
        let taken = vec![fault("port 80/tcp", "in use by nginx")];
        assert_eq!(pass(Some(taken.clone())), (1, all(&["allocation", "port 80/tcp"])));
        assert_eq!(pass(Some(taken)).0, 0, "said once");
        assert_eq!(pass(None).1, all(&["allocation", "port 80/tcp"]), "a new leader has not heard it yet");
        assert_eq!(pass(Some(vec![fault("firewall", "drops")])), (2, all(&["allocation", "firewall"])));
        assert_eq!(pass(Some(Vec::new())), (1, all(&["allocation"])));
    }

    #[test]
    fn what_is_not_a_nodes_own_to_say_is_passed_by_and_the_rest_is_bounded() {
        let sent = |f: Fault| pb::Fault { kind: f.kind.into(), message: f.message };
        let bounded = |faults: Vec<Fault>| bounded(faults.into_iter().map(sent).collect());
        let odd = [fault("allocation", "mine"), fault("port 80/tcp", "")];
        assert_eq!(bounded(odd.into()), []);
        let ports = (1..=100).map(|n| fault(&format!("port {n}/tcp"), &"ü".repeat(400)));
        let long = bounded(ports.collect());
        assert_eq!((long.len(), long[0].message.len()), (FAULTS, TEXT));
        let twice = bounded(vec![fault("port 80/tcp", "one"), fault("port 80/tcp", "another")]);
        assert_eq!(twice, [fault("port 80/tcp", "one")]);
        let long = |end: &str| fault(&format!("port {}{end}", "8".repeat(TEXT)), "in use");
        assert_eq!(bounded(vec![long("a"), long("b")]).len(), 1, "which differ beyond what is kept");
        let at = |faults| Progress { faults: Some(faults), ..Progress::default() };
        assert_eq!(first(&at(vec![fault("firewall", "drops")])), None);
        assert_eq!(first(&at(vec![fault("port 80/tcp", "in use")])), Some("in use"));
        assert_eq!(first(&at(vec![fault("network", "no mesh")])), Some("no mesh"));
    }

    #[test]
    fn a_service_shows_where_its_ports_are_not_served() {
        let mut state = fixture::state();
        fixture::add_nodes(&mut state, &["n1", "n2"]);
        let mut web = fixture::service(&state, "web", 1, &[], &[port(80, 8080)]);
        web.allocation =
            Some(ServiceAllocation { ports: vec![port(80, 8080)], ..ServiceAllocation::default() });
        assert_eq!(shown(&state, &web).conditions, []);
        let commands = plan(&state, |_| Some(vec![fault("port 80/tcp", "in use by nginx")]), Timestamp(2));
        fixture::must(&mut state, commands, Timestamp(2));
        fixture::report_node(&mut state, "n2", NodeState::Down);
        let shown = shown(&state, &web);
        assert_eq!(shown.conditions.len(), 1);
        assert_eq!(
            shown.conditions[0].message, "n1: in use by nginx",
            "of a node that is down nothing is known"
        );
    }
}
