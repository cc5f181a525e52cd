//! Keeps sending what must not arrive, or only from an egress address, while something else goes on.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::Result;

use super::ledger::{Ledger, Message};
use crate::lan;

/// Each sender makes so many calls in each period. That leaves most of a processor to the daemons.
const CALLS: usize = 3;
const PERIOD: Duration = Duration::from_millis(10);

/// They end when the value is dropped.
#[derive(Default)]
pub struct Senders {
    stops: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<()>>>,
}

impl Senders {
    /// Adds one that sends these messages in turn.
    pub fn add(&mut self, ns: &Path, messages: Vec<Message>, ledger: &Arc<Ledger>) {
        let (ns, ledger, stops) = (ns.to_owned(), ledger.clone(), self.stops.clone());
        let send = move || {
            for batch in messages.chunks(CALLS).cycle().take_while(|_| !stops.load(Ordering::Relaxed)) {
                let start = Instant::now();
                let mut calls = batch.iter().map(Message::open).collect::<Result<Vec<_>>>()?;
                ledger.exchange(batch, &mut calls, PERIOD)?;
                thread::sleep(PERIOD.saturating_sub(start.elapsed()));
            }
            Ok(())
        };
        self.threads.push(thread::spawn(move || lan::enter(&ns, send)?));
    }

    /// Fails if one could not send.
    pub fn stop(&mut self) -> Result<()> {
        self.stops.store(true, Ordering::Relaxed);
        let join =
            |thread: JoinHandle<_>| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        self.threads.drain(..).map(join).collect::<Vec<_>>().into_iter().collect()
    }
}

impl Drop for Senders {
    fn drop(&mut self) {
        // Another error has ended the round.
        let _ = self.stop();
    }
}
