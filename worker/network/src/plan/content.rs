//! The elements and forwarding entries that grow with the swarm. Each part follows the changes of the desired state since it was last
//! made, whether it has reached the kernel then or not.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use kernel::{Family, Ns, Observed, features::HeaderWrites};
use persistent::{Change, changes};
use proto::model::{Mac, NetworkId, OverlayEncryption, WorkloadId};

use super::{
    Forwarding, Layer, TableKey, balancer, callers, clients::ClientFilter, elements, known::Neighbour, mesh,
    mesh_replies, names::Marks, rulesets, tunnel,
};
use crate::{
    cursor::changed_keys,
    desired::{
        Callers, DriverState, KnownCallers, Mesh, MeshPeer, MeshPeers, MeshPorts, NodeDesired, Peer, Peers,
        RestrictedPorts, Senders, Translation, Underlay,
    },
    services::NetworkTable,
};

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Content {
    /// With others, all is made anew.
    settings: Option<Settings>,
    pub mesh: MeshContent,
    pub members: Made<Senders, Layer>,
    /// The entries of each overlay's VXLAN device.
    pub overlays: BTreeMap<NetworkId, Made<Peers, Forwarding>>,
    /// The virtual IPs of each network, which its load balancer and the sandboxes' tables share.
    pub services: BTreeMap<NetworkId, Made<Arc<NetworkTable>, Layer>>,
    pub callers: BTreeMap<WorkloadId, Made<KnownCallers, Layer>>,
    pub mesh_clients: Made<RestrictedPorts, ClientFilter>,
    pub gateway_clients: Made<RestrictedPorts, ClientFilter>,
    pub bridge_clients: Made<RestrictedPorts, ClientFilter>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Settings {
    data_path_addr: IpAddr,
    header_writes: HeaderWrites,
    marks: Marks,
}

/// A value, with the part of the desired state from which it was made.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Made<S, T> {
    source: S,
    pub value: T,
}

