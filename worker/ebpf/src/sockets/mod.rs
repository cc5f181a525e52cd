//! Translation at sockets. When a container's program connects, sends or receives, eBPF programs replace the
//! address: virtual IPs by tasks, port 53 of the resolver, and published ports of the machine. No packet is rewritten, and
//! conntrack is not involved.
//!
//! * [`Entries`]: the content of the eBPF maps as plain data. [`writes`]: the changes from one state to another. Pure.
//! * [`Sockets`]: the interface to the kernel. Attaches the programs to the daemon's own cgroup, and reads and writes their
//!   maps.
//!
//! Programs and maps stay in the kernel, pinned in a BPF file system of the daemon's own ([`BpfPaths`]). So containers are
//! served while the daemon is away, and the next one finds the current state. The programs ignore containers whose namespace
//! is in no map, so several daemons can share a machine, or run in each other's containers.

mod entries;
mod hooks;
mod layout;
pub(crate) mod query;

pub use crate::error::SocketsError;
pub use entries::{Cookie, Entries, NetworkKey, Resolver, Sandbox, Target, Vip, Write, writes};
pub use hooks::{BpfPaths, Connected, Sockets};
pub use layout::{MAX_BACKENDS, MAX_NETWORKS, MAX_PORTS};
