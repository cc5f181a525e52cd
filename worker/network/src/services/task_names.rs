//! The names and addresses of single tasks on one network.
//!
//! Few programs ask for them, but they change with every task. So this index copies nothing from the endpoint records, and an
//! answer is put together when somebody asks.

use std::{iter, net::IpAddr, sync::Arc};

use gossip::{EndpointRecord, NetworkEndpoints};
use persistent::{Change, Multimap};
use proto::model::NodeId;

use super::{
    names::Addresses,
    ready::{Backend, Backends, ReadyTasks, serving_addrs},
};
use crate::plan::names::fnv1a_of;

/// Finds tasks by name, and by address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskNames {
    /// Ready tasks by the hash of each of their names.
    by_name: Multimap<u64, Backend>,
    /// How many of those names are wildcards.
    wildcards: usize,
    /// The tasks that can be found by address,
    endpoints: NetworkEndpoints,
    /// unless it is only those of this node.
    only_node: Option<NodeId>,
}

/// A task's own name and its aliases.
fn names(task: &EndpointRecord) -> impl Iterator<Item = &str> {
    iter::once(&task.task_name).chain(&task.task_aliases).map(String::as_str).filter(|name| !name.is_empty())
}

fn hash(name: &str) -> u64 {
    fnv1a_of(name.bytes().map(|byte| byte.to_ascii_lowercase()))
}

/// The tasks of a service that `other` lacks.
fn only_in<'a>(
    tasks: Option<&'a Arc<ReadyTasks>>,
    other: Option<&'a Arc<ReadyTasks>>,
) -> impl Iterator<Item = &'a Backend> {
    let all = tasks.into_iter().flat_map(|tasks| tasks.all());
    all.filter(move |task| other.is_none_or(|other| !other.contains(task)))
}

impl TaskNames {
    /// The index after the ready tasks have changed from `before` to `now`.
    pub(super) fn following(
        &self,
        before: &Backends,
        now: &Backends,
        endpoints: &NetworkEndpoints,
        only_node: Option<&NodeId>,
    ) -> Self {
        let mut next = Self { endpoints: endpoints.clone(), only_node: only_node.cloned(), ..self.clone() };
        for Change { old, new, .. } in persistent::changes(before, now) {
            for task in only_in(old, new) {
                for name in names(task) {
                    next.by_name.remove(&hash(name), task);
                    next.wildcards -= usize::from(name.starts_with("*."));
                }
            }
            for task in only_in(new, old) {
                for name in names(task) {
                    next.by_name.insert(hash(name), Arc::clone(task));
                    next.wildcards += usize::from(name.starts_with("*."));
                }
            }
        }
        next
    }

    pub(super) fn has_wildcards(&self) -> bool {
        self.wildcards > 0
    }

    /// The addresses of the tasks that have this name, in upper or lower case.
    pub(super) fn addresses(&self, name: &str) -> Option<Addresses> {
        let mut found: Option<Addresses> = None;
        for task in self.by_name.get(&hash(name)) {
            if names(task).any(|own| own.eq_ignore_ascii_case(name)) {
                found.get_or_insert_default().add(serving_addrs(task));
            }
        }
        found
    }

    /// The task with this address. A replacement may have it while its predecessor is still known: the last wins.
    pub(crate) fn at(&self, addr: IpAddr) -> Option<&EndpointRecord> {
        let is_reachable =
            |task: &EndpointRecord| self.only_node.as_ref().is_none_or(|node| task.node == *node);
        let all = self.endpoints.at(addr).iter().map(|task| &**task);
        all.rev().find(|task| is_reachable(task) && !task.task_name.is_empty())
    }
}
