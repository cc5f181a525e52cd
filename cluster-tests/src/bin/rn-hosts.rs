//! Runs seeds of [`cluster_tests::host_routing`].

use std::process::ExitCode;

use anyhow::Result;
use cluster_tests::{
    host_routing::{Setup, judge},
    seeds::Seeds,
};

fn main() -> Result<ExitCode> {
    let seeds = Seeds::from_args()?;
    if seeds.only_plans {
        return Ok(seeds.print(Setup::new));
    }
    seeds.run(|seed| judge(&Setup::new(seed)).map(|()| "passed"))
}
