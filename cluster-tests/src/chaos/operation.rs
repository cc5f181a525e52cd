//! What a hasty operator does: commands that are waited for, mistyped, interrupted or given twice at once, and prunes.

use std::{fmt, thread, time::Duration};

use anyhow::{Context, Result};

use super::{judges, roster::HostId, workload::Change, world::World};
use crate::image::IMAGE;

/// A container that is only created, so that it holds the test image.
const HOLDER: &str = "holder";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// A command that waits for its effect.
    Awaited(Change),
    /// An update to an image that does not exist. The service is corrected before the next verdict.
    Mistyped(String, Change),
    /// A command that gets SIGINT after this time.
    Interrupted(Change, Duration),
    /// Two commands, the second this much later than the first.
    Overlapping(Change, Duration, Change),
    Prune(HostId),
}

/// A command that has to succeed before the next verdict, unless its object is gone. Without a host, it is for any manager.
pub type Repair = (Option<HostId>, String);

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Awaited(change) | Self::Mistyped(_, change) => write!(f, "{change}"),
            Self::Interrupted(change, after) => write!(f, "{change}, interrupted after {after:?}"),
            Self::Overlapping(first, delay, second) => write!(f, "{first}, and {delay:?} later {second}"),
            Self::Prune(host) => write!(f, "{host}: prune images and volumes"),
        }
    }
}

impl Operation {
    /// The inner error is a command's, which faults excuse. The outer one is a violation.
    pub fn carry_out(&self, world: &mut World) -> Result<Result<()>> {
        match self {
            Self::Awaited(change) => {
                let answer = ask(world, change);
                conclude(world, change, answer)
            }
            Self::Mistyped(service, change) => {
                let flags = format!("--update-failure-action continue --no-resolve-image --image {IMAGE}");
                world.repairs.push((None, format!("service update -d {flags} {service}")));
                let answer = ask(world, change);
                conclude(world, change, answer)
            }
            Self::Interrupted(change, after) => {
                let answer = world.rnctl_interrupted(change.host, &change.line, &change.input, *after);
                conclude(world, change, answer.map(drop))
            }
            Self::Overlapping(first, delay, second) => {
                let (ended, ends) = std::sync::mpsc::channel();
                thread::scope(|scope| {
                    scope.spawn(|| ended.send((first, ask(world, first))).is_ok());
                    thread::sleep(*delay);
                    scope.spawn(|| ended.send((second, ask(world, second))).is_ok());
                });
                // Only the one that has ended last can be held to its word now.
                let ((earlier, said), (last, answer)) = (ends.recv()?, ends.recv()?);
                world.ledger.record(&earlier.writes, said.is_ok());
                Ok(conclude(world, last, answer)?.and(said))
            }
            Self::Prune(host) => prune(world, *host),
        }
    }
}

fn ask(world: &World, change: &Change) -> Result<()> {
    world.rnctl_with(change.host, &change.line, &change.input).map(drop)
}

fn conclude(world: &mut World, change: &Change, answer: Result<()>) -> Result<Result<()>> {
    world.ledger.record(&change.writes, answer.is_ok());
    if answer.is_ok() {
        judges::command_has_done_what_it_says(world, change)?;
    }
    Ok(answer)
}

fn prune(world: &mut World, host: HostId) -> Result<Result<()>> {
    world.repairs.push((Some(host), format!("rm -f {HOLDER}")));
    if let Err(error) = world.rnctl(host, &format!("create --name {HOLDER} {IMAGE} true")) {
        return Ok(Err(error));
    }
    let pruned = world.rnctl(host, "image prune -af").and(world.rnctl(host, "volume prune -f"));
    world.rnctl(host, &format!("image inspect {IMAGE}")).context("violated: a container holds its image")?;
    Ok(pruned.and(world.rnctl(host, &format!("rm {HOLDER}"))).map(drop))
}

/// Runs the repairs that are due.
pub fn repair(world: &mut World) -> Result<()> {
    // A host that is lost gets its repair when it is back.
    let is_due =
        |world: &World, (host, _): &Repair| host.is_none_or(|host| !world.outages.contains_key(&host));
    while let Some(at) = world.repairs.iter().position(|repair| is_due(world, repair)) {
        let (host, line) = &world.repairs[at];
        let done = world.rnctl(host.map_or_else(|| world.any_manager(), Ok)?, line);
        match done {
            Err(error)
                if !["not found", "No such"].iter().any(|gone| format!("{error:#}").contains(gone)) =>
            {
                return Err(error);
            }
            _ => world.repairs.remove(at),
        };
    }
    Ok(())
}
