//! Runs seeds of [`cluster_tests::builds`].

use std::process::ExitCode;

use anyhow::Result;
use cluster_tests::{
    builds::{self, Lab},
    seeds::Seeds,
};

fn main() -> Result<ExitCode> {
    let seeds = Seeds::from_args()?;
    if seeds.only_plans {
        return Ok(seeds.print(builds::plan));
    }
    let lab = Lab::new()?;
    seeds.run(|seed| lab.judge(seed))
}
