//! This node's facts, from the engine, the prober and the membership.

use std::{future::pending, net::SocketAddr, sync::Arc, time::Duration};

use diagnosis::facts::{
    Floating, ManagerLink, Mapping, Membership, Neighbour, NextHop, NodeFacts, Paths, Route, Unheard,
};
use futures::future::join_all;
use gossip::PeerView;
use kernel::next_hop;
use manager::store::Leadership;
use node::engine::Engine;
use probe::Freshness;
use proto::model::{ConditionCode, NodeId, OverlayEncryption, Timestamp};
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout_at},
};

use super::{docker, nat};
use crate::{
    disk,
    swarm::{Member, Swarm, SwarmState},
};

/// How often the conditions are updated when the probes have no news.
const INTERVAL: Duration = Duration::from_secs(4);
/// How long a manager has to accept a connection. Gossip notices a daemon that has stopped sooner.
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// A dockerd that hangs must not keep the other facts from the manager, which waits 9 s for all.
const DOCKER_TIMEOUT: Duration = Duration::from_millis(1500);
const RECONNECT: Duration = Duration::from_millis(500);
/// Those of nodes that do not answer come first.
const MAX_NEXT_HOPS: usize = 128;
/// No election takes this long.
const DISCONNECTED: Duration = Duration::from_secs(20);

/// All facts. Takes some milliseconds, or up to 7 s if it probes and something does not answer.
pub async fn collect(swarm: &Swarm, freshness: Freshness, with_output: bool) -> NodeFacts {
    let (context, engine) = (&swarm.context, &swarm.context.engine);
    let is_thorough = freshness == Freshness::Probed;
    let prober = swarm.with_member(|member| member.worker.prober().clone());
    let (paths, mappings, managers, ()) = tokio::join!(
        async { prober?.paths(freshness).await },
        mappings(swarm),
        async { if is_thorough { try_managers(swarm).await } else { Vec::new() } },
        async {
            if is_thorough {
                engine.check_name_servers(true).await;
            }
        },
    );
    let (paths, containers): (Paths, _) = (paths.unwrap_or_default(), engine.containers().list(false).await);
    let mut host = concurrency::blocking(|| engine.facts(paths.underlay.as_ref(), &containers));
    host.missing_features = context.machine.missing();
    let disk = disk::warning(&context.paths.data_root).await;
    host.conditions.extend(disk.map(|warning| (ConditionCode::DiskPressure.into(), warning)));
    let mut facts =
        NodeFacts { name: context.machine.hostname(), paths, host, mappings, ..NodeFacts::default() };
    facts.workloads = engine.workload_facts(with_output).await;
    if is_thorough {
        let beside = docker::facts(
            swarm,
            containers.iter().map(|container| container.definition.name.as_str()).collect(),
        );
        facts.docker = timeout_at(Instant::now() + DOCKER_TIMEOUT, beside).await.ok().flatten();
    }
    match &*swarm.state() {
        SwarmState::Alone => {}
        SwarmState::Changing(change) => facts.host.unchecked.push(("the swarm".into(), change.to_string())),
        SwarmState::Joining(cause) => facts.membership.disconnected = Some(membership::still_joining(cause)),
        SwarmState::Locked(error) | SwarmState::Unconfirmed(error) | SwarmState::Blocked(error) => {
            facts.membership.failure = Some(error.to_string());
        }
        SwarmState::Clone(error) => {
            facts.membership.failure = Some(error.to_string());
            facts.membership.is_clone = true;
        }
        SwarmState::Member(member) => {
            (facts.id, facts.membership) = (Some(member.node_id()), membership(member, managers));
            facts.host.unheard = unheard(engine, member);
            facts.host.next_hops = concurrency::blocking(|| next_hops(member));
            (facts.floating, facts.vpn) = (floating(member), swarm.vpn_facts());
        }
    }
    facts
}

/// Keeps the node's conditions up to date. Never returns.
pub async fn watch(swarm: Swarm) {
    let engine = &swarm.context.engine;
    let name_servers = async {
        loop {
            concurrency::next_tick(INTERVAL).await;
            engine.check_name_servers(false).await;
        }
    };
    let conditions = async {
        let mut changes = swarm.watch();
        loop {
            let probes = swarm.with_member(|member| member.worker.prober().status());
            let news = async {
                let Some(mut probes) = probes else { return pending().await };
                loop {
                    let status = probes.borrow_and_update().clone();
                    report(&swarm, status).await;
                    tokio::select! {
                        () = concurrency::next_tick(INTERVAL) => {}
                        Ok(()) = probes.changed() => {}
                    }
                }
            };
            tokio::select! {
                () = news => {}
                _ = changes.changed() => {}
            }
        }
    };
    tokio::join!(name_servers, conditions);
}

async fn report(swarm: &Swarm, status: probe::Status) {
    let (engine, name) = (&swarm.context.engine, swarm.context.machine.hostname());
    let host = concurrency::blocking(|| engine.vital_facts(status.faults.underlay.as_ref()));
    let mappings = mappings(swarm).await;
    let mut facts = NodeFacts { name, paths: status.faults, host, mappings, ..NodeFacts::default() };
    let report = |member: &Member| {
        facts.host.unheard = unheard(engine, member);
        member.worker.report(&facts, status.is_settled);
    };
    swarm.with_member(report);
}

async fn mappings(swarm: &Swarm) -> Vec<Mapping> {
    let parts = swarm.with_member(|member| (member.worker.gossip().clone(), member.worker.prober().clone()));
    let Some((gossip, prober)) = parts else { return Vec::new() };
    nat::mappings(&gossip, &prober.paths(Freshness::Known).await.unwrap_or_default()).await
}

