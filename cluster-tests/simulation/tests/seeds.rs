//! Runs the simulation as part of `make test`.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::{Command, Output};

fn rn_sim(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_rn-sim")).args(args).output().unwrap()
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The report on these seeds, which must all pass.
fn passed(first: u64, count: u64) -> String {
    report_of_success(&["--first", &first.to_string(), "--seeds", &count.to_string()])
}

fn report_of_success(args: &[&str]) -> String {
    let output = rn_sim(args);
    let report = text(&output);
    println!("{report}");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    report
}

/// Any change of the code changes what a seed does, so further seeds run until the rare events have happened too.
#[test]
fn ten_seeds_keep_the_rules() {
    let mut unseen = vec![
        "kill -9",
        "power",
        "partition",
        "delay",
        "loss",
        "reorder",
        "disk full",
        "clock skew",
        "freeze",
        "mild seeds",
        "seeds with thin lines",
        "terms of a former leader",
        "managers demoted and back",
        "managers lost and replaced",
        "tasks that got their secrets",
        "secrets removed",
        "worker leaves",
        "worker lost for good",
        "worker removed",
        "datagrams delivered",
        "views checked",
        "backups with all changes",
        "tasks evicted by a rebalance",
        "images fetched before the old task stopped",
        "networks pruned",
        "floating addresses",
        "overlapping deploys",
        "volumes moved",
        "restores of an older state",
        "swarm init --force-new-cluster",
        "swarm unlock",
        "fault: new address",
        "half cuts of a holder",
        "routes moved by hooks",
        "probes through a relay",
        "advice followed",
        "clones",
        "levels raised",
    ];
    let report = passed(0, 10);
    unseen.retain(|event| !report.contains(event));
    for first in (10..100).step_by(2) {
        if unseen.is_empty() {
            break;
        }
        let report = passed(first, 2);
        unseen.retain(|event| !report.contains(event));
    }
    assert!(unseen.is_empty(), "no seed had {unseen:?}");
}

#[test]
fn change_costs_a_node_no_more_at_50_nodes() {
    report_of_success(&["--quiet", "--nodes", "50"]);
}

/// Faults among 200 nodes take too long in a build that is not optimised, so the checks of a release run those.
#[test]
fn change_costs_a_node_no_more_at_200_nodes() {
    report_of_success(&["--quiet", "--nodes", "200", "--seconds", "0"]);
}

#[test]
fn a_seed_is_replayed_exactly() {
    for seed in ["8", "11"] {
        let [first, second] = [(), ()].map(|()| {
            let output = rn_sim(&["--seed", seed]);
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(text(&output).contains("digest "), "seed {seed}: {}: {errors}", output.status);
            text(&output)
        });
        let difference = first.lines().zip(second.lines()).find(|(first, second)| first != second);
        assert!(first == second, "the runs of seed {seed} part at {difference:#?}");
    }
}

/// Checks that the simulation detects errors: with disks that lose synced data, it must fail.
#[test]
fn lying_disks_are_found_out() {
    let violates = |seed: u64| {
        let output = rn_sim(&["--first", &seed.to_string(), "--seeds", "1", "--lying-disks"]);
        !output.status.success() && text(&output).contains("(invariant ")
    };
    assert!((0..30).any(violates));
}
