//! What was last written to the kernel, so that it need not be read back for each change: its size grows with services and
//! tasks. Periodic passes compare it with the kernel.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
    sync::Arc,
};

use kernel::{Family, Ns};
use persistent::Multimap;
use proto::model::Mac;

use super::{Layers, content::Content};

/// Identifies a table by namespace, family and name.
pub type TableKey = (Ns, Family, String);

/// Identifies a device by namespace and name.
pub type DeviceKey = (Ns, String);

/// The MAC for an address. That of a task outranks that of a node, which may have left the address to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Neighbour {
    is_task: bool,
    pub mac: Mac,
}

impl Neighbour {
    pub(super) const fn of_task(mac: Mac) -> Self {
        Self { is_task: true, mac }
    }

    pub(super) const fn of_node(mac: Mac) -> Self {
        Self { is_task: false, mac }
    }
}

/// Where a VXLAN device finds endpoints. It neither learns nor floods.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forwarding {
    /// The node's data-path address for each MAC.
    pub fdb: Multimap<Mac, IpAddr>,
    /// The MAC of each address.
    pub neighbours: Multimap<IpAddr, Neighbour>,
    /// Virtual IPs for which the device's bridge answers.
    pub answered: Arc<BTreeSet<IpAddr>>,
}

/// The content of tables and devices as it was last written.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Known {
    /// Elements of each table. Tables with the same elements share them.
    pub(super) tables: BTreeMap<TableKey, Layers>,
    /// Forwarding entries of each device.
    pub(super) devices: BTreeMap<DeviceKey, Forwarding>,
    /// What they were made from, for the next plan to follow.
    pub(super) content: Option<Arc<Content>>,
}

impl Known {
    /// Nothing is known.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds what has been written.
    pub fn extend(&mut self, written: Self) {
        self.tables.extend(written.tables);
        self.content = written.content.or(self.content.take());
        self.devices.extend(written.devices);
    }

    /// Forgets what could not be written completely.
    pub fn forget(&mut self, failed: &Self) {
        self.tables.retain(|key, _| !failed.tables.contains_key(key));
        self.content = failed.content.clone().or(self.content.take());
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
        self.devices.retain(|(ns, _), _| is_there(ns));
    }
}
