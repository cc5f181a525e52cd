//! Runs seeds of [`cluster_tests::borders`].

use std::process::ExitCode;

use anyhow::Result;
use cluster_tests::{
    Site,
    borders::{Plan, judge},
    seeds::Seeds,
};

fn main() -> Result<ExitCode> {
    let (seeds, site) = (Seeds::from_args()?, Site::named()?);
    let plan = |seed| site.map_or_else(|| Plan::new(seed), |site| Plan::at(site, seed));
    if seeds.only_plans {
        return Ok(seeds.print(plan));
    }
    seeds.run(|seed| judge(&plan(seed), seeds.is_single()))
}
