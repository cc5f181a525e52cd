//! Docker's Engine API as data: the JSON of requests and answers, and its conversion from and to the model. Pure: no I/O, no
//! clock, no async.
//!
//! * [`json`], [`query`], [`filters`] and [`auth`] parse requests; [`version`] handles API versions.
//! * The objects are in [`container`] (with [`container_config`], [`container_create`], [`container_update`],
//!   [`container_inspect`], [`stats`] and [`archive`]), [`image`], [`push`], [`volume`], [`swarm`] (with [`membership`]),
//!   [`node`], [`service`] (with [`service_spec`] and its parts), [`task`], [`network`] (with [`connect`]), [`file`]
//!   (secrets and configs), [`system`], [`disk_usage`], [`event`] and [`distribution`]. `From` or a function converts an
//!   object to JSON, `TryFrom` converts it back. Settings that rn does not support are refused by name, never silently
//!   ignored.
//! * [`reach`]: labels of services for settings that Docker does not have.
//! * [`build`]: Dockerfiles and build requests.
//! * [`cni`]: requests of other container runtimes, through our CNI plugin.
//! * [`error`]: statuses and messages of errors. [`frames`]: multiplexes standard output and standard error.
//!
//! We define all types ourselves. Generated ones (`bollard-stubs`) follow Docker's API description where clients differ from
//! it (`HealthCheck`), and do not distinguish absent, null and empty values as clients do.

pub mod archive;
mod as_written;
pub mod attached_network;
pub mod auth;
pub mod bind;
pub mod build;
pub mod cni;
pub mod connect;
pub mod container;
pub mod container_config;
pub mod container_create;
mod container_fields;
pub mod container_inspect;
pub mod container_spec;
pub mod container_update;
pub mod detach_keys;
pub mod disk_usage;
pub mod distribution;
pub mod endpoint;
pub mod error;
pub mod event;
pub mod file;
pub mod file_reference;
pub mod filters;
pub mod frames;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod generic;
pub mod image;
pub mod json;
pub mod log_line;
mod machine;
pub mod membership;
pub mod mount;
pub mod network;
mod network_create;
mod network_services;
pub mod node;
pub mod policy;
pub mod push;
pub mod query;
pub mod reach;
pub mod resources;
pub mod rn;
pub mod service;
pub mod service_spec;
mod service_written;
pub mod stats;
pub mod swarm;
pub mod system;
pub mod task;
pub mod time;
pub mod top;
pub mod version;
pub mod volume;
