//! Faults that last, one or two at a time, in a swarm that is otherwise well. What rn promises for them is checked while they do.

use anyhow::{Context, Result, ensure};
use membership::State;
use proto::model::{Availability, PublishMode};
use rand::{RngExt, seq::IteratorRandom};

use super::{STEP, World};
use crate::{
    commands::SwarmCommand,
    daemon::Member,
    faults::{self, Fault},
    front,
    site::Site,
    users::{Op, Quirk},
};

/// The time within which clients are answered again, in microseconds. It includes that for which the managers wait for a node.
const BOUND: u64 = 20_000_000;
/// For how long that is then checked.
const CHECKED: u64 = 3_000_000;
/// For how long a half-cut host loses the other hosts on its LAN too.
const PARTITION: u64 = 2_500_000;
/// A move of the address takes no longer, with its hook.
const MOVE_STEPS: u64 = 512;

impl World {
    pub(super) fn run_episodes(&mut self, begins_with_clone: bool) -> Result<()> {
        // An address stays on its LAN, also if the task of a host-mode port is on another.
        let is_host_mode = self.site != Site::Homes && self.rng.random_bool(0.3);
        let lan = self.open_front(is_host_mode)?;
        for episode in 0..2 {
            let holder = self.net.inner().entry_of(lan, self.site.floating_address()).context("no holder")?;
            let victim =
                if self.rng.random_bool(0.5) { holder } else { self.rng.random_range(0..self.hosts.len()) };
            let kind = if begins_with_clone && episode == 0 { 0 } else { self.rng.random_range(0..6) };
            // A user who moves the address away from a host-mode port's task is obeyed.
            if kind > 0 && !is_host_mode && self.rng.random_bool(0.4) {
                self.begin_move(lan, holder, victim)?;
            }
            match kind {
                0 => self.copy(victim)?,
                1 => {
                    self.trace.line(format_args!("host {victim} is off"));
                    self.hosts[victim].lose_power(&self.net);
                    self.watch_front(lan, &[victim])?;
                }
                _ => {
                    let ports = faults::draw_ports(&mut self.rng);
                    self.trace.line(format_args!("host {victim} loses the ports {ports:?}"));
                    self.trace.count(
                        if victim == holder { "half cuts of a holder" } else { "half cuts of a standby" },
                        1,
                    );
                    self.net.inner().hosts[victim].place.closed = ports;
                    self.watch_front(lan, &[victim])?;
                    if self.rng.random_bool(0.5) {
                        self.hide_holder(lan, victim)?;
                    }
                }
            }
            self.come_to_rest()?;
            self.until("the address is served", |w| w.check_front(lan, &[]).is_ok())
                .or_else(|_| self.check_front(lan, &[]))?;
        }
        Ok(())
    }

    /// Returns the LAN of the address's clients, which is that of its first holder.
    fn open_front(&mut self, is_host_mode: bool) -> Result<usize> {
        let leader = self.leader().context("nobody leads")?;
        let addr = self.site.floating_address();
        let mut ops: Vec<_> =
            (self.managers..self.hosts.len()).map(|n| Op::Drain(format!("host{n}"), false)).collect();
        if is_host_mode {
            self.trace.count("addresses in front of a host-mode port", 1);
            // The address would not follow at the cost of another host-mode port.
            let state = self.hosts[leader].store().context("the leader is no manager")?.read();
            let others = state.services.values().filter(|service| {
                service.spec.endpoint.ports.iter().any(|port| port.mode == PublishMode::Host)
            });
            ops.extend(others.map(|service| Op::Remove(service.spec.name.clone())));
        }
        ops.push(Op::Service {
            name: front::SERVICE.into(),
            job: false,
            replicas: 1,
            networks: Vec::new(),
            ports: vec![(front::PORT.into(), is_host_mode)],
            secrets: Vec::new(),
            quirk: self.rng.random_bool(0.3).then_some(Quirk::Global),
        });
        ops.push(Op::Address(addr.to_string()));
        self.hosts[leader].ask(Op::Sequence(ops));
        let lan = |w: &Self| (0..3).find(|lan| w.net.inner().entry_of(*lan, addr).is_some());
        self.until("the address is served", |w| lan(w).is_some_and(|lan| w.is_answered(lan)))?;
        // Until they have heard of the first holder, the nodes on another LAN with this subnet have the same right to the address.
        let knows_holder = |member: &Member| member.links.gossip.view().borrow().holder(addr).is_some();
        self.until("all know its holder", |w| {
            w.hosts.iter().all(|host| host.member(knows_holder) == Some(true))
        })?;
        lan(self).context("a LAN")
    }

    /// Lets the address be on its way to or from the victim when the fault comes.
    fn begin_move(&mut self, lan: usize, holder: usize, victim: usize) -> Result<()> {
        let is_target =
            |n: &usize| *n != holder && (victim == holder || *n == victim) && self.site.lan_of(*n) == lan;
        let Some(target) = (0..self.hosts.len()).filter(is_target).choose(&mut self.rng) else {
            return Ok(());
        };
        let leader = self.leader().context("nobody leads")?;
        self.trace.line(format_args!("the address is moved to host {target}"));
        self.trace.count("faults during a move of an address", 1);
        self.hosts[leader]
            .ask(Op::MoveAddress(self.site.floating_address().to_string(), format!("host{target}")));
        let steps = 1 << self.rng.random_range(2..=MOVE_STEPS.ilog2());
        (0..self.rng.random_range(steps / 2..steps)).try_for_each(|_| self.step())
    }

