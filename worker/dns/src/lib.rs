//! The embedded DNS resolver.
//!
//! Each task's namespace has a UDP socket and a TCP listener at 127.0.0.11, on ports chosen by the kernel, to which port 53
//! is redirected. (Binding port 53 directly would break containers that serve 0.0.0.0:53.) The sockets are in the task's
//! namespace, but served by a thread of the daemon. The container's shim keeps them open while the daemon restarts.
//!
//! * [`answer`]: answers a question from the service table, or decides to forward it. Pure.
//! * [`links`]: the same for `--link` names, which only one container resolves. Pure.
//! * [`server`]: the sockets, and which container asks through each. `hold`: when they are first read.
//! * `unresolved`: the names that did not resolve. `shared`: those that had several addresses.
//! * `outside`: what the rules for a container's way out take from questions and answers. Pure.
//! * [`stub`]: the other side: looks a name up as a container's program does.
//! * [`upstream`]: forwards questions, with a cache and limits per container.

// Tests write and damage files directly.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod answer;
pub mod cache;
mod datagrams;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod health;
mod hold;
pub mod links;
mod outside;
mod resolv_conf;
pub mod server;
mod shared;
pub mod stub;
mod unresolved;
pub mod upstream;

pub use health::Server;
pub use hold::Hold;
pub use links::LinkedName;
pub use server::{Counts as DnsCounts, DnsServer, DnsSockets, Requester};
pub use shared::SharedNames;
pub use unresolved::{Unresolved, UnresolvedCause, UnresolvedNames};
pub use upstream::{Forwarder, Inside, UpstreamConfig};

/// TTL of our own answers in seconds. With Swarm's 600, caching resolvers keep addresses of tasks that are long gone.
pub const TTL: u32 = 5;
