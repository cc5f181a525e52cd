//! What the mesh's fast path (`worker/ebpf/bpf/mesh.bpf.c`) needs in a task's sandbox, and in the programs' maps.

use ebpf::mesh::{Devices, ENTRY_SUBNETS, Task};
use kernel::{Neigh, Route, filters::Hook};
use proto::model::Mac;

use crate::desired::{Interface, Sandbox};

/// The routes by which the task receives at all entry addresses.
pub(super) fn routes(sandbox: &Sandbox) -> impl Iterator<Item = Route> {
    sandbox.fast_path.iter().filter_map(|addr| {
        Some(Route::local(ENTRY_SUBNETS[usize::from(addr.is_ipv6())], &sandbox.gateway.as_ref()?.ifname))
    })
}

/// Permanent entries for the gateway, with their interface, because a reply from an entry address cannot ask for it. A host with
/// reverse path filtering ignores an ARP request of that sender, and IPv6 waits for a link-local address, which takes seconds.
pub(super) fn neighbours(sandbox: &Sandbox) -> impl Iterator<Item = (&str, Neigh)> {
    sandbox.fast_path.iter().filter_map(|ingress| {
        let Interface { ifname, default_via, answers_via, .. } = sandbox.gateway.as_ref()?;
        let addr = *default_via.iter().find(|via| via.is_ipv4() == ingress.is_ipv4())?;
        let mac = Mac::of_any(default_via.iter().chain(answers_via).copied())?;
        Some((ifname.as_str(), Neigh { addr, mac }))
    })
}

/// The task's elements of the maps. `port`: the other end of its interface on the gateway bridge.
pub(crate) fn tasks(sandbox: &Sandbox, port: &Hook, devices: Devices) -> impl Iterator<Item = Task> {
    sandbox.fast_path.iter().filter_map(move |&ingress| {
        let interface = sandbox.gateway.as_ref()?;
        let gateway = interface.addrs.iter().find(|a| a.addr.is_ipv4() == ingress.is_ipv4())?.addr;
        Some(Task {
            ingress,
            gateway,
            mac: interface.mac?.0,
            port: port.index,
            netns: port.peer_netns?,
            devices,
            shadowed: sandbox
                .shadowed
                .iter()
                .copied()
                .filter(|s| s.addr().is_ipv4() == ingress.is_ipv4())
                .collect(),
        })
    })
}
