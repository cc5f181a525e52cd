//! Translation at sockets: keeps the maps of the eBPF programs (`ebpf::sockets`) up to date, and releases sockets from tasks
//! that are gone.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    net::IpAddr,
    os::fd::{AsFd, BorrowedFd},
    path::Path,
    sync::Arc,
};

use ebpf::sockets::{BpfPaths, Cookie, Entries, MAX_BACKENDS, Sockets, SocketsError, Vip, writes};
use kernel::{
    Kernel, KernelError, Ns, Step,
    connections::{Connections, Kind},
    facts::addresses,
    netns,
};

use proto::model::{NetworkId, WorkloadId};

use super::flows::{self, Orphans, Vacant};
use crate::{
    desired::{NodeDesired, Sandbox, Translation},
    plan::{
        rulesets,
        sockets::{ServiceKeys, changed_tasks, datagram_marks, entries, networks},
        succession::{Opening, Succession},
    },
    services::ServiceTable,
};

/// The kernel does not tell when somebody changes a map, so the maps are read again and again: this many elements per round, on
/// average. Each takes two system calls.
const READ_PER_ROUND: usize = 2500;
/// Empty maps take as long as so many elements, since the kernel looks into each of their buckets.
const LEAST_READ: usize = 5000;

/// How virtual IPs are translated for new containers.
#[derive(Debug, Clone)]
pub enum Translator {
    /// By these eBPF programs at their sockets.
    Sockets(Arc<Sockets>),
    /// By a table in each container's namespace. Programs of an earlier daemon are removed once no container needs them.
    Tables(Option<BpfPaths>),
}

/// The reconciler's state of the eBPF programs.
pub(super) struct AtSockets {
    translator: Translator,
    /// The content of their maps; none = has to be read.
    known: Option<Entries>,
    /// The table and the networks from which that was computed.
    source: Option<(Arc<ServiceTable>, BTreeSet<NetworkId>)>,
    /// The marks in it, by which UDP is left to load balancers.
    marks: BTreeSet<Vip>,
    /// The machine's addresses in it.
    machine: Vec<IpAddr>,
    /// Rounds since the maps were read.
    unread: usize,
    /// Cookies of the sandboxes' namespaces.
    cookies: BTreeMap<WorkloadId, Cookie>,
    /// There may be programs of an earlier build with maps of their own.
    has_others: bool,
    /// There are more backends than the maps can hold.
    is_full: bool,
    /// Redirected connections of sandboxes after a node has died.
    successions: BTreeMap<WorkloadId, Succession>,
}

impl AtSockets {
    pub(super) fn new(translator: Translator) -> Self {
        Self {
            translator,
            known: None,
            source: None,
            marks: BTreeSet::new(),
            machine: Vec::new(),
            unread: 0,
            cookies: BTreeMap::new(),
            has_others: true,
            is_full: false,
            successions: BTreeMap::new(),
        }
    }

    /// Whether the programs are in use.
    pub(super) fn is_on(&self) -> bool {
        matches!(self.translator, Translator::Sockets(_))
    }

    /// The sandbox gets another namespace.
    pub(super) fn forget(&mut self, workload: &WorkloadId) {
        self.cookies.remove(workload);
    }

    /// Whether the programs had to be attached again, or cannot be. The next update reads their maps then.
    pub(super) fn were_detached(&mut self) -> bool {
        let Translator::Sockets(sockets) = &self.translator else { return false };
        let were_detached = sockets.keep().unwrap_or(true);
        self.known.take_if(|_| were_detached);
        were_detached
    }

    /// Counts a round, and returns whether it should read the maps.
    pub(super) fn is_due(&mut self) -> bool {
        self.unread += 1;
        self.known.as_ref().is_some_and(|known| known.size().max(LEAST_READ) <= self.unread * READ_PER_ROUND)
    }

