//! Formats nodes.

use std::collections::BTreeSet;

use docker_api::{node::DockerNode, swarm::ClusterInfo};

use super::{Object, capitalized};
use crate::output::listing::{Listing, Row};

/// `node ls`.
pub const LISTING: Listing = Listing {
    table: "{{.ID}}{{if .Self}} *{{end}}\\t{{.Hostname}}\\t{{.Status}}\\t{{.Availability}}\\t{{.ManagerStatus}}\\t{{.EngineVersion}}",
    quiet: "{{.ID}}",
    configured: |c| c.nodes_format,
    headings: &[
        ("ID", "ID"),
        ("Self", ""),
        ("Hostname", "HOSTNAME"),
        ("Status", "STATUS"),
        ("Availability", "AVAILABILITY"),
        ("ManagerStatus", "MANAGER STATUS"),
        ("EngineVersion", "ENGINE VERSION"),
        ("TLSStatus", "TLS STATUS"),
    ],
};

/// `node ls` while a node has conditions. Otherwise the table is Docker's.
pub const WITH_CONDITIONS: Listing = Listing {
    table: "{{.ID}}{{if .Self}} *{{end}}\\t{{.Hostname}}\\t{{.Status}}\\t{{.Availability}}\\t{{.ManagerStatus}}\\t{{.EngineVersion}}\\t{{.Conditions}}",
    ..LISTING
};

/// The codes of a node's conditions. Those of a node that is down are out of date.
pub fn conditions(node: &DockerNode) -> String {
    let all = node.rn.iter().filter(|_| node.status.state != "down").flat_map(|rn| &rn.conditions);
    let codes: BTreeSet<_> = all.map(|condition| condition.code.as_str()).collect();
    Vec::from_iter(codes).join(",")
}

/// Whether a node has a certificate of the current root CA (docker/cli `nodeContext.TLSStatus`). During a rotation that is
/// the next root CA.
fn tls_status(node: &DockerNode, swarm: Option<&ClusterInfo>) -> &'static str {
    match swarm {
        None => "Unknown",
        Some(swarm)
            if swarm.root_rotation_in_progress
                && !swarm.rn.as_ref().is_some_and(|rn| rn.renewing_keys)
                && node.description.tls_info.trust_root == swarm.tls_info.trust_root =>
        {
            "Needs Rotation"
        }
        Some(_) => "Ready",
    }
}

/// A row of `node ls`. `own` is the id of the node that was asked, `swarm` its information about the swarm, if any.
pub fn row(node: &DockerNode, own: &str, swarm: Option<&ClusterInfo>) -> Row {
    let manager = match &node.manager_status {
        Some(status) if status.leader => "Leader".to_owned(),
        Some(status) => capitalized(&status.reachability),
        None => String::new(),
    };
    Object::default()
        .with("ID", node.id.as_str())
        .with("Self", node.id == own)
        .with("Hostname", node.description.hostname.as_str())
        .with("Status", capitalized(&node.status.state))
        .with("Availability", capitalized(&node.spec.availability))
        .with("ManagerStatus", manager)
        .with("EngineVersion", node.description.engine.engine_version.as_str())
        .with("TLSStatus", tls_status(node, swarm))
        .some("Conditions", conditions(node))
        .build()
}
