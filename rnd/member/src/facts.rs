//! What the membership has to tell a diagnosis.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use certs::transport::stack::can_connect;
use diagnosis::{
    Directory,
    facts::{Floating, ManagerLink, Membership, NodeFacts},
};
use futures::future::join_all;
use gossip::PeerView;
use manager::{
    backup::stragglers::is_awaited,
    store::{self, Leadership},
};
use membership::State;
use proto::model::{NodeId, ServiceOutline, Timestamp};
use tokio::time::{Instant, sleep, timeout_at};

use crate::{Host, Member, Swarm};

/// How long a manager has to accept a connection. Gossip notices a daemon that has stopped sooner.
const CONNECT_TIME: Duration = Duration::from_secs(5);
const RECONNECT: Duration = Duration::from_millis(500);
/// No election takes this long.
const DISCONNECTED: Duration = Duration::from_secs(20);

impl<H: Host> Swarm<H> {
    /// The address of each manager, and why it accepts no connection.
    pub async fn try_managers(&self) -> Vec<(SocketAddr, Option<String>)> {
        let Some(own) = self.with_member(|member| member.addresses.advertise_addr) else { return Vec::new() };
        let session = self.with_member(|member| member.links.session.borrow().clone()).flatten();
        let addrs: Vec<SocketAddr> =
            session.unwrap_or_default().managers.iter().flat_map(|m| m.addr.parse()).collect();
        // Behind NAT, a machine may not reach its own address, and need not.
        let attempt = |addr| async move { (addr, if addr == own { None } else { refusal(addr).await }) };
        join_all(addrs.into_iter().map(attempt)).await
    }

    /// `tried` is from [`Self::try_managers`], or empty.
    pub fn add_facts(&self, facts: &mut NodeFacts, tried: Vec<(SocketAddr, Option<String>)>) {
        match &*self.state() {
            State::Alone => {}
            State::Changing(change) => facts.host.unchecked.push(("the swarm".into(), change.to_string())),
            state @ State::Joining(_) => {
                facts.membership.disconnected = state
                    .member()
                    .err()
                    .map(|error| format!("{}; {}", error.message, error.help.unwrap_or_default()))
            }
            State::Locked(error) | State::Unconfirmed(error) | State::Blocked(error) => {
                facts.membership.failure = Some(error.to_string());
            }
            State::Clone(error) => {
                facts.membership.failure = Some(error.to_string());
                facts.membership.is_clone = true;
            }
            State::Member(member) => {
                facts.id = Some(member.node_id());
                facts.membership = membership(member, tried);
                facts.floating = floating(member);
                facts.vpn = self.vpn_facts();
            }
        }
    }
}

fn view<W>(member: &Member<W>) -> Arc<PeerView> {
    member.links.gossip.view().borrow().clone()
}

fn floating<W>(member: &Member<W>) -> Vec<Floating> {
    let view = view(member);
    let claims = view.nodes.get(&member.node_id()).map(|own| own.claims.clone()).unwrap_or_default();
    let seen =
        |(addr, claim)| Floating { addr, holder: view.holder(addr).map(|holder| holder.node.clone()), claim };
    claims.into_iter().map(seen).collect()
}

async fn refusal(addr: SocketAddr) -> Option<String> {
    let (end, mut refusal) = (Instant::now() + CONNECT_TIME, "no answer".to_owned());
    while Instant::now() < end
        && let Ok(result) = timeout_at(end, can_connect(addr)).await
    {
        refusal = result.err()?.to_string();
        sleep(RECONNECT).await;
    }
    Some(refusal)
}

fn membership<W>(member: &Member<W>, tried: Vec<(SocketAddr, Option<String>)>) -> Membership {
    let view = view(member);
    let status = member.links.status.borrow().clone();
    let session = member.links.session.borrow().clone().unwrap_or_default();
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
    // A public worker at a new address is lost to all nodes behind NAT, and has no manager to speak for it.
    let is_lost_relay = status.manager.is_none()
        && member.outer_nodes().iter().flatten().any(|node| node.outer.is_translated);
    Membership {
        behind: behind.map(|fact| (fact.node.clone(), fact.hostname.clone())).collect(),
        ahead: ahead.map(|fact| fact.hostname.clone()).collect(),
        failure: member.local_manager.error().map(|error| error.to_string()),
        is_clone: false,
        join_addr: ((member.is_manager() || is_lost_relay) && !member.is_translated())
            .then_some(member.addresses.advertise_addr),
        disconnected: status.lost_at.filter(|at| at.elapsed() >= DISCONNECTED).map(|_| status.error),
        is_leaderless: leadership == Some(Leadership::None),
        managers: tried.into_iter().filter_map(link).collect(),
        hears_down: view.down.iter().filter(is_heard).cloned().collect(),
    }
}

/// What a manager knows of the swarm.
pub fn directory(me: NodeId, state: &store::State) -> Directory {
    Directory {
        now: Timestamp::now(),
        me: Some(me),
        is_manager: true,
        names: state.nodes.values().map(|n| (n.id.clone(), n.hostname().to_owned())).collect(),
        nodes: state.nodes.values().map(|n| (n.id.clone(), n.clone())).collect(),
        networks: state.networks.values().map(|n| (n.id.clone(), n.clone())).collect(),
        outlines: state.services.values().map(|s| Arc::new(ServiceOutline::from(&**s))).collect(),
        tasks: state.tasks.values().cloned().collect(),
        services: state.services.values().map(|service| manager::with_conditions(state, service)).collect(),
        stragglers: state.nodes.values().filter(|node| is_awaited(node)).map(|n| n.id.clone()).collect(),
        exhausted: manager::exhausted_networks(state),
    }
}