impl Made<RestrictedPorts, ClientFilter> {
    fn following(&self, ports: &RestrictedPorts) -> Self {
        let value = if self.source == *ports { self.value.clone() } else { ClientFilter::of(ports) };
        Self { source: Arc::clone(ports), value }
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct MeshContent {
    peers: MeshPeers,
    remote_tasks: persistent::OrdMap<IpAddr, Arc<MeshPeer>>,
    ports: MeshPorts,
    pub peer_elements: Layer,
    pub hairpins: Layer,
    pub port_elements: Layer,
    /// Those of the table that addresses replies.
    pub egress: Layer,
    /// Without the next hops of its default routes.
    pub forwarding: Forwarding,
}

/// What a table contains in the kernel, as far as that was read.
fn observed_layer(observed: &Observed, (ns, family, table): TableKey) -> Option<Layer> {
    Some(observed.ns(&ns)?.tables.get(&(family, table))?.elements.clone()?.into())
}

impl Content {
    /// `observed` only tells which slots backends have, for a daemon that has not given them any yet.
    pub fn following(&self, desired: &NodeDesired, observed: &Observed) -> Self {
        let settings = Some(Settings {
            data_path_addr: desired.underlay.addr,
            header_writes: desired.header_writes,
            marks: desired.marks,
        });
        let nothing = Self::default();
        let before = if self.settings == settings { self } else { &nothing };
        let senders = desired.senders.clone().unwrap_or_default();
        let members = senders.changes_since(&before.members.source);
        let members = before.members.value.following(members, |addr, ()| elements::member(*addr));
        Self {
            settings,
            mesh: desired
                .mesh
                .as_ref()
                .map(|mesh| before.mesh.following(desired, mesh, observed))
                .unwrap_or_default(),
            members: Made { source: senders, value: members },
            overlays: before.overlays_following(desired),
            services: before.services_following(desired, observed),
            callers: before.callers_following(desired),
            mesh_clients: desired
                .mesh
                .as_ref()
                .map(|mesh| before.mesh_clients.following(mesh.restricted()))
                .unwrap_or_default(),
            gateway_clients: before.gateway_clients.following(&desired.ports.restricted_gateway),
            bridge_clients: before.bridge_clients.following(&desired.ports.restricted_bridges),
        }
    }

    fn overlays_following(&self, desired: &NodeDesired) -> BTreeMap<NetworkId, Made<Peers, Forwarding>> {
        let mut all = BTreeMap::new();
        for (id, network) in &desired.networks {
            let DriverState::Overlay { peers, answered, encryption, .. } = &network.state else { continue };
            let Made { source, value: mut forwarding } = self.overlays.get(id).cloned().unwrap_or_default();
            let is_reached = |peer: &&Peer| desired.underlay.reaches(peer.vtep);
            let dst = |peer: &Peer| match encryption {
                Some(OverlayEncryption::Wireguard) => tunnel::addr_of(peer.vtep),
                Some(OverlayEncryption::Esp) | None => peer.vtep,
            };
            for Change { key: addr, old, new } in changes(&source, peers) {
                // A MAC is where the address is from which it is derived, even if an older record has it with another.
                let is_primary = |peer: &Peer| peer.mac == Mac::of(*addr);
                if let Some(peer) = old.filter(is_reached) {
                    forwarding.neighbours.remove(addr, &Neighbour::of_task(peer.mac));
                    if is_primary(peer) {
                        forwarding.fdb.remove(&peer.mac, &dst(peer));
                    }
                }
                if let Some(peer) = new.filter(is_reached) {
                    forwarding.neighbours.insert(*addr, Neighbour::of_task(peer.mac));
                    if is_primary(peer) {
                        forwarding.fdb.insert(peer.mac, dst(peer));
                    }
                }
            }
            forwarding.answered = Arc::clone(answered);
            all.insert(id.clone(), Made { source: peers.clone(), value: forwarding });
        }
        all
    }

    fn services_following(
        &self,
        desired: &NodeDesired,
        observed: &Observed,
    ) -> BTreeMap<NetworkId, Made<Arc<NetworkTable>, Layer>> {
        let mut tables: BTreeMap<&NetworkId, TableKey> = BTreeMap::new();
        for sandbox in desired.sandboxes.values().filter(|sandbox| sandbox.translation == Translation::Table)
        {
            let table = (Ns::Path(sandbox.netns.clone()), Family::Inet, rulesets::SANDBOX_TABLE.to_owned());
            tables.extend(sandbox.networks().map(|network| (network, table.clone())));
        }
        let balanced = desired.networks.values().filter(|network| balancer::exists(network));
        let balanced = balanced.filter(|_| desired.header_writes == HeaderWrites::Allowed);
        tables.extend(balanced.map(|network| (&network.id, balancer::table_key(network))));

        let follow = |(id, table): (&NetworkId, TableKey)| {
            let now = desired.table.networks.get(id).cloned().unwrap_or_default();
            let in_kernel =
                if self.services.contains_key(id) { None } else { observed_layer(observed, table) };
            let Made { source: before, value: earlier } = self.services.get(id).cloned().unwrap_or_default();
            let mut touched: BTreeSet<_> =
                changes(&before.backends, &now.backends).map(|change| change.key).collect();
            if !Arc::ptr_eq(&before.services, &now.services) {
                touched.extend(changed_keys(&before.services.all, &now.services.all));
            }
            let slots = in_kernel.as_ref().unwrap_or(&earlier);
            let mut layer = earlier.clone();
            for service in touched {
                layer.replace(
                    &elements::service(&before, service, slots),
                    &elements::service(&now, service, slots),
                );
            }
            (id.clone(), Made { source: Arc::clone(&now), value: layer })
        };
        tables.into_iter().map(follow).collect()
    }

    fn callers_following(&self, desired: &NodeDesired) -> BTreeMap<WorkloadId, Made<KnownCallers, Layer>> {
        let mut all = BTreeMap::new();
        // The tasks of one service share theirs.
        let mut distinct: Vec<Made<KnownCallers, Layer>> = Vec::new();
        for (id, sandbox) in &desired.sandboxes {
            let Callers::Known(known, _) = &sandbox.callers else { continue };
            let shared = distinct.iter().find(|made| made.source.ptr_eq(known)).cloned();
            let made = shared.unwrap_or_else(|| {
                let Made { source, value } = self.callers.get(id).cloned().unwrap_or_default();
                let value =
                    value.following(changes(&source, known), |addr, ports| callers::elements(*addr, ports));
                distinct.push(Made { source: known.clone(), value: value.clone() });
                Made { source: known.clone(), value }
            });
            all.insert(id.clone(), made);
        }
        all
    }
}

impl MeshContent {
    fn following(&self, desired: &NodeDesired, mesh: &Mesh, observed: &Observed) -> Self {
        let in_kernel = if self.ports.is_empty() {
            observed_layer(observed, mesh::table_key(desired, Family::Inet))
        } else {
            None
        };
        let slots = in_kernel.as_ref().unwrap_or(&self.port_elements);
        let peers = || changes(&self.peers, &mesh.peers);
        let tasks = changes(&self.remote_tasks, &mesh.remote_tasks);
        let ports = changes(&self.ports, &mesh.ports);
        Self {
            peers: mesh.peers.clone(),
            remote_tasks: mesh.remote_tasks.clone(),
            ports: mesh.ports.clone(),
            peer_elements: self.peer_elements.following(peers(), |_, peer| elements::mesh_peer(peer)),
            hairpins: self.hairpins.following(tasks, |task, peer| elements::hairpins(*task, peer)),
            port_elements: self
                .port_elements
                .following(ports, |port, to| elements::mesh_port(port, to, slots)),
            egress: self.egress.following(peers(), |_, peer| mesh_replies::elements(desired, peer)),
            forwarding: self.forwarding_following(&desired.underlay, mesh),
        }
    }

    /// Where the other nodes and their tasks are.
    fn forwarding_following(&self, underlay: &Underlay, mesh: &Mesh) -> Forwarding {
        let mut forwarding = self.forwarding.clone();
        let is_reached = |peer: &&Arc<MeshPeer>| underlay.reaches(peer.vtep);
        for Change { old, new, .. } in changes(&self.peers, &mesh.peers) {
            if let Some(peer) = old.filter(is_reached) {
                forwarding.fdb.remove(&peer.mac, &peer.vtep);
                peer.addrs
                    .iter()
                    .for_each(|addr| forwarding.neighbours.remove(addr, &Neighbour::of_node(peer.mac)));
            }
            if let Some(peer) = new.filter(is_reached) {
                forwarding.fdb.insert(peer.mac, peer.vtep);
                peer.addrs
                    .iter()
                    .for_each(|addr| forwarding.neighbours.insert(*addr, Neighbour::of_node(peer.mac)));
            }
        }
        for Change { key: addr, old, new } in changes(&self.remote_tasks, &mesh.remote_tasks) {
            if let Some(peer) = old {
                forwarding.neighbours.remove(addr, &Neighbour::of_task(peer.mac));
            }
            if let Some(peer) = new {
                forwarding.neighbours.insert(*addr, Neighbour::of_task(peer.mac));
            }
        }
        forwarding
    }
}