    /// The half-cut `victim` gets no answer from the holder, so it may take the address beside a node that it does not hear.
    fn hide_holder(&mut self, lan: usize, victim: usize) -> Result<()> {
        let holder = self.net.inner().entry_of(lan, self.site.floating_address());
        let Some(holder) = holder.filter(|holder| *holder != victim) else { return Ok(()) };
        self.trace.count("holders lost during a half cut", 1);
        if self.rng.random_bool(0.5) {
            self.trace.line(format_args!("host {holder} is off"));
            self.hosts[holder].lose_power(&self.net);
            return self.watch_front(lan, &[victim, holder]);
        }
        self.strike(&Fault::Partition(vec![victim]), 0);
        (0..PARTITION / STEP).try_for_each(|_| self.step())?;
        self.end_faults()?;
        self.watch_front(lan, &[victim])
    }

    fn is_answered(&self, lan: usize) -> bool {
        let mut inner = self.net.inner();
        inner
            .entry_of(lan, self.site.floating_address())
            .is_some_and(|entry| inner.serves(entry, front::PORT))
    }

    fn watch_front(&mut self, lan: usize, victims: &[usize]) -> Result<()> {
        (0..BOUND / STEP).try_for_each(|_| self.step())?;
        for _ in 0..CHECKED / 100_000 {
            self.check_front(lan, victims).inspect_err(|_| self.describe_front())?;
            (0..100_000 / STEP).try_for_each(|_| self.step())?;
        }
        Ok(())
    }

    /// Invariant 30: if a node that may hold the address can serve it, its clients are answered. Invariant 31: the holder that
    /// `address ls` names gets their packets, or a node of which it warns. The `victims` of faults may be wrong about both.
    fn check_front(&self, lan: usize, victims: &[usize]) -> Result<()> {
        let addr = self.site.floating_address();
        let entry = self.net.inner().entry_of(lan, addr);
        let others = || self.hosts.iter().filter(|host| !victims.contains(&host.n));
        let is_drained = |n: usize| {
            let node = self.hosts[n].member(|member| member.links.assigned.borrow().node.clone()).flatten();
            node.is_none_or(|node| node.spec.availability == Availability::Drain)
        };
        let able = others().map(|host| host.n).find(|n| {
            let mut inner = self.net.inner();
            inner.hosts[*n].place.lan == lan && inner.serves(*n, front::PORT) && !is_drained(*n)
        });
        if let Some(able) = able {
            ensure!(
                self.is_answered(lan),
                "clients of {addr} are not answered at host {entry:?}, and host {able} could (invariant 30)"
            );
        }
        let Some(leader) = self.leader().filter(|leader| !victims.contains(leader)) else { return Ok(()) };
        let view = self.hosts[leader].member(|member| member.links.gossip.view().borrow().clone());
        let view = view.context("the leader is no member")?;
        let named = view.holder(addr).into_iter().chain(view.contenders(addr));
        let named = Vec::from_iter(named.map(|node| node.hostname.clone()));
        ensure!(
            named.is_empty() || entry.is_some_and(|entry| named.contains(&format!("host{entry}"))),
            "address ls names {named:?}, but host {entry:?} gets the packets (invariant 31)"
        );
        Ok(())
    }

    fn describe_front(&self) {
        for host in &self.hosts {
            let claim = host.member(|member| {
                let view = member.links.gossip.view().borrow().clone();
                let alive: Vec<_> =
                    view.nodes.values().filter(|node| node.alive).map(|node| node.hostname.clone()).collect();
                (
                    alive,
                    view.nodes
                        .get(&member.node_id())
                        .and_then(|own| own.claims.get(&self.site.floating_address()).cloned()),
                )
            });
            self.trace.line(format_args!("host {}: {claim:?}", host.n));
        }
    }

    /// Invariant 20: a copy of a node's disk runs nothing on another machine, and the node does not notice.
    fn copy(&mut self, n: usize) -> Result<()> {
        self.trace.line(format_args!("host {n} is copied"));
        self.trace.count("clones", 1);
        self.spare.copy(&self.hosts[n])?;
        let session = |w: &Self| {
            w.hosts[n]
                .member(|member| Some(member.links.session.borrow().as_ref()?.session_id.clone()))
                .flatten()
        };
        let before = session(self);
        self.start(self.spare.n)?;
        self.until("the copy knows that it is a clone", |w| {
            let Some(swarm) = w.spare.swarm() else { return false };
            if matches!(*swarm.state(), State::Locked(_)) {
                w.spare.command(SwarmCommand::Unlock(w.operator.unlock_keys.clone()));
            }
            matches!(*swarm.state(), State::Clone(_))
        })?;
        ensure!(self.spare.containers.lock().is_empty(), "a clone runs tasks (invariant 20)");
        self.spare.command(SwarmCommand::Leave { force: false });
        self.until("the copy has left", |w| {
            w.spare.swarm().is_some_and(|swarm| matches!(*swarm.state(), State::Alone))
        })?;
        self.spare.lose_power(&self.net);
        ensure!(session(self) == before, "the original has lost its session (invariant 20)");
        Ok(())
    }
}
