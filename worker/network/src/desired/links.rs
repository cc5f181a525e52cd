//! What `--link` opens on a bridge that keeps its containers apart (`icc` off).
//!
//! The bridge itself may isolate its ports, and knows nothing of TCP or UDP. So both containers send to each other by way
//! of the machine, whose forward chain lets the linked container's exposed ports pass.

use std::net::IpAddr;

use ipnet::IpNet;
use proto::model::{Endpoint, NetworkDriver, Owner, PortConfig, WorkloadId};

use super::{LocalFacts, LocalSandbox};

/// A link, in one address family.
pub(super) struct OpenLink<'a> {
    /// The container that has the link, and its address.
    pub from: (&'a WorkloadId, IpAddr),
    /// The linked container, and its address.
    pub to: (&'a WorkloadId, IpAddr),
    /// Its exposed ports.
    pub ports: &'a [PortConfig],
    /// The machine's address on the bridge.
    via: IpAddr,
}

impl OpenLink<'_> {
    /// For both containers: its own address, and its route to the other.
    pub fn routes(&self) -> [(&WorkloadId, IpAddr, (IpNet, IpAddr)); 2] {
        [(self.from, self.to), (self.to, self.from)]
            .map(|((workload, own), (_, other))| (workload, own, (other.into(), self.via)))
    }
}

/// The links between containers that run.
pub(super) fn open(local: &LocalFacts) -> Vec<OpenLink<'_>> {
    let mut links = Vec::new();
    for (from, sandbox) in &local.sandboxes {
        for endpoint in sandbox.workload.endpoints.iter().filter(|e| !e.linked.is_empty()) {
            let Some(network) = local.networks.get(&endpoint.network) else { continue };
            if !matches!(&network.spec.driver, NetworkDriver::Bridge(options) if options.icc == Some(false)) {
                continue;
            }
            for (to, theirs) in local.sandboxes.values().filter_map(|other| linked(endpoint, other)) {
                let of_family = |own: IpAddr| {
                    let other = theirs.addrs.iter().map(|a| a.addr).find(|a| a.is_ipv4() == own.is_ipv4())?;
                    let via = network.subnet_of(own)?.gateway;
                    Some(OpenLink { from: (from, own), to: (to, other), ports: &theirs.exposed, via })
                };
                links.extend(endpoint.addrs.iter().filter_map(|a| of_family(a.addr)));
            }
        }
    }
    links
}

/// The other's endpoint on the same network, if `endpoint` is linked to it.
fn linked<'a>(endpoint: &Endpoint, other: &'a LocalSandbox) -> Option<(&'a WorkloadId, &'a Endpoint)> {
    let Owner::User { container, .. } = &other.workload.owner else { return None };
    let theirs = other.workload.endpoints.iter().find(|e| e.network == endpoint.network)?;
    endpoint.linked.contains(container).then_some((&other.workload.id, theirs))
}
