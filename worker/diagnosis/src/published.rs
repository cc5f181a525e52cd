//! Published ports that do not answer. Each is tried on each node, with a handshake and no data.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use proto::{
    model::{
        ConditionCode::{PortRestricted, PortUnreachable},
        NodeId, Port, Protocol,
    },
    rules::listening::LISTEN_TIMEOUT,
};

use crate::{
    Directory, Evidence, Subject,
    facts::{NodeFacts, PublishedPort},
    finding::Findings,
    trace::{Observations, explain},
};

/// The connections that try the ports of one node.
pub struct PortProbe {
    pub node: Option<NodeId>,
    pub client: Option<NodeId>,
    pub ports: Vec<(PublishedPort, SocketAddr)>,
}

/// A port whose connection has failed, and what a trace has seen of another.
pub struct SilentPort {
    pub node: Option<NodeId>,
    pub port: PublishedPort,
    pub seen: Option<Observations>,
}

/// Each node is tried by the next one, since its own connections skip rules that those of a client pass.
pub fn port_probes(nodes: &[NodeFacts], directory: &Directory) -> Vec<PortProbe> {
    let young = young_owners(nodes);
    // A service without tasks has a finding of its own, or is meant to have none.
    let is_served = |port: &&PublishedPort| match &port.owner {
        Subject::Service(name) => {
            directory.is_manager && !directory.lacks_tasks(name) && !young.contains(&port.owner)
        }
        _ => true,
    };
    let spare = spare_ports(nodes);
    let is_spare = |port: &&PublishedPort| {
        let of_mesh = || {
            let allocation = directory.service(port.owner.name())?.allocation.as_ref()?;
            allocation.ports.iter().find(|config| config.published == port.port).map(|config| config.target)
        };
        port.target.or_else(of_mesh).is_some_and(|target| spare.contains(&(port.owner.clone(), target)))
    };
    let mut probes = Vec::new();
    for (node, next) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        let advertised =
            node.id.as_ref().and_then(|id| directory.nodes.get(id)?.description.as_ref()?.advertise_addr);
        let advertised = advertised.filter(|_| nodes.len() > 1);
        let destination = |port: &PublishedPort| {
            let advertised = advertised.filter(|_| !port.is_restricted);
            (port.clone(), (port.addr.or(advertised).unwrap_or(Ipv4Addr::LOCALHOST.into()), port.port).into())
        };
        let ports =
            node.workloads.published.iter().filter(is_served).filter(|port| !is_spare(port)).map(destination);
        let (remote, local): (Vec<_>, Vec<_>) =
            ports.partition(|(_, to): &(_, SocketAddr)| Some(to.ip()) == advertised);
        for (client, ports) in [(next, remote), (node, local)] {
            let chunks = ports.chunks(crate::trace::MAX_CONNECTIONS);
            probes.extend(chunks.map(|ports| PortProbe {
                node: node.id.clone(),
                client: client.id.clone(),
                ports: ports.into(),
            }));
        }
    }
    probes
}

/// Nodes do not tell the closed ports of a container that has just started, so its spare ones would be taken for faults.
fn young_owners(nodes: &[NodeFacts]) -> BTreeSet<&Subject> {
    let running = nodes.iter().flat_map(|node| &node.workloads.running);
    let mut owners: BTreeSet<_> = running.clone().map(|container| &container.owner).collect();
    for container in running {
        if !container.is_starting && Duration::from_millis(container.age_millis) >= LISTEN_TIMEOUT {
            owners.remove(&container.owner);
        }
    }
    owners
}

/// The targets on which nothing listens, although that seems to be no fault.
fn spare_ports(nodes: &[NodeFacts]) -> BTreeSet<(Subject, Port)> {
    let mut all = BTreeSet::new();
    for closed in nodes.iter().map(|node| &node.host.closed_ports) {
        let spare = closed.iter().filter(|port| port.protocol == Protocol::Tcp && port.is_spare(closed));
        all.extend(spare.map(|port| (port.owner(), port.port)));
    }
    all
}

pub(crate) fn check(silent: &[SilentPort], directory: &Directory, findings: &mut Findings) {
    for SilentPort { node, port: PublishedPort { owner, port, .. }, seen } in silent {
        let trace = seen.as_ref().map(|seen| explain(seen, directory));
        if trace.as_ref().is_some_and(|trace| trace.cause().is_none()) {
            continue;
        }
        // The nodes are not among the clients that such a rule lets in.
        let is_restricted =
            seen.iter().flat_map(|seen| &seen.watched).any(|(_, watched)| watched.is_by_source);
        let (code, state) = if is_restricted {
            (PortRestricted, "answers only some addresses")
        } else {
            (PortUnreachable, "does not answer")
        };
        let finding = findings.about(code, owner.clone(), format!("its published port {port}/tcp {state}"));
        if finding.evidence.is_empty() {
            // Where several nodes have one host name, only the id leads to the right one.
            let name = node.as_ref().map(|id| directory.names.key(id)).unwrap_or_default();
            finding.advise(format!("follow a connection: rnctl trace {name}:{port}"));
        }
        finding.nodes.extend(node.as_ref().map(|id| directory.names.get(id)));
        finding.because(Evidence::Reported(format!(
            "no connection to it on {}",
            directory.name_of(node.as_ref())
        )));
        if let Some((seen, trace)) = seen.as_ref().zip(trace) {
            trace.cite_in(finding, seen, directory);
        }
    }
}
