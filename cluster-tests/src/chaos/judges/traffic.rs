//! Judges that send packets.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    thread,
};

use anyhow::{Context, Result, bail, ensure};

use super::{Case, floating};
use crate::{
    bench::queries::{self, Type},
    chaos::{
        ledger::Key,
        roster::HostId,
        survey::{Container, Owner, Service},
        workload::MESH_PORTS,
    },
    front,
    probe::{self, Answer},
};

const RESOLVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11)), 53);
/// Requests for each backend and for one that should not be there, which escapes them with a probability below 0.0004.
const REQUESTS: usize = 8;
/// Requests after which a backend that has got none counts as missing.
const MAX_REQUESTS: usize = 200;

#[derive(Debug, Clone, Copy)]
enum Protocol {
    Tcp,
    Udp,
}

/// Something that must be true in a network namespace.
enum Claim<'a> {
    /// Exactly these containers answer at the address, and no request fails. Without any, nothing answers.
    Served(Protocol, SocketAddr, Vec<&'a Container>),
    /// The name has exactly these addresses.
    Named(String, BTreeSet<IpAddr>),
}

impl Claim<'_> {
    fn check(&self) -> Result<()> {
        match self {
            Self::Served(protocol, addr, by) => {
                served(*protocol, *addr, by).with_context(|| format!("{protocol:?} {addr}"))
            }
            Self::Named(name, wanted) => {
                let mut found = BTreeSet::new();
                for kind in [Type::A, Type::Aaaa] {
                    match queries::addresses(RESOLVER, name, kind) {
                        Ok(addresses) => found.extend(addresses),
                        // Unknown names are passed on to name servers that the hosts cannot reach.
                        Err(_) if wanted.is_empty() => {}
                        Err(error) => return Err(error.context(name.clone())),
                    }
                }
                ensure!(found == *wanted, "{name} is {found:?}, not {wanted:?}");
                Ok(())
            }
        }
    }
}

fn served(protocol: Protocol, addr: SocketAddr, by: &[&Container]) -> Result<()> {
    let ask = || match protocol {
        Protocol::Tcp => probe::get(addr, "/"),
        Protocol::Udp => probe::udp(addr),
    };
    if by.is_empty() {
        return ask().map_or(Ok(()), |answer| bail!("nothing should answer, but {answer:?} does"));
    }
    let wanted: BTreeSet<String> = by.iter().map(|container| container.hostname.clone()).collect();
    let mut seen = BTreeSet::new();
    for n in 1..=MAX_REQUESTS {
        let task = Answer::parse(&ask().with_context(|| format!("request {n}"))?)?.task;
        ensure!(wanted.contains(&task), "{task} answers, which is none of {wanted:?}");
        seen.insert(task);
        if seen == wanted && n >= REQUESTS * (by.len() + 1) {
            return Ok(());
        }
    }
    bail!("of {wanted:?}, only {seen:?} answer")
}

