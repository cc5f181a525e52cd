//! All managers are lost, and the cluster goes on from one of its backups while the workers know of a later state. Or all but one
//! are lost, which goes on alone.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, ensure};
use manager::backup::Backup;
use proto::model::TaskState;
use rand::{RngExt, seq::SliceRandom};

use super::{STEP, World, fault_injection::End};
use crate::{commands::SwarmCommand, invariants::Invariants, site::CONTROL_PORT};

/// How long users go on while one worker does not hear of the restore, in microseconds.
const ABSENCE: u64 = 4_000_000;
/// The time between two of their requests, in microseconds.
const REQUEST_INTERVAL: u64 = 200_000;

impl World {
    /// Restores a backup on the first manager's machine, and lets the cluster come to rest again.
    pub(super) fn restore(&mut self) -> Result<()> {
        let root = self
            .stores()
            .first()
            .and_then(|store| Some(store.read().cluster.as_ref()?.root_ca.cert_pem.clone()));
        let mut backups = Vec::new();
        for file in &self.ledger.book().backups {
            backups.push(Backup::open(&**file, None).map_err(|e| anyhow!(e.message))?);
        }
        // The manual asks for a new backup after a rotation.
        backups.retain(|backup| Some(&backup.cluster.root_ca.cert_pem) == root.as_ref());
        backups.shuffle(&mut self.rng);
        let Some(backup) = backups.pop() else { return Ok(()) };
        self.trace
            .line(format_args!("the managers are lost; the backup has revision {}", backup.state.revision.0));
        self.trace.count("restores of an older state", 1);
        self.lose_managers(0)?;
        for host in self.go_back_to(&backup.state) {
            self.ends.push((self.now + self.rng.random_range(0..ABSENCE), End::Rejoin(host)));
        }
        self.forget_after(backup.state.revision.0);

        let absent = self.rng.random_range(self.managers..self.hosts.len());
        (0..self.managers).for_each(|manager| self.net.cut(absent, manager, true));
        if self.rng.random_bool(0.5) {
            let mut inner = self.net.inner();
            inner.hosts[0].place.addr = inner.lease(crate::site::PUBLIC);
            self.trace.count("restores at a new address", 1);
        }
        self.start(0)?;
        self.hosts[0].command(SwarmCommand::Restore(Box::new(backup)));
        self.await_first_manager()?;
        self.add_managers()?;
        for _ in 0..ABSENCE / REQUEST_INTERVAL {
            self.ask();
            self.end_faults()?;
            (0..REQUEST_INTERVAL / STEP).try_for_each(|_| self.step())?;
            self.check_addresses()?;
        }
        self.come_to_rest()
    }

    /// The first manager goes on without the others. Sometimes another program has taken its port, so that it needs a new one.
    pub(super) fn force_new_cluster(&mut self) -> Result<()> {
        let revision = self.stores().first().map_or(0, |store| store.read().revision.0);
        self.lose_managers(1)?;
        self.forget_after(revision);
        let mut addr = None;
        if self.rng.random_bool(0.5) {
            self.hosts[0].kill(&self.net);
            let host = &mut self.net.inner().hosts[0];
            host.taken_port = Some(CONTROL_PORT);
            addr = Some((host.place.addr, CONTROL_PORT + 1).into());
        }
        self.restart(0)?;
        self.until("the first manager is a member", |w| {
            w.hosts[0].member(|_| ()).is_some() && !w.hosts[0].is_busy()
        })?;
        self.hosts[0].command(SwarmCommand::ForceNewCluster { addr });
        self.until("it has gone on alone", |w| {
            w.hosts[0].store().is_some_and(|store| store.metrics().members.len() == 1)
        })?;
        self.add_managers()?;
        self.come_to_rest()
    }

    fn lose_managers(&mut self, first: usize) -> Result<()> {
        self.give_up(first..self.managers);
        self.joiners = 0;
        for host in &mut self.hosts[first..self.managers] {
            host.lose_power(&self.net);
            host.wipe()?;
        }
        Ok(())
    }

    /// What was acknowledged or seen after this revision promises nothing any more.
    fn forget_after(&mut self, revision: u64) {
        self.ledger.book().told.retain(|told| told.version <= revision);
        (self.invariants, self.is_restoring) = (Invariants::default(), true);
        self.over.clear();
        self.terms.clear();
    }

    /// Invariant 4 among the workers, whichever managers have given them their tasks.
    fn check_addresses(&self) -> Result<()> {
        let mut owners = BTreeMap::new();
        for host in &self.hosts[self.managers..] {
            let assigned = host.member(|member| member.links.assigned.borrow().clone());
            let containers = host.containers.lock();
            let tasks = assigned.iter().flat_map(|assigned| assigned.tasks.values());
            for task in tasks.filter(|task| containers.get(&task.id) == Some(&TaskState::Running)) {
                let attachments = task.allocation.iter().flat_map(|allocation| &allocation.attachments);
                let overlays =
                    attachments.flat_map(|a| a.addrs.iter().map(|s| (Some(a.network.clone()), s.addr)));
                let mesh = task.allocation.iter().flat_map(|a| &a.ingress_addrs).map(|addr| (None, *addr));
                for place in overlays.chain(mesh) {
                    let other = owners.insert(place.clone(), task.name());
                    ensure!(
                        other.is_none(),
                        "two owners (invariant 4): {place:?} is {other:?}'s and {}'s",
                        task.name()
                    );
                }
            }
        }
        Ok(())
    }
}
