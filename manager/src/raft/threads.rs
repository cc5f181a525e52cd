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
    sync::{Arc, Mutex, Once, PoisonError},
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
    owned: Arc<Mutex<Owned>>,
}

/// The runtimes of `core` and `pulse`; `None` after the shutdown.
#[derive(Debug)]
struct Owned(Option<(Runtime, Runtime)>);

impl Drop for Owned {
    fn drop(&mut self) {
        // Only if the manager failed to start. Do not block here: this may run on an async thread.
        if let Some((core, pulse)) = self.0.take() {
            pulse.shutdown_background();
            core.shutdown_background();
        }
    }
}

impl Threads {
    /// Starts Raft's threads. On a single-threaded runtime everything stays on that thread: the simulation needs a fixed
    /// order of events, and unit tests need no more.
    ///
    /// # Errors
    /// A thread cannot be created.
    pub fn start() -> io::Result<Self> {
        if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            return Ok(Self::current());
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
        let (core_handle, pulse_handle) = (core.handle().clone(), pulse.handle().clone());
        let owned = Arc::new(Mutex::new(Owned(Some((core, pulse)))));
        Ok(Self { core: core_handle, pulse: pulse_handle, owned })
    }

    /// Runs everything on the current runtime.
    pub fn current() -> Self {
        let here = Handle::current();
        Self { core: here.clone(), pulse: here, owned: Arc::new(Mutex::new(Owned(None))) }
    }

    /// Runs openraft, and transmits entries and snapshots.
    pub(crate) fn core(&self) -> &Handle {
        &self.core
    }

    /// Runs heartbeats and votes.
    pub(crate) fn pulse(&self) -> &Handle {
        &self.pulse
    }

    /// Ends the threads. Work that is still running after [`LAST`] is dropped.
    pub(crate) async fn shutdown(&self) {
        let owned = self.owned.lock().unwrap_or_else(PoisonError::into_inner).0.take();
        let Some((core, pulse)) = owned else { return };
        let ended = tokio::task::spawn_blocking(move || {
            pulse.shutdown_timeout(LAST);
            core.shutdown_timeout(LAST);
        });
        if let Err(error) = ended.await {
            tracing::error!(%error, "raft's threads did not end properly");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    #[tokio::test]
    async fn one_thread_stays_one() {
        let threads = Threads::start().unwrap();
        assert_eq!(threads.core().id(), Handle::current().id());
        assert_eq!(threads.pulse().id(), Handle::current().id());
        threads.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn threads_of_its_own_and_none_that_they_start() {
        let threads = Threads::start().unwrap();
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
        threads.shutdown().await;
    }
}