/// Runs all checks at once, since those that fail wait for a time limit. The threads inherit the caller's namespace.
fn at_once<T: Sync>(items: &[T], check: impl Fn(&T) -> Vec<String> + Sync) -> Vec<String> {
    thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(|| check(item))).collect();
        threads
            .into_iter()
            .flat_map(|t| t.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

fn refuted(claims: &[Claim<'_>]) -> Vec<String> {
    at_once(claims, |claim| claim.check().err().map(|error| format!("{error:#}")).into_iter().collect())
}

/// The tasks that answer callers on a host.
fn backends<'a>(case: &'a Case<'_>, service: &Service, host: HostId) -> Vec<&'a Container> {
    let mut tasks = case.survey.tasks_of(&service.name);
    if service.prefers_nearest && tasks.iter().any(|task| task.host == host) {
        tasks.retain(|task| task.host == host);
    }
    tasks
}

pub fn ports(case: &Case<'_>) -> Vec<String> {
    let mut claims = Vec::new();
    for port in MESH_PORTS {
        let services = case.survey.swarm().services.iter().filter(|service| service.port == Some(port));
        for host in case.roster.powered() {
            let tasks = Vec::from_iter(services.clone().flat_map(|service| backends(case, service, host)));
            let tasks = if case.roster.members().contains(&host) { &tasks[..] } else { &[] };
            let host = case.world.host(host);
            let held = floating::addresses(case.world).into_iter().filter(|addr| front::has(host, *addr));
            for addr in held.map(|addr| SocketAddr::new(addr, port)).chain(host.in_mesh(port)) {
                claims.extend([Protocol::Tcp, Protocol::Udp].map(|p| Claim::Served(p, addr, tasks.to_vec())));
            }
        }
    }
    for container in &case.survey.containers {
        let Owner::User { port: Some(port), overlay } = &container.owner else { continue };
        let addr = SocketAddr::new(case.world.host(container.host).port.first_addr(), *port);
        if container.process.is_none() {
            claims.push(Claim::Served(Protocol::Tcp, addr, Vec::new()));
        } else if overlay.as_ref().is_none_or(|overlay| container.is_on(overlay)) {
            claims.push(Claim::Served(Protocol::Tcp, addr, vec![container]));
        }
    }
    case.world.cluster.client.enter(|| refuted(&claims)).unwrap_or_else(|error| vec![format!("{error:#}")])
}

/// Looks at each overlay from one container of each host that is on it.
pub fn names(case: &Case<'_>) -> Vec<String> {
    let mut views = Vec::new();
    for overlay in &case.survey.swarm().overlays {
        for host in case.roster.members() {
            let client = case.survey.running().find(|c| c.host == host && c.is_on(overlay));
            views.extend(client.map(|client| (client, claims_on(case, overlay, host))));
        }
    }
    at_once(&views, |(client, claims)| {
        let violations = client.enter(|| refuted(claims)).unwrap_or_else(|error| vec![format!("{error:#}")]);
        violations.into_iter().map(|what| format!("from {client}: {what}")).collect()
    })
}

fn claims_on<'a>(case: &'a Case<'_>, overlay: &str, host: HostId) -> Vec<Claim<'a>> {
    let swarm = case.survey.swarm();
    let carried = |addrs: Option<&BTreeSet<IpAddr>>| -> BTreeSet<IpAddr> {
        let site = case.world.cluster.lan.site();
        addrs.into_iter().flatten().copied().filter(|addr| site.overlays_have(addr.is_ipv4())).collect()
    };
    let addresses = |c: &Container| carried(c.addresses.get(overlay));
    let served = |at: &IpAddr, by| Claim::Served(Protocol::Tcp, SocketAddr::new(*at, 80), by);
    let mut claims = Vec::new();
    for service in &swarm.services {
        let Some(vips) = service.vips.get(overlay).map(|vips| carried(Some(vips))) else { continue };
        let tasks = case.survey.tasks_of(&service.name);
        claims.push(Claim::Named(service.name.clone(), vips.clone()));
        claims.push(Claim::Named(
            format!("tasks.{}", service.name),
            tasks.iter().flat_map(|c| addresses(c)).collect(),
        ));
        claims.extend(vips.iter().map(|vip| served(vip, backends(case, service, host))));
    }
    for key in case.world.ledger.keys() {
        match key {
            Key::Replicas(name) if !swarm.services.iter().any(|service| service.name == *name) => {
                // With the network's name, or `doctor` would take the client for a caller of a later service of that name.
                let names = [format!("{name}.{overlay}"), format!("tasks.{name}.{overlay}")];
                claims.extend(names.map(|name| Claim::Named(name, BTreeSet::new())));
            }
            Key::Container { name, overlay: Some(on), .. } if on == overlay => {
                let container = case.survey.running().find(|container| container.name == *name);
                let at = container.map(addresses).unwrap_or_default();
                claims.extend(at.iter().map(|at| served(at, container.into_iter().collect())));
                // As above: the bare name of one that is gone would be a finding for a minute.
                let name = if at.is_empty() { format!("{name}.{overlay}") } else { name.clone() };
                claims.push(Claim::Named(name, at));
            }
            _ => {}
        }
    }
    claims
}
