//! Two seeds of `make chaos`, which failed while ended tasks could come back by gossip.

use anyhow::Result;
use cluster_tests::{
    Site,
    chaos::{Plan, Run},
};

fn passes(seed: u64) -> Result<()> {
    let plan = Plan::at(Site::chosen()?, seed, 2);
    Run::new(&plan, false)?.execute()
}

#[test]
fn swarm_recovers_from_the_faults_of_seed_1() -> Result<()> {
    passes(1)
}

#[test]
fn swarm_recovers_from_the_faults_of_seed_3() -> Result<()> {
    passes(3)
}
