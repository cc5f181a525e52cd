//! What was last written to the kernel, so that it need not be read back for each change: its size grows with services and
//! tasks. Periodic passes compare it with the kernel.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
    sync::Arc,
};

use kernel::{Family, Ns};
use proto::model::Mac;

use super::elements::Elements;
use crate::{
    desired::{MeshPeers, MeshPorts},
    services::{NetworkTable, PortRange},
};

/// Identifies a table by namespace, family and name.
pub type TableKey = (Ns, Family, String);

/// Identifies a part of a table's elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LayerKey {
    /// A part that every such table has.
    Fixed(usize),
    /// Those of the mesh's other nodes.
    Peers,
    /// Those of one published port of the mesh.
    Port(PortRange, Option<IpAddr>),
    /// Those of the service with this virtual IP.
    Service(IpAddr),
}

/// The elements of a table, in parts without common keys. Parts that are the same object need not be compared.
pub type Layers = BTreeMap<LayerKey, Arc<Elements>>;

/// Layers that every such table has, in order.
pub(super) fn layers<const N: usize>(all: [Arc<Elements>; N]) -> Layers {
    (0..).map(LayerKey::Fixed).zip(all).collect()
}

/// The elements of all layers.
pub(super) fn whole(layers: &Layers) -> Elements {
    let mut whole = Elements::new();
    for (set, elements) in layers.values().flat_map(|layer| layer.iter()) {
        whole.entry(set.clone()).or_default().extend(elements.iter().cloned());
    }
    whole
}

/// Identifies a device by namespace and name.
pub type DeviceKey = (Ns, String);

/// Where a VXLAN device finds endpoints. It neither learns nor floods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forwarding {
    /// The node's data-path address for each MAC.
    pub fdb: BTreeMap<Mac, IpAddr>,
    /// The MAC of each address.
    pub neighbours: BTreeMap<IpAddr, Mac>,
    /// Virtual IPs for which the device's bridge answers.
    pub answered: Arc<BTreeSet<IpAddr>>,
}

/// The content of tables and devices as it was last written.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Known {
    /// Elements of each table. Tables with the same elements share them.
    pub(super) tables: BTreeMap<TableKey, Layers>,
    /// The published ports from which the mesh's layers were made.
    pub(super) mesh_ports: Option<Arc<MeshPorts>>,
    /// The same for the other nodes.
    pub(super) mesh_peers: Option<Arc<MeshPeers>>,
    /// The services from which the layers of each overlay's load balancer were made.
    pub(super) balanced: BTreeMap<Ns, Arc<NetworkTable>>,
    /// Forwarding entries of each device.
    pub(super) devices: BTreeMap<DeviceKey, Arc<Forwarding>>,
}

impl Known {
    /// The first layer of a table.
    pub(super) fn first_layer(&self, table: &TableKey) -> Option<&Arc<Elements>> {
        self.tables.get(table)?.get(&LayerKey::Fixed(0))
    }

    /// Nothing is known.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds what has been written.
    pub fn extend(&mut self, written: Self) {
        self.tables.extend(written.tables);
        self.mesh_ports = written.mesh_ports.or(self.mesh_ports.take());
        self.mesh_peers = written.mesh_peers.or(self.mesh_peers.take());
        self.balanced.extend(written.balanced);
        self.devices.extend(written.devices);
    }

    /// Forgets what could not be written completely.
    pub fn forget(&mut self, failed: &Self) {
        self.tables.retain(|key, _| !failed.tables.contains_key(key));
        self.mesh_ports.take_if(|_| failed.mesh_ports.is_some());
        self.devices.retain(|key, _| !failed.devices.contains_key(key));
    }

    /// Forgets the tables of a namespace, so that they are read and checked when their unit is looked at.
    pub fn forget_tables(&mut self, changed: &Ns) {
        self.tables.retain(|(ns, ..), _| ns != changed);
    }

    /// Forgets everything in namespaces that do not exist any more.
    pub fn retain(&mut self, exists: impl Fn(&Path) -> bool) {
        let is_there = |ns: &Ns| ns.path().is_none_or(&exists);
        self.tables.retain(|(ns, ..), _| is_there(ns));
        self.balanced.retain(|ns, _| is_there(ns));
        self.devices.retain(|(ns, _), _| is_there(ns));
    }
}
