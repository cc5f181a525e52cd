//! Passes other nodes' pushes on, merged, and collects the acknowledgements for their owners. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::SocketAddr,
    time::Instant,
};

use proto::model::NodeId;

use super::{
    message::{Delta, Message, Stamp},
    pace::Pace,
};
use crate::record::Seq;

/// A delta on its way through this relay.
struct Job {
    owner_addr: SocketAddr,
    missing: BTreeSet<NodeId>,
    /// Who has acknowledged it, with the own version of each.
    done: BTreeMap<NodeId, Seq>,
    /// Until it is passed on.
    queued: Option<Delta>,
    end: Instant,
}

/// Deltas, and those who need all of them.
pub(super) struct Batch {
    pub(super) deltas: Vec<Delta>,
    pub(super) receivers: Vec<NodeId>,
}

#[derive(Default)]
pub(super) struct Relay {
    jobs: BTreeMap<Stamp, Job>,
    reports: BTreeSet<Stamp>,
    send_at: Option<Instant>,
    sent_at: Option<Instant>,
}

impl Relay {
    /// A repetition is answered with what is known so far, and goes only to those who are still missing.
    pub(super) fn accept(
        &mut self,
        delta: Delta,
        receivers: &[NodeId],
        owner_addr: SocketAddr,
        pace: Pace,
        now: Instant,
    ) {
        let stamp = delta.to.clone();
        // The owner begins each delta early enough for all who lack an earlier one.
        self.up_to(&stamp).for_each(|(_, earlier)| earlier.queued = None);
        // It also asks only about its latest.
        let is_reported =
            |earlier: &Stamp, job: &mut Job| job.missing.is_empty() && !self.reports.contains(earlier);
        self.jobs
            .extract_if(Stamp { version: 0, ..stamp.clone() }..stamp.clone(), is_reported)
            .for_each(drop);
        let new = Job { owner_addr, missing: BTreeSet::new(), done: BTreeMap::new(), queued: None, end: now };
        let job = self.jobs.entry(stamp.clone()).or_insert(new);
        job.missing.extend(receivers.iter().filter(|node| !job.done.contains_key(*node)).cloned());
        job.queued = Some(delta);
        // An owner asks again within a round. Under overload, the acknowledgements may take as long.
        job.end = now + pace.timing.round * 2;
        if !job.done.is_empty() {
            self.reports.insert(stamp);
        }
        self.send_at.get_or_insert(self.sent_at.map_or(now, |sent| sent + pace.relay_pause()));
    }

    fn up_to(&mut self, stamp: &Stamp) -> impl Iterator<Item = (&Stamp, &mut Job)> + use<'_> {
        self.jobs.range_mut(Stamp { version: 0, ..stamp.clone() }..=stamp.clone())
    }

    pub(super) fn acked(&mut self, stamp: &Stamp, node: &NodeId, own_version: Seq) {
        let mut complete = Vec::new();
        for (stamp, job) in self.up_to(stamp) {
            job.done.insert(node.clone(), own_version);
            if job.missing.remove(node) && job.missing.is_empty() {
                complete.push(stamp.clone());
            }
        }
        self.reports.extend(complete);
    }

    pub(super) fn take_reports(&mut self) -> Vec<(SocketAddr, Message)> {
        let report = |applied: Stamp| {
            let job = self.jobs.get(&applied)?;
            Some((job.owner_addr, Message::Report { applied, by: job.done.clone() }))
        };
        mem::take(&mut self.reports).into_iter().filter_map(report).collect()
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.send_at
    }

    /// All that has come since the last time. Each receiver is in one batch.
    pub(super) fn due(&mut self, me: &NodeId, now: Instant) -> Vec<Batch> {
        if self.send_at.take_if(|at| *at <= now).is_none() {
            return Vec::new();
        }
        self.sent_at = Some(now);
        let (mut deltas, mut needs) = (Vec::new(), BTreeMap::<&NodeId, Vec<usize>>::new());
        for job in self.jobs.values_mut() {
            let Some(delta) = job.queued.take() else { continue };
            for node in job.missing.iter().filter(|node| *node != me) {
                needs.entry(node).or_default().push(deltas.len());
            }
            deltas.push(delta);
        }
        let mut alike = BTreeMap::<Vec<usize>, Vec<NodeId>>::new();
        for (node, needed) in needs {
            alike.entry(needed).or_default().push(node.clone());
        }
        let batch = |(needed, receivers): (Vec<usize>, _)| Batch {
            deltas: needed.into_iter().map(|n| deltas[n].clone()).collect(),
            receivers,
        };
        alike.into_iter().map(batch).collect()
    }

    /// Forgets the deltas that their owners have not asked about for long, and reports those that a member still lacks. A slow
    /// owner would otherwise begin anew with all members each time.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<(SocketAddr, Message)> {
        let expired = self.jobs.extract_if(.., |_, job| job.end <= now);
        let unreported = expired.filter(|(_, job)| !job.missing.is_empty() && !job.done.is_empty());
        unreported.map(|(applied, job)| (job.owner_addr, Message::Report { applied, by: job.done })).collect()
    }
}
