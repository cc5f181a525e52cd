//! `make chaos`: real daemons under a random workload and random faults, judged from outside.
//!
//! * Pure: `plan` turns a seed into steps, with `dice`, `workload` and `chores` (users' commands) and `roster` (who is in
//!   the swarm). `ledger` has what was acknowledged.
//! * `run` carries the steps out in a `world` of five hosts, each with a `disk`: commands, `operation`s, `membership`,
//!   `fault`s, `episode`s, and in the end a `restore`. `records` is a service with data, and `border` one with rules for its traffic.
//! * `judges` compare a `survey` with ledger and roster, and send packets. `evidence` is what is kept of a failure.
//!
//! A seed determines the steps but not their timing, so a failure may need several runs to show again.

mod border;
mod chores;
pub(crate) mod dice;
mod disk;
mod edge;
mod episode;
mod evidence;
mod fault;
mod judges;
mod ledger;
mod membership;
mod operation;
mod plan;
mod records;
mod restore;
mod roster;
mod run;
mod survey;
mod workload;
mod world;

pub use plan::Plan;
pub use run::Run;
