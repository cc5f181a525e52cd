//! `rn-sim` runs the real membership, managers, agents, gossip, WireGuard's paths and floating addresses on a
//! simulated network, disk and clock, and injects faults.
//!
//! * [`world`]: one simulation, step by step. [`faults`]: what goes wrong. [`users`]: requests by users, and the answers.
//! * [`host`], [`daemon`], [`commands`]: machines, their processes, and what is typed there. [`agent`]: containers.
//! * [`net`], [`tcp`], [`udp`], [`disk`], [`clock_and_random`]: network, connections, datagrams, disk, clock and random numbers.
//! * [`link`] gives each host its bandwidth, [`site`] its place. [`wireguard`] and [`front`] are parts of its kernel.
//! * [`invariants`], [`effects`], [`secrets`], [`endpoints`], [`updates`]: what must hold. [`trace`]: a log of all events.
//! * [`many`]: runs many seeds.
//!
//! Each seed runs in its own process, so that no state carries over.

mod agent;
mod backups;
mod clock_and_random;
mod commands;
mod daemon;
mod digests;
mod disk;
mod effects;
mod endpoints;
mod faults;
mod front;
mod host;
mod invariants;
mod link;
mod many;
mod net;
mod placement;
mod secrets;
mod site;
mod tcp;
mod trace;
mod udp;
mod updates;
mod users;
mod volumes;
mod wireguard;
mod world;

use std::{path::PathBuf, process::ExitCode};

use anyhow::{Context, Result, bail, ensure};

use crate::{
    many::Report,
    trace::Trace,
    world::{Plan, World},
};

/// Default duration of the phase with faults, in seconds.
const CHAOS: u64 = 20;

/// Settings for all seeds.
#[derive(Clone, Copy)]
pub struct Setting {
    /// Duration of the phase with faults, in seconds.
    pub seconds: u64,
    /// Whether disks lose synced data, which the simulation must detect.
    pub lying_disks: bool,
    /// A swarm of this size has its work counted instead; with no `seconds`, not under faults.
    pub nodes: Option<usize>,
}

/// The requested mode.
enum Mode {
    /// Run many seeds.
    Many {
        /// The first seed.
        first: u64,
        /// How many.
        count: u64,
    },
    /// Run one seed and print its trace.
    One {
        /// The seed.
        seed: u64,
        /// Print only the result.
        quiet: bool,
    },
}

fn mode() -> Result<(Mode, Setting)> {
    let (mut first, mut count, mut seed, mut quiet) = (0, 100, None, false);
    let mut setting = Setting { seconds: CHAOS, lying_disks: false, nodes: None };
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        let mut number = || -> Result<u64> {
            let text = args.next().with_context(|| format!("{arg} wants a number"))?;
            text.parse().with_context(|| format!("{arg} {text}"))
        };
        match arg.as_str() {
            "--seeds" => count = number()?,
            "--first" => first = number()?,
            "--seed" => seed = Some(number()?),
            "--seconds" => setting.seconds = number()?,
            "--nodes" => {
                let nodes = number()?;
                ensure!((4..=250).contains(&nodes), "--nodes {nodes}: from 4 to 250 fit on the LAN");
                (setting.nodes, seed) = (Some(nodes as usize), Some(0));
            }
            "--lying-disks" => setting.lying_disks = true,
            "--quiet" => quiet = true,
            _ => bail!(
                "unknown option {arg}: --seeds N, --first N, --seed N [--quiet], --seconds N, --lying-disks, --nodes N"
            ),
        }
    }
    let mode = match seed {
        Some(seed) => Mode::One { seed, quiet },
        None => Mode::Many { first, count },
    };
    Ok((mode, setting))
}

/// Faster than glibc's. The daemon's has a thread of its own and reads the clock, which this program replaces.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let passed = mode().and_then(|(mode, setting)| match mode {
        Mode::Many { first, count } => many::run(first, count, setting),
        Mode::One { seed, quiet } => one(seed, quiet, setting),
    });
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Directory for the files of the hosts, in memory if possible.
fn scratch() -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    let base = if memory.is_dir() { memory } else { std::env::temp_dir() };
    base.join(format!("rn-sim-{}", std::process::id()))
}

fn one(seed: u64, quiet: bool, setting: Setting) -> Result<bool> {
    if !quiet && std::env::var_os("RUST_LOG").is_some() {
        // In a new thread: this one must not initialise its hash seeds yet, or printing the log would change the result.
        let begin = || {
            let filter = tracing_subscriber::EnvFilter::from_default_env();
            tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).init();
        };
        std::thread::spawn(begin).join().map_err(|_| anyhow::anyhow!("there can be no log"))?;
    }
    let dir = scratch();
    // Left by a killed process that had the same id.
    match std::fs::remove_dir_all(&dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("clearing {}", dir.display()));
        }
        _ => {}
    }
    let plan = Plan {
        seed,
        dir: dir.clone(),
        chaos: setting.seconds,
        lying_disks: setting.lying_disks,
        nodes: setting.nodes,
    };
    let trace = Trace::new(!quiet);
    trace.watch_panics();
    clock_and_random::begin(seed);
    let result = World::new(&plan, trace.clone()).and_then(|mut world| {
        let result = world.run(&plan);
        // Dropping it would run tasks whose network no longer exists.
        std::mem::forget(world);
        result
    });
    std::fs::remove_dir_all(&dir).ok();
    let report = Report {
        digest: trace.digest(),
        counts: trace.counts(),
        error: result.err().map(|e| format!("{e:#}")),
    };
    if quiet && report.error.is_some() {
        for line in trace.last() {
            eprintln!("{line}");
        }
    }
    print!("{report}");
    Ok(report.error.is_none())
}
