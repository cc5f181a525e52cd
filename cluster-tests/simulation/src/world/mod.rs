//! One simulation: runs all hosts step by step, sends users' requests, injects faults, and checks all invariants after each
//! step.

mod disruptions;
mod episodes;
mod fault_injection;
mod operator;
mod replacement;
mod requests;
mod restore;
mod thin_lines;
mod turnover;
mod work;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use certs::transport::stack::use_stack;
use gossip::Timing;
use manager::store::{Leadership, State, Store};
use proto::model::{
    ClusterSpec, Millis, MovePhase, NodeState, ServiceMode, TaskState, VolumeMove, WIREGUARD_LABEL,
};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use self::{
    fault_injection::End, operator::Operator, replacement::Replacement, requests::Named, turnover::Turnover,
};
use crate::{
    agent, clock_and_random,
    commands::SwarmCommand,
    daemon::{self, Daemon, Member},
    disk::Disk,
    endpoints::{self, Ends},
    faults::FaultLevel,
    host::Host,
    invariants::{Circumstances, Invariants, complete},
    net::Net,
    secrets,
    site::Site,
    tcp::Hosts,
    trace::Trace,
    users::{Ledger, MISSING_IMAGE},
};

/// Length of a step in microseconds.
const STEP: u64 = 4_000;
/// Time limit for the cluster to start, and to settle at the end, in microseconds.
const PATIENCE: u64 = 150_000_000;
/// How long the operator waits for a swarm to heal by itself before asking `doctor`, in microseconds.
const SELF_HEALING: u64 = 30_000_000;
/// The interval of WireGuard's keepalives, in microseconds.
const KEEPALIVE: u64 = 15_000_000;
const SITES: [Site; 7] =
    [Site::Lan, Site::Homes, Site::Cloud, Site::Lan, Site::Cloud, Site::Homes, Site::Lan];
/// Time that nodes get to agree with managers that are at rest, in microseconds.
const CONVERGENCE: u64 = 20_000_000;
/// Bytes a second of thin lines, which every fifth seed has in turn.
const BANDWIDTHS: [u64; 3] = [250_000, 1_000_000, 250_000];

/// The parameters of a simulation.
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// Directory for the hosts' files.
    pub dir: PathBuf,
    /// Duration of the phase with faults, in seconds.
    pub chaos: u64,
    /// Whether disks lose synced data, which the simulation must detect.
    pub lying_disks: bool,
    /// Instead of faults, a swarm of this size on a LAN has its work counted.
    pub nodes: Option<usize>,
}

/// The state of a simulation between two steps.
pub struct World {
    net: Net,
    trace: Trace,
    rng: StdRng,
    site: Site,
    hosts: Vec<Host>,
    /// A machine for clones.
    spare: Host,
    managers: usize,
    ledger: Ledger,
    invariants: Invariants,
    climate: FaultLevel,
    /// For each manager: the last state that was checked. It is kept, so that no other one gets the same address.
    shown: BTreeMap<usize, Arc<State>>,
    /// For each manager: the term of the last applied entry at the previous step.
    applied: BTreeMap<usize, u64>,
    /// For each term: since when it has had a leader, and which host that is.
    terms: BTreeMap<u64, (u64, usize)>,
    ends: Vec<(u64, End)>,
    replacement: Option<Replacement>,
    turnover: Turnover,
    over: Ends,
    /// Some agents may still count in the revisions of the lost managers.
    is_restoring: bool,
    /// So many of the hosts are to be in the swarm.
    joiners: usize,
    operator: Operator,
    failures: f64,
    gossip: Timing,
    /// The swarm begins at the level of the last release, and its users raise that some time.
    holds_level: bool,
    now: u64,
    named: Named,
}

