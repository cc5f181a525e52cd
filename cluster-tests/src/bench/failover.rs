//! How long a swarm accepts no writes when it loses its leader.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use anyhow::Result;
use nix::sys::signal::Signal;

use crate::{Cluster, host::timed, wait};

/// The time from a signal to the leader of three managers until another has accepted a write. The old one is then started again.
pub fn outage(cluster: &mut Cluster, signal: Signal) -> Result<Duration> {
    let leader = cluster.leader()?;
    cluster.ask((leader + 1) % 3);
    let (stopping, ()) = timed(|| cluster.hosts[leader].stop(signal))?;
    let electing = next_write(|args| cluster.manager().rnctl(args))?;
    cluster.hosts[leader].start()?;
    cluster.wait_managers(3)?;
    Ok(stopping + electing)
}

/// The time until a client's write is accepted.
pub fn next_write(client: impl Fn(&[&str]) -> Result<String>) -> Result<Duration> {
    // Each attempt has its own name, since a failed one may yet be applied.
    static ATTEMPTS: AtomicU32 = AtomicU32::new(0);
    let name = || format!("attempt{}", ATTEMPTS.fetch_add(1, Ordering::Relaxed));
    let write = || client(&["network", "create", "-d", "overlay", &name()]);
    Ok(timed(|| wait::until("a write is accepted", wait::LONG, write))?.0)
}
