//! Checks of services and their networks, and which of them a finding affects.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    model::{
        Condition, ConditionCode::*, Network, NetworkAttachmentConfig, NetworkDriver, NodeState, PublishMode,
        Service, Task, TaskState,
    },
    rules::names,
};

use super::{
    facts::{NodeFacts, SwarmFacts},
    finding::{Finding, Findings, list},
};

/// So many failures in a row are no accident.
const FAILURES: usize = 2;

impl SwarmFacts {
    fn network(&self, id: &str) -> Option<&Network> {
        self.networks.iter().find(|network| network.id.as_str() == id).map(|network| &**network)
    }

    fn network_name<'a>(&'a self, id: &'a str) -> &'a str {
        self.network(id).map_or(id, |network| &network.spec.name)
    }
}

pub(crate) fn check(swarm: &SwarmFacts, nodes: &[NodeFacts], findings: &mut Findings) {
    for network in &swarm.networks {
        for condition in &network.conditions {
            findings.about(
                condition.kind.code(),
                format!("network {}", network.spec.name),
                condition.message.clone(),
            );
        }
    }
    let mut tasks = BTreeMap::<_, Vec<&Task>>::new();
    swarm.tasks.iter().for_each(|task| tasks.entry(&task.service_id).or_default().push(task));
    for service in &swarm.services {
        let tasks = tasks.remove(&service.id).unwrap_or_default();
        check_conditions(swarm, service, &tasks, findings);
        check_failures(swarm, service, tasks, findings);
    }
    for shared in names::shared(&swarm.services) {
        let message = format!("the name {} leads to several services: {}", shared.name, list(&shared.owners));
        findings.about(
            AmbiguousName,
            format!("network {}", swarm.network_name(shared.network.as_str())),
            message,
        );
    }
    for node in nodes {
        for (caller, name) in &node.host.unresolved {
            if let Some(finding) = check_call(swarm, caller, name, findings) {
                finding.on(&node.name);
            }
        }
    }
}

fn check_conditions(swarm: &SwarmFacts, service: &Service, tasks: &[&Task], findings: &mut Findings) {
    // Nodes that have yet to find a new leader take no tasks, and a replacement may wait for its predecessor's place.
    let is_in_motion =
        swarm.nodes.iter().any(|n| n.status.state == NodeState::Unknown && n.description.is_some())
            || tasks
                .iter()
                .any(|task| task.desired > TaskState::Running && task.status.state == TaskState::Running);
    let lacks_subnet =
        |on: &NetworkAttachmentConfig| swarm.network(&on.target).is_some_and(|n| n.allocation.is_none());
    let waiting = tasks
        .iter()
        .filter(|task| task.desired <= TaskState::Running && task.status.state < TaskState::Assigned);
    let name = &service.spec.name;
    for condition in service.conditions.iter().chain(waiting.flat_map(|task| &task.conditions)) {
        match condition.kind.code() {
            // The node's or the network's own finding covers these.
            PortInUse => {}
            NotAllocated if service.spec.task.networks.iter().any(lacks_subnet) => {}
            NoSuitableNode | IneffectiveOption if is_in_motion => {}
            NotAllocated if let Some((network, subnet)) = exhausted(swarm, condition) => {
                findings
                    .about(NotAllocated, format!("network {network}"), "it has no free address".into())
                    .because(format!("{name} waits: {}", condition.message))
                    .repair(None, "rnctl network update --subnet-add {} {}", &[&subnet, &network]);
            }
            VolumeLeftBehind => {
                findings
                    .about(VolumeLeftBehind, format!("service {name}"), condition.message.clone())
                    .repair(None, "rnctl service update --follow-volumes --force {}", &[name]);
            }
            code => _ = findings.about(code, format!("service {name}"), condition.message.clone()),
        }
    }
}

/// The network that is full, and a request for another subnet. Only the allocator's message is stored.
fn exhausted<'a>(swarm: &'a SwarmFacts, condition: &Condition) -> Option<(&'a str, &'static str)> {
    swarm.networks.iter().find_map(|network| {
        let name = network.spec.name.as_str();
        let (_, subnets) =
            condition.message.split_once(&format!("network {name} has no free address in "))?;
        Some((name, if subnets.split('/').next()?.contains(':') { "::/64" } else { "0.0.0.0/24" }))
    })
}