impl World {
    /// Creates the hosts; no process is running yet.
    pub fn new(plan: &Plan, trace: Trace) -> Result<Self> {
        let mut rng = StdRng::seed_from_u64(plan.seed);
        let managers = *[3, 3, 5].get(rng.random_range(0..3)).context("a number")?;
        let count = managers + rng.random_range(2..=4);
        let (managers, count) = plan.nodes.map_or((managers, count), |nodes| (1, nodes));
        let bandwidth = (plan.seed % 5 == 4).then(|| BANDWIDTHS[(plan.seed / 5 % 3) as usize]);
        if let Some(bandwidth) = bandwidth {
            trace.line(format_args!("links carry {bandwidth} bytes a second"));
            trace.count("seeds with thin lines", 1);
        }
        let site = SITES[(plan.seed % 7) as usize];
        trace.line(format_args!("{site:?} with {managers} managers and {count} hosts"));
        let net = Net::new(site, count, bandwidth, rng.random(), trace.clone());
        use_stack(Some(Arc::new(Hosts(net.clone()))));
        let mut hosts = Vec::new();
        for n in 0..=count {
            let dir = plan.dir.join(format!("host{n}"));
            std::fs::create_dir_all(&dir)?;
            hosts.push(Host::new(n, &net, dir, Disk::new(rng.random(), plan.lying_disks)));
        }
        let is_mild = plan.nodes.is_some() || rng.random_bool(0.25);
        let climate = if is_mild { FaultLevel::Mild } else { FaultLevel::Rough };
        let failures = if climate == FaultLevel::Rough && rng.random_bool(0.5) { 0.02 } else { 0.0 };
        trace.count(if climate == FaultLevel::Mild { "mild seeds" } else { "rough seeds" }, 1);
        let mut gossip = Timing::default();
        if plan.seed % 2 == 1 {
            gossip.threshold = 2;
            trace.count("seeds that gossip like a large cluster", 1);
        }
        Ok(Self {
            net,
            ledger: Ledger::new(trace.clone()),
            trace,
            site,
            spare: hosts.pop().context("a spare host")?,
            hosts,
            managers,
            invariants: Invariants::default(),
            climate,
            shown: BTreeMap::new(),
            applied: BTreeMap::new(),
            terms: BTreeMap::new(),
            ends: Vec::new(),
            // The dice choose one too rarely for a few seeds to have both kinds.
            replacement: (climate == FaultLevel::Rough && plan.seed.is_multiple_of(3))
                .then(|| Replacement::planned(1, plan.seed.is_multiple_of(2))),
            turnover: Turnover::default(),
            over: Ends::default(),
            is_restoring: false,
            joiners: 0,
            operator: Operator::default(),
            failures,
            gossip,
            // Below the newest level, managers do not know who is behind NAT.
            holds_level: plan.seed % 8 >= 6 && site != Site::Homes,
            now: 0,
            named: Named::default(),
            rng,
        })
    }

    /// Runs the whole simulation.
    ///
    /// # Errors
    /// An invariant was violated, or the cluster did not start or settle in time.
    pub fn run(&mut self, plan: &Plan) -> Result<()> {
        if plan.nodes.is_some() {
            return self.count_work(plan.chaos > 0);
        }
        self.come_up()?;
        let end = self.now + plan.chaos * 1_000_000;
        let (mut next_fault, mut next_op) = (self.now, self.now);
        while self.now < end {
            if self.now >= next_fault {
                next_fault = self.now + self.misfortune();
            }
            if self.now >= next_op {
                self.ask();
                next_op = self.now + self.rng.random_range(10_000..300_000);
            }
            self.end_faults()?;
            self.step()?;
        }
        self.come_to_rest()?;
        if self.climate == FaultLevel::Mild {
            return self.disrupt();
        }
        match plan.seed % 6 {
            2 | 5 => self.restore(),
            4 => self.force_new_cluster(),
            // The dice choose a clone too rarely for a few seeds to have one.
            rest => self.run_episodes(rest == 1),
        }
    }

    fn step(&mut self) -> Result<()> {
        self.follow_replacement()?;
        self.follow_turnover();
        self.tend();
        self.now += STEP;
        self.trace.at(self.now);
        self.net.deliver(self.now);
        let mut order: Vec<usize> = (0..self.hosts.len()).collect();
        order.shuffle(&mut self.rng);
        for n in order {
            clock_and_random::set_now(self.now);
            self.hosts[n].run(&self.net, self.now);
            if (self.now + n as u64 * 1_000_000).is_multiple_of(KEEPALIVE) {
                self.net.inner().keep_alive(n);
            }
        }
        self.spare.run(&self.net, self.now);
        clock_and_random::set_skew(0);
        self.trace.count("steps", 1);
        if let Some(failure) = self.trace.failure() {
            bail!(failure);
        }
        self.look()
    }

