//! The series of floating addresses and of the swarm's WireGuard. A swarm that does not use them has none.

use diagnosis::facts::{VpnFacts, VpnPath};

use super::{Numbers, by, count};
use crate::swarm::Member;

pub(super) fn addresses(numbers: &mut Numbers<'_>, member: &Member) {
    let view = member.worker.gossip().view().borrow().clone();
    let Some(own) = view.nodes.get(&member.node_id()).filter(|own| !own.claims.is_empty()) else { return };
    let claims = || own.claims.iter().map(|(addr, claim)| (vec![("address", addr.to_string())], claim));
    let held = claims().map(|(labels, claim)| (labels, i64::from(claim.holds())));
    numbers.many("address_held", "Whether this node holds a floating address", held);
    let failing = claims().map(|(labels, claim)| (labels, i64::from(claim.hook_error.is_some())));
    numbers.many("address_hook_failing", "Whether this node's hook fails for it", failing);
}

pub(super) fn paths(numbers: &mut Numbers<'_>, facts: &VpnFacts) {
    let kind = |path: &VpnPath| {
        path.route.as_ref().map_or("none", |route| if route.relay.is_some() { "relayed" } else { "direct" })
    };
    numbers.many(
        "wireguard_peers",
        "Other nodes, by this one's path to them",
        by("path", count(facts.paths.iter().map(kind))),
    );
}
