//! Workers that go: they leave, are lost, or are removed while they run. A new node takes each one's machine and address.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use manager::store::State;
use proto::{
    model::{NodeId, NodeSpec, Role},
    pb,
};
use rand::RngExt;

use super::World;
use crate::{commands::SwarmCommand, faults::Departure, users::Op};

/// How often administrators look for nodes to remove, in microseconds.
const LOOK: u64 = 500_000;

/// What administrators know about nodes.
#[derive(Default)]
pub(super) struct Turnover {
    /// The node on each machine, once it has joined.
    nodes: BTreeMap<usize, NodeId>,
    /// Nodes to remove.
    gone: BTreeSet<NodeId>,
    /// Machines that get a new node soon.
    going: BTreeSet<usize>,
    look_at: u64,
}

impl World {
    /// The worker on this host goes.
    pub(super) fn depart(&mut self, host: usize, how: Departure) {
        self.note_nodes();
        self.turnover.going.insert(host);
        match how {
            Departure::Leaves => self.hosts[host].command(SwarmCommand::Leave { force: false }),
            Departure::Lost => {
                self.hosts[host].lose_power(&self.net);
                self.turnover.gone.extend(self.turnover.nodes.get(&host).cloned());
            }
            Departure::Removed => self.turnover.gone.extend(self.turnover.nodes.get(&host).cloned()),
        }
    }

    /// A new node joins on the machine of a worker that has gone.
    pub(super) fn rejoin(&mut self, host: usize) -> Result<()> {
        self.note_nodes();
        self.turnover.going.remove(&host);
        self.turnover.gone.extend(self.turnover.nodes.remove(&host));
        self.hosts[host].lose_power(&self.net);
        self.hosts[host].wipe()?;
        self.restart(host)
    }

    pub(super) fn is_going(&self, host: usize) -> bool {
        self.turnover.going.contains(&host)
    }

    /// Has the nodes of these machines removed.
    pub(super) fn give_up(&mut self, hosts: std::ops::Range<usize>) {
        self.note_nodes();
        self.turnover.gone.extend(hosts.filter_map(|host| self.turnover.nodes.remove(&host)));
    }

    /// Returns the machines of the workers that `state` does not have.
    pub(super) fn go_back_to(&mut self, state: &State) -> Vec<usize> {
        let Turnover { nodes, going, .. } = &mut self.turnover;
        going.extend(nodes.iter().filter(|(_, node)| state.nodes.get(*node).is_none()).map(|(host, _)| host));
        going.iter().copied().collect()
    }

    fn note_nodes(&mut self) {
        for host in &self.hosts {
            let Some(node) = host.member(|member| member.node_id()) else { continue };
            let before = self.turnover.nodes.insert(host.n, node.clone());
            self.turnover.gone.extend(before.filter(|before| *before != node));
        }
    }

    /// Removes nodes that have gone, and those of joins whose answer was lost.
    pub(super) fn follow_turnover(&mut self) {
        if self.now < self.turnover.look_at {
            return;
        }
        self.turnover.look_at = self.now + LOOK;
        self.note_nodes();
        let Some(state) = self.leader().and_then(|n| self.hosts[n].store()).map(|store| store.read()) else {
            return;
        };
        let Turnover { nodes, gone, .. } = &self.turnover;
        let all_have_joined = self.hosts.iter().all(|host| host.member(|_| ()).is_some());
        for node in state.nodes.values() {
            if gone.contains(&node.id) || (all_have_joined && !nodes.values().any(|id| *id == node.id)) {
                let (key, version) = (node.id.to_string(), node.meta.version.0);
                let spec = Some(NodeSpec { role: Role::Worker, ..node.spec.clone() }.into());
                let op = if node.raft_id == 0 {
                    Op::Forget(key)
                } else {
                    Op::Role(pb::UpdateNodeRequest { key, version, spec })
                };
                self.hosts[self.rng.random_range(0..self.managers)].ask(op);
            }
        }
    }
}