    fn look(&mut self) -> Result<()> {
        for host in &self.hosts[..self.managers] {
            let Some(store) = host.store() else {
                self.shown.remove(&host.n);
                self.applied.remove(&host.n);
                continue;
            };
            if let Leadership::Leader { term } = *store.leadership().borrow()
                && !self.terms.contains_key(&term)
            {
                let again = self.terms.values().any(|(_, leader)| *leader == host.n)
                    && self.terms.last_key_value().is_some_and(|(_, (_, leader))| *leader != host.n);
                self.trace.count("terms of leaders", 1);
                if again {
                    self.trace.count("terms of a former leader, after another's", 1);
                }
                self.terms.insert(term, (self.now, host.n));
            }
            let state = store.read();
            let term = store.applied_term();
            let before = self.applied.insert(host.n, term);
            if self.shown.insert(host.n, Arc::clone(&state)).is_some_and(|last| Arc::ptr_eq(&last, &state)) {
                continue;
            }
            // The leader who wrote these entries is only certain if the term has not changed since the previous step.
            let leads_since = self.terms.get(&term).filter(|_| before == Some(term)).map(|(since, _)| *since);
            let around = Circumstances {
                leads_us: leads_since.map(|since| self.now - since),
                mild: self.climate == FaultLevel::Mild,
            };
            self.operator.note_unlock_key(&state);
            if !self.is_restoring {
                self.over.note(&state);
            }
            let digest = self.invariants.look(host.n, &state, &self.ledger.book(), around);
            let digest = digest.inspect_err(|_| self.describe_state(&state)).map_err(anyhow::Error::msg)?;
            self.trace.numbers(&[9, host.n as u64, state.revision.0, digest]);
            self.trace.count("states checked", 1);
        }
        Ok(())
    }

    fn until(&mut self, what: &str, mut done: impl FnMut(&Self) -> bool) -> Result<()> {
        let (end, mut consult_at) = (self.now + PATIENCE, self.now + SELF_HEALING);
        while !done(self) {
            if self.now >= consult_at {
                self.consult()?;
                consult_at = self.now + SELF_HEALING;
            }
            if self.now >= end {
                self.describe();
                bail!("after {} s still not: {what}", PATIENCE / 1_000_000);
            }
            self.end_faults()?;
            self.step()?;
        }
        self.trace.line(format_args!("{what}"));
        Ok(())
    }

    /// Adds the state of all hosts to the trace.
    fn describe(&self) {
        for host in &self.hosts {
            let state = |swarm: Arc<daemon::Swarm>| {
                swarm.state().member().map(|member| member.links.status.borrow().clone())
            };
            let ended = (
                self.net.inner().hosts[host.n].place.addr,
                host.swarm().map(state),
                host.swarm().and_then(|swarm| swarm.vpn_facts()),
            );
            let raft = host.store().map(|s| (s.leadership().borrow().clone(), s.metrics()));
            self.trace.line(format_args!("host {}: {ended:?} {raft:?}", host.n));
        }
        if let Some(store) = self.stores().first() {
            self.describe_state(&store.read());
        }
    }

    fn describe_state(&self, state: &State) {
        if let Some(cluster) = &state.cluster {
            self.trace.line(format_args!(
                "{:?} {:?} {:?}",
                cluster.vpn, cluster.root_ca.rotation, cluster.key_renewal
            ));
            for (node, why) in
                cluster.vpn.iter().flat_map(|vpn| vpn.awaited(state.nodes.values().map(|node| &**node)))
            {
                self.trace.line(format_args!("{} {why}", node.hostname()));
            }
        }
        for node in state.nodes.values() {
            let (state, drain) = (node.status.state, node.spec.availability);
            self.trace.line(format_args!("node {} {state:?} {drain:?} {:?}", node.id, node.status.addr));
            self.trace.line(format_args!("  has {:?} {:?}", node.volumes, node.claims));
        }
        for moving in state.volume_moves.values() {
            self.trace.line(format_args!("{moving:?}"));
        }
        for service in state.services.values() {
            let (spec, status) = (&service.spec, &service.update_status);
            let image = &spec.task.container.image;
            self.trace.line(format_args!("service {} {:?} {image} {status:?}", spec.name, spec.mode));
        }
        for task in state.tasks.values() {
            let (name, node, status) = (task.name(), &task.node_id, &task.status);
            self.trace.line(format_args!(
                "task {name} {node:?} {} {} {status:?}",
                task.meta.created_in, task.desired
            ));
        }
    }

    fn stores(&self) -> Vec<Store> {
        self.hosts[..self.managers].iter().filter_map(Host::store).collect()
    }

