//! Workers that go: they leave, are lost, or are removed while they run. A new node takes each one's machine and address.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use manager::store::State;
use proto::model::NodeId;
use rand::Rng;

use super::World;
use crate::{faults::Departure, users::Op};

/// How often administrators look for nodes to remove, in microseconds.
const LOOK: u64 = 500_000;

/// What administrators know about nodes.
#[derive(Default)]
pub(super) struct Turnover {
    /// The node on each worker's machine, once it has joined.
    workers: BTreeMap<usize, NodeId>,
    /// Nodes that are or were managers, whose removal is a part of their replacement.
    managers: BTreeSet<NodeId>,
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
            Departure::Leaves => self.hosts[host].ask(Op::Leave),
            Departure::Lost => {
                self.hosts[host].lose_power(&self.net);
                self.turnover.gone.extend(self.turnover.workers.get(&host).cloned());
            }
            Departure::Removed => self.turnover.gone.extend(self.turnover.workers.get(&host).cloned()),
        }
    }

    /// A new node joins on the machine of a worker that has gone.
    pub(super) fn rejoin(&mut self, host: usize) -> Result<()> {
        self.note_nodes();
        self.turnover.going.remove(&host);
        self.turnover.gone.extend(self.turnover.workers.remove(&host));
        self.hosts[host].lose_power(&self.net);
        let dir = &self.hosts[host].dir;
        std::fs::remove_dir_all(dir).with_context(|| format!("removing {}", dir.display()))?;
        std::fs::create_dir_all(dir)?;
        self.restart(host)
    }

    /// Has the nodes of all managers so far removed. Returns the machines of the workers that `state` does not have.
    pub(super) fn go_back_to(&mut self, state: &State) -> Vec<usize> {
        self.note_nodes();
        let Turnover { workers, managers, gone, going, .. } = &mut self.turnover;
        gone.append(managers);
        going.extend(
            workers.iter().filter(|(_, node)| state.nodes.get(*node).is_none()).map(|(host, _)| host),
        );
        going.iter().copied().collect()
    }

    fn note_nodes(&mut self) {
        for host in &self.hosts {
            self.turnover.managers.extend(host.store().map(|store| store.node_id().clone()));
            if let Some(node) = host.seen(|shown| shown.worker.as_ref().map(|w| w.node.clone())).flatten() {
                self.turnover.workers.insert(host.n, node);
            }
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
        let Turnover { workers, managers, gone, going, .. } = &self.turnover;
        let all_have_joined = going.is_empty() && workers.len() == self.hosts.len() - self.managers;
        for node in state.nodes.values().filter(|node| node.spec.role == proto::model::Role::Worker) {
            let is_known = managers.contains(&node.id) || workers.values().any(|id| *id == node.id);
            if gone.contains(&node.id) || (all_have_joined && !is_known) {
                self.hosts[self.rng.random_range(0..self.managers)].ask(Op::Forget(node.id.to_string()));
            }
        }
    }
}
