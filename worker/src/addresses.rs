//! The inputs of the floating addresses' election.

use std::{collections::BTreeSet, sync::Arc};

use diagnosis::facts::Verdict;
use floating::{Mesh, MeshHealth, Offer, Offers, PublishedPort};
use gossip::{EndpointState, PeerView};
use network::{desired::effective_clients, plan::UnitKey};
use node::{engine::Engine, managers::AgentStatus};
use proto::{
    model::{FloatingAddress, Inability, PortConfig, Protocol, PublishMode, TaskState},
    pb,
};
use tokio::sync::watch;

use crate::agent::Links;

fn offers(session: &pb::SessionMessage) -> Offers {
    let spec = session.node.as_ref().and_then(|node| node.spec.as_ref());
    let is_drained = spec.is_some_and(|spec| spec.availability() == pb::Availability::Drain);
    let offer = |offer: &pb::AddressOffer| {
        let address = FloatingAddress::try_from(offer.address.clone()?).ok()?;
        let inability = (!offer.meets_constraints)
            .then_some(Inability::Constraints)
            .or(is_drained.then_some(Inability::Drained));
        let better_nodes = offer.better_nodes.iter().flat_map(|node| node.parse()).collect();
        Some((address.addr, Offer { inability, last_move: address.last_move, better_nodes }))
    };
    session.addresses.iter().filter_map(offer).collect()
}

/// Passes on what the managers have said last. A node that they have removed is offered nothing.
pub async fn follow_offers(
    mut session: watch::Receiver<Option<Arc<pb::SessionMessage>>>,
    mut status: watch::Receiver<AgentStatus>,
    offered: watch::Sender<Offers>,
) {
    loop {
        let is_member = !status.borrow_and_update().is_removed;
        let now =
            session.borrow_and_update().as_deref().filter(|_| is_member).map(offers).unwrap_or_default();
        offered.send_if_modified(|known| std::mem::replace(known, now) != *known);
        tokio::select! {
            Ok(()) = session.changed() => {}
            Ok(()) = status.changed() => {}
            else => return,
        }
    }
}

/// A port of each service in the mesh, and of each own task with host-mode ports.
pub fn mesh(links: &Links, health: MeshHealth) -> Mesh {
    let (assigned, view) = (links.assigned.borrow().clone(), links.gossip.view().borrow().clone());
    let ready = view.endpoints.iter().filter(|record| record.state == EndpointState::Ready);
    let served: BTreeSet<_> =
        ready.filter(|record| view.is_alive(&record.node)).map(|record| &record.service).collect();
    let pick = |ports: &[PortConfig], mode, is_served| {
        let fixed = ports.iter().filter(|port| port.mode == mode && port.published != 0);
        let is_restricted = |port: &PortConfig| {
            effective_clients(port.from.as_ref(), assigned.policy.default_clients.as_ref()).is_some()
        };
        let port = fixed.min_by_key(|port| (port.protocol != Protocol::Tcp, is_restricted(port)))?;
        let PortConfig { published, protocol, host_ip, .. } = *port;
        Some(PublishedPort {
            port: published,
            protocol,
            host_ip,
            mode,
            is_served,
            is_restricted: is_restricted(port),
        })
    };
    let meshed = assigned
        .services
        .values()
        .filter_map(|service| pick(&service.ports, PublishMode::Ingress, served.contains(&service.id)));
    let running = assigned.tasks.values().filter(|task| task.desired == TaskState::Running);
    let own = running.filter_map(|task| {
        // The service has the clients of today, and the task those of its start.
        let of_service = assigned.services.get(&task.service_id).map(|service| &service.ports);
        let own = pick(&task.allocation.as_ref()?.ports, PublishMode::Host, true)?;
        let now = of_service.and_then(|ports| pick(ports, PublishMode::Host, true));
        Some(PublishedPort { is_restricted: now.map_or(own.is_restricted, |now| now.is_restricted), ..own })
    });
    Mesh { health, ports: meshed.chain(own).collect(), has_session: links.status.borrow().manager.is_some() }
}

pub(crate) fn mesh_health(engine: &Engine, probes: &probe::Status, view: &PeerView) -> MeshHealth {
    let has_failed = engine
        .network_status()
        .failed
        .iter()
        .any(|unit| matches!(unit.key, UnitKey::Mesh | UnitKey::Gateway));
    let blocked =
        probes.faults.inbound.iter().filter(|path| matches!(path.verdict, Verdict::Blocked { .. })).count();
    if has_failed {
        MeshHealth::Broken
    } else if 2 * blocked > view.nodes.values().filter(|node| node.alive).count() {
        MeshHealth::Impaired
    } else {
        MeshHealth::Sound
    }
}
