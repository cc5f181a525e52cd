//! Invariant 33: a command that cuts nodes off says so before it acts, and no other does. The operator ignores the
//! warning, and packets show whether it was true.

use anyhow::{Context, Result, ensure};
use diagnosis::relays::Disruption;
use membership::State;
use proto::{
    model::{NodeId, NodeSpec, Role},
    pb,
};
use rand::RngExt;

use super::{STEP, World};
use crate::{
    commands::SwarmCommand,
    faults::{Fault, FaultLevel},
    site::{Site, VXLAN_PORT},
    users::{Op, SwarmChange},
};

/// The time in which nodes find other paths if there are any, in microseconds.
const REROUTING: u64 = 12_000_000;

impl World {
    /// It may ruin the swarm, so nothing can follow it.
    pub(super) fn disrupt(&mut self) -> Result<()> {
        self.climate = FaultLevel::Rough;
        self.operator.go_away();
        let victim = if self.rng.random_bool(0.7) { 0 } else { self.rng.random_range(1..self.managers) };
        if self.rng.random_bool(0.3) {
            return self.reboot_locked();
        }
        let node = self.hosts[victim].member(|member| member.node_id()).context("it is no member")?;
        self.demote(victim, &node)?;
        if self.site == Site::Homes && self.rng.random_bool(0.5) {
            return self.readdress_worker(victim);
        }
        let warning = self.warning(victim, &Disruption::Removal(node));
        self.hosts[victim].command(SwarmCommand::Leave { force: false });
        self.until("it has left", |w| {
            w.hosts[victim].swarm().is_some_and(|swarm| matches!(*swarm.state(), State::Alone))
        })?;
        self.judge(warning, |w| w.check_paths(victim))
    }

    fn demote(&mut self, victim: usize, id: &NodeId) -> Result<()> {
        let asked = (victim + 1) % self.managers;
        let warning = self.warning(asked, &Disruption::Demotion(id.clone()));
        self.until("it is a worker", |w| {
            let node = w.hosts[asked].store().and_then(|store| store.read().nodes.get(id).cloned());
            if let Some(node) = node.filter(|node| node.spec.role == Role::Manager && w.is_time_to_repeat()) {
                let spec = Some(NodeSpec { role: Role::Worker, ..node.spec.clone() }.into());
                let version = node.meta.version.0;
                w.hosts[asked].ask(Op::Role(pb::UpdateNodeRequest { key: id.to_string(), version, spec }));
            }
            w.hosts[victim].member(|member| member.is_manager()) == Some(false)
        })?;
        self.judge(warning, Self::check_entrances)
    }

    /// If it is the public one, there is no manager to follow.
    fn readdress_worker(&mut self, host: usize) -> Result<()> {
        self.strike(&Fault::Readdress(host), 0);
        (0..REROUTING / STEP).try_for_each(|_| self.step())?;
        self.until("all have found it again", |w| w.all_in_session() && w.check_paths(host).is_ok())
    }

    fn reboot_locked(&mut self) -> Result<()> {
        let warning = self.warning(1, &Disruption::Autolock);
        self.until("autolock is on", |w| {
            if w.is_time_to_repeat() {
                w.hosts[1].ask(Op::Swarm(SwarmChange::Autolock(true)));
            }
            w.trace.counts().contains_key("changes of autolock")
        })?;
        self.hosts[0].lose_power(&self.net);
        self.restart(0)?;
        self.judge(warning, |w| w.check_paths(0))
    }

    fn is_time_to_repeat(&self) -> bool {
        self.now.is_multiple_of(1_000_000)
    }

    fn warning(&self, host: usize, disruption: &Disruption) -> Option<String> {
        self.trace.line(format_args!("{disruption:?} is typed on host {host}"));
        self.hosts[host].member(|member| member.warning(disruption))?
    }

    fn judge(&mut self, warning: Option<String>, check: impl Fn(&Self) -> Result<()>) -> Result<()> {
        for _ in 0..REROUTING / STEP {
            if warning.is_none() && self.is_time_to_repeat() && check(self).is_ok() {
                break;
            }
            self.step()?;
        }
        let Some(warning) = warning else { return check(self).context("nobody was warned (invariant 33)") };
        ensure!(check(self).is_err(), "a false warning (invariant 33): {warning}");
        self.trace.count("warnings that came true", 1);
        Ok(())
    }

    fn check_paths(&self, without: usize) -> Result<()> {
        let others = || self.hosts.iter().filter(|host| host.n != without);
        for to in others() {
            let addr = to.member(|member| member.links.description.borrow().data_path_addr).flatten();
            let addr = addr.context("a host is no member")?;
            for from in others() {
                let arrival = self.net.inner().carry(from.n, VXLAN_PORT, (addr, VXLAN_PORT).into());
                ensure!(arrival.is_some(), "host {} does not reach host {}", from.n, to.n);
            }
        }
        Ok(())
    }
}
