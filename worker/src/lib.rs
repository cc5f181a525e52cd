//! A node's membership in a swarm: the session with the managers, and the engine that carries out their assignments.
//!
//! [`worker::Worker`] combines the two. The engine itself (containers, networks) is the crate `node`, which also runs
//! without a swarm.

// Tests write and damage files directly.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod addresses;
pub mod agent;
pub mod managers;
mod probing;
mod underlay;
pub mod worker;
