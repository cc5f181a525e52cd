//! `make borders`: generated rules for who may come in, where a container may go, and from which address, judged by real packets.
//!
//! * Pure: `plan` turns a seed into `rules` and rounds, and `commands` turns those into what a user types. `probes` lists the packets
//!   that a `scene` offers, and `model` says what has to become of each.
//! * A `world` is the running swarm with the [`outside`] and its [`upstream`] name server. `calls` send numbered messages, each
//!   `receiver` records those that arrive, and the `ledger` holds them against the model.
//! * `rounds` change the rules or break something while senders run in the `background`. Then `packets`, `names` and `traces` are compared.

mod background;
pub(crate) mod calls;
mod commands;
mod ledger;
mod model;
mod names;
pub mod outside;
mod packets;
mod plan;
mod probes;
pub(crate) mod receiver;
mod rounds;
mod rules;
mod scene;
mod traces;
pub mod upstream;
mod world;

use std::time::Instant;

use anyhow::{Context, Result, anyhow};

pub use self::plan::Plan;
use self::{packets::Demand, plan::Round, world::World};
use crate::{chaos::dice::Dice, interrupt};

/// Returns how it has passed. `is_verbose`: it prints each round when that is done.
pub fn judge(plan: &Plan, is_verbose: bool) -> Result<String> {
    let mut world = World::new(plan)?;
    if let Err(error) = run(&mut world, plan, is_verbose) {
        interrupt::check()?;
        let dir = world.keep_evidence(plan.seed)?;
        return Err(anyhow!("{error:#}\n{plan}logs and rulesets of the hosts: {}", dir.display()));
    }
    Ok(format!("passed {}, with {} messages", plan.setting(), world.ledger.count()))
}

fn run(world: &mut World, plan: &Plan, is_verbose: bool) -> Result<()> {
    let (start, mut dice) = (Instant::now(), Dice::new(!plan.seed));
    let note = |what: &str| {
        if is_verbose {
            println!("{:5.1} s  {what}", start.elapsed().as_secs_f32());
        }
    };
    world.form_swarm(plan)?;
    world.start_members()?;
    note(&format!("the swarm runs {}", plan.setting()));
    packets::compare_all(world, Demand::Now).context("at first")?;
    conclude(world, true, &mut dice).context("at first")?;
    note("the first rules");
    for (number, round) in plan.rounds.iter().enumerate() {
        let title = format!("round {}, {}", number + 1, round.title(&plan.members));
        rounds::run(world, round, &mut dice).context(title.clone())?;
        conclude(world, matches!(round, Round::Rules(_)), &mut dice).context(title.clone())?;
        note(&title);
    }
    Ok(())
}

fn conclude(world: &mut World, has_new_rules: bool, dice: &mut Dice) -> Result<()> {
    world.containers_are_the_same()?;
    names::compare(world, dice)?;
    if has_new_rules {
        traces::compare(world, dice)?;
    }
    world.ledger.check(&world.scene)
}
