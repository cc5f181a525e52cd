//! Replacing managers: they are demoted and promoted again, or lost for good and replaced by a new machine. The
//! administrators' requests for this go to managers that have faults of their own meanwhile.

use anyhow::Result;
use manager::store::Store;
use proto::{
    model::{NodeId, NodeSpec, Role},
    pb,
};
use rand::RngExt;

use super::World;
use crate::users::Op;

/// How often administrators check the progress and repeat requests, in microseconds.
const LOOK: u64 = 1_000_000;

/// The replacement of a manager.
pub(super) struct Replacement {
    host: usize,
    /// Its machine is lost with all data; the new machine is a new node.
    lost: bool,
    stage: Stage,
    /// It has been seen outside of raft. Once it is promoted, it comes back by itself.
    is_out: bool,
    /// When administrators check next.
    look_at: u64,
}

/// The progress of a replacement.
enum Stage {
    /// Waiting until there is no other fault: raft might not survive a second loss at the same time.
    Planned,
    /// The old node is being removed or demoted.
    Leaving(NodeId),
    /// The new manager is joining.
    Joining,
}

impl Replacement {
    /// Plans the replacement of the manager on this host.
    pub(super) fn planned(host: usize, lost: bool) -> Self {
        Self { host, lost, stage: Stage::Planned, is_out: false, look_at: 0 }
    }

    /// Whether it has not begun yet.
    pub(super) fn is_planned(&self) -> bool {
        matches!(self.stage, Stage::Planned)
    }
}

impl World {
    /// Whether this host has been lost for good, and its successor is not there yet.
    pub(super) fn is_lost(&self, host: usize) -> bool {
        self.replacement
            .as_ref()
            .is_some_and(|r| r.host == host && r.lost && matches!(r.stage, Stage::Leaving(_)))
    }

    /// Whether there are no faults, and all managers know each other as voters.
    fn is_whole(&self) -> bool {
        let stores = self.stores();
        let knows_all = |store: &Store| {
            let status = store.metrics();
            status.members.len() == self.managers
                && stores
                    .iter()
                    .all(|other| status.member(other.raft_id()).is_some_and(|member| member.voter))
        };
        self.ends.is_empty()
            && self.leader().is_some()
            && stores.len() == self.managers
            && stores.iter().all(knows_all)
    }

    /// Begins the planned replacement if there are no other faults.
    pub(super) fn begin_replacement(&mut self) {
        if !self.is_whole() {
            return;
        }
        let Some(replacement) = &mut self.replacement else { return };
        let (host, lost) = (replacement.host, replacement.lost);
        let node = self.hosts[host].store().map(|store| store.node_id().clone());
        let Some(node) = node else { return };
        self.trace.line(format_args!("manager {node} of host {host} leaves, lost: {lost}"));
        replacement.stage = Stage::Leaving(node);
        if lost {
            self.hosts[host].lose_power(&self.net);
        }
    }

    /// Continues a replacement.
    pub(super) fn follow_replacement(&mut self) -> Result<()> {
        let now = self.now;
        let due = self.replacement.take_if(|r| !r.is_planned() && r.look_at <= now);
        let Some(mut replacement) = due else { return Ok(()) };
        let (host, lost) = (replacement.host, replacement.lost);
        replacement.look_at = now + LOOK;
        replacement.stage = match replacement.stage {
            Stage::Leaving(node) if self.has_left(&node, lost, &mut replacement.is_out) => {
                if lost {
                    self.hosts[host].wipe()?;
                    self.start(host)?;
                }
                Stage::Joining
            }
            Stage::Joining if self.is_counted_on(host) == Some(true) => {
                let what = if lost { "managers lost and replaced" } else { "managers demoted and back" };
                self.trace.line(format_args!("host {host} has a manager again"));
                self.trace.count(what, 1);
                return Ok(());
            }
            stage => stage,
        };
        self.replacement = Some(replacement);
        Ok(())
    }

    /// Whether a node has left raft, and after a loss also the swarm. If not, requests the missing step.
    fn has_left(&mut self, id: &NodeId, lost: bool, is_out: &mut bool) -> bool {
        let Some(store) = self.leader().and_then(|n| self.hosts[n].store()) else { return false };
        let state = store.read();
        let Some(node) = state.nodes.get(id.as_str()) else { return lost };
        let becomes = |role| {
            let spec = NodeSpec { role, ..node.spec.clone() };
            // With the version that was seen, so that a late request has no effect.
            let version = node.meta.version.0;
            Op::Role(pb::UpdateNodeRequest { key: id.to_string(), version, spec: Some(spec.into()) })
        };
        let is_in = node.raft_id != 0 || store.counts_on(id);
        *is_out |= !is_in;
        let op = match (is_in && !*is_out, node.spec.role) {
            (true, Role::Manager) => becomes(Role::Worker),
            // The leader will do that by itself.
            (true, Role::Worker) => return false,
            (false, _) if lost => Op::Forget(id.to_string()),
            (false, Role::Worker) => becomes(Role::Manager),
            (false, Role::Manager) => return true,
        };
        let asked = self.rng.random_range(0..self.managers);
        self.hosts[asked].ask(op);
        false
    }

    /// Whether the manager on a host is the one that the others have accepted. `None` if it has not started, or nobody can
    /// tell.
    fn is_counted_on(&self, host: usize) -> Option<bool> {
        let joined = self.hosts[host].store()?;
        let leader = self.leader().and_then(|n| self.hosts[n].store()).filter(Store::is_confirmed)?;
        let state = leader.read();
        Some(state.nodes.get(joined.node_id()).is_some_and(|node| node.raft_id == joined.raft_id()))
    }
}
