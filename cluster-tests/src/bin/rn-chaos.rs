//! Runs seeds of [`cluster_tests::chaos`], one at a time.

use std::{
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use cluster_tests::{
    Site,
    chaos::{Plan, Run},
    interrupt,
};

const USAGE: &str = "--seeds N, --first N, --seed N, --rounds N, --plan (only print the steps), --keep (after a \
                     failure, leave the hosts running until an interrupt)";

struct Options {
    first: u64,
    seeds: u64,
    rounds: usize,
    only_plans: bool,
    keeps: bool,
}

fn options() -> Result<Options> {
    let mut options = Options { first: 0, seeds: 10, rounds: 3, only_plans: false, keeps: false };
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        let mut number = || -> Result<u64> {
            let text = args.next().with_context(|| format!("{arg} wants a number"))?;
            text.parse().with_context(|| format!("{arg} {text}"))
        };
        match arg.as_str() {
            "--seeds" => options.seeds = number()?,
            "--first" => options.first = number()?,
            "--seed" => (options.first, options.seeds) = (number()?, 1),
            "--rounds" => options.rounds = number()?.try_into()?,
            "--plan" => options.only_plans = true,
            "--keep" => options.keeps = true,
            _ => bail!("unknown option {arg}: {USAGE}"),
        }
    }
    Ok(options)
}

fn main() -> Result<ExitCode> {
    let options = options()?;
    interrupt::catch()?;
    let mut failed = Vec::new();
    for seed in options.first..options.first.saturating_add(options.seeds) {
        let plan = Site::named()?
            .map_or_else(|| Plan::new(seed, options.rounds), |site| Plan::at(site, seed, options.rounds));
        let start = Instant::now();
        if options.only_plans {
            println!("seed {seed} on {}\n{plan}", plan.site);
            continue;
        }
        let mut run = Run::new(&plan, options.seeds == 1)?;
        match run.execute() {
            Ok(()) => println!("seed {seed} passed on {} in {:.0?}", plan.site, start.elapsed()),
            Err(error) => {
                println!("{error:#}");
                failed.push(seed);
                while options.keeps && interrupt::check().is_ok() {
                    thread::sleep(Duration::from_millis(100));
                }
            }
        }
        interrupt::check()?;
    }
    if failed.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    println!("{} of {} seeds failed: {failed:?}", failed.len(), options.seeds);
    Ok(ExitCode::FAILURE)
}
