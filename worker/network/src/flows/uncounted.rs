//! Keeps the daemon's own packets out of the flows of the container from whose namespace they come.

use std::os::fd::AsFd;

use nix::sys::socket::{setsockopt, sockopt};

use crate::plan::rulesets::records::UNCOUNTED_HOP_LIMIT;
use ebpf::connections::UNCOUNTED_PRIORITY;

pub fn leave_uncounted(socket: &impl AsFd) {
    // One of the families is not the socket's. Any other failure merely lets it count as the container's.
    let _ = setsockopt(socket, sockopt::Priority, &UNCOUNTED_PRIORITY);
    let _ = setsockopt(socket, sockopt::Ipv4Ttl, &UNCOUNTED_HOP_LIMIT);
    let _ = setsockopt(socket, sockopt::Ipv6Ttl, &UNCOUNTED_HOP_LIMIT);
}
