//! Waits for a condition, and reports why it did not hold.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow};

use crate::interrupt;

/// The pause between two attempts is a tenth of the time waited so far, within these bounds. Most attempts start a
/// process, which takes the CPU from what is waited for.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// Factor for all time limits and pauses.
static PATIENCE: OnceLock<u32> = OnceLock::new();

/// Multiplies all time limits and pauses of this process by `times`, or by `RN_PATIENCE` if that is set. For machines
/// with an emulated processor or other work.
pub fn be_patient(times: u32) -> u32 {
    let wanted = || std::env::var("RN_PATIENCE").ok().and_then(|n| n.parse().ok());
    *PATIENCE.get_or_init(|| wanted().unwrap_or(times))
}

/// The factor for all time limits and pauses.
pub fn patience() -> u32 {
    be_patient(1)
}

/// Calls `attempt` until it succeeds, at most for `limit`. Then it fails with the last error.
pub fn until<T>(what: &str, limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    let times = patience();
    let limit = limit * times;
    loop {
        interrupt::check()?;
        match attempt() {
            Ok(value) => return Ok(value),
            Err(reason) if start.elapsed() > limit => {
                return Err(anyhow!("not within {limit:?}: {what}: {reason:#}"));
            }
            Err(_) => std::thread::sleep((start.elapsed() / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE) * times),
        }
    }
}

/// Only a failing test waits this long. What takes a second on an idle machine may take much longer on a busy one.
pub const SHORT: Duration = Duration::from_secs(20);
/// Like [`SHORT`], for operations that include a restart delay or the detection of a dead node.
pub const LONG: Duration = Duration::from_secs(60);
