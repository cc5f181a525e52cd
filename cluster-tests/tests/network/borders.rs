//! Two seeds of `make borders`.

use anyhow::Result;
use cluster_tests::borders::{Plan, judge};

#[test]
fn generated_rules_hold_with_floating_addresses() -> Result<()> {
    judge(&Plan::new(0), true).map(drop)
}

#[test]
fn generated_rules_hold_without_ebpf() -> Result<()> {
    judge(&Plan::new(1), true).map(drop)
}
