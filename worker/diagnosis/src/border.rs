//! What the rules of a border have refused, and where they cannot work as they are meant to.

use network::egress::MAX_ANSWERS;
use proto::model::{
    ConditionCode::{EgressAddressMissing, RefusedByRule, TooManyAddresses},
    policy::PolicyMode,
};

use crate::{
    Directory, Evidence, Repair,
    facts::{NodeFacts, Refusal},
    finding::Findings,
    remedy::RuleKind,
};

const MAX_REPAIRS: usize = 5;

pub(crate) fn check(node: &NodeFacts, directory: &Directory, findings: &mut Findings) {
    let (here, border) = (directory.names.of(node), &node.workloads.border);
    for refusal in border.refusals.iter().filter(|refusal| !directory.is_gone(&refusal.owner)) {
        let Refusal { owner, kind, what, mode, count, remedy } = refusal;
        let whom = match kind {
            RuleKind::Caller => "callers",
            RuleKind::Destination => "connections to the outside",
            RuleKind::Client => "clients",
        };
        let message = match mode {
            PolicyMode::Enforce => format!("its rules have lately refused {whom}"),
            PolicyMode::Audit => format!("its rules would refuse {whom}, and are only audited"),
        };
        let finding = findings.about(RefusedByRule, owner.clone(), message);
        finding.on(&here).because(Evidence::Reported(format!("{what}: {count} in all")));
        // Most of a published port's refused clients are scanners, whom nobody should be advised to let in.
        let Some(remedy) = remedy.as_ref().filter(|_| *kind != RuleKind::Client) else { continue };
        match remedy.command() {
            Some(command) if finding.repairs.len() < MAX_REPAIRS => {
                _ = finding.repairs.insert(Repair { node: None, command })
            }
            Some(_) => {}
            None => _ = finding.advise(remedy.to_string()),
        }
    }
    for (owner, name) in &border.displaced {
        let message = format!(
            "it has got more than {MAX_ANSWERS} addresses for its allowed names, so the oldest are refused again"
        );
        let finding = findings.about(TooManyAddresses, owner.clone(), message);
        finding.on(&here).because(Evidence::Reported(format!("{name} has had most")));
    }
    for (owner, addr) in &border.without_holder {
        let message = format!("no node holds its egress address {addr}, so it cannot reach the outside");
        findings
            .about(EgressAddressMissing, owner.clone(), message)
            .on(&here)
            .advise(format!("see why: rnctl address inspect {addr}"));
    }
}