    fn come_up(&mut self) -> Result<()> {
        let wireguard = (self.site == Site::Homes).then_some(WIREGUARD_LABEL);
        let hold = self.holds_level.then_some(proto::model::HOLD_LEVEL);
        let spec = ClusterSpec {
            labels: wireguard.into_iter().chain(hold).map(|label| (label.into(), "true".into())).collect(),
            dispatcher_heartbeat: Millis(1000),
            // Small values make managers truncate their logs, so that slow ones need a snapshot.
            snapshot_interval: *[40, 200, 10_000].get(self.rng.random_range(0..3)).context("a number")?,
            log_entries_for_slow_followers: self.rng.random_range(5..60),
            ..ClusterSpec::default()
        };
        self.found(spec)?;
        (self.managers..self.hosts.len()).try_for_each(|n| self.start(n))?;
        self.until("all nodes are in session", Self::all_in_session)
    }

    /// Starts a swarm that has only managers.
    fn found(&mut self, spec: ClusterSpec) -> Result<()> {
        self.start(0)?;
        self.hosts[0].command(SwarmCommand::Init(Box::new(spec)));
        self.await_first_manager()?;
        self.add_managers()
    }

    fn await_first_manager(&mut self) -> Result<()> {
        self.until("the first manager leads", |w| {
            let is_ready = |s: &Store| {
                s.read().cluster.as_ref().is_some_and(|c| w.is_restoring || !c.is_switching_vpn())
            };
            w.stores().iter().any(|s| s.leadership().borrow().is_leader() && is_ready(s))
                && !w.hosts[0].is_busy()
        })
    }

    fn add_managers(&mut self) -> Result<()> {
        for n in 1..self.managers {
            self.joiners = n + 1;
            self.start(n)?;
            self.until("another manager has joined", |w| {
                let voters = |s: &Store| s.metrics().members.iter().filter(|m| m.voter).count();
                w.stores().len() == n + 1 && w.stores().iter().all(|s| voters(s) == n + 1)
            })?;
        }
        self.joiners = self.hosts.len();
        Ok(())
    }

    fn all_in_session(&self) -> bool {
        self.hosts.iter().all(Host::is_in_session)
    }

    /// Starts a host's daemon.
    fn start(&mut self, n: usize) -> Result<()> {
        self.start_with_warm_up(n, Duration::ZERO)
    }

    fn start_with_warm_up(&mut self, n: usize, warm_up: Duration) -> Result<()> {
        let host = self.hosts.get_mut(n).unwrap_or(&mut self.spare);
        let daemon = Daemon {
            host: n,
            dir: host.dir.clone(),
            disk: host.disk.clone(),
            containers: host.containers.clone(),
            volumes: host.volumes.clone(),
            net: self.net.clone(),
            over: self.over.clone(),
            failures: self.failures,
            timing: self.gossip,
            ledger: self.ledger.clone(),
            tenure: Default::default(),
            warm_up,
        };
        Ok(host.start(&self.net, self.now, |window, commands| daemon::run(daemon, window, commands))?)
    }

    fn restart(&mut self, n: usize) -> Result<()> {
        if self.hosts[n].is_up() || self.is_lost(n) {
            return Ok(());
        }
        self.trace.line(format_args!("host {n} starts"));
        self.trace.count("restarts", 1);
        self.start(n)
    }

    fn come_to_rest(&mut self) -> Result<()> {
        self.trace.line(format_args!("all faults end"));
        for (at, _) in &mut self.ends {
            *at = 0;
        }
        self.end_faults()?;
        self.net.heal();
        agent::calm();
        self.replacement.take_if(|replacement| replacement.is_planned());
        for n in 0..self.hosts.len() {
            self.restart(n)?;
        }
        self.until("all managers agree, and all nodes are in session", |w| {
            let stores = w.stores();
            let leaders = stores.iter().filter(|s| s.leadership().borrow().is_leader()).count();
            let all = stores.len() == w.managers && w.replacement.is_none();
            all && leaders == 1 && w.all_in_session() && agreed(&stores)
        })?;
        // On a thin line, the status reports that nodes need in order to converge wait behind a user's large config.
        self.until("all requests are answered", |w| !w.ledger.book().has_open_requests())?;
        self.until("services are as users want them", |w| {
            let stores = w.stores();
            agreed(&stores) && stores.iter().all(|s| served(&s.read()))
        })?;
        self.is_restoring = false;
        self.converge()?;
        if self.net.is_thin() {
            self.write_large_configs()?;
        }
        let stores = self.stores();
        ensure!(stores.len() == self.managers, "a manager has ended");
        for store in stores {
            complete(&store.read(), &self.ledger.book()).map_err(anyhow::Error::msg)?;
        }
        for host in &self.hosts {
            secrets::check_files(&host.dir)?;
            ensure!(
                !host.disk.has_value(secrets::is_in),
                "a database has a secret in the clear (invariant 15)"
            );
        }
        self.trace.count("revisions", self.stores().first().map_or(0, |s| s.read().revision.0));
        Ok(())
    }

