//! The replacement of the keys that the nodes share, which follows each rotation of the root CA.

use super::{Cluster, Node, ProbeKey};

/// A renewal in progress. Each step is one rotation of the network keys, and waits until the nodes have applied the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyRenewal {
    pub step: RenewalStep,
    /// Accepted beside the secret of the swarm's WireGuard: first the next one, then the last.
    pub other_secret: Option<ProbeKey>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenewalStep {
    /// No key is new yet, since a manager that still trusts the old root could pass it on to a forged certificate.
    Begun,
    /// The new keys are accepted.
    Distributed,
    /// The new keys are used, and the old ones accepted.
    Activated,
    /// No old key is accepted.
    Retired,
}

impl Cluster {
    /// Whether a rotation of the root CA has yet to replace something.
    pub const fn is_rotating(&self) -> bool {
        self.root_ca.rotation.is_some() || self.key_renewal.is_some()
    }

    /// The key clock that the nodes have to report; 0 unless a renewal waits for that.
    pub const fn awaited_key_clock(&self) -> u64 {
        if self.key_renewal.is_some() { self.key_clock } else { 0 }
    }
}

impl Node {
    /// Whether a renewal has to wait for it. A worker that is down gets the keys when it returns, but a manager may need them to
    /// reach the others, and so to have a leader that could send them.
    pub fn lacks_keys(&self, clock: u64) -> bool {
        let by_worker = self.description.as_ref().is_some_and(|description| description.key_clock == clock);
        let by_vpn = self.vpn_report().is_none_or(|report| report.key_clock == clock);
        (self.is_present() || self.raft_id != 0) && !(by_worker && by_vpn)
    }
}