fn check_failures(swarm: &SwarmFacts, service: &Service, mut tasks: Vec<&Task>, findings: &mut Findings) {
    let slot = |task: &Task| (task.slot, task.node_id.clone().filter(|_| task.slot == 0));
    tasks.sort_by_key(|task| (slot(task), task.meta.created_at));
    for slot in tasks.chunk_by(|a, b| slot(a) == slot(b)) {
        // The slot is to have a task, and none runs.
        let Some(next) =
            slot.last().filter(|t| t.desired <= TaskState::Running && t.status.state != TaskState::Running)
        else {
            continue;
        };
        let has_failed = |t: &&&Task| {
            matches!(t.status.state, TaskState::Failed | TaskState::Rejected) && t.spec == next.spec
        };
        let failed: Vec<_> =
            slot.iter().rev().skip_while(|t| !t.status.state.is_terminal()).take_while(has_failed).collect();
        if let Some(last) = failed.first().filter(|_| failed.len() >= FAILURES) {
            let finding = findings.about(
                TasksFailing,
                format!("service {}", service.spec.name),
                "its tasks keep failing".into(),
            );
            let node = swarm.nodes.iter().find(|node| Some(&node.id) == last.node_id.as_ref());
            finding
                .because(last.reason().to_owned())
                .nodes
                .extend(node.map(|node| node.hostname().to_owned()));
        }
    }
}

/// Whether a name that a service could not resolve is that of a service on other networks.
fn check_call<'a>(
    swarm: &SwarmFacts,
    caller: &str,
    name: &str,
    findings: &'a mut Findings,
) -> Option<&'a mut Finding> {
    let caller = &swarm.services.iter().find(|service| service.spec.name == caller)?.spec;
    let name = name.strip_prefix("tasks.").unwrap_or(name);
    let places =
        swarm.services.iter().flat_map(|s| s.spec.task.networks.iter().map(move |on| (&s.spec.name, on)));
    let is_named = |(service, on): &(&String, &NetworkAttachmentConfig)| {
        !on.is_predefined()
            && on.aliases.iter().chain([*service]).any(|known| known.eq_ignore_ascii_case(name))
    };
    let places: Vec<_> = places.filter(is_named).collect();
    let (callee, first) = places.first()?;
    if places.iter().any(|(_, on)| caller.task.networks.iter().any(|own| own.target == on.target)) {
        return None;
    }
    let message = format!("it asks for {name}, which is on none of its networks");
    let finding = findings.about(NoCommonNetwork, format!("service {}", caller.name), message);
    for (service, on) in &places {
        finding.because(format!(
            "{service} is on network {}, {} is not",
            swarm.network_name(&on.target),
            caller.name
        ));
    }
    if places.iter().all(|(service, _)| service == callee) {
        finding.repair(
            None,
            "rnctl service update --network-add {} {}",
            &[&swarm.network_name(&first.target), &caller.name],
        );
    }
    Some(finding)
}

/// The overlays with tasks at both ends of a faulty path, and the ports of the mesh with tasks at either.
pub(crate) fn affected(swarm: &SwarmFacts, finding: &Finding) -> Vec<String> {
    if finding.directions.is_empty() || finding.code == ManagerUnreachable {
        return Vec::new();
    }
    let ends = swarm.nodes.iter().filter(|node| finding.nodes.contains(node.hostname()));
    let ends: BTreeMap<_, _> = ends.map(|node| (&node.id, node.hostname())).collect();
    let (mut networks, mut served) = (BTreeMap::<_, (BTreeSet<_>, BTreeSet<_>)>::new(), BTreeSet::new());
    for task in swarm.tasks.iter().filter(|task| task.status.state == TaskState::Running) {
        let Some(node) = task.node_id.as_ref().and_then(|id| ends.get(id)) else { continue };
        served.insert(&task.service_id);
        for attachment in task.allocation.iter().flat_map(|allocation| &allocation.attachments) {
            let (nodes, services) = networks.entry(attachment.network.as_str()).or_default();
            nodes.insert(*node);
            services.insert(&task.service_name);
        }
    }
    let is_plain_too = finding.code != EncryptionBlocked;
    let mut all = Vec::new();
    for (id, (nodes, services)) in networks {
        if let Some(Network { spec, .. }) = swarm.network(id)
            && matches!(&spec.driver, NetworkDriver::Overlay(options) if is_plain_too || options.encryption.is_some())
            && finding
                .directions
                .iter()
                .any(|(from, to)| nodes.contains(from.as_str()) && nodes.contains(to.as_str()))
        {
            all.push(format!("network {} ({})", spec.name, list(services)));
        }
    }
    all.sort();
    let served = swarm.services.iter().filter(|service| is_plain_too && served.contains(&service.id));
    let ports = served.flat_map(|service| &service.allocation).flat_map(|allocation| &allocation.ports);
    let ports: BTreeSet<_> = ports.filter(|p| p.mode == PublishMode::Ingress).map(|p| p.published).collect();
    if !ports.is_empty() {
        all.push(format!("published port{} {}", if ports.len() > 1 { "s" } else { "" }, list(ports)));
    }
    all
}
