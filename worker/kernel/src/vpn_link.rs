//! The host's link into the swarm's WireGuard.
//!
//! Forwarding entries for addresses inside name this link, by an index that never changes. So VXLAN leaves by it or not at all:
//! without that, a flush of routes and rules would send frames to the default gateway in the clear.

use std::{
    os::{fd::AsRawFd, unix::net::UnixDatagram},
    time::Duration,
};

use rtnetlink::{
    LinkBridge, LinkUnspec, LinkVeth,
    packet_route::link::{InfoData, InfoVeth},
};

use super::{
    error::Cause,
    link,
    linux::Namespace,
    observed::LinkKind,
    offload::{self, Offload},
};

/// Far above those that the kernel gives out. It begins with "rn".
pub(super) const INDEX: u32 = 0x726e_0001;
/// How long a full TCP segment waits for the next. Other packets, and the last segment of a message, do not wait.
const GRO_FLUSH_TIMEOUT: Duration = Duration::from_micros(50);

pub(super) fn create(
    host: &Namespace,
    name: &str,
    alias: &str,
    ns: &Namespace,
    peer: &str,
    mtu: u32,
) -> Result<(), Cause> {
    if link::find(ns, peer)?.is_none() {
        let place = link::place(ns)?;
        let other =
            link::describe(LinkUnspec::new_with_name(peer).setns_by_fd(place.as_raw_fd()), None, Some(mtu));
        let pair = LinkVeth::new(name, peer)
            .ifindex(INDEX)
            .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(other)]));
        link::create(host, link::describe(pair, None, Some(mtu)))?;
    }
    if let Err(cause) = merge_segments(host, name, ns, peer) {
        tracing::info!(%cause, "{name} cannot merge segments, which makes large transfers slower");
    }
    link::settle(host, name, (None, Some(mtu), Some(alias)), |kind| *kind == LinkKind::Veth)
}

/// WireGuard delivers segments one by one. Merged, they pass the host's firewall and routes once, and need fewer acknowledgements.
fn merge_segments(host: &Namespace, name: &str, ns: &Namespace, peer: &str) -> Result<(), Cause> {
    // A veth merges only what comes from a peer that cannot send large segments itself.
    let sender =
        ns.run("enter the namespace", || offload::set(UnixDatagram::unbound()?, peer, Offload::Tso, false))?;
    let receiver = host.run("enter the namespace", || {
        offload::set(UnixDatagram::unbound()?, name, Offload::Gro, true)?;
        offload::set_gro_flush_timeout(name, GRO_FLUSH_TIMEOUT)
    })?;
    sender.and(receiver).map_err(Cause::system("set the offloads"))
}

/// The kernel checks an entry's index in the namespace of the VXLAN device, although it uses it in that of the socket. So an
/// overlay's namespace needs some device with that index. It stays down.
pub(super) fn reserve_index(ns: &Namespace) -> Result<(), Cause> {
    if ns.file.is_none() || link::name(ns, INDEX)?.is_some() {
        return Ok(());
    }
    link::create(ns, link::describe(LinkBridge::new("placeholder").ifindex(INDEX), None, None))
}
