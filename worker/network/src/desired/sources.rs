//! What a desired state was computed from, so that the next one can find out what has changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use gossip::PeerView;
use kernel::facts::Ipv6;
use proto::model::{Network, NetworkId, NodeId, ServiceId, ServiceOutline};

use super::{LocalFacts, Swarm};
use crate::plan::names::Marks;

/// Cheap to make, because it shares all that grows with the swarm.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Sources {
    /// With another one, nothing of an earlier state can be used.
    pub host: Option<Host>,
    pub view: PeerView,
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    pub services: Arc<BTreeMap<ServiceId, Arc<ServiceOutline>>>,
    /// The addresses of the sandboxes here.
    pub own_addrs: BTreeMap<NetworkId, BTreeSet<IpAddr>>,
    /// Senders of VXLAN that are not in the view.
    pub other_senders: [Arc<BTreeSet<IpAddr>>; 2],
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Host {
    me: NodeId,
    marks: Marks,
    ipv6: Ipv6,
    data_path_addrs: [IpAddr; 2],
    is_vpn_complete: bool,
}

impl Sources {
    pub fn of(swarm: Option<Swarm<'_>>, local: &LocalFacts) -> Self {
        let Some(Swarm { member, assigned, view }) = swarm else { return Self::default() };
        let mut own_addrs = BTreeMap::<_, BTreeSet<_>>::new();
        for endpoint in local.sandboxes.values().flat_map(|sandbox| &sandbox.workload.endpoints) {
            own_addrs
                .entry(endpoint.network.clone())
                .or_default()
                .extend(endpoint.addrs.iter().map(|a| a.addr));
        }
        let vpn = member.underlay.vpn.as_ref();
        let host = Host {
            me: member.me.clone(),
            marks: member.marks,
            ipv6: local.ipv6,
            data_path_addrs: [member.underlay.addr, member.underlay.local],
            is_vpn_complete: vpn.is_some_and(|vpn| vpn.is_complete),
        };
        let of_vpn = vpn.map(|vpn| Arc::clone(&vpn.senders)).unwrap_or_default();
        Self {
            host: Some(host),
            view: view.clone(),
            networks: assigned.networks.clone(),
            services: Arc::clone(&assigned.services),
            own_addrs,
            other_senders: [of_vpn, Arc::new(local.former_members.clone())],
        }
    }

    /// Whether both have the network from the managers, in the same version.
    pub fn has_same(&self, other: &Self, network: &NetworkId) -> bool {
        self.networks.get(network).is_some_and(|own| other.networks.get(network) == Some(own))
    }

    /// The addresses of the records that are [touched](PeerView::touched_since) since `before`; without it, those of all.
    pub fn touched_addrs(&self, before: Option<&Self>, network: &NetworkId) -> BTreeSet<IpAddr> {
        let nothing = PeerView::default();
        let touched = self.view.touched_since(before.map_or(&nothing, |before| &before.view), network);
        touched.flat_map(|record| &record.addrs).copied().collect()
    }
}
