//! Shared code of the benchmarks in `benches/`.
//!
//! Each figure is compared with a baseline that is measured in the same run. Both are measured alternately (A B B A …),
//! so that other work on the machine affects both. Figures are printed with their aims and whether these were met.
//! Slowness is not a failure.
//!
//! * [`table`]: prints figures. [`paths`]: the same measurement over several paths, alternately.
//! * [`iperf`], [`wrk`]: packaged traffic generators. [`queries`]: our own generator for DNS. [`running`]: programs in
//!   the background. [`connections`]: opens new ones as fast as it can.
//! * [`handmade`]: a network of plain `ip` and `nft` commands. [`nameserver`]: packaged name servers with the cluster's names.
//! * [`dockerd`], [`podman`], [`runc`]: Debian's packages, to run the same commands. [`packages`]: unpacks them. [`requests`]:
//!   HTTP requests to a daemon's socket.
//! * [`watch`]: measures when something becomes true. [`task`]: a task as seen from outside. [`cores`], [`memory`]:
//!   resources of processes. [`failover`]: the time without a leader.

pub mod connections;
pub mod cores;
pub mod dockerd;
pub mod failover;
pub mod handmade;
pub mod iperf;
pub mod memory;
pub mod nameserver;
pub mod packages;
pub mod paths;
pub mod podman;
pub mod queries;
pub mod requests;
pub mod runc;
pub mod running;
pub mod table;
pub mod task;
pub mod watch;
pub mod wrk;

use std::{fs, process::ExitCode, thread};

use anyhow::{Result, ensure};

use crate::interrupt;

/// A size that an environment variable can change.
pub fn size(variable: &str, default: usize) -> usize {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Runs a benchmark and prints whether it succeeded. After an interrupt, everything is cleaned up.
pub fn run(title: &str, bench: impl FnOnce() -> Result<()>) -> ExitCode {
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    println!(
        "\n{title}\n  {} CPUs, Linux {}, load {} before the run",
        thread::available_parallelism().map_or(0, usize::from),
        kernel.trim(),
        load.split(' ').next().unwrap_or_default()
    );
    let outcome = root().and_then(|()| {
        interrupt::catch()?;
        bench()
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{title}: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn root() -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "it makes namespaces and containers: run it as root");
    Ok(())
}
