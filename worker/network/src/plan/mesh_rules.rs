//! The routing rules that lead the mesh's marked packets to its table, and their place among other programs' rules.

use std::collections::BTreeSet;

use ipnet::IpNet;
use kernel::{IpFamily, NsObserved, Rule, observed::ForeignRule};

use super::{
    Obstacle,
    mesh::has,
    policy::{MAIN_PREF, RP_FILTER, strict_interfaces},
};
use crate::desired::{Mesh, NodeDesired};

/// Whether the kernel checks the reverse paths of the mesh's packets, or may do so with their marks: nothing announces a change of
/// `src_valid_mark`. Other hosts are spared the rules and lookups that it takes to pass the check.
pub(super) fn checks_reverse_paths(seen: Option<&NsObserved>) -> bool {
    let is_on_for_all = |(name, value): (&str, &str)| name == "all" && value != "0";
    seen.is_some_and(|seen| {
        seen.of_interfaces(RP_FILTER).any(is_on_for_all) || strict_interfaces(seen).next().is_some()
    })
}

/// The rules for a host with these rules of others.
///
/// IPv4 has two if the host checks reverse paths, for which it may look up a packet's source with its mark (`src_valid_mark`). The table's
/// default route is the way to a client only for flows that have come from another node.
///
/// Two more come before them, for replies. A client may have an address in any of the table's subnets, so replies must not
/// go by those.
pub(super) fn wanted(desired: &NodeDesired, mesh: &Mesh, seen: Option<&NsObserved>) -> BTreeSet<Rule> {
    let marks = desired.marks;
    let rule = |family, fwmark| Rule {
        fwmark: Some(fwmark),
        protected: true,
        ..Rule::lookup(family, pref(seen, family), desired.names.mesh_routes)
    };
    let mut rules = match checks_reverse_paths(seen) {
        true => vec![
            Rule { skips_default: true, ..rule(IpFamily::V4, (marks.entered(), marks.mask())) },
            rule(IpFamily::V4, (marks.came(), marks.mask())),
        ],
        false => vec![rule(IpFamily::V4, marks.rule())],
    };
    let earlier = |fwmark, table| {
        let rule = rule(IpFamily::V4, fwmark);
        Rule { pref: rule.pref.saturating_sub(1), table, ..rule }
    };
    let to_peer = earlier((marks.came(), marks.mask()), desired.names.peer_routes);
    let hidden = marks.hidden_client();
    rules.extend([
        Rule { from: Some(IpNet::V4(desired.gateway.v4)), ..to_peer },
        earlier((marks.entered() | hidden, marks.mask() | hidden), desired.names.client_routes),
        rule(IpFamily::V6, marks.rule()),
    ]);
    rules.into_iter().filter(|rule| has(mesh, rule.family == IpFamily::V4)).collect()
}

/// Before all rules of others, and before ours for the bridges, which are right before those. But no earlier: a rule that is added
/// without a preference, as wg-quick's are, goes before all that are there, and would then overtake numbered ones that come later.
fn pref(seen: Option<&NsObserved>, family: IpFamily) -> u32 {
    let others = seen.into_iter().flat_map(|seen| &seen.foreign_rules).filter(|rule| rule.family == family);
    let first = others.map(|rule| rule.pref).filter(|pref| *pref > 0).fold(MAIN_PREF, u32::min);
    first.saturating_sub(2)
}

/// Rules of others that may take the mesh's packets. Outside of our mask, a mark can have any bits.
fn rivals<'a>(
    desired: &NodeDesired,
    seen: &'a NsObserved,
    family: IpFamily,
) -> impl Iterator<Item = &'a ForeignRule> + use<'a> {
    let (ours, our_mask) = desired.marks.rule();
    let may_match = move |(mark, mask): (u32, u32)| (mark ^ ours) & mask & our_mask == 0;
    seen.foreign_rules.iter().filter(move |rule| rule.family == family && rule.fwmark.is_none_or(may_match))
}

/// A rule that takes all of the mesh's packets, and before which there is no room.
pub fn obstacle(desired: &NodeDesired, seen: &NsObserved) -> Option<Obstacle> {
    let mesh = desired.mesh.as_ref()?;
    let mut families =
        [IpFamily::V4, IpFamily::V6].into_iter().filter(|family| has(mesh, *family == IpFamily::V4));
    let is_blocked =
        |family: &IpFamily| rivals(desired, seen, *family).any(|rule| rule.pref == 0 && !rule.is_narrow);
    families.find(is_blocked).map(Obstacle::RoutingRule)
}
