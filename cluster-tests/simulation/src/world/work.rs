//! What a change costs a node of a large swarm, and whether it arrives on bad lines and while relays die.
//! The limits are the same at every size, with one exception.

use std::{sync::atomic::Ordering, time::Duration};

use anyhow::{Result, ensure};
use gossip::DatagramKind;
use proto::model::{Vpn, VpnStage};

use super::{STEP, World, served};
use crate::{
    agent::{self, UNCONFIRMED},
    daemon::Member,
    host::Host,
    users::{Op, SwarmChange},
    wireguard,
};

/// So many machines join at a time.
const WAVE: usize = 25;
/// The time after a change that still counts for it, in microseconds. The roster follows within it.
const AFTERMATH: u64 = 2_500_000;
/// In microseconds: more than twice as long as a new leader waits for a node that is the only one missing.
const SLOW_RESTART: u64 = 70_000_000;
const CHANGES: [DatagramKind; 3] = [DatagramKind::Notice, DatagramKind::Answer, DatagramKind::Background];
/// Bytes a second.
const THIN_LINE: u64 = 250_000;
/// The time over which rest is counted, in microseconds. In a swarm of 200, each idle peer has its turn within it.
const REST: u64 = 60_000_000;
/// A second, with the answers. Four peers have their turn, and gossip sends to up to eight, which are then not idle.
const MAX_WIREGUARD_PROBES: u64 = 24;

#[derive(Debug, Clone, Copy, Default)]
struct Work {
    views: u64,
    /// Gossip's datagrams with changes, their answers, and pulls.
    datagrams: u64,
    messages: u64,
    heartbeats: u64,
    fsyncs: u64,
}

impl Work {
    fn of(host: &Host) -> Self {
        let counts = |member: &Member| {
            let (gossip, agent) = (member.links.gossip.counts(), &member.links.counts);
            Self {
                views: gossip.views(),
                datagrams: CHANGES.into_iter().map(|kind| gossip.sent(kind)).sum(),
                messages: agent.messages.load(Ordering::Relaxed),
                heartbeats: agent.heartbeats.load(Ordering::Relaxed),
                fsyncs: host.fsyncs,
            }
        };
        host.member(counts).unwrap_or_default()
    }

    /// Of each count by itself.
    fn median_growth(before: &[Self], after: &[Self]) -> Self {
        let median = |count: fn(&Self) -> u64| {
            let mut growth: Vec<u64> = after.iter().zip(before).map(|(a, b)| count(a) - count(b)).collect();
            growth.sort_unstable();
            growth.get(growth.len() / 2).copied().unwrap_or_default()
        };
        Self {
            views: median(|work| work.views),
            datagrams: median(|work| work.datagrams),
            messages: median(|work| work.messages),
            heartbeats: median(|work| work.heartbeats),
            fsyncs: median(|work| work.fsyncs),
        }
    }

    fn is_within(&self, limit: &Self) -> bool {
        self.views <= limit.views
            && self.datagrams <= limit.datagrams
            && self.messages <= limit.messages
            && self.heartbeats <= limit.heartbeats
            && self.fsyncs <= limit.fsyncs
    }
}

fn service(name: &str, replicas: u64, port: Option<u32>) -> Op {
    Op::Service {
        name: name.into(),
        job: false,
        replicas,
        networks: Vec::new(),
        ports: port.map(|port| (port, false)).into_iter().collect(),
        secrets: Vec::new(),
        quirk: None,
    }
}

