//! The inputs of the floating addresses' election.

use std::sync::Arc;

use diagnosis::facts::Verdict;
use floating::{MeshHealth, Offer, Offers};
use gossip::PeerView;
use network::plan::UnitKey;
use node::{engine::Engine, managers::AgentStatus};
use proto::{
    model::{FloatingAddress, Inability},
    pb,
};
use tokio::sync::watch;

fn offers(session: &pb::SessionMessage) -> Offers {
    let spec = session.node.as_ref().and_then(|node| node.spec.as_ref());
    let is_drained = spec.is_some_and(|spec| spec.availability() == pb::Availability::Drain);
    let offer = |offer: &pb::AddressOffer| {
        let address = FloatingAddress::try_from(offer.address.clone()?).ok()?;
        let inability = (!offer.meets_constraints)
            .then_some(Inability::Constraints)
            .or(is_drained.then_some(Inability::Drained));
        Some((address.addr, Offer { inability, last_move: address.last_move }))
    };
    session.addresses.iter().filter_map(offer).collect()
}

/// Passes on what the managers have said last. A node that they have removed is offered nothing.
pub(crate) async fn follow_offers(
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
