//! Assigns processes to CPU cores, and measures their CPU time.

use std::{fs, time::Duration};

use anyhow::{Context, Result};
use nix::{
    sched::{CpuSet, sched_setaffinity},
    unistd::{Pid, SysconfVar, sysconf},
};

/// The core for traffic generators.
pub const GENERATOR: usize = 0;
/// The core for the measured program.
pub const SERVER: usize = 1;

/// Binds the calling thread to a core. Does nothing if the machine has no such core.
pub fn pin_thread(core: usize) -> Result<()> {
    pin_id(Pid::from_raw(0), core)
}

/// Binds all threads of a process to a core. Threads and processes that they start later inherit this.
pub fn pin(pid: i32, core: usize) -> Result<()> {
    threads(pid)?.into_iter().try_for_each(|thread| pin_id(thread, core))
}

fn threads(pid: i32) -> Result<Vec<Pid>> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).with_context(|| format!("process {pid}"))?;
    Ok(tasks
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .map(Pid::from_raw)
        .collect())
}

fn pin_id(id: Pid, core: usize) -> Result<()> {
    let mut set = CpuSet::new();
    set.set(core)?;
    match sched_setaffinity(id, &set) {
        // The core does not exist, or the thread has ended meanwhile.
        Ok(()) | Err(nix::Error::EINVAL | nix::Error::ESRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The CPU time that a process has used so far, in user and kernel mode.
pub fn cpu_time(pid: i32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The name in parentheses may contain spaces. User and system time are fields 14 and 15.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = |n: usize| -> Result<u64> { Ok(fields.get(n).context("stat")?.parse()?) };
    let per_second = sysconf(SysconfVar::CLK_TCK)?.context("clock ticks")?;
    Ok(Duration::from_secs_f64((ticks(11)? + ticks(12)?) as f64 / per_second as f64))
}

/// The same to the nanosecond, but without threads that have ended.
pub fn exact_cpu_time(pid: i32) -> Result<Duration> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("schedstat")).ok());
    Ok(Duration::from_nanos(stats.filter_map(|stat| stat.split(' ').next()?.parse::<u64>().ok()).sum()))
}
