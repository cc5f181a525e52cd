//! A log of all events, and its digest. Two runs of the same seed must have the same digest.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Arguments,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use parking_lot::Mutex;

/// How many lines are kept to explain a failure.
const KEPT: usize = 400;

/// The digest of a run and its last events. Clones refer to the same trace.
#[derive(Clone)]
pub struct Trace(Arc<Mutex<Inner>>);

struct Inner {
    digest: DefaultHasher,
    now_us: u64,
    lines: VecDeque<String>,
    loud: bool,
    counts: BTreeMap<&'static str, u64>,
    failure: Option<String>,
}

impl Trace {
    /// An empty trace; with `loud`, each line is also printed.
    pub fn new(loud: bool) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            digest: DefaultHasher::new(),
            now_us: 0,
            lines: VecDeque::new(),
            loud,
            counts: BTreeMap::new(),
            failure: None,
        })))
    }

    /// Sets the time of the next events.
    pub fn at(&self, us: u64) {
        self.0.lock().now_us = us;
    }

    /// Adds a line.
    pub fn line(&self, text: Arguments<'_>) {
        let mut inner = self.0.lock();
        let line = format!("{:>9.3} {text}", inner.now_us as f64 / 1e6);
        line.hash(&mut inner.digest);
        if inner.loud {
            println!("{line}");
        }
        if inner.lines.len() == KEPT {
            inner.lines.pop_front();
        }
        inner.lines.push_back(line);
    }

    /// Adds numbers to the digest only.
    pub fn numbers(&self, numbers: &[u64]) {
        let mut inner = self.0.lock();
        let now = inner.now_us;
        (now, numbers).hash(&mut inner.digest);
    }

    /// Increases a counter.
    pub fn count(&self, what: &'static str, more: u64) {
        *self.0.lock().counts.entry(what).or_default() += more;
    }

    pub fn counted(&self, what: &str) -> u64 {
        self.0.lock().counts.get(what).copied().unwrap_or_default()
    }

    /// Records panics. Otherwise tokio would only end the task in which they happen.
    pub fn watch_panics(&self) {
        let trace = self.clone();
        std::panic::set_hook(Box::new(move |info| {
            // The panicking code may hold the lock.
            if let Some(mut inner) = trace.0.try_lock() {
                inner.failure = Some(format!("a panic: {info}").replace('\n', " "));
            }
        }));
    }

    /// Ends the simulation after this step. For checks within a process.
    pub fn fail(&self, why: String) {
        self.0.lock().failure = Some(why);
    }

    /// The last panic, or what [`Trace::fail`] was told.
    pub fn failure(&self) -> Option<String> {
        self.0.lock().failure.clone()
    }

    /// All counters.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().counts.clone()
    }

    /// The digest so far.
    pub fn digest(&self) -> u64 {
        self.0.lock().digest.finish()
    }

    /// The last lines.
    pub fn last(&self) -> Vec<String> {
        self.0.lock().lines.iter().cloned().collect()
    }
}
