//! What the parts of a member are started with.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use proto::model::{OuterAddrs, Port, VpnMember, VpnPeer, VpnTable};

use crate::{Addresses, Machine, Observed, addresses::any_addr};

/// Every other node probes them.
const MAX_ENDPOINTS: usize = 8;

/// The addresses of manager and worker. Both are restarted when it changes, which for containers is like a restart of the daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberSpec {
    pub listen_addr: SocketAddr,
    pub advertise_addr: SocketAddr,
    /// Where this node reaches its own manager. Few routers lead a machine's public address back to it.
    pub own_manager: SocketAddr,
    pub data_path_addr: IpAddr,
    /// An interface should have the data-path address. Otherwise something on the way translates it.
    pub is_data_path_assigned: bool,
    pub data_path_port: Port,
    pub gossip_port: Option<Port>,
}

impl MemberSpec {
    pub fn new(stored: &Addresses, table: Option<&VpnTable>, machine: &Machine) -> Self {
        let Addresses { listen_addr, advertise_addr, data_path_addr, data_path_port, gossip_port, .. } =
            *stored;
        let at = |ip| SocketAddr::new(ip, listen_addr.port());
        let own_ip = match listen_addr.ip() {
            ip if !ip.is_unspecified() => ip,
            _ if stored.advertise_device.is_some() => advertise_addr.ip(),
            _ => Ipv4Addr::LOCALHOST.into(),
        };
        let outside = Self {
            listen_addr,
            advertise_addr,
            own_manager: at(own_ip),
            data_path_addr,
            is_data_path_assigned: stored.data_path_device.is_some(),
            data_path_port,
            gossip_port,
        };
        let inner = table.filter(|table| table.own.is_inside).map(|table| table.own.number.host());
        inner.map_or(outside, |inner| Self {
            listen_addr: at(any_addr(machine)),
            advertise_addr: at(inner),
            own_manager: at(inner),
            data_path_addr: inner,
            is_data_path_assigned: true,
            ..outside
        })
    }
}

/// This node's part in the swarm's WireGuard, which follows changes without a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VpnSpec {
    pub table: VpnTable,
    pub outer: OuterAddrs,
    /// Those of the machine's interfaces.
    pub own_addrs: Vec<IpAddr>,
    /// From `swarm follow`. A node may be there whose new address the table lacks.
    pub given_addrs: Vec<IpAddr>,
    /// The manager's listen address, if that is not all of them.
    pub manager_listener: Option<SocketAddr>,
    /// Whenever it changes, the device gets a new key, as soon as all peers can follow.
    pub key_generation: u64,
}

impl Observed<'_> {
    pub fn vpn_spec(&self, table: &VpnTable) -> VpnSpec {
        let stored = &self.stored.addresses;
        let mut addrs = vec![stored.data_path_addr];
        let own_addrs: Vec<_> = self.machine.network.global().map(|(_, addr)| addr).collect();
        for &addr in [stored.advertise_addr.ip()].iter().chain(&own_addrs) {
            if !addrs.contains(&addr) && addrs.len() < MAX_ENDPOINTS {
                addrs.push(addr);
            }
        }
        let endpoints = addrs.into_iter().map(|addr| SocketAddr::new(addr, self.wireguard_port)).collect();
        VpnSpec {
            table: table.clone(),
            outer: OuterAddrs {
                advertise: stored.advertise_addr,
                data_path: stored.data_path_addr,
                endpoints,
                is_translated: stored.advertise_device.is_none(),
            },
            own_addrs,
            given_addrs: stored.managers.iter().map(SocketAddr::ip).collect(),
            manager_listener: Some(stored.listen_addr).filter(|addr| !addr.ip().is_unspecified()),
            key_generation: self.certificate.fingerprint,
        }
    }
}

/// The table with this node and the managers at their outer addresses.
pub fn table_outside(mut table: VpnTable) -> VpnTable {
    table.own = VpnMember { is_inside: false, ..table.own };
    for VpnPeer { manager, outer, .. } in &mut table.peers {
        *manager = manager.and(outer.as_ref().map(|outer| outer.advertise));
    }
    table
}
