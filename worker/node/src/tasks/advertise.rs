//! Publishes a workload's endpoints by gossip: one record per overlay, and one on `ingress` if its service publishes mesh
//! ports.

use std::time::Duration;

use gossip::{AckReport, EndpointRecord, EndpointState, Gossip};
use network::assigned::Assigned;
use proto::model::{Endpoint, NetworkId, NodeId, Owner, Workload};

/// How long to wait for other nodes to apply a change: as long as its push is repeated.
pub(super) const ACKNOWLEDGED: Duration = Duration::from_secs(3);

/// The endpoint records of a workload in a given state; none if it is on no network of a swarm.
pub fn records(
    workload: &Workload,
    node: &NodeId,
    assigned: &Assigned,
    task_aliases: &[String],
    state: EndpointState,
) -> Vec<EndpointRecord> {
    let (task, service, service_name, slot) = match (&workload.owner, workload.owner.attachment()) {
        (Owner::Task(task), _) => (&task.id, &task.service_id, &task.service_name, task.slot),
        (_, Some(attachment)) => (&attachment.task, &attachment.service, &workload.name, 0),
        (_, None) => return Vec::new(),
    };
    let record = |network: NetworkId, addrs, task_aliases: &[String]| EndpointRecord {
        network,
        task: task.clone(),
        node: node.clone(),
        service: service.clone(),
        service_name: service_name.clone(),
        task_name: workload.name.clone(),
        slot,
        addrs,
        // Nodes get them with the service. Here they would have to fit into one message of gossip.
        aliases: Vec::new(),
        task_aliases: task_aliases.to_vec(),
        state,
        seq: 0,
        as_of: Default::default(),
        ipv4_only: false,
        is_silent: false,
    };
    let by_hand = workload.task().is_none();
    // Local networks are not published.
    let of_swarm = |e: &&Endpoint| assigned.networks.contains_key(&e.network);
    let overlays = workload.endpoints.iter().filter(of_swarm).map(|a| {
        let addrs = a.addrs.iter().map(|s| s.addr).collect();
        // Aliases of a service's task belong to the service, those of a single container to itself.
        let of_its_own = a.aliases.iter().filter(|_| by_hand).cloned();
        let names: Vec<String> = task_aliases.iter().cloned().chain(of_its_own).collect();
        record(a.network.clone(), addrs, &names)
    });
    let mesh =
        assigned.networks.values().find(|n| n.spec.ingress).filter(|_| !workload.ingress_addrs.is_empty());
    // No names, since nothing is resolved on `ingress`.
    let mesh = mesh.map(|n| record(n.id.clone(), workload.ingress_addrs.clone(), &[]));
    overlays.chain(mesh).collect()
}

/// Publishes records, and waits until every live member on their networks has applied them to its kernel.
pub(crate) async fn publish(gossip: &Gossip, records: Vec<EndpointRecord>) -> AckReport {
    let handles = gossip.publish_all(records).await;
    let reports = futures::future::join_all(handles.iter().map(|h| h.acknowledged(ACKNOWLEDGED))).await;
    let mut missing: Vec<_> = reports.into_iter().flat_map(|r| r.missing).collect();
    missing.sort();
    missing.dedup();
    AckReport { all: missing.is_empty(), missing }
}
