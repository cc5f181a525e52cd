//! Status of sandboxes, networks and the engine after the last pass.

use std::{collections::BTreeSet, time::Instant};

use gossip::PeerView;
use proto::model::{NetworkId, OverlayEncryption, WorkloadId};

use super::Engine;
use crate::{
    desired::{DriverState, NodeDesired, Translation},
    error::{NetworkError, UnitError, UnitFailure},
    plan::UnitKey,
    reconciler::{SandboxInfo, Status},
};

impl Engine {
    /// The sandbox's data if it works, else the problem.
    pub fn info(&self, workload: &WorkloadId) -> Result<SandboxInfo, NetworkError> {
        if let Some(fault) = self.fault(workload) {
            return Err(fault);
        }
        let sandbox = self.last.as_ref().and_then(|(desired, _)| desired.sandboxes.get(workload));
        let sandbox = sandbox.ok_or(NetworkError::Stopping)?;
        let wanted = self.local.sandboxes.get(workload);
        let networks = wanted.map(|s| s.networks.as_slice()).unwrap_or_default();
        Ok(SandboxInfo {
            netns: sandbox.netns.clone(),
            networks: sandbox.networks().cloned().collect(),
            addrs: wanted
                .iter()
                .flat_map(|s| &s.workload.endpoints)
                .flat_map(|e| &e.addrs)
                .map(|a| a.addr)
                .collect(),
            gateway_addrs: sandbox.gateway.iter().flat_map(|l| &l.addrs).map(|a| a.addr).collect(),
            host_ports: wanted.map(|s| s.host_ports.clone()).unwrap_or_default(),
            is_internal: !networks.is_empty() && networks.iter().all(|n| n.spec.internal),
            interfaces: sandbox.interfaces.iter().chain(&sandbox.gateway).cloned().collect(),
        })
    }

    /// The problem of a workload's sandbox, or of something that it depends on.
    pub fn fault(&self, workload: &WorkloadId) -> Option<NetworkError> {
        let sandbox = self.last.as_ref().and_then(|(desired, _)| desired.sandboxes.get(workload));
        let networks = sandbox.iter().flat_map(|s| s.networks()).map(|id| UnitKey::Network(id.clone()));
        // An overlay's failure explains that of the sandbox, so it comes first.
        let gateway = sandbox.filter(|s| s.gateway.is_some()).map(|_| UnitKey::Gateway);
        let at_sockets = sandbox.filter(|s| s.translation == Translation::Sockets).map(|_| UnitKey::Sockets);
        let own = [UnitKey::Bridges, UnitKey::Sandbox(workload.clone())];
        let bases = networks.chain(gateway).chain(own).chain(at_sockets);
        let failure = |key: UnitKey| Some(UnitFailure { error: self.failed.get(&key)?.clone(), key });
        bases.into_iter().find_map(failure).map(NetworkError::Unit)
    }

    /// The problem of a local network.
    pub fn network_fault(&self, network: &NetworkId) -> Option<UnitFailure> {
        let key = UnitKey::Network(network.clone());
        self.failed.get(&key).map(|error| UnitFailure { error: error.clone(), key })
    }

    /// A live node for which frames are encrypted, but from which nothing encrypted arrives.
    pub fn unheard(&self, view: &PeerView) -> Option<UnitFailure> {
        let (now, (desired, _)) = (Instant::now(), self.last.as_ref()?);
        let pairs = desired.encrypted_pairs().map(|(pair, _)| pair);
        let mut silent = pairs.filter(|pair| !self.pairs.is_heard(pair, now));
        silent.find_map(|(by, other)| {
            let node = view.nodes.values().find(|node| node.alive && node.vtep == other)?;
            let error = UnitError::Unheard(node.hostname.clone(), by);
            Some(UnitFailure { key: UnitKey::Pair(other), error })
        })
    }

    /// The problem of the gateway bridge.
    pub fn gateway_fault(&self) -> Option<NetworkError> {
        let error = self.failed.get(&UnitKey::Gateway)?.clone();
        Some(NetworkError::Unit(UnitFailure { key: UnitKey::Gateway, error }))
    }

    pub fn status(&self) -> Status {
        // Without a load balancer, sandboxes translate for themselves, and only the log tells.
        let failed = self.failed.iter().filter(|(key, _)| !matches!(key, UnitKey::Balancer(_)));
        let failed = failed.map(|(key, error)| UnitFailure { key: key.clone(), error: error.clone() });
        Status {
            passes: self.passes,
            repairs: self.repairs,
            failed: failed.collect(),
            port_conflicts: self.ports.conflicts(),
            dropping: self.dropping.clone(),
            flowtable: self.flowtable.status.clone(),
            pairs: self.pairs.verified(),
            worn_key: self.pairs.is_worn(),
            senders: self.last.as_ref().and_then(|(desired, _)| desired.senders.as_ref()).map(BTreeSet::len),
            host_ports: self
                .local
                .sandboxes
                .iter()
                .filter(|(_, sandbox)| !sandbox.host_ports.is_empty())
                .map(|(workload, sandbox)| (workload.clone(), sandbox.host_ports.clone()))
                .collect(),
            gateway: self.local.gateway,
            gateway_places: self
                .local
                .sandboxes
                .iter()
                .filter_map(|(workload, s)| {
                    Some((workload.clone(), self.local.gateway.host(s.gateway_host?)))
                })
                .collect(),
            ..Status::default()
        }
    }

    /// Networks whose desired state has not been reached on this node.
    pub(super) fn failed_networks(&self, desired: &NodeDesired) -> BTreeSet<NetworkId> {
        let mut out = BTreeSet::new();
        for key in self.failed.keys() {
            match key {
                UnitKey::Network(id) => _ = out.insert(id.clone()),
                UnitKey::Sandbox(id) => {
                    out.extend(desired.sandboxes.get(id).iter().flat_map(|s| s.networks()).cloned());
                }
                UnitKey::Sockets => {
                    let here = desired.sandboxes.values().filter(|s| s.translation == Translation::Sockets);
                    out.extend(here.flat_map(|s| s.networks()).cloned());
                }
                UnitKey::Mesh => out.extend(desired.mesh.as_ref().map(|m| m.id.clone())),
                UnitKey::Tunnel => {
                    let (by, all) = (Some(OverlayEncryption::Wireguard), desired.networks.values());
                    let behind = all.filter(
                        |n| matches!(&n.state, DriverState::Overlay { encryption, .. } if *encryption == by),
                    );
                    out.extend(behind.map(|n| n.id.clone()));
                }
                UnitKey::Gateway
                | UnitKey::Balancer(_)
                | UnitKey::FastPath
                | UnitKey::Bridges
                | UnitKey::Underlay
                | UnitKey::ClearText
                | UnitKey::Pair(_)
                | UnitKey::Leftovers
                | UnitKey::User
                | UnitKey::Firewall => {}
            }
        }
        out
    }
}