    /// Waits until every node sends traffic to the running tasks and to no others, and says that it has converged.
    fn converge(&mut self) -> Result<()> {
        let end = self.now + CONVERGENCE;
        while let Err(broken) =
            self.check_workers().and_then(|()| self.check_entrances().map_err(|e| e.to_string()))
        {
            if self.now >= end {
                self.describe();
                bail!(broken);
            }
            (0..50).try_for_each(|_| self.step())?;
        }
        self.until("all managers agree", |w| agreed(&w.stores()))
    }

    fn check_workers(&self) -> Result<(), String> {
        let state = self.stores().first().ok_or("no manager runs")?.read();
        self.hosts.iter().try_for_each(|host| {
            let check = |member: &Member| {
                let view = member.links.gossip.view().borrow().clone();
                endpoints::at_rest(&state, &member.node_id(), &member.links.assigned.borrow(), &view)?;
                let lag = member.worker.progress.borrow().lag.clone();
                lag.map_or(Ok(()), |lag| Err(format!("never converges (invariant 11): {lag}")))
            };
            host.member(check)
                .unwrap_or_else(|| Err("it does not run".into()))
                .map_err(|e| format!("host {}: {e}", host.n))
        })
    }
}

fn agreed(stores: &[Store]) -> bool {
    let revisions: Vec<u64> = stores.iter().map(|s| s.metrics().applied).collect();
    revisions.windows(2).all(|w| w[0] == w[1])
}

/// A move waits for its service's update, which never ends if it is told to continue with an image that does not exist.
fn awaits_missing_image(state: &State, moving: &VolumeMove) -> bool {
    let mut mistyped = state.services.values().filter(|s| s.spec.task.container.image == MISSING_IMAGE);
    moving.phase == MovePhase::Copying
        && mistyped.any(|service| moving.scope.slots.iter().any(|slot| slot.service == service.spec.name))
}

/// Whether each service has the right number of running tasks, and each job the right number of completed ones, unless the
/// managers report why not.
fn served(state: &State) -> bool {
    // If a joining host did not receive the answer, the managers have a node that does not exist.
    let ready = state.nodes.values().all(|n| n.status.state == NodeState::Ready && n.status.addr.is_some());
    ready
        && state.cluster.as_ref().is_some_and(|cluster| !cluster.is_rotating() && !cluster.is_switching_vpn())
        && state
            .volume_moves
            .values()
            .all(|moving| moving.phase.has_ended() || awaits_missing_image(state, moving))
        && state.services.values().all(|service| {
            let (wanted, is_job) = match service.spec.mode {
                ServiceMode::Replicated(wanted) => (wanted, false),
                ServiceMode::ReplicatedJob(job) => (job.total, true),
                ServiceMode::Global | ServiceMode::GlobalJob => return true,
            };
            let live: Vec<_> =
                state.tasks_by_service(&service.id).filter(|t| t.desired <= TaskState::Running).collect();
            let excused = service.spec.task.container.image == MISSING_IMAGE
                || service.conditions.iter().any(|c| !c.message.is_empty())
                || live.iter().any(|t| t.conditions.iter().any(|c| !c.message.is_empty()));
            let running = live.iter().filter(|t| t.status.state == TaskState::Running).count();
            // If a node was wrongly declared down, its tasks may have completed on it and also on their new node.
            let ended = || {
                let tasks = state.tasks_by_service(&service.id);
                let ended = tasks.filter(|t| t.spec_version == service.spec_version && t.is_complete());
                ended.map(|t| t.slot).collect::<BTreeSet<_>>().len()
            };
            excused || (if is_job { ended() } else { running }) as u64 == wanted
        })
}
