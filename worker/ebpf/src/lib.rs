//! The eBPF programs (`bpf/`) and their maps.
//!
//! * [`sockets`]: translates addresses when a container's program connects, sends or receives.
//! * [`mesh`]: the routing mesh's fast path on a task's node.
//! * [`connections`]: counts the TCP connections of containers.

// Tests write and damage files directly.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod address;
pub mod connections;
mod counts;
mod error;
mod listeners;
mod loader;
mod map;
pub mod mesh;
pub mod sockets;
