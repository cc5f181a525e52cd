//! `make takeovers`: lived-in swarms on real dockerds are taken over and given back, while their operator goes on working.
//!
//! * Pure: [`scenario`] turns a seed into stacks of [`app`]s and into steps. [`report`] reads what a command has printed.
//! * A [`world`] has the hosts and deploys the stacks. [`operator`] does the steps other than the takeover's commands.
//! * Each program tells the [`witness`] where it runs and what it has written. [`judge`] runs the commands, and compares what serves
//!   before and after them, and what they have said.

mod app;
mod judge;
mod operator;
mod report;
mod scenario;
mod witness;
mod world;

use std::fmt;

use anyhow::{Context, Result};

pub use self::scenario::Scenario;
use self::{scenario::Step, world::World};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    Docker,
    Rn,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Docker { "Docker" } else { "rn" })
    }
}

/// Runs a scenario up to the first step that breaks a rule. `is_verbose`: prints each step and what the commands say.
pub fn run(scenario: &Scenario, is_verbose: bool) -> Result<()> {
    let mut world = World::new(scenario, is_verbose).context("setting up Docker's swarm")?;
    for step in &scenario.steps {
        world.note(&format!("* {step:?}"));
        let done = match step {
            Step::Command(command) => judge::command(&mut world, command),
            Step::Finish => judge::finish(&mut world),
            Step::Chore(chore) => operator::perform(&mut world, chore),
        };
        if let Err(error) = done.and_then(|()| world.witness.verdict()) {
            let kept = world
                .keep_evidence(&error)
                .map_or_else(|error| format!("{error:#}"), |dir| dir.display().to_string());
            return Err(error.context(format!("seed {} at {step:?} (see {kept})", scenario.seed)));
        }
    }
    Ok(())
}
