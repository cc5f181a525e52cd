//! The command line of a program that runs a generator's seeds.

use std::{
    fmt::Display,
    process::ExitCode,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Instant,
};

use anyhow::{Context, Result, bail};

use crate::interrupt;

const USAGE: &str =
    "--seeds N, --first N, --seed N (also prints more), --jobs N, --plan (only print what the seeds are)";

pub struct Seeds {
    first: u64,
    count: u64,
    jobs: u64,
    pub only_plans: bool,
}

impl Seeds {
    pub fn from_args() -> Result<Self> {
        let mut seeds = Self { first: 0, count: 10, jobs: 1, only_plans: false };
        let mut args = std::env::args().skip(1);
        while let Some(arg) = args.next() {
            let mut number = || -> Result<u64> {
                let text = args.next().with_context(|| format!("{arg} wants a number"))?;
                text.parse().with_context(|| format!("{arg} {text}"))
            };
            match arg.as_str() {
                "--seeds" => seeds.count = number()?,
                "--first" => seeds.first = number()?,
                "--seed" => (seeds.first, seeds.count) = (number()?, 1),
                "--jobs" => seeds.jobs = number()?,
                "--plan" => seeds.only_plans = true,
                _ => bail!("unknown option {arg}: {USAGE}"),
            }
        }
        Ok(seeds)
    }

    pub fn is_single(&self) -> bool {
        self.count == 1
    }

    pub fn print<Plan: Display>(&self, plan: impl Fn(u64) -> Plan) -> ExitCode {
        (self.first..self.first.saturating_add(self.count)).for_each(|seed| println!("{}", plan(seed)));
        ExitCode::SUCCESS
    }

    /// Runs them all, until an interrupt. `judge` says how a seed has passed.
    pub fn run<How: Display>(&self, judge: impl Fn(u64) -> Result<How> + Sync) -> Result<ExitCode> {
        interrupt::catch()?;
        let passes = |seed: u64| {
            let start = Instant::now();
            let result = judge(seed);
            match &result {
                Ok(how) => println!("seed {seed} {how} in {:.0?}", start.elapsed()),
                Err(error) => println!("seed {seed} failed: {error:#}"),
            }
            result.is_ok()
        };
        let next = AtomicU64::new(self.first);
        let work = || -> Vec<u64> {
            let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            let seeds = seeds.take_while(|seed| seed - self.first < self.count && interrupt::check().is_ok());
            seeds.filter(|seed| !passes(*seed)).collect()
        };
        let failed: Vec<u64> = thread::scope(|scope| {
            let workers: Vec<_> = (0..self.jobs).map(|_| scope.spawn(work)).collect();
            workers
                .into_iter()
                .flat_map(|worker| worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        });
        interrupt::check()?;
        if failed.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        println!("{} of {} seeds failed: {failed:?}", failed.len(), self.count);
        Ok(ExitCode::FAILURE)
    }
}