impl World {
    /// Lets the swarm grow, and counts the work of its median node for each kind of change.
    pub(super) fn count_work(&mut self, has_faults: bool) -> Result<()> {
        self.found(proto::model::ClusterSpec::default())?;
        self.joiners = self.managers;
        self.hosts[0].ask(service("web", 3, Some(8000)));
        let last = self.hosts.len() - 1;
        while self.joiners < last {
            self.admit(last.min(self.joiners + WAVE))?;
        }
        self.finish_change()?;
        self.finish_change()?;
        // Regular heartbeats and pulls are counted too, and storing a file takes two syncs.
        let limit = Work { views: 2, datagrams: 8, messages: 2, heartbeats: 3, fsyncs: 4 };
        self.costs("a join", limit, |world| world.admit(last + 1))?;
        let limit = Work { views: 0, datagrams: 6, messages: 0, heartbeats: 1, fsyncs: 0 };
        self.costs("3 replicas", limit, |world| world.request(service("private", 3, None)))?;
        let limit = Work { views: 4, datagrams: 9, messages: 4, heartbeats: 4, fsyncs: 4 };
        self.costs("3 replicas with a port", limit, |world| world.request(service("few", 3, Some(8001))))?;
        self.restart_without_replacements(Self::start_one_by_one)?;
        let nodes = self.hosts.len() as u64;
        let limit = Work { views: 10, datagrams: 60, messages: 14, heartbeats: 5, fsyncs: 4 };
        self.costs("a task on each node", limit, |world| world.request(service("all", nodes, Some(8002))))?;
        if !has_faults {
            return Ok(());
        }
        self.restart_at_once()?;
        self.restart_without_replacements(Self::start_starved)?;
        self.change_on_bad_lines()?;
        self.change_while_relays_die()?;
        self.rest_inside_wireguard()
    }

    fn restart_at_once(&mut self) -> Result<()> {
        self.hosts.iter_mut().for_each(|host| host.kill(&self.net));
        // A dead host has no counts to begin with, so its syncs are those of its whole life.
        let limit = Work { views: 10, datagrams: 250, messages: 3, heartbeats: 5, fsyncs: u64::MAX };
        self.costs("all restart", limit, |world| {
            (0..world.hosts.len()).try_for_each(|n| world.start(n))?;
            world.until("all nodes are in session", Self::all_in_session)?;
            world.converge()
        })
    }

    /// Two tasks for each node, with 5% loss, and thin lines to the workers.
    fn change_on_bad_lines(&mut self) -> Result<()> {
        let nodes = self.hosts.len() as u64;
        self.net.set_loss(0.05);
        self.net.inner().bandwidth = Some(THIN_LINE);
        self.net.inner().wide_links = self.managers;
        // Here the records of all nodes fill the datagrams, so there are more of them in a larger swarm.
        let limit =
            Work { views: 50, datagrams: 100 + nodes * 3 / 2, messages: 20, heartbeats: 8, fsyncs: 8 };
        self.costs("two tasks on each node, on bad lines", limit, |world| {
            world.request(service("lossy", 2 * nodes, Some(8003)))?;
            world.finish_change()?;
            world.converge()
        })?;
        self.net.heal();
        self.net.inner().bandwidth = None;
        self.converge()
    }

    /// The workers with the lowest ids are relays. No other member may miss a change because they are dead.
    fn change_while_relays_die(&mut self) -> Result<()> {
        let id = |host: &Host| {
            host.member(|member| member.links.assigned.borrow().node.as_ref().map(|n| n.id.clone()))
        };
        let mut relays: Vec<usize> = (self.managers..self.hosts.len()).collect();
        relays.sort_by_key(|n| id(&self.hosts[*n]));
        relays.truncate(3);
        let dead: Vec<_> = relays.iter().filter_map(|n| id(&self.hosts[*n])?).collect();
        agent::take_missing();
        relays.iter().for_each(|n| self.hosts[*n].kill(&self.net));
        self.request(service("orphans", 20, Some(8004)))?;
        (0..2 * AFTERMATH / STEP).try_for_each(|_| self.step())?;
        let missing: Vec<_> = agent::take_missing().into_iter().filter(|node| !dead.contains(node)).collect();
        ensure!(missing.is_empty(), "while relays were dead, {missing:?} have not confirmed changes");
        relays.into_iter().try_for_each(|n| self.start(n))?;
        self.until("all nodes are in session", Self::all_in_session)
    }

