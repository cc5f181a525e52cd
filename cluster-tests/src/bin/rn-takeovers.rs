//! Runs seeds of [`cluster_tests::takeover::lived_in`].

use std::{
    process::ExitCode,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Instant,
};

use anyhow::{Context, Result, bail};
use cluster_tests::{
    interrupt,
    takeover::lived_in::{self, Scenario},
};

const USAGE: &str =
    "--seeds N, --first N, --seed N (also prints the commands), --jobs N, --plan (only print the steps)";

struct Options {
    first: u64,
    seeds: u64,
    jobs: u64,
    only_plans: bool,
}

fn options() -> Result<Options> {
    let mut options = Options { first: 0, seeds: 10, jobs: 1, only_plans: false };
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
            "--jobs" => options.jobs = number()?,
            "--plan" => options.only_plans = true,
            _ => bail!("unknown option {arg}: {USAGE}"),
        }
    }
    Ok(options)
}

fn passes(seed: u64, options: &Options) -> bool {
    let (scenario, start) = (Scenario::new(seed), Instant::now());
    if options.only_plans {
        println!("{scenario}");
        return true;
    }
    let result = lived_in::run(&scenario, options.seeds == 1);
    match &result {
        Ok(()) => println!("seed {seed} passed in {:.0?}", start.elapsed()),
        Err(error) => println!("seed {seed} failed: {error:#}"),
    }
    result.is_ok()
}

fn main() -> Result<ExitCode> {
    let options = options()?;
    interrupt::catch()?;
    let next = AtomicU64::new(options.first);
    let work = || -> Vec<u64> {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let seeds =
            seeds.take_while(|seed| seed - options.first < options.seeds && interrupt::check().is_ok());
        seeds.filter(|seed| !passes(*seed, &options)).collect()
    };
    let failed: Vec<u64> = thread::scope(|scope| {
        let workers: Vec<_> = (0..options.jobs).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    });
    interrupt::check()?;
    if failed.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    println!("{} of {} seeds failed: {failed:?}", failed.len(), options.seeds);
    Ok(ExitCode::FAILURE)
}
