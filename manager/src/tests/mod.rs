//! Tests of all control loops together, with the real `apply` but without Raft, clock or threads.

pub(crate) mod fixture;

mod addresses;
mod allocation;
mod convergence;
mod dry_run;
mod eviction;
mod growth;
mod handover;
mod job;
mod live;
mod moves;
mod mtu;
mod orchestration;
mod placement;
mod predecessors;
mod secrets;
mod update;
mod volumes;
mod world;
