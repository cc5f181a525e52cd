//! Validates users' requests before they are proposed: pure functions that return an error for the user.
//!
//! The rules are Docker's, where it has one (swarmkit `manager/controlapi/*.go`). Each error names the object, the cause
//! and a solution. Anything that concurrent requests may change (names, addresses, ports) is checked again by
//! `store::apply`.

pub mod cluster;
pub(crate) mod file;
pub mod network;
pub(crate) mod node;
pub(crate) mod policy;
pub(crate) mod ports;
pub(crate) mod service;
pub(crate) mod vip;

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    rules::{self, MAX_LABEL as MAX_NAME, is_dns_label},
};

/// Checks the name of a service or network (swarmkit `validateAnnotations`), which is used as a DNS label.
pub(super) fn name(kind: &str, flag: &str, name: &str) -> Result<(), ApiError> {
    if name.is_empty() {
        return Err(ApiError::invalid(format!("{kind} name must be given")).help(flag.to_owned()));
    }
    if name.len() > MAX_NAME {
        return Err(ApiError::invalid(format!(
            "invalid {kind} name {name:?}: it has {} characters, but DNS allows only {MAX_NAME}",
            name.len()
        )));
    }
    if !is_dns_label(name) {
        return Err(ApiError::invalid(format!(
            "invalid {kind} name {name:?}: it must be valid as a DNS name component"
        ))
        .help("use letters, digits, '-' and '_'; begin and end with a letter or digit"));
    }
    Ok(())
}

/// An addition to the error if an existing name only differs by case.
fn beyond_case(taken: &str, asked: &str) -> &'static str {
    if taken == asked { "" } else { " that differs in more than upper and lower case, which DNS ignores" }
}

/// Checks labels. Those without a key could be neither shown nor removed.
pub(super) fn labels(object: &str, labels: &BTreeMap<String, String>) -> Result<(), ApiError> {
    labels.keys().try_for_each(|key| rules::label(object, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_dns_labels() {
        for good in ["web", "Web-1", "a", "a_b", "9lives", &"x".repeat(63)] {
            assert!(name("service", "", good).is_ok(), "{good}");
        }
        for bad in ["", "-web", "web-", "we b", "web.1", "wéb", "a/b", &"x".repeat(64)] {
            assert!(name("service", "", bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_label_needs_a_key() {
        assert!(labels("service web", &BTreeMap::from([("a".into(), String::new())])).is_ok());
        assert!(labels("service web", &BTreeMap::from([(" ".into(), "x".into())])).is_err());
    }
}
