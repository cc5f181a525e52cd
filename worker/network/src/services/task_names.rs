//! The names and addresses of single tasks on one network.
//!
//! Few programs ask for them, but they change with every task. So this index copies nothing from the endpoint records, and an
//! answer is put together when somebody asks.

use std::{iter, net::IpAddr, sync::Arc};

use gossip::EndpointRecord;

use super::{names::Addresses, table::serving_addrs};
use crate::plan::names::fnv1a_of;

/// Finds tasks by name, and by address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskNames {
    /// The tasks that can be found by name.
    ready: Vec<Arc<EndpointRecord>>,
    /// The hash of each of their names, with the task's index. Sorted.
    by_name: Vec<(u64, usize)>,
    /// The tasks that can be found by address.
    all: Vec<Arc<EndpointRecord>>,
    /// Each of their addresses, with the task's index. Sorted.
    by_addr: Vec<(IpAddr, usize)>,
}

/// A task's own name and its aliases.
pub(super) fn names(task: &EndpointRecord) -> impl Iterator<Item = &str> {
    iter::once(&task.task_name).chain(&task.task_aliases).map(String::as_str).filter(|name| !name.is_empty())
}

fn hash(name: &str) -> u64 {
    fnv1a_of(name.bytes().map(|byte| byte.to_ascii_lowercase()))
}

/// The indexes that a sorted list has for a key, in ascending order.
fn indexes<K: Ord>(sorted: &[(K, usize)], key: K) -> impl Iterator<Item = usize> {
    let first = sorted.partition_point(|(other, _)| *other < key);
    sorted[first..].iter().take_while(move |(other, _)| *other == key).map(|(_, index)| *index)
}

impl TaskNames {
    /// An index of the names of `ready`, and of the addresses of `all`.
    pub(super) fn new(ready: Vec<Arc<EndpointRecord>>, mut all: Vec<Arc<EndpointRecord>>) -> Self {
        all.retain(|task| !task.task_name.is_empty());
        let (mut by_name, mut by_addr) = (Vec::new(), Vec::new());
        for (index, task) in ready.iter().enumerate() {
            by_name.extend(names(task).map(|name| (hash(name), index)));
        }
        for (index, task) in all.iter().enumerate() {
            by_addr.extend(task.addrs.iter().map(|addr| (*addr, index)));
        }
        by_name.sort_unstable();
        by_addr.sort_unstable();
        Self { ready, by_name, all, by_addr }
    }

    /// The addresses of the tasks that have this name, in upper or lower case.
    pub(super) fn addresses(&self, name: &str) -> Option<Addresses> {
        let mut found: Option<Addresses> = None;
        for task in indexes(&self.by_name, hash(name)).map(|index| &self.ready[index]) {
            if names(task).any(|own| own.eq_ignore_ascii_case(name)) {
                found.get_or_insert_default().add(serving_addrs(task));
            }
        }
        found
    }

    /// The task with this address. A replacement may have it while its predecessor is still known: the last wins.
    pub(crate) fn at(&self, addr: IpAddr) -> Option<&EndpointRecord> {
        indexes(&self.by_addr, addr).last().map(|index| &*self.all[index])
    }
}
