//! The control loop with models of the nodes, which follow their tables late and in any order.

#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;

use proptest::{prelude::*, test_runner::RngSeed};
use proto::model::{NodeDescription, NodeState, OuterAddrs, VpnReport, WIREGUARD_LABEL};

use super::*;
use crate::store::fixtures::{cluster, node};

const NODES: u8 = 4;

#[derive(Debug, Clone, Copy)]
enum Event {
    Wish(bool),
    Pass,
    /// A node that is down comes back, and one that is unknown joins.
    Follow(u8),
    Die(u8),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        1 => any::<bool>().prop_map(Event::Wish),
        10 => Just(Event::Pass),
        20 => (0..NODES).prop_map(Event::Follow),
        1 => (0..NODES).prop_map(Event::Die),
    ]
}

fn settings(state: &State) -> Cluster {
    Cluster::clone(state.cluster.as_ref().unwrap())
}

/// A node that has done what its table says.
fn following(state: &State, n: u8) -> Node {
    let (mut node, addr) = (node(n.into()), SocketAddr::from(([192, 0, 2, n], 2377)));
    let table = table(state, &node.id);
    let inside = table.as_ref().filter(|table| table.own.is_inside).map(|table| table.own.number.host());
    let report = table.map(|table| VpnReport {
        outer: OuterAddrs { advertise: addr, data_path: addr.ip(), endpoints: Vec::new() },
        stage: table.stage,
        unreached: BTreeSet::new(),
        is_dependent: false,
        error: String::new(),
    });
    node.description = Some(NodeDescription {
        advertise_addr: inside.or(Some(addr.ip())),
        vpn: report.map(Box::new),
        ..Default::default()
    });
    node.status.state = NodeState::Ready;
    node
}

/// No step may cut a node off that is up.
fn check_step(state: &State, before: &Vpn, next: Option<&Vpn>) {
    let mut present = nodes(state).filter(|node| node.is_present());
    let Some(next) = next else { return assert!(present.all(|node| node.is_on_side(false))) };
    let numbers = BTreeSet::from_iter(next.members.values().map(|member| member.number));
    assert_eq!(numbers.len(), state.nodes.len());
    assert!(before.members.iter().all(|(id, member)| next.members[id].number == member.number));
    match before.members.iter().filter(|(id, member)| next.members[*id] != **member).count() {
        0 if next.stage == VpnStage::Complete && before.stage != next.stage => {
            assert!(present.all(|node| node.is_on_side(true)))
        }
        0 => {}
        1 => assert!(
            present.all(|node| node.vpn_report().is_some_and(|report| report.stage != VpnStage::Complete))
        ),
        several => panic!("{several} nodes change over at once"),
    }
}

fn apply(state: &mut State, event: Event) {
    let mut cluster = settings(state);
    match event {
        Event::Wish(wish) => _ = cluster.spec.labels.insert(WIREGUARD_LABEL.into(), wish.to_string()),
        Event::Pass => {
            if let Some(Command::SetVpn(next)) = plan(state, ProbeKey::default).commands.pop() {
                check_step(state, &cluster.vpn.unwrap_or_default(), next.as_ref());
                cluster.vpn = next;
            }
        }
        Event::Follow(n) => state.put(following(state, n)),
        Event::Die(n) => {
            let mut node = following(state, n);
            node.status.state = NodeState::Down;
            state.put(node);
        }
    }
    state.put(cluster);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(0), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn nodes_change_over_one_by_one_and_end_where_they_are_wanted(events in prop::collection::vec(event(), 0..200)) {
        let mut state = State::default();
        state.put(Cluster { level: Level::VPN, ..cluster() });
        let calm = (0..2 * NODES).flat_map(|_| (0..NODES).map(Event::Follow).chain([Event::Pass]));
        events.into_iter().chain(calm).for_each(|event| apply(&mut state, event));
        let cluster = settings(&state);
        prop_assert!(!cluster.is_switching_vpn());
        prop_assert!(nodes(&state).all(|node| node.is_on_side(cluster.wants_vpn())));
    }
}
