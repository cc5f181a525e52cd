//! Judges of what exists and runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use anyhow::{Result, ensure};

use super::Case;
use crate::chaos::{
    chores::{RELEASED, SENSOR},
    ledger::Key,
    roster::{HostId, Seat},
    survey::{Container, Node, Owner, Service},
    workload::secret_content,
};

pub fn writes(case: &Case<'_>) -> Vec<String> {
    let powered = case.roster.powered();
    let containers = case.survey.containers.iter().filter_map(Container::entry).collect();
    let is_visible = |key: &Key| matches!(key, Key::Container { host, .. } if powered.contains(host));
    let mut violations = case.world.ledger.contradictions(&containers, is_visible);
    for swarm in &case.survey.swarms {
        let found =
            case.world.ledger.contradictions(&swarm.entries(), |key| !matches!(key, Key::Container { .. }));
        violations.extend(found.into_iter().map(|what| format!("{}: {what}", swarm.told_by)));
    }
    violations
}

pub fn nodes(case: &Case<'_>) -> Vec<String> {
    let node = |host: HostId| {
        let is_manager = case.roster.seats[host.0] == Seat::Manager;
        Node {
            hostname: host.to_string(),
            state: "ready".into(),
            role: if is_manager { "manager" } else { "worker" }.into(),
            availability: if case.roster.drained == Some(host) { "drain" } else { "active" }.into(),
            is_reachable_manager: is_manager,
        }
    };
    let wanted: Vec<Node> = case.roster.members().into_iter().map(node).collect();
    let mut violations = Vec::new();
    for swarm in &case.survey.swarms {
        let (manager, found) = (swarm.told_by, &swarm.nodes);
        violations
            .extend(found.iter().filter(|n| !wanted.contains(n)).map(|n| format!("{manager} has {n:?}")));
        violations
            .extend(wanted.iter().filter(|n| !found.contains(n)).map(|n| format!("{manager} lacks {n:?}")));
        if found.len() > wanted.len() {
            violations.push(format!("{manager} has {} nodes, not {}", found.len(), wanted.len()));
        }
    }
    violations
}

pub fn replicas(case: &Case<'_>) -> Vec<String> {
    let (swarm, active) = (case.survey.swarm(), case.roster.active());
    let mut violations = Vec::new();
    for service in &swarm.services {
        let tasks = case.survey.tasks_of(&service.name);
        let hosts: Vec<HostId> = tasks.iter().map(|task| task.host).collect();
        let is_complete = service.replicas.map_or(hosts == active, |n| hosts.len() == n);
        if !is_complete || !hosts.iter().all(|host| active.contains(host)) {
            let hosts: Vec<String> = hosts.iter().map(HostId::to_string).collect();
            let wanted = service.replicas.map_or("global".to_owned(), |n| format!("{n} replicas"));
            violations.push(format!("{} ({wanted}) runs on {hosts:?}", service.name));
        }
        violations
            .extend(tasks.iter().filter_map(|c| Some(format!("{c}: {:#}", follows(c, service).err()?))));
    }
    let mut unseen: BTreeSet<&String> = swarm.tasks.keys().collect();
    for container in case.survey.running() {
        if matches!(&container.owner, Owner::Task { id, .. } if !unseen.remove(id)) {
            violations.push(format!("{container} runs, but is no running task to the managers"));
        }
    }
    violations
        .extend(unseen.into_iter().map(|id| format!("task {id} is running to the managers, but on no host")));
    violations
}

/// Checks that the container's process has what the service's spec says.
fn follows(container: &Container, service: &Service) -> Result<()> {
    let (environment, revision) = (container.file("environ")?, format!("REVISION={}", service.revision));
    ensure!(environment.split('\0').any(|variable| variable == revision), "no {revision} in {environment:?}");
    if let Some(secret) = &service.secret {
        let content = container.file(&format!("root/run/secrets/{secret}"))?;
        ensure!(content == secret_content(secret), "{secret} contains {content:?}");
    }
    let has_device = container.process.as_ref().is_some_and(|dir| dir.join(format!("root{SENSOR}")).exists());
    ensure!(has_device == service.has_device, "it has {SENSOR}: {has_device}");
    if service.name.starts_with(RELEASED.0) {
        let content = container.file(&format!("root{}", RELEASED.1))?;
        ensure!(content == service.revision.to_string(), "its config is that of release {content}");
    }
    Ok(())
}

pub fn addresses(case: &Case<'_>) -> Vec<String> {
    let swarm = case.survey.swarm();
    let mut violations = Vec::new();
    // Addresses of the swarm's networks have no host.
    let mut holders = BTreeMap::<(Option<HostId>, IpAddr), BTreeSet<String>>::new();
    let mut hold =
        |host, address: &IpAddr, holder: String| holders.entry((host, *address)).or_default().insert(holder);
    for service in &swarm.services {
        for vip in service.vips.values().flatten() {
            hold(None, vip, service.name.clone());
        }
    }
    for container in case.survey.running() {
        let configured = container.configured().unwrap_or_default();
        let assigned = match &container.owner {
            Owner::Task { id, .. } => swarm.tasks.get(id),
            _ => None,
        };
        for address in &configured {
            hold(Some(container.host), address, container.to_string());
        }
        for (network, addresses) in container.addresses.iter().chain(assigned.into_iter().flatten()) {
            let is_overlay = swarm.overlays.contains(network);
            if is_overlay && !addresses.is_subset(&configured) {
                violations.push(format!("{container} should have {addresses:?}, and has {configured:?}"));
            }
            for address in addresses.iter().filter(|_| is_overlay || network == "ingress") {
                hold(None, address, container.to_string());
            }
        }
    }
    let shared = holders.into_iter().filter(|(_, holders)| holders.len() > 1);
    violations.extend(shared.map(|((_, address), holders)| format!("{address} belongs to {holders:?}")));
    violations
}

pub fn converged(case: &Case<'_>) -> Vec<String> {
    let said = case.world.rnctl(case.survey.swarm().told_by, "wait --converged --timeout 5s");
    said.err().map(|error| format!("{error:#}")).into_iter().collect()
}
