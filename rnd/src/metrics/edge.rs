//! The series of floating addresses. A swarm without any has none.

use super::Numbers;
use crate::swarm::Member;

pub(super) fn series(numbers: &mut Numbers<'_>, member: &Member) {
    let view = member.worker.gossip().view().borrow().clone();
    let Some(own) = view.nodes.get(&member.node_id()).filter(|own| !own.claims.is_empty()) else { return };
    let claims = || own.claims.iter().map(|(addr, claim)| (vec![("address", addr.to_string())], claim));
    let held = claims().map(|(labels, claim)| (labels, i64::from(claim.holds())));
    numbers.many("address_held", "Whether this node holds a floating address", held);
    let failing = claims().map(|(labels, claim)| (labels, i64::from(claim.hook_error.is_some())));
    numbers.many("address_hook_failing", "Whether this node's hook fails for it", failing);
}