fn view(member: &Member) -> Arc<PeerView> {
    member.worker.gossip().view().borrow().clone()
}

fn floating(member: &Member) -> Vec<Floating> {
    let view = view(member);
    let claims = view.nodes.get(&member.node_id()).map(|own| own.claims.clone()).unwrap_or_default();
    let seen =
        |(addr, claim)| Floating { addr, holder: view.holder(addr).map(|holder| holder.node.clone()), claim };
    claims.into_iter().map(seen).collect()
}

fn unheard(engine: &Engine, member: &Member) -> Vec<Unheard> {
    let (status, view) = (engine.network_status(), view(member));
    let own_port = view.nodes.get(&member.node_id()).and_then(|own| Some(own.wireguard?.port));
    let unheard = status.overdue_pairs.iter().filter_map(|(by, addr)| {
        let from = view.nodes.values().find(|node| node.alive && node.vtep == *addr)?;
        Some(Unheard {
            from: from.hostname.clone(),
            from_id: Some(from.node.clone()),
            wireguard_port: own_port.filter(|_| *by == OverlayEncryption::Wireguard),
        })
    });
    unheard.collect()
}

fn next_hops(member: &Member) -> Vec<NextHop> {
    let (view, me) = (view(member), member.node_id());
    let mut peers: Vec<_> = view.nodes.values().filter(|peer| peer.node != me).collect();
    peers.sort_by_key(|peer| peer.alive);
    peers.truncate(MAX_NEXT_HOPS);
    let addrs: Vec<_> = peers.iter().map(|peer| peer.vtep).collect();
    let neighbours = next_hop::neighbours();
    let hops = peers.into_iter().zip(next_hop::towards(&addrs)).filter_map(|(peer, hop)| {
        let next_hop::NextHop { device, via, table } = hop?;
        let neighbour = neighbours.iter().find(|n| n.device == device && n.addr == via.unwrap_or(peer.vtep));
        let neighbour = neighbour.map(|neighbour| match neighbour.mac {
            Some(mac) if neighbour.is_static => Neighbour::Static(mac),
            Some(mac) => Neighbour::Learnt(mac),
            None => Neighbour::Unanswered,
        });
        Some(NextHop {
            node: peer.node.clone(),
            addr: peer.vtep,
            route: Route { device, via },
            table,
            neighbour,
        })
    });
    hops.collect()
}

/// The address of each manager, and why it accepts no connection.
async fn try_managers(swarm: &Swarm) -> Vec<(SocketAddr, Option<String>)> {
    let own = swarm.with_member(|member| (member.worker.session(), member.addresses.advertise_addr));
    let Some((Some(session), own)) = own else { return Vec::new() };
    let addrs: Vec<SocketAddr> =
        session.managers.iter().filter_map(|manager| manager.addr.parse().ok()).collect();
    // Behind NAT, a machine may not reach its own address, and need not.
    join_all(
        addrs
            .into_iter()
            .map(|addr| async move { (addr, if addr == own { None } else { refusal(addr).await }) }),
    )
    .await
}

async fn refusal(addr: SocketAddr) -> Option<String> {
    let (end, mut refusal) = (Instant::now() + CONNECT_TIME, "no answer".to_owned());
    while Instant::now() < end
        && let Ok(result) = timeout_at(end, TcpStream::connect(addr)).await
    {
        refusal = result.err()?.to_string();
        sleep(RECONNECT).await;
    }
    Some(refusal)
}

fn membership(member: &Member, tried: Vec<(SocketAddr, Option<String>)>) -> Membership {
    let (view, status, session) =
        (view(member), member.worker.status(), member.worker.session().unwrap_or_default());
    let link = |(addr, error): (SocketAddr, _)| {
        // It may have been demoted meanwhile.
        let manager = session.managers.iter().find(|manager| manager.addr.parse() == Ok(addr))?;
        let fact = view.nodes.get(manager.node_id.as_str()).filter(|fact| fact.generation != 0);
        let name = fact.map_or_else(|| addr.ip().to_string(), |fact| fact.hostname.clone());
        // One that has started since the attempts began was away for them.
        let has_run =
            |started: u64| u128::from(Timestamp::now().0.abs_diff(started)) > 2 * CONNECT_TIME.as_millis();
        Some(ManagerLink {
            id: manager.node_id.parse().ok(),
            name,
            addr,
            error,
            is_heard: fact.is_some_and(|fact| fact.alive && has_run(fact.generation)),
        })
    };
    let leadership = member.local_manager.store().map(|store| store.metrics().leadership);
    let is_heard =
        |node: &&NodeId| view.nodes.get(*node).is_some_and(|fact| fact.alive && fact.generation != 0);
    let own = view.nodes.get(&member.node_id());
    let peers = || view.nodes.values().chain(view.foreign.values());
    let behind = peers().filter(|fact| fact.alive && own.is_some_and(|own| fact.is_behind(own)));
    let ahead = peers().filter(|fact| own.is_some_and(|own| own.is_behind(fact)));
    Membership {
        behind: behind.map(|fact| (fact.node.clone(), fact.hostname.clone())).collect(),
        ahead: ahead.map(|fact| fact.hostname.clone()).collect(),
        failure: member.local_manager.error().map(|error| error.to_string()),
        is_clone: false,
        disconnected: status.lost_at.filter(|at| at.elapsed() >= DISCONNECTED).map(|_| status.error),
        is_leaderless: leadership == Some(Leadership::None),
        managers: tried.into_iter().filter_map(link).collect(),
        hears_down: view.down.iter().filter(is_heard).cloned().collect(),
    }
}
