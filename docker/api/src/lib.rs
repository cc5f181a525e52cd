//! Docker's Engine API as data: the JSON of requests and answers, and its conversion from and to the model. Pure: no I/O, no
//! clock, no async.
//!
//! There is a module for each object. `From` or a function converts an object to JSON, `TryFrom` converts it back. Settings
//! that rn does not support are refused by name, never silently ignored. [`json`] and [`request`] parse what all requests
//! have, and [`error`] gives errors their statuses and messages.
//!
//! We define all types ourselves. Generated ones (`bollard-stubs`) follow Docker's API description where clients differ from
//! it (`HealthCheck`), and do not distinguish absent, null and empty values as clients do.

pub mod address;
pub mod build;
pub mod container;
pub mod doctor;
pub mod dry_run;
pub mod error;
pub mod exec;
pub mod file;
pub mod flows;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod image;
pub mod json;
pub mod load;
pub mod network;
pub mod node;
pub mod report;
pub mod request;
pub mod rn;
pub mod service;
pub mod swarm;
pub mod system;
pub mod takeover;
pub mod task;
pub mod time;
pub mod trace;
pub mod volume;
pub mod volume_move;
