//! The messages of a session's stream: what a node needs to know about the cluster beside its assignments.

use std::net::SocketAddr;

use proto::{
    model::{FloatingAddress, Meta, Node, NodeId, NodeState, NodeStatus, SessionId, VolumeMove},
    pb,
};

use super::view::View;
use crate::{scheduler::constraint, store::state::State};

/// Default UDP port of gossip.
const GOSSIP_PORT: u16 = 7946;
/// Maximum number of gossip seeds: enough to find the others, few enough to send often.
const MAX_SEEDS: usize = 32;

/// What all sessions say about other nodes.
#[derive(Debug, Default, PartialEq)]
pub struct Directory {
    managers: Vec<pb::ManagerPeer>,
    /// One more than a node gets, since it may be among them.
    seeds: Vec<(NodeId, String)>,
}

impl Directory {
    /// The directory of this state.
    pub fn of(state: &State) -> Self {
        Self { managers: managers(state), seeds: seeds(state) }
    }
}

/// The message for `node`; none if it is no longer in the cluster.
pub fn message(view: &View, node: &NodeId, session: &SessionId) -> Option<pb::SessionMessage> {
    let View { state, directory, .. } = view;
    let seeds = directory.seeds.iter().filter(|(seed, _)| seed != node).take(MAX_SEEDS);
    let (cluster, node) = (state.cluster.as_ref()?, state.nodes.get(node)?);
    let moves = state.volume_moves.values().filter(|moving| moving.occupies(&node.id));
    Some(pb::SessionMessage {
        session_id: session.to_string(),
        node: Some(pb::Node::from(&settled(node))),
        managers: directory.managers.clone(),
        network_keys: cluster.network_keys.iter().map(pb::NetworkKey::from).collect(),
        root_ca_pem: cluster.root_ca.trusted_pem(),
        cluster_id: cluster.id.to_string(),
        data_path_port: cluster.data_path_port.into(),
        gossip_seeds: seeds.map(|(_, addr)| addr.clone()).collect(),
        level: state.level().0,
        challenge: 0,
        heartbeat_period: cluster.spec.dispatcher_heartbeat.0,
        awaited_key_clock: cluster.awaited_key_clock(),
        vpn: crate::vpn::table(state, &node.id).map(Into::into),
        addresses: cluster.floating_addresses.values().map(|address| offer(address, node, view)).collect(),
        volume_moves: moves.map(|moving| VolumeMove::clone(moving).into()).collect(),
    })
}

fn offer(address: &FloatingAddress, node: &Node, view: &View) -> pb::AddressOffer {
    let better = view.host_ports.better_nodes(address, &node.id, &view.state);
    pb::AddressOffer {
        address: Some(address.clone().into()),
        meets_constraints: constraint::all_match(&address.constraints, node),
        better_nodes: better.iter().map(NodeId::to_string).collect(),
    }
}

/// The node without fields that change by themselves (heartbeat state, versions), so that a message changes only if
/// something relevant does.
fn settled(node: &Node) -> Node {
    Node {
        meta: Meta::default(),
        status: NodeStatus::default(),
        conditions: Vec::new(),
        volumes: None,
        claims: Vec::new(),
        ..node.clone()
    }
}

fn managers(state: &State) -> Vec<pb::ManagerPeer> {
    let members = state.nodes.values().filter(|n| n.raft_id != 0);
    let peers = members.filter_map(|n| Some((n, n.raft_addr?)));
    peers
        .map(|(n, addr)| pb::ManagerPeer { node_id: n.id.to_string(), addr: addr.to_string(), weight: 1 })
        .collect()
}

/// Nodes from which to join the gossip: managers, since they are the most stable, and then the oldest. So a new node does not change
/// the list, which would wake all others.
fn seeds(state: &State) -> Vec<(NodeId, String)> {
    let there =
        state.nodes.values().filter(|n| matches!(n.status.state, NodeState::Ready | NodeState::Unknown));
    let mut nodes: Vec<_> = there.filter_map(|node| Some((node, gossip_addr(node)?))).collect();
    nodes.sort_by_cached_key(|(node, _)| (node.raft_id == 0, node.meta.created_in));
    nodes.into_iter().take(MAX_SEEDS + 1).map(|(node, addr)| (node.id.clone(), addr.to_string())).collect()
}

/// Where other nodes reach a node's gossip.
pub(super) fn gossip_addr(node: &Node) -> Option<SocketAddr> {
    let described = node.description.as_ref()?;
    Some(SocketAddr::new(described.advertise_addr?, described.gossip_port.unwrap_or(GOSSIP_PORT)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proto::model::{Availability, NodeDescription, Role};

    use super::*;
    use crate::{
        bootstrap::{Bootstrap, InitOptions},
        ca::joined,
    };

    fn node(state: NodeState, host: u8, raft_id: u64) -> Node {
        let mut node = joined(&NodeId::random(), Role::Worker, Availability::Active);
        node.status.state = state;
        node.raft_id = raft_id;
        node.raft_addr = (raft_id != 0).then(|| SocketAddr::from(([192, 0, 2, host], 2377)));
        node.description = Some(NodeDescription {
            hostname: format!("h{host}"),
            os: "linux".into(),
            arch: "x86_64".into(),
            advertise_addr: Some([192, 0, 2, host].into()),
            underlay_mtu: 1500,
            ..NodeDescription::default()
        });
        node
    }

    #[test]
    fn a_session_tells_of_managers_keys_and_ways_into_the_gossip() {
        let mut state = State::default();
        state.put(Bootstrap::new(InitOptions::default()).unwrap().cluster);
        let own = node(NodeState::Ready, 1, 0);
        let mut elsewhere = node(NodeState::Ready, 2, 0);
        elsewhere.description.as_mut().unwrap().gossip_port = Some(7947);
        let (id, session) = (own.id.clone(), SessionId::random());
        for n in [own, elsewhere, node(NodeState::Down, 3, 0), node(NodeState::Unknown, 4, 7)] {
            state.put(n);
        }
        let told = message(&View::of(state.clone().into()), &id, &session).unwrap();
        assert_eq!(
            told.gossip_seeds,
            ["192.0.2.4:7946", "192.0.2.2:7947"],
            "managers first, the dead not at all"
        );
        let managers: Vec<&str> = told.managers.iter().map(|m| m.addr.as_str()).collect();
        assert_eq!(managers, ["192.0.2.4:2377"]);
        assert!(told.network_keys.iter().all(|k| k.key.len() == 16) && told.network_keys.len() == 6);

        let mut beaten = (**state.nodes.get(&id).unwrap()).clone();
        beaten.status.message = "seen".into();
        beaten.meta.version.0 += 1;
        state.put(beaten);
        assert_eq!(
            message(&View::of(state.clone().into()), &id, &session).unwrap(),
            told,
            "what changes by itself is no news"
        );
        assert!(message(&View::of(state.clone().into()), &NodeId::random(), &session).is_none());
    }
}
