//! Containers' way out: `--allow-to` and `--egress-address`.
//!
//! The tables (`plan/egress.rs`) have two writers. The reconciler brings the containers' `rules`, and the resolver the `answers` for
//! their names, for which nobody should wait until a pass has ended. Nobody else can change the tables, so they are never read back.

mod answers;
mod rules;
mod store;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
    sync::Arc,
};

use kernel::{ConntrackFilter, Family, IpFamily, Kernel, KernelError, Ns, Scope, Step};
use parking_lot::Mutex;
use proto::model::{
    Workload, WorkloadId,
    policy::{Destinations, Policy},
};

use self::store::Store;
pub use self::{
    answers::{Answers, MAX_ANSWERS},
    rules::{Attachment, EgressRules, Holder, attachments, holding_node, inside},
};
use crate::{
    desired::{LocalFacts, NodeDesired, Swarm},
    plan::{
        egress::{self, Table, Tables},
        elements::{self, Elements},
        names::Names,
    },
};

/// What is known about one container.
#[derive(Debug, Default)]
struct Record {
    rules: EgressRules,
    /// None while it is not known whether there still is such a container, or what its service says.
    policy: Option<Arc<Policy>>,
    /// Those that a rule allows are in the kernel.
    answers: Answers,
    /// The name that has last lost addresses to the limit.
    displaced: Option<String>,
    /// It comes from an earlier daemon, and this one has not seen its sandbox yet.
    is_inherited: bool,
}

impl Record {
    /// Whether its sandbox may yet be asked for.
    const fn may_be_named(&self, knows_all: bool) -> bool {
        self.is_inherited && !knows_all
    }
}

type SharedRecord = Arc<Mutex<Record>>;

#[derive(Debug, Default)]
struct Written {
    /// None if it is not known what the kernel has. Empty if it has no such table.
    tables: Option<Vec<Table>>,
    nodes: BTreeSet<IpAddr>,
}

/// Shared by the reconciler and the resolver. Whoever needs several locks takes them in the order of these fields.
pub struct Egress {
    written: Mutex<Written>,
    records: Mutex<BTreeMap<WorkloadId, SharedRecord>>,
    kernel: Arc<dyn Kernel>,
    names: Names,
    store: Store,
}

impl Egress {
    /// With what an earlier daemon has left beside the namespaces' directory.
    pub(crate) fn open(kernel: Arc<dyn Kernel>, names: Names, netns_dir: &Path) -> Self {
        let store = Store { dir: netns_dir.with_file_name("egress") };
        let (stored, mut records) = (store.load(), BTreeMap::new());
        let tables = stored.is_empty().then(Vec::new);
        for (workload, (rules, answers)) in stored {
            // A container may have outlived the file of its namespace.
            if kernel::netns::exists(&netns_dir.join(workload.as_str())) || may_have_port(&*kernel, &rules) {
                let record = Record { rules, answers, is_inherited: true, ..Record::default() };
                records.insert(workload, Arc::new(Mutex::new(record)));
            } else {
                store.remove(&workload);
            }
        }
        let written = Mutex::new(Written { tables, nodes: BTreeSet::new() });
        Self { written, records: Mutex::new(records), kernel, names, store }
    }

    /// The resolver's view of a container that has its sandbox.
    pub fn lookups(self: &Arc<Self>, workload: &WorkloadId) -> Lookups {
        let record = self.records.lock().get(workload).cloned().unwrap_or_default();
        Lookups { egress: Arc::clone(self), workload: workload.clone(), record }
    }

    /// Brings the tables to the rules of these sandboxes, before their interfaces change. `earlier`: the state in which those still
    /// are. `knows_all`: there is no sandbox from before the daemon's start that has yet to be named.
    pub(crate) fn follow(
        &self,
        [earlier, desired]: [&NodeDesired; 2],
        local: &LocalFacts,
        swarm: Option<Swarm<'_>>,
        knows_all: bool,
    ) -> Result<(), KernelError> {
        let mut written = self.written.lock();
        self.delete_lost_ports(desired, knows_all)?;
        let mut is_outdated = self.forget_gone(desired, knows_all) || written.tables.is_none();
        let (mut holders, mut resourced) = (BTreeMap::new(), BTreeSet::new());
        let mut holder = |addr: IpAddr| {
            *holders.entry(addr).or_insert_with(|| rules::holder(addr, swarm?, desired.mesh.as_ref()?))
        };
        for (id, sandbox) in &desired.sandboxes {
            let Some(wanted) = local.sandboxes.get(id) else { continue };
            let record = self.record(&wanted.workload);
            let mut record = record.lock();
            record.is_inherited = false;
            let Some(policy) = local.policies.get(id) else { continue };
            let rules = record.rules.following(policy, attachments(sandbox), &mut holder);
            record.policy = Some(Arc::clone(policy));
            if rules != record.rules {
                // A new container has no connections, and looking for them takes milliseconds.
                let may_have_connections = earlier.sandboxes.contains_key(id) || wanted.is_inherited;
                resourced.extend(
                    rules.with_other_source(&record.rules).into_iter().filter(|_| may_have_connections),
                );
                record.rules = rules;
                self.save(id, &record);
                is_outdated = true;
            }
        }
        if let Some(nodes) =
            swarm.filter(|_| !holders.is_empty()).map(|swarm| inside(swarm.view, swarm.assigned))
        {
            is_outdated |= written.nodes != nodes;
            written.nodes = nodes;
        }
        let outcome = if is_outdated { self.write(&mut written) } else { Ok(()) };
        drop(written);
        self.forget_connections(resourced);
        outcome
    }