    /// Updates the maps, and returns the number of changed elements. `deep`: read their content first. `warm`: entries that
    /// are no longer desired can be removed. `balances`: whether a network's load balancer is as desired.
    pub(super) fn follow(
        &mut self,
        desired: &NodeDesired,
        deep: bool,
        warm: bool,
        balances: impl Fn(&NetworkId) -> bool,
    ) -> Result<usize, SocketsError> {
        let sockets = match &mut self.translator {
            Translator::Sockets(sockets) => Arc::clone(sockets),
            Translator::Tables(left) => {
                let is_whole = warm && desired.sandboxes.values().all(|sandbox| sandbox.dns.is_some());
                return match left.take_if(|_| is_whole) {
                    Some(paths) => paths.clear().map(|()| 0),
                    None => Ok(0),
                };
            }
        };
        // Before a container starts, since it could not reach services without them.
        let has_new_sandbox = desired.sandboxes.values().any(|sandbox| self.is_new(sandbox));
        if ((has_new_sandbox || self.known.is_none()) && sockets.keep()?) || deep {
            self.known = None;
        }
        self.look_up(desired);
        if self.known.is_none() {
            (self.source, self.unread) = (None, 0);
        }
        // Stays unknown if an update fails.
        let known = self.known.take().map_or_else(|| sockets.read(), Ok)?;
        // Only evaluated if ports are published. If the kernel does not tell, its normal rules apply.
        let machine = iter::once_with(|| addresses().unwrap_or_default()).flatten().map(|(_, a)| a.addr);
        let machine = machine.filter(|addr| !addr.is_loopback());
        let mut machine_now = Vec::new();
        let machine = machine.inspect(|addr| machine_now.push(*addr));
        let balanced = networks(desired, &self.cookies).into_iter().filter(|network| balances(network));
        let mut marks = datagram_marks(desired, balanced);
        // A load balancer that is new to running containers may not know all backends yet.
        marks.retain(|mark| warm || !known.translates_datagrams(mark));
        let only = self.changed_since(desired, &known).filter(|_| warm && marks == self.marks);
        let mut wanted = entries(desired, &self.cookies, machine, only.as_ref());
        wanted.services.extend(marks.iter().map(|mark| (*mark, Vec::new())));
        self.marks = marks;
        let (known, others) = match only {
            Some(_) => known.split(&wanted),
            None => (known, BTreeMap::new()),
        };
        if !warm {
            wanted = wanted.with_what_was(&known);
        }
        if only.is_none() {
            let most = wanted.fit(MAX_BACKENDS);
            self.tell_room(most);
        }
        let wanted = wanted.settled(&known);
        let steps = writes(&known, &wanted);
        steps.iter().try_for_each(|step| sockets.write(step))?;
        self.known = Some(wanted.joined(others));
        let networks = networks(desired, &self.cookies).into_iter().cloned().collect();
        self.source = warm.then(|| (Arc::clone(&desired.table), networks));
        if warm && std::mem::take(&mut self.has_others) {
            sockets.retire_others();
        }
        // The machine's addresses are no part of the desired state, so following them would look like a repair.
        let has_moved = std::mem::replace(&mut self.machine, machine_now) != self.machine;
        Ok(if has_moved { 0 } else { steps.len() })
    }

    /// The services whose tasks have changed since the last update, if nothing else has that matters for services.
    fn changed_since(&self, desired: &NodeDesired, known: &Entries) -> Option<ServiceKeys> {
        let (table, on) = self.source.as_ref()?;
        let networks = networks(desired, &self.cookies);
        let changed = changed_tasks((table, &desired.table), networks.iter().copied())?;
        // If there may be too many backends, all services have to share the room.
        let wanted = desired.endpoint_addr_count();
        let fits = !self.is_full && wanted <= MAX_BACKENDS && !known.services.is_empty();
        (fits && networks.into_iter().eq(on)).then_some(changed)
    }

    /// Logs when the maps become full, and when they no longer are. When full, services with more than `most` tasks use only
    /// that many.
    fn tell_room(&mut self, most: Option<usize>) {
        match most {
            Some(most) if !self.is_full => {
                tracing::warn!(
                    most,
                    "too many tasks for the tables of virtual IPs: connections to large services reach only \
                     some of their tasks"
                );
            }
            None if self.is_full => tracing::info!("connections to virtual IPs reach all tasks again"),
            _ => {}
        }
        self.is_full = most.is_some();
    }

    fn is_new(&self, sandbox: &Sandbox) -> bool {
        sandbox.translation == Translation::Sockets && !self.cookies.contains_key(&sandbox.workload)
    }

    /// Reads the cookies of new namespaces. A missing one is reported by its sandbox.
    fn look_up(&mut self, desired: &NodeDesired) {
        self.cookies.retain(|workload, _| desired.sandboxes.contains_key(workload));
        for (workload, sandbox) in &desired.sandboxes {
            if self.is_new(sandbox) {
                let found = netns::in_ns(&Ns::Path(sandbox.netns.clone()), Cookie::here);
                if let Ok(cookie) = found.and_then(|cookie| cookie) {
                    self.cookies.insert(workload.clone(), cookie);
                }
            }
        }
    }