    fn rest_inside_wireguard(&mut self) -> Result<()> {
        self.request(Op::Swarm(SwarmChange::Wireguard(true)))?;
        let has_vpn = |world: &Self, is_so: &dyn Fn(&Vpn) -> bool| {
            world.stores().iter().all(|store| store.read().cluster.iter().flat_map(|c| &c.vpn).any(is_so))
        };
        // The nodes move one after the other.
        for moved in 1..=self.hosts.len() {
            let have_moved =
                |vpn: &Vpn| vpn.members.values().filter(|member| member.is_inside).count() >= moved;
            self.until("another node moves into WireGuard", |world| has_vpn(world, &have_moved))?;
        }
        let is_complete = |vpn: &Vpn| vpn.stage == VpnStage::Complete;
        self.until("the swarm is inside WireGuard", |world| has_vpn(world, &is_complete))?;
        self.converge()?;
        let before = self.trace.counted(wireguard::PROBES);
        (0..REST / STEP).try_for_each(|_| self.step())?;
        let nodes = self.hosts.len() as u64;
        let probes = (self.trace.counted(wireguard::PROBES) - before) / nodes / (REST / 1_000_000);
        println!("{nodes} nodes, at rest inside WireGuard: {probes} probes and answers a second");
        ensure!(probes <= MAX_WIREGUARD_PROBES, "inside WireGuard, a node sends {probes} probes a second");
        Ok(())
    }

    /// Kills all daemons, and lets `start` bring them back.
    fn restart_without_replacements(&mut self, start: fn(&mut Self) -> Result<()>) -> Result<()> {
        let tasks = |world: &Self| {
            world
                .stores()
                .first()
                .map(|store| store.read().tasks.values().map(|task| task.id.clone()).collect::<Vec<_>>())
        };
        let before = tasks(self);
        self.hosts.iter_mut().for_each(|host| host.kill(&self.net));
        start(self)?;
        self.until("all nodes are in session", Self::all_in_session)?;
        self.converge()?;
        ensure!(tasks(self) == before, "a restart of all daemons has replaced tasks");
        Ok(())
    }

    /// The manager's daemon is the first.
    fn start_one_by_one(&mut self) -> Result<()> {
        let steps_between_starts = SLOW_RESTART / STEP / self.hosts.len() as u64;
        for n in 0..self.hosts.len() {
            self.start(n)?;
            (0..steps_between_starts).try_for_each(|_| self.step())?;
        }
        Ok(())
    }

    /// The daemons are busy with their start for long. Meanwhile one does not get to connect, and another stalls after it has.
    fn start_starved(&mut self) -> Result<()> {
        let late = self.hosts.len() - 1;
        let stalled = late - 1;
        let warm_up = Duration::from_micros(SLOW_RESTART);
        (0..late).try_for_each(|n| self.start_with_warm_up(n, warm_up))?;
        self.until("the others are in session", |world| world.hosts[..late].iter().all(Host::is_in_session))?;
        self.hosts[stalled].freeze();
        (0..SLOW_RESTART / STEP).try_for_each(|_| self.step())?;
        self.hosts[stalled].thaw();
        self.start(late)
    }

    /// Lets machines join until the swarm has so many.
    fn admit(&mut self, nodes: usize) -> Result<()> {
        (self.joiners..nodes).try_for_each(|n| self.start(n))?;
        self.joiners = nodes;
        self.until("more nodes are in session", |world| world.hosts[..nodes].iter().all(Host::is_in_session))
    }

    fn request(&mut self, op: Op) -> Result<()> {
        self.hosts[0].ask(op);
        self.step()?;
        self.until("the request is answered", |world| !world.ledger.book().has_open_requests())
    }

    fn finish_change(&mut self) -> Result<()> {
        self.until("all tasks run", |world| world.stores().iter().all(|store| served(&store.read())))?;
        (0..AFTERMATH / STEP).try_for_each(|_| self.step())
    }

    fn costs(&mut self, what: &str, limit: Work, change: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let look = |world: &Self| world.hosts.iter().map(Work::of).collect::<Vec<_>>();
        let before = look(self);
        change(self)?;
        self.finish_change()?;
        let work = Work::median_growth(&before, &look(self));
        println!(
            "{} nodes, {what}: {work:?}, {} unconfirmed so far",
            self.hosts.len(),
            self.trace.counted(UNCONFIRMED)
        );
        self.check_workers().map_err(anyhow::Error::msg)?;
        ensure!(work.is_within(&limit), "{what} costs a node {work:?}, more than {limit:?}");
        Ok(())
    }
}
