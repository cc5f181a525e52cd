//! Runs seeds of [`cluster_tests::takeover::lived_in`].

use std::process::ExitCode;

use anyhow::Result;
use cluster_tests::{
    seeds::Seeds,
    takeover::lived_in::{self, Scenario},
};

fn main() -> Result<ExitCode> {
    let seeds = Seeds::from_args()?;
    if seeds.only_plans {
        return Ok(seeds.print(Scenario::new));
    }
    seeds.run(|seed| lived_in::run(&Scenario::new(seed), seeds.is_single()).map(|()| "passed"))
}
