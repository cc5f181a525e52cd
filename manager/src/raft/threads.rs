//! Threads for Raft. The machine may be busy with tasks, and the manager with proposals, the dispatcher or its disk. None
//! of that may delay heartbeats, or the leader would change although nothing has failed.
//!
//! * `core` runs openraft, and sends entries and snapshots: one thread with a lower nice value. Handling an entry takes
//!   many short steps, one after the other. A second thread would be woken for most of them and find nothing to do.
//!   On a follower it also waits for the disk's sync of new entries.
//! * `pulse` runs heartbeats, votes and the election timer: one thread, with real-time priority if permitted. Nothing may
//!   run there that waits for a disk or computes for long.

use std::{
    io,
    sync::{Arc, Once},
    time::Duration,
};

use concurrency::priority::{nice, real_time};
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

/// How long work that is still running at shutdown may take.
const LAST: Duration = Duration::from_secs(1);

/// Handles of Raft's threads. Clones refer to the same threads.
#[derive(Debug, Clone)]
pub struct Threads {
    core: Handle,
    pulse: Handle,
}

/// Owns Raft's threads. Their tasks hold [`Threads`] themselves, so the handles cannot.
#[derive(Debug)]
pub(crate) struct Runtimes(Vec<Runtime>);

impl Drop for Runtimes {
    /// Waits for the threads, whose tasks have the database open. Work that is still running after [`LAST`] is left behind.
    fn drop(&mut self) {
        for runtime in self.0.drain(..) {
            tokio::task::block_in_place(|| runtime.shutdown_timeout(LAST));
        }
    }
}

impl Threads {
    /// Starts Raft's threads. On a single-threaded runtime everything stays on that thread: the simulation needs a fixed
    /// order of events, and unit tests need no more.
    ///
    /// # Errors
    /// A thread cannot be created.
    pub(crate) fn start() -> io::Result<(Self, Runtimes)> {
        if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            return Ok((Self::current(), Runtimes(Vec::new())));
        }
        let said = Arc::new(Once::new());
        let core = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("rn-raft")
            .on_thread_start(|| {
                // Best effort. The thread of `pulse` logs which priority is permitted.
                let _ = nice();
            })
            .enable_all()
            .build()?;
        let pulse = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("rn-pulse")
            .on_thread_start(move || {
                let priority = real_time();
                said.call_once(|| tracing::info!(%priority, "raft runs on its own threads"));
            })
            .enable_all()
            .build()?;
        let threads = Self { core: core.handle().clone(), pulse: pulse.handle().clone() };
        Ok((threads, Runtimes(vec![pulse, core])))
    }

    /// Runs everything on the current runtime.
    pub fn current() -> Self {
        let here = Handle::current();
        Self { core: here.clone(), pulse: here }
    }

    /// Runs openraft, and transmits entries and snapshots.
    pub(crate) fn core(&self) -> &Handle {
        &self.core
    }

    /// Runs heartbeats and votes.
    pub(crate) fn pulse(&self) -> &Handle {
        &self.pulse
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    #[tokio::test]
    async fn one_thread_stays_one() {
        let (threads, _runtimes) = Threads::start().unwrap();
        assert_eq!(threads.core().id(), Handle::current().id());
        assert_eq!(threads.pulse().id(), Handle::current().id());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn threads_of_its_own_and_none_that_they_start() {
        let (threads, _runtimes) = Threads::start().unwrap();
        let policy = || {
            // SAFETY: 0 is the calling thread.
            unsafe { libc::sched_getscheduler(0) & !libc::SCHED_RESET_ON_FORK }
        };
        let (own, started) = threads
            .pulse()
            .spawn(async move { (policy(), std::thread::spawn(policy).join().unwrap()) })
            .await
            .unwrap();
        println!("policy of the heartbeats' thread: {own}");
        assert_eq!(started, libc::SCHED_OTHER, "what it starts is no better than others");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn dropped_runtimes_have_dropped_their_tasks() {
        let (threads, runtimes) = Threads::start().unwrap();
        let database = Arc::new(());
        for runtime in [threads.core(), threads.pulse()] {
            let held = (threads.clone(), database.clone());
            runtime.spawn(async move {
                std::future::pending::<()>().await;
                drop(held);
            });
        }
        drop(runtimes);
        assert_eq!(Arc::strong_count(&database), 1);
    }
}