    /// A container may still run when it loses a port, so the port has to go before its rules. No rule could close it instead: the
    /// `inet` table only knows its address, which goes to others, and the mesh's fast path leads past the `bridge` table.
    fn delete_lost_ports(&self, desired: &NodeDesired, knows_all: bool) -> Result<(), KernelError> {
        let mut lost = Vec::new();
        for (id, record) in &*self.records.lock() {
            let record = record.lock();
            let sandbox = desired.sandboxes.get(id);
            if record.rules.is_empty() || sandbox.is_none() && record.may_be_named(knows_all) {
                continue;
            }
            let kept = sandbox.into_iter().flat_map(attachments).map(|attachment| attachment.port);
            lost.extend(&record.rules.ports() - &kept.collect());
        }
        lost.into_iter().try_for_each(|link| self.kernel.execute(&Step::DeleteLink { ns: Ns::Host, link }))
    }

    /// Returns whether any of them had rules.
    fn forget_gone(&self, desired: &NodeDesired, knows_all: bool) -> bool {
        let mut records = self.records.lock();
        let is_gone = |id: &WorkloadId, record: &mut SharedRecord| {
            !desired.sandboxes.contains_key(id) && !record.lock().may_be_named(knows_all)
        };
        let mut had_rules = false;
        for (id, record) in records.extract_if(.., is_gone) {
            // A question that is still on its way must not leave an element for the address's next owner.
            if !std::mem::take(&mut record.lock().rules).is_empty() {
                self.store.remove(&id);
                had_rules = true;
            }
        }
        had_rules
    }

    /// A new one begins with the lines that the user has added to `/etc/hosts`, for which the resolver is never asked.
    fn record(&self, workload: &Workload) -> SharedRecord {
        let mut records = self.records.lock();
        if let Some(record) = records.get(&workload.id) {
            return Arc::clone(record);
        }
        let mut record = Record::default();
        for mut words in workload.spec.hosts.iter().map(|line| line.split_whitespace()) {
            let Some(Ok(addr)) = words.next().map(str::parse) else { continue };
            words.for_each(|name| record.answers.add(&name.to_ascii_lowercase(), &[addr]));
        }
        Arc::clone(records.entry(workload.id.clone()).or_insert(Arc::new(Mutex::new(record))))
    }

    fn save(&self, workload: &WorkloadId, record: &Record) {
        if record.rules.is_empty() {
            self.store.remove(workload);
        } else if let Err(error) = self.store.save(workload, &record.rules, &record.answers) {
            tracing::warn!(%workload, %error, "cannot store a container's names; after a restart it has to ask for them again");
        }
    }

    fn write(&self, written: &mut Written) -> Result<(), KernelError> {
        let (mut all, mut is_needed) = (Tables::new(), false);
        let records = Vec::from_iter(self.records.lock().values().cloned());
        for record in records.iter().map(|record| record.lock()).filter(|record| !record.rules.is_empty()) {
            all.add(&record.rules, &record.answers);
            is_needed = true;
        }
        let before = written.tables.take();
        let wanted = if is_needed { Vec::from(all.finish(&self.names, &written.nodes)) } else { Vec::new() };
        if !is_needed && before.as_ref().is_none_or(|before| !before.is_empty()) {
            let delete =
                |family| Step::DeleteTable { ns: Ns::Host, family, table: self.names.egress_table.clone() };
            self.kernel.execute_all(&[Family::Inet, Family::Bridge].map(delete))?;
        }
        for table in &wanted {
            let same = before.iter().flatten().find(|before| before.ruleset == table.ruleset);
            match same {
                Some(before) => self.update(table.ruleset.family, &before.elements, &table.elements)?,
                None => self.replace(table)?,
            }
        }
        written.tables = Some(wanted);
        Ok(())
    }

    fn replace(&self, Table { ruleset, elements }: &Table) -> Result<(), KernelError> {
        let mut ruleset = ruleset.clone();
        ruleset
            .elements
            .extend(elements.iter().map(|(set, all)| (set.clone(), all.iter().cloned().collect())));
        self.kernel.execute(&Step::ApplyRuleset { ns: Ns::Host, ruleset })
    }

