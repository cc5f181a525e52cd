//! Machines that run with a copy of another node's data root, and are refused. Pure.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use proto::{
    error::{ApiError, Reason},
    model::{ConditionCode, Node, NodeId},
};
use tokio::time::Instant;

use super::faults::Fault;

/// How long one is remembered after its last call, which it repeats every few seconds.
pub const MEMORY: Duration = Duration::from_secs(12);
/// How many are remembered for one node.
const PER_NODE: usize = 8;
/// Longest host name, in bytes (`HOST_NAME_MAX`).
const NAME: usize = 64;

/// The clones that have called lately: by node and address, the host name and when it is forgotten.
#[derive(Debug, Default)]
pub struct Clones(BTreeMap<NodeId, BTreeMap<IpAddr, (String, Instant)>>);

impl Clones {
    /// Remembers a clone of `node` until then.
    pub fn note(&mut self, node: &NodeId, addr: IpAddr, hostname: &str, until: Instant) {
        let known = self.0.entry(node.clone()).or_default();
        if known.len() < PER_NODE || known.contains_key(&addr) {
            known.insert(addr, (hostname[..hostname.floor_char_boundary(NAME)].to_owned(), until));
        }
    }

    /// Forgets those that have stopped calling.
    pub fn expire(&mut self, now: Instant) {
        self.0.values_mut().for_each(|known| known.retain(|_, (_, until)| *until > now));
        self.0.retain(|_, known| !known.is_empty());
    }

    /// When [`Self::expire`] has to run next.
    pub fn next_expiry(&self) -> Option<Instant> {
        self.0.values().flat_map(BTreeMap::values).map(|(_, until)| *until).min()
    }

    /// The fault of a node that has clones.
    pub fn fault(&self, node: &Node) -> Option<Fault> {
        let clones = self.0.get(&node.id)?.iter().map(|(addr, (name, _))| format!("{name} at {addr}"));
        let clones = clones.collect::<Vec<_>>().join(", ");
        let message =
            format!("{} keeps its place; a clone of it is refused, and runs no task: {clones}", place(node));
        Some(Fault { kind: ConditionCode::NodeCloned.into(), message })
    }
}

/// The answer to a clone of `node`.
pub fn refusal(node: &Node) -> ApiError {
    ApiError::precondition(format!("node {} already runs on {}", node.id, place(node)))
        .because(Reason::Cloned)
        .help("if this machine has a copy of its data root: rnctl swarm leave, then rnctl swarm join")
}

fn place(node: &Node) -> String {
    let at = node.status.addr.map(|addr| format!(" at {addr}")).unwrap_or_default();
    format!("{}{at}", node.hostname())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixture;

    #[test]
    fn clones_are_named_within_limits_for_as_long_as_they_call() {
        let (node, start, mut clones) = (fixture::node("n1"), Instant::now(), Clones::default());
        let at = |seconds| start + Duration::from_secs(seconds);
        for host in 1..=20 {
            clones.note(&node.id, [192, 0, 2, host].into(), &"é".repeat(100), at(15));
        }
        clones.note(&node.id, [192, 0, 2, 1].into(), "copy", at(20));
        assert_eq!(clones.fault(&node).unwrap().message.matches(" at 192.0.2.").count(), PER_NODE);
        assert_eq!((clones.fault(&fixture::node("n2")), clones.next_expiry()), (None, Some(at(15))));
        clones.expire(at(15));
        assert!(clones.fault(&node).unwrap().message.ends_with(": copy at 192.0.2.1"));
        clones.expire(at(20));
        assert_eq!((clones.fault(&node), clones.next_expiry()), (None, None));
    }
}
