//! Threads that must run even when the processors are busy.

use std::{io, thread};

use tokio::runtime::Builder;

/// The lowest real-time priority: above all normal threads, below all other real-time threads.
const REAL_TIME: libc::c_int = 1;
/// The nice value of urgent threads without it.
const NICE: libc::c_int = -15;

/// Scheduling priority of a thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Real-time: runs before all normal threads.
    RealTime,
    /// A lower nice value than normal.
    Nice,
    /// Unchanged.
    Plain,
}

impl std::fmt::Display for Priority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::RealTime => write!(f, "heartbeats with real-time priority (SCHED_RR {REAL_TIME})"),
            Self::Nice => write!(f, "nice {NICE}, because real-time priority is not permitted"),
            Self::Plain => f.write_str(
                "normal priority, because neither real-time priority nor a lower nice value is permitted",
            ),
        }
    }
}

/// Gives the calling thread real-time priority or, if that is not permitted, a lower nice value.
pub fn real_time() -> Priority {
    if schedule(libc::SCHED_RR, REAL_TIME) { Priority::RealTime } else { nice() }
}

/// Gives the calling thread a lower nice value, if permitted.
pub fn nice() -> Priority {
    // First, because this sets `SCHED_RESET_ON_FORK`: threads and programs started by this thread (the database's, for
    // example) get normal priority.
    if !schedule(libc::SCHED_OTHER, 0) {
        return Priority::Plain;
    }
    // SAFETY: plain numbers; 0 is the calling thread, whose nice value Linux keeps apart from its process'.
    let done = unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICE) } == 0;
    if done { Priority::Nice } else { Priority::Plain }
}

/// Sets the scheduling policy of the calling thread. What it starts later does not inherit it.
fn schedule(policy: libc::c_int, priority: libc::c_int) -> bool {
    let policy = policy | libc::SCHED_RESET_ON_FORK;
    // SAFETY: a struct of plain numbers, which the kernel reads before the call returns; 0 is the calling thread.
    unsafe {
        let mut param: libc::sched_param = std::mem::zeroed();
        param.sched_priority = priority;
        libc::sched_setscheduler(0, policy, &raw const param) == 0
    }
}

/// Runs `work` on a new thread with a runtime of its own and a lower nice value. The thread ends with it.
///
/// # Errors
/// The thread or the runtime cannot be created.
pub fn spawn_urgent(name: &str, work: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let run = move || {
        nice();
        runtime.block_on(work);
    };
    thread::Builder::new().name(name.into()).spawn(run).map(drop)
}
