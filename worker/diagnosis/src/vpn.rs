//! The checks of the swarm's WireGuard.

use proto::model::ConditionCode::{NetworkFailed, NoWireguardPath};

use crate::{NodeNames, facts::NodeFacts, finding::Findings, membership::advise_following};

pub(crate) fn check(node: &NodeFacts, all: &[NodeFacts], names: &NodeNames, findings: &mut Findings) {
    let Some(vpn) = &node.vpn else { return };
    let name = names.of(node);
    if let Some(error) = &vpn.error {
        findings.saying(NetworkFailed, format!("cannot set WireGuard up: {error}")).on(&name);
    }
    for path in vpn.paths.iter().filter(|path| path.route.is_none()) {
        // A node that has not answered the doctor may simply be off, unless this one is the one without managers.
        let is_running = all.iter().any(|other| other.id.as_ref() == Some(&path.node));
        if is_running || node.membership.disconnected.is_some() {
            let message = format!(
                "probes of UDP port {} get no answer, neither directly nor through another node",
                vpn.port
            );
            let finding = findings.saying(NoWireguardPath, message);
            advise_following(finding.between(&name, &names.peer(Some(&path.node), &path.hostname)), all);
        }
    }
}
