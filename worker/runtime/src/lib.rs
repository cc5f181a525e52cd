//! Containers, with their files and volumes.
//!
//! [`Runtime`] is the interface for the task supervisor and the local API. Its implementation is [`ShimRuntime`]: each
//! container has a small process of its own (`rn-shim`), which creates the container, receives its output and keeps running
//! when the daemon stops. A container's full state is in its directory (settings, log, exit status) and in its shim (whether
//! it runs). A starting daemon reads both.

// Tests may write and damage files.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod apparmor;
mod bundle;
pub mod cdi;
mod cgroup;
mod config;
mod container;
mod devices;
mod error;
mod events;
mod explanation;
mod files;
mod forward;
mod health;
mod images;
mod logging;
mod logs;
mod overlay;
mod prepare;
mod resolution;
mod runtime;
mod shim;
mod table;
mod terminal;
mod unprivileged;
mod volumes;
mod waits;

pub use cgroup::{
    events::LimitEvents,
    support::{discard_unsupported, missing_controllers},
};
pub use config::ShimConfig;
pub use container::{
    Container, ContainerDetail, ContainerFile, ContainerRecord, ContainerState, NewContainer, TaskRef,
};
pub use error::{Result, RuntimeError};
pub use events::Events;
#[cfg(fuzzing)]
pub use explanation::Complaint;
pub use explanation::Explanation;
pub use files::Files;
pub use health::{HealthCheck, Tracker};
pub use images::{Freshness, Images};
pub use logging::{Logging, hostname};
pub use logs::{LogLine, LogOptions};
pub use prepare::unified_cgroups;
pub use resolution::{
    NameServers, ResolverSettings, SharedNetwork, hosts::HostsEdit, resolv_conf::RESOLVER, search_domains,
};
pub use runtime::Runtime;
pub use shim::{
    AttachOptions, Attached, AttachedInput, AttachedOutput, ExecConfig, ExecIo, ExecSession,
    FollowedResolvers, Output, ShimRuntime,
};
pub use shim_wire::SUBREAPER_ANNOTATION;
pub use shim_wire::{ExitStatus, LogLimits, ProgramError, ProgramFault, Stream};
pub use table::Claim;
pub use terminal::{Resizer, Terminal};
pub use unprivileged::limit_to_own_privileges;
pub use volumes::{IncompleteCopy, Volumes, name_anonymous};
