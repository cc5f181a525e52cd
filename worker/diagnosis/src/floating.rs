//! The checks of floating addresses.

use std::collections::BTreeSet;

use proto::model::ConditionCode::{AddressConflict, AddressNotHeld, HookFailing};

use crate::{Evidence, NodeNames, Subject, facts::NodeFacts, finding::Findings};

pub(crate) fn check(nodes: &[NodeFacts], names: &NodeNames, findings: &mut Findings) {
    let all = || nodes.iter().flat_map(|node| node.floating.iter().map(move |seen| (names.of(node), seen)));
    let held =
        BTreeSet::from_iter(all().filter(|(_, seen)| seen.holder.is_some()).map(|(_, seen)| seen.addr));
    for (node, seen) in all() {
        let (subject, claim) = (|| Subject::Address(seen.addr.to_string()), &seen.claim);
        if let Some(mac) = claim.stranger {
            findings
                .about(
                    AddressConflict,
                    subject(),
                    format!("the machine {mac}, which is no node, answers for it"),
                )
                .on(&node);
        }
        if let Some(error) = &claim.hook_error {
            let finding = findings.about(HookFailing, subject(), "the program that moves it fails".into());
            finding.on(&node).because(Evidence::Reported(format!("{node}: {error}")));
        }
        if !held.contains(&seen.addr) {
            let why = claim
                .obstacle()
                .unwrap_or_else(|| "it will take the address once the last holder has given it up".into());
            let finding = findings.about(AddressNotHeld, subject(), "no live node holds it".into());
            finding.on(&node).because(Evidence::Reported(format!("{node}: {why}")));
        }
    }
}
