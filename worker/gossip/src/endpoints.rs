//! The endpoints in a view, indexed so that a reader can follow a change without looking at the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{Arc, LazyLock},
};

use persistent::{Change, Multimap, OrdMap};
use proto::model::{EndpointDigest, NetworkId, NodeId, ServiceId, TaskId};

use crate::record::{EndpointRecord, EndpointState};

type Record = Arc<EndpointRecord>;

/// The endpoints on one network. Cheap to clone. All lists are ordered by task id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkEndpoints {
    by_task: OrdMap<TaskId, Record>,
    by_service: Multimap<ServiceId, Record>,
    by_node: Multimap<NodeId, Record>,
    by_addr: Multimap<IpAddr, Record>,
    /// That of all which are ready or draining.
    digest: EndpointDigest,
}

impl NetworkEndpoints {
    pub fn get(&self, task: &TaskId) -> Option<&Record> {
        self.by_task.get(task)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        self.by_task.values()
    }

    pub fn of_service(&self, service: &ServiceId) -> &[Record] {
        self.by_service.get(service)
    }

    pub fn of_node(&self, node: &NodeId) -> &[Record] {
        self.by_node.get(node)
    }

    /// There are several while a task and its replacement are both known, or where each node assigns addresses itself.
    pub fn at(&self, addr: IpAddr) -> &[Record] {
        self.by_addr.get(&addr)
    }

    pub fn changes_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = Change<'a, TaskId, Record>> {
        persistent::changes(&before.by_task, &self.by_task)
    }

    /// The digest of those that are ready or draining, without those on the nodes that are `down`.
    pub(crate) fn digest_without(&self, down: &BTreeSet<NodeId>) -> EndpointDigest {
        let mut digest = self.digest;
        for record in down.iter().flat_map(|node| self.of_node(node)).filter(|record| is_counted(record)) {
            digest.remove(&record.task);
        }
        digest
    }

    fn insert(&mut self, record: Record) {
        self.remove(&record.task);
        self.by_service.insert(record.service.clone(), Arc::clone(&record));
        self.by_node.insert(record.node.clone(), Arc::clone(&record));
        for addr in &record.addrs {
            self.by_addr.insert(*addr, Arc::clone(&record));
        }
        if is_counted(&record) {
            self.digest.add(&record.task);
        }
        self.by_task.insert(record.task.clone(), record);
    }

    fn remove(&mut self, task: &TaskId) -> Option<Record> {
        let record = self.by_task.remove(task)?;
        self.by_service.remove(&record.service, &record);
        self.by_node.remove(&record.node, &record);
        for addr in &record.addrs {
            self.by_addr.remove(addr, &record);
        }
        if is_counted(&record) {
            self.digest.remove(task);
        }
        Some(record)
    }
}

fn is_counted(record: &EndpointRecord) -> bool {
    record.state != EndpointState::Starting
}

/// The endpoints on all networks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Endpoints(BTreeMap<NetworkId, NetworkEndpoints>);

impl Endpoints {
    pub fn on(&self, network: &NetworkId) -> &NetworkEndpoints {
        static NONE: LazyLock<NetworkEndpoints> = LazyLock::new(NetworkEndpoints::default);
        self.0.get(network).unwrap_or(&NONE)
    }

    /// The networks that have any.
    pub fn networks(&self) -> impl Iterator<Item = &NetworkId> {
        self.0.keys()
    }

    /// Ordered by network and task.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        self.0.values().flat_map(NetworkEndpoints::iter)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of their addresses.
    pub fn addr_count(&self) -> usize {
        self.0.values().map(|network| network.by_addr.len()).sum()
    }

    /// Replaces the task's record on that network.
    pub fn insert(&mut self, record: Record) {
        self.0.entry(record.network.clone()).or_default().insert(record);
    }

    pub fn remove(&mut self, network: &NetworkId, task: &TaskId) -> Option<Record> {
        let endpoints = self.0.get_mut(network)?;
        let record = endpoints.remove(task);
        if endpoints.by_task.is_empty() {
            self.0.remove(network);
        }
        record
    }

    pub fn retain(&mut self, keeps: impl Fn(&EndpointRecord) -> bool) {
        let gone: Vec<Record> = self.iter().filter(|record| !keeps(record)).cloned().collect();
        for record in gone {
            self.remove(&record.network, &record.task);
        }
    }
}
