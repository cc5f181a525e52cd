//! What must hold on links of limited bandwidth: large writes go through, are sent once, and disturb nothing.

use anyhow::{Context, Result, bail, ensure};
use proto::model::{NodeState, Role};
use rand::RngExt;

use super::{PATIENCE, STEP, World, agreed};
use crate::users::Op;

/// Bytes of each large config that is written at the end.
const CONFIG: usize = 400_000;
/// How long the links have to be idle, in microseconds.
const IDLE: u64 = 2_000_000;
/// The most bytes a second that a host sends at rest, for each other host: heartbeats and gossip.
const AT_REST: u64 = 6_000;

impl World {
    /// In a cluster without faults, writes two large configs at once, and then a small one.
    pub(super) fn write_large_configs(&mut self) -> Result<()> {
        self.until_idle()?;
        let leader = self.leader().context("nobody leads")?;
        let (terms, before, began) = (self.terms.len(), self.net.sent_by(leader), self.now);
        self.write_configs(&["large1", "large2"], CONFIG)?;
        self.write_configs(&["small"], 10)?;
        self.until_idle()?;

        ensure!(self.terms.len() == terms, "large writes have caused an election");
        let state = self.stores().first().context("a manager")?.read();
        let mut workers = state.nodes.values().filter(|node| node.spec.role == Role::Worker);
        ensure!(workers.all(|node| node.status.state == NodeState::Ready), "large writes have cost a node");
        // Headers add a tenth at most.
        let needed = (2 * CONFIG * (self.managers - 1)) as u64 * 11 / 10 + self.at_rest(self.now - began);
        let sent = self.net.sent_by(leader) - before;
        ensure!(sent <= needed, "the leader has sent {sent} bytes where {needed} are enough");
        Ok(())
    }

    fn write_configs(&mut self, names: &[&str], bytes: usize) -> Result<()> {
        for name in names {
            let n = self.rng.random_range(0..self.managers);
            self.hosts[n].ask(Op::Config { name: (*name).into(), bytes });
        }
        self.until("the configs are acknowledged, and all managers have them", |w| {
            let is_told = |name: &&str| w.ledger.book().told.iter().any(|told| told.name == *name);
            names.iter().all(is_told) && agreed(&w.stores())
        })
    }

    fn until_idle(&mut self) -> Result<()> {
        let sent = |w: &Self| (0..w.hosts.len()).map(|n| w.net.sent_by(n)).collect::<Vec<_>>();
        for _ in 0..PATIENCE / IDLE {
            let before = sent(self);
            (0..IDLE / STEP).try_for_each(|_| self.step())?;
            if sent(self).iter().zip(before).all(|(now, before)| now - before <= self.at_rest(IDLE)) {
                self.trace.line(format_args!("the links are idle"));
                return Ok(());
            }
        }
        bail!("the links do not fall idle")
    }

    /// The most bytes that a host sends in so many microseconds of rest.
    fn at_rest(&self, time: u64) -> u64 {
        AT_REST * (self.hosts.len() as u64 - 1) * time / 1_000_000
    }
}
