//! Nodes that the managers list and gossip does not know, and when to greet each. Pure.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
};

use proto::model::NodeId;

/// Nodes that get their first greeting in one round. Each answers with all that it has.
const FIRST_GREETINGS: usize = 1000;
/// Those that get another.
const REPETITIONS: usize = 4;

#[derive(Debug, Default)]
pub(super) struct UnknownPeers {
    new: VecDeque<(NodeId, SocketAddr)>,
    greeted: VecDeque<(NodeId, SocketAddr)>,
    /// Where a user has said that a member is now. They are greeted in each round.
    pub(super) seeds: Vec<SocketAddr>,
}

impl UnknownPeers {
    /// Looks for unknown peers among these members.
    pub(super) fn find(
        &mut self,
        members: &BTreeMap<NodeId, SocketAddr>,
        is_known: impl Fn(&NodeId) -> bool,
    ) {
        self.greeted.retain(|(node, addr)| members.get(node) == Some(addr) && !is_known(node));
        let greeted: BTreeSet<&NodeId> = self.greeted.iter().map(|(node, _)| node).collect();
        let new = members.iter().filter(|(node, _)| !is_known(node) && !greeted.contains(node));
        self.new = new.map(|(node, addr)| (node.clone(), *addr)).collect();
    }

    /// The addresses to greet in this round.
    pub(super) fn due(&mut self, is_known: impl Fn(&NodeId) -> bool) -> Vec<SocketAddr> {
        let mut due = Vec::new();
        for (queue, most) in [(&mut self.greeted, REPETITIONS), (&mut self.new, FIRST_GREETINGS)] {
            due.extend(
                std::iter::from_fn(|| queue.pop_front()).filter(|(node, _)| !is_known(node)).take(most),
            );
        }
        self.greeted.extend(due.iter().cloned());
        due.into_iter().map(|(_, addr)| addr).chain(self.seeds.iter().copied()).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn unknown_peers_are_greeted_at_once_and_then_in_turn() {
        let member = |n: u16| (format!("n{n}").parse().unwrap(), SocketAddr::from(([192, 0, 2, 1], n)));
        let members: BTreeMap<NodeId, _> = (0..9).map(member).collect();
        let mut unknown_peers = UnknownPeers::default();
        let ports = |due: Vec<SocketAddr>| due.iter().map(SocketAddr::port).collect::<Vec<_>>();
        unknown_peers.find(&members, |node| node.as_str() == "n0");
        assert_eq!(unknown_peers.due(|_| false).len(), 8);
        unknown_peers.find(&members, |node| node.as_str() == "n0");
        assert_eq!(ports(unknown_peers.due(|node| node.as_str() == "n2")), [1, 3, 4, 5]);
        assert_eq!(ports(unknown_peers.due(|_| false)), [6, 7, 8, 1]);
        assert_eq!(unknown_peers.due(|_| true), []);
    }
}
