//! Configures this node's network: computes the desired state and brings the kernel to it.
//!
//! * [`assigned`]: what the managers want. [`services`]: the table from which load
//!   balancing and DNS are derived.
//! * [`desired`]: the desired state, computed from assignments, gossip records and local facts. Pure.
//! * [`plan`]: the steps from the observed state to the desired one, with one planner per kind of object. Pure.
//! * [`reconciler`]: the loop that observes, plans and executes.
//! * [`egress`]: containers' way out, which the resolver has a part in.
//! * [`flows`]: who talks to whom, and what our rules drop.
//! * [`keys`]: the keys for ESP-encrypted overlays.

// Tests write and damage files directly.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod assigned;
mod cursor;
pub mod desired;
pub mod egress;
pub mod error;
pub mod flows;
pub mod keys;
pub mod plan;
pub mod reconciler;
pub mod services;

/// For tests in this crate and in those above it.
#[cfg(any(test, feature = "fixture"))]
#[allow(clippy::unwrap_used, clippy::expect_used)]
pub mod fixture;