    fn update(&self, family: Family, before: &Elements, now: &Elements) -> Result<(), KernelError> {
        let (table, changes) = (self.names.egress_table.clone(), elements::changes(before, now));
        if changes.is_empty() {
            Ok(())
        } else {
            self.kernel.execute(&Step::UpdateElements { ns: Ns::Host, family, table, changes })
        }
    }

    /// Their next packets get the right source, so a sender without pauses goes on, and a TCP connection is reset by its peer.
    fn forget_connections(&self, sources: BTreeSet<IpAddr>) {
        let filter =
            |addr| ConntrackFilter { orig_src: Some(addr), ..ConntrackFilter::family(IpFamily::of(addr)) };
        let filters = Vec::from_iter(sources.into_iter().map(filter));
        if !filters.is_empty()
            && let Err(error) = self.kernel.execute(&Step::FlushConntrack { ns: Ns::Host, filters })
        {
            tracing::debug!(%error, "cannot delete old conntrack entries; they stay until they time out");
        }
    }
}

fn may_have_port(kernel: &dyn Kernel, rules: &EgressRules) -> bool {
    let ports = rules.ports();
    let Ok(seen) = kernel.observe(&Scope::links(ports.clone())) else { return true };
    ports.iter().any(|port| seen.link(&Ns::Host, port).is_some())
}

/// The look-ups of one container.
#[derive(Clone)]
pub struct Lookups {
    egress: Arc<Egress>,
    workload: WorkloadId,
    record: SharedRecord,
}

impl std::fmt::Debug for Lookups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.workload.fmt(f)
    }
}

impl Lookups {
    pub fn rules(&self) -> EgressRules {
        self.record.lock().rules.clone()
    }

    pub fn policy(&self) -> Option<Arc<Policy>> {
        self.record.lock().policy.clone()
    }

    /// The destinations, if they are enforced.
    pub fn destinations(&self) -> Option<Arc<Destinations>> {
        self.record.lock().rules.destinations.clone()
    }

    /// The names for which the container has got an address.
    pub fn names(&self, addr: IpAddr) -> Vec<String> {
        self.record.lock().answers.names(addr).map(str::to_owned).collect()
    }

    /// The name that has last lost addresses which a rule allows, because the container has got more than [`MAX_ANSWERS`].
    pub fn displaced(&self) -> Option<String> {
        self.record.lock().displaced.clone()
    }

    /// Remembers an answer if the kernel need not know of it, and says whether that is so. Otherwise it is for [`Self::allow`].
    pub fn try_note(&self, name: &str, addrs: &[IpAddr]) -> bool {
        let mut record = self.record.lock();
        let is_new = || addrs.iter().any(|addr| !record.answers.has(name, *addr));
        if record.rules.destinations.is_some() && is_new() {
            return false;
        }
        if record.rules.destinations.is_none() && record.answers.is_full() {
            record.answers.displace(&BTreeSet::new());
        }
        record.answers.add(name, addrs);
        true
    }

    /// Lets the container reach the addresses of an answer, as far as a rule allows the name. Blocks.
    ///
    /// # Errors
    /// The kernel refuses. The container must not get the answer then.
    pub fn allow(&self, name: &str, addrs: &[IpAddr]) -> Result<(), KernelError> {
        let Self { egress, workload, record } = self;
        let mut written = egress.written.lock();
        if record.lock().answers.is_full() {
            self.make_room(&mut written)?;
        }
        let (rules, mut new) = (self.rules(), Elements::new());
        let ports =
            rules.destinations.as_ref().map(|destinations| destinations.ports_of(name)).unwrap_or_default();
        addrs.iter().for_each(|addr| egress::answered(&rules, &ports, *addr, &mut new));
        egress.update(Family::Inet, &Elements::new(), &new)?;
        for table in written.tables.iter_mut().flatten().filter(|table| table.ruleset.family == Family::Inet)
        {
            new.iter().for_each(|(set, new)| {
                table.elements.entry(set.clone()).or_default().extend(new.iter().cloned())
            });
        }
        record.lock().answers.add(name, addrs);
        if let Err(error) = egress.store.append(workload, name, addrs) {
            tracing::debug!(%workload, %error, "cannot store an answer");
        }
        Ok(())
    }

    fn make_room(&self, written: &mut Written) -> Result<(), KernelError> {
        let in_use = self.egress.kernel.connected_to(&self.rules().addrs().collect())?;
        let mut record = self.record.lock();
        let displaced = record.answers.displace(&in_use);
        let is_allowed =
            |name: &String| record.rules.destinations.iter().any(|all| !all.ports_of(name).is_empty());
        record.displaced = displaced.filter(is_allowed).or(record.displaced.take());
        self.egress.save(&self.workload, &record);
        drop(record);
        self.egress.write(written)
    }
}
