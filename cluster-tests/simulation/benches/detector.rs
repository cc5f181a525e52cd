//! The failure detectors of a large cluster, on simulated time: an hour with 1 % loss, in which a node stops once a minute.
//! Only the detectors are real. A datagram takes no time, and no processor is busy.
//!
//! `make bench BENCHES=detector`; `SIMULATED=5000` is the default.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, BinaryHeap, HashMap},
    process::ExitCode,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cluster_tests::bench::{
    self,
    table::{Aim, Samples, Table, Unit},
};
use gossip::{
    Timing,
    liveness::{Limits, Liveness},
};
use proto::model::NodeId;
use rand::{RngExt, SeedableRng, rngs::StdRng};

const LOSS: f64 = 0.01;
const MINUTES: u32 = 60;
const MINUTE: Duration = Duration::from_secs(60);
const OUTAGE: Duration = Duration::from_secs(10);

struct Detectors {
    ids: Vec<NodeId>,
    numbers: HashMap<NodeId, usize>,
    all: Vec<Liveness>,
    /// When each is due. Entries that have been overtaken stay.
    due: BinaryHeap<Reverse<(Instant, usize)>>,
    rng: StdRng,
    now: Instant,
    stopped: Option<usize>,
    /// When each of the others has found that out.
    found: Vec<Instant>,
    false_deaths: usize,
    datagrams: usize,
}

impl Detectors {
    fn new(count: usize) -> Result<Self> {
        let (mut rng, now, timing) = (StdRng::seed_from_u64(0), Instant::now(), Timing::default());
        let ids = (0..count).map(|n| format!("node{n:05}").parse()).collect::<Result<Vec<NodeId>, _>>()?;
        let ring = Arc::new(ids.iter().cloned().collect::<BTreeSet<_>>());
        let limits = Limits::from(timing);
        let mut start = || now + Duration::from_secs(1).mul_f64(rng.random());
        let all: Vec<_> =
            ids.iter().map(|id| Liveness::new(id.clone(), ring.clone(), limits, start())).collect();
        let due = all.iter().enumerate().map(|(n, detector)| Reverse((detector.next(), n))).collect();
        let numbers = ids.iter().cloned().zip(0..).collect();
        Ok(Self {
            ids,
            numbers,
            all,
            due,
            rng,
            now,
            stopped: None,
            found: Vec::new(),
            false_deaths: 0,
            datagrams: 0,
        })
    }

    /// Sends a datagram, and says whether it has arrived.
    fn send(&mut self, to: usize) -> bool {
        self.datagrams += 1;
        self.stopped != Some(to) && !self.rng.random_bool(LOSS)
    }

    /// Lets a detector hear something.
    fn tell(&mut self, n: usize, news: impl FnOnce(&mut Liveness, &[NodeId], Instant)) {
        let before = self.all[n].next();
        news(&mut self.all[n], &self.ids, self.now);
        if self.all[n].next() != before {
            self.due.push(Reverse((self.all[n].next(), n)));
        }
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(&Reverse((at, n))) = self.due.peek().filter(|first| first.0.0 < end) {
            self.due.pop();
            if self.all[n].next() <= at && self.stopped != Some(n) {
                self.now = at;
                self.tick(n);
            }
        }
        self.now = end;
    }

    fn tick(&mut self, n: usize) {
        let verdicts = self.all[n].tick(self.now);
        for node in &verdicts.ask {
            let asked = self.numbers[node];
            if self.send(asked) {
                self.tell(asked, |detector, ids, now| detector.heard_directly(&ids[n], now));
                if self.send(n) {
                    self.all[n].answered(node, self.now);
                }
            }
        }
        for other in (0..self.all.len()).take_while(|_| !verdicts.suspects.is_empty()) {
            if other != n && self.send(other) {
                self.tell(other, |detector, _, now| {
                    verdicts.suspects.iter().for_each(|node| detector.suspected(node, now))
                });
            }
        }
        for node in &verdicts.died {
            match self.stopped == Some(self.numbers[node]) {
                true => self.found.push(self.now),
                false => self.false_deaths += 1,
            }
        }
        self.due.push(Reverse((self.all[n].next(), n)));
    }

    /// Stops a node for a while. Returns how long it took until it was dead to all.
    fn outage(&mut self) -> Result<Duration> {
        let (n, began) = (self.rng.random_range(0..self.all.len()), self.now);
        self.stopped = Some(n);
        self.run_for(OUTAGE);
        self.stopped = None;
        self.due.push(Reverse((self.now, n)));
        let found = std::mem::take(&mut self.found);
        ensure!(found.len() == self.all.len() - 1, "only {} nodes have noticed a death", found.len());
        Ok(found.last().map_or(Duration::ZERO, |last| *last - began))
    }
}

fn main() -> ExitCode {
    bench::run("Failure detectors on simulated time", run)
}

fn run() -> Result<()> {
    let mut table = Table::new();
    for count in [5, bench::size("SIMULATED", 5000)] {
        let (mut detectors, mut times) = (Detectors::new(count)?, Samples::new(Unit::Time));
        for _ in 0..MINUTES {
            // At another moment of the rounds each time.
            let shift = Duration::from_secs(1).mul_f64(detectors.rng.random());
            detectors.run_for(MINUTE - OUTAGE + shift);
            times.push_time(detectors.outage()?);
        }
        let rate = detectors.datagrams as f64 / count as f64 / (MINUTE * MINUTES).as_secs_f64();
        let false_deaths = Samples::one(Unit::Count, detectors.false_deaths as f64);
        table.figure(&format!("{count} nodes: one stops -> dead to all others"), &times, Aim::Below(3.0));
        table.figure(&format!("{count} nodes: false deaths"), &false_deaths, Aim::Below(1.0));
        table.figure(
            &format!("{count} nodes: datagrams per node and second"),
            &Samples::one(Unit::Count, rate),
            Aim::Below(15.0),
        );
    }
    table.end();
    Ok(())
}