    /// Closes connected UDP sockets that the programs had led to a task that is gone. There are none where UDP is left to a load
    /// balancer, unless they are older than that.
    pub(super) fn close_orphans(&self, desired: &NodeDesired, orphans: &[Orphans]) {
        let Translator::Sockets(sockets) = &self.translator else { return };
        if orphans.is_empty() {
            return;
        }
        let connected = sockets.connected().unwrap_or_default();
        for of in orphans {
            let there = self.cookies.get(&of.workload).zip(desired.sandboxes.get(&of.workload));
            let Some((cookie, sandbox)) = there else { continue };
            let lost = connected.iter().filter(|c| c.sandbox == *cookie && of.gone.contains(&c.backend));
            let lost: BTreeSet<u64> = lost.map(|c| c.socket).collect();
            let closed = if lost.is_empty() { Ok(()) } else { close(&sandbox.netns, &lost) };
            if let Err(error) = closed {
                tracing::warn!(sandbox = %of.workload, %error, "cannot close sockets that lead to a stopped task");
            }
        }
    }

    /// The same for tasks that went while the daemon was not running.
    pub(super) fn close_to_vacant(&self, desired: &NodeDesired, vacant: &Vacant) {
        let Translator::Sockets(sockets) = &self.translator else { return };
        let backends = sockets.connected().unwrap_or_default().into_iter().map(|socket| socket.backend);
        let gone: BTreeSet<IpAddr> = backends.filter(|backend| vacant.contains(backend)).collect();
        let of = |workload: &WorkloadId| Orphans {
            workload: workload.clone(),
            gone: gone.clone(),
            died: BTreeSet::new(),
        };
        self.close_orphans(desired, &desired.sandboxes.keys().map(of).collect::<Vec<_>>());
    }

    /// Redirects connections that are not established yet, if their task has gone without a drain or its node has died.
    /// Repeated if the new backend disappears before it has answered.
    pub(super) fn redirect(
        &mut self,
        kernel: &dyn Kernel,
        (before, desired): (&NodeDesired, &NodeDesired),
        orphans: &[Orphans],
    ) {
        let Translator::Sockets(sockets) = &self.translator else { return };
        let died = orphans.iter().filter(|of| !of.died.is_empty());
        let died: BTreeMap<&WorkloadId, &BTreeSet<IpAddr>> =
            died.map(|of| (&of.workload, &of.died)).collect();
        for workload in died.keys() {
            self.successions.entry((*workload).clone()).or_default();
        }
        if self.successions.is_empty() {
            return;
        }
        // Without the sockets' marks it is unknown whether a program has connected to a virtual IP, or to that very task.
        let Ok(marks) = sockets.marks() else { return };
        self.successions.retain(|workload, succession| {
            let Some(sandbox) = desired.sandboxes.get(workload) else { return false };
            let ns = Ns::Path(sandbox.netns.clone());
            let next = opening(&ns, marks.as_fd()).and_then(|opening| {
                let died = died.get(workload).copied().cloned().unwrap_or_default();
                let tables = (&*before.table, &*desired.table);
                let next = succession.next(&opening, &died, tables, sandbox.networks());
                move_connections(kernel, &ns, succession, &next)?;
                Ok(next)
            });
            *succession = next.unwrap_or_else(|error| {
                tracing::warn!(sandbox = %workload, %error, "cannot redirect connections to a lost task; they time out");
                Succession::default()
            });
            !succession.is_empty()
        });
    }
}

/// Redirects the connections of a sandbox as `next` says.
fn move_connections(
    kernel: &dyn Kernel,
    ns: &Ns,
    succession: &Succession,
    next: &Succession,
) -> Result<(), KernelError> {
    if next != succession {
        let ruleset = rulesets::moved(&next.led().collect::<Vec<_>>());
        kernel.execute(&Step::ApplyRuleset { ns: ns.clone(), ruleset })?;
    }
    // Conntrack may know them from an earlier redirection, or because the service restricts its callers. It would continue
    // to use the old destination.
    for addr in succession.left(next) {
        kernel.execute(&flows::forget_opening(ns.clone(), addr))?;
    }
    Ok(())
}

/// Closes connected UDP sockets, because no eBPF program sees what they send. The program gets an error and can connect
/// again.
fn close(netns: &Path, lost: &BTreeSet<u64>) -> Result<(), KernelError> {
    let mut all = Connections::open(&Ns::Path(netns.into()))?;
    let found = all.list(Kind::Udp, None)?;
    found.iter().filter(|c| lost.contains(&c.cookie)).try_for_each(|socket| all.close(Kind::Udp, socket))
}

/// Connections to former destinations of virtual IPs that are not established yet.
fn opening(ns: &Ns, marks: BorrowedFd<'_>) -> Result<BTreeSet<Opening>, KernelError> {
    let all = Connections::open(ns)?.list(Kind::Opening, Some(marks))?;
    Ok(all.iter().filter(|c| c.is_marked).map(|c| (c.peer, c.port)).collect())
}

/// Whether a step gives a sandbox another namespace.
pub(super) fn makes_namespace(step: &Step) -> bool {
    matches!(step, Step::CreateNetns { .. } | Step::AttachNetns { .. } | Step::BindNetns { .. })
}
