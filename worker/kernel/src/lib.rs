//! The only code that reads and changes Linux networking.
//!
//! Two operations on plain data: [`Kernel::observe`] returns what exists ([`observed`]), [`Kernel::execute`] makes one
//! change ([`step`]). Neither decides anything; that is the planners' work. [`LinuxKernel`] is the real kernel.
//! [`FakeKernel`] is a small model of it for tests; the tests in `conformance` check that both behave the same.
//!
//! Our objects carry marks in the kernel itself: links have the [`alias`] `rn:<daemon>:<object>`, namespaces are files in
//! the daemon's exec root, routes and rules have [`step::ROUTE_PROTOCOL`] (but see [`Rule::protected`]), tables have a chain named after their digest
//! ([`Ruleset`]) and a seal (`nft/seal.rs`), and states and policies of [`esp`] have a `reqid`.
//!
//! All calls block, for microseconds to a few milliseconds; async callers wrap a pass in `spawn_blocking`.
//! [`netns::in_ns`] moves the calling thread into a namespace, and back before it returns.

// Tests may write and damage files.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod accounting;
mod alarm;
pub mod capacity;
pub mod cgroup_socket;
pub mod chain;
mod changes;
#[cfg(test)]
mod conformance;
pub mod connections;
mod conntrack;
pub mod copies;
pub mod counters;
mod delete;
mod display;
pub mod dump;
pub mod error;
pub mod esp;
pub mod events;
pub mod facts;
mod fake;
pub mod features;
pub mod filters;
pub mod firewalld;
pub mod forward;
mod forwarding;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod guard;
mod iptables;
pub mod lease;
mod link;
mod linux;
pub mod listeners;
pub mod neighbour_discovery;
mod netlink;
pub mod netns;
pub mod next_hop;
mod nft;
mod observe;
pub mod observed;
mod offload;
pub mod owner;
pub mod packet_trace;
mod probe;
pub mod probe_device;
mod program;
mod route_lookup;
mod routing;
pub mod ruleset;
pub mod shared_port;
mod sock_diag;
pub mod sockets;
pub mod statistics;
pub mod step;
mod sub_interface;
pub mod sysctl;
mod vpn_link;
mod wireguard;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

pub use alarm::Alarm;
pub use changes::Changes;
pub use error::{Cause, KernelError};
pub use esp::{EspId, EspKey, EspObserved, EspPolicy, EspState};
pub use fake::FakeKernel;
pub use link::GROUP as LINK_GROUP;
pub use linux::LinuxKernel;
pub use observed::{Link, LinkKind, Links, NamespaceScope, NsObserved, Observed, Scope, Table};
pub use probe::VxlanProbe;
pub use ruleset::{Element, ElementChange, Family, Part, Ruleset, Value, Verdict};
pub use step::{
    ConntrackFilter, FdbEntry, IpFamily, Neigh, Ns, Parent, PortFlags, Route, Rule, Step, SubInterface,
    VethEnd, Vxlan,
};
pub use wireguard::{WireguardCounts, WireguardObserved, WireguardPeer};

/// Linux networking, as the planners see it.
pub trait Kernel: Send + Sync + 'static {
    /// Returns what exists.
    fn observe(&self, scope: &Scope) -> Result<Observed, KernelError>;

    /// Where something may have changed since the last call, among the namespaces that were observed or changed before.
    fn changes(&self) -> BTreeMap<Ns, Changes> {
        BTreeMap::new()
    }

    /// Tells when [`Self::changes`] is worth a call; none if that has to be polled.
    fn alarm(&self) -> Option<std::sync::Arc<Alarm>> {
        None
    }

    /// The addresses to which a namespace has translated the UDP flows that it tracks.
    fn udp_backends(&self, _: &Ns) -> Result<BTreeSet<IpAddr>, KernelError> {
        Ok(BTreeSet::new())
    }

    /// The addresses to which these sources have open connections through the host.
    fn connected_to(&self, _: &BTreeSet<IpAddr>) -> Result<BTreeSet<IpAddr>, KernelError> {
        Ok(BTreeSet::new())
    }

    /// Makes one change.
    fn execute(&self, step: &Step) -> Result<(), KernelError>;

    /// Makes several changes in order and stops at the first error.
    fn execute_all(&self, unit: &[Step]) -> Result<(), KernelError> {
        unit.iter().try_for_each(|step| self.execute(step))
    }
}

/// The alias that marks a link of `daemon` for `object`.
pub fn alias(daemon: &str, object: &str) -> String {
    format!("rn:{daemon}:{object}")
}
