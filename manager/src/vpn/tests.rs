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
    Wait(Duration),
    /// A node that is down comes back, and one that is unknown joins.
    Follow(u8),
    Die(u8),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        1 => any::<bool>().prop_map(Event::Wish),
        10 => Just(Event::Pass),
        5 => Just(Event::Wait(GRACE_PERIOD)),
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
        outer: OuterAddrs {
            advertise: addr,
            data_path: addr.ip(),
            endpoints: Vec::new(),
            is_translated: false,
        },
        stage: table.stage,
        unreached: BTreeSet::new(),
        is_dependent: false,
        error: String::new(),
        key_clock: table.key_clock,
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

struct Swarm {
    state: State,
    switch: VpnSwitch,
    now: Instant,
}

impl Swarm {
    fn new() -> Self {
        let mut state = State::default();
        state.put(Cluster { level: Level::VPN, ..cluster() });
        Self { state, switch: VpnSwitch::default(), now: Instant::now() }
    }

    fn apply(&mut self, event: Event) {
        let state = &mut self.state;
        let mut cluster = settings(state);
        match event {
            Event::Wish(wish) => _ = cluster.spec.labels.insert(WIREGUARD_LABEL.into(), wish.to_string()),
            Event::Pass => {
                let mut plan = self.switch.plan(state, Timestamp(0), self.now, ProbeKey::default);
                if let Some(Command::SetVpn(next)) = plan.commands.pop() {
                    check_step(state, &cluster.vpn.unwrap_or_default(), next.as_ref());
                    cluster.vpn = next;
                }
            }
            Event::Wait(time) => self.now += time,
            Event::Follow(n) => state.put(following(state, n)),
            Event::Die(n) => {
                let mut node = following(state, n);
                node.status.state = NodeState::Down;
                state.put(node);
            }
        }
        state.put(cluster);
    }

    /// So many nodes follow until the change is as far as it gets without time passing.
    fn calm_down(&mut self, nodes: u8) {
        let round = (0..nodes).map(Event::Follow).chain([Event::Pass]);
        (0..2 * NODES).flat_map(|_| round.clone()).for_each(|event| self.apply(event));
    }

    fn is_switching_after(&mut self, time: Duration) -> bool {
        self.apply(Event::Wait(time));
        self.apply(Event::Pass);
        settings(&self.state).is_switching_vpn()
    }
}

#[test]
fn old_way_stays_open_for_the_grace_period_after_the_last_move() {
    let mut swarm = Swarm::new();
    for wish in [true, false] {
        swarm.apply(Event::Wish(wish));
        swarm.calm_down(NODES);
        assert!(nodes(&swarm.state).all(|node| node.is_on_side(wish)));
        assert!(swarm.is_switching_after(GRACE_PERIOD / 2));
        assert!(!swarm.is_switching_after(GRACE_PERIOD / 2));
    }
}

#[test]
fn single_node_has_no_grace_period() {
    let mut swarm = Swarm::new();
    swarm.apply(Event::Wish(true));
    swarm.calm_down(1);
    assert!(!swarm.is_switching_after(Duration::ZERO));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(0), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn nodes_change_over_one_by_one_and_end_where_they_are_wanted(events in prop::collection::vec(event(), 0..200)) {
        let mut swarm = Swarm::new();
        events.into_iter().for_each(|event| swarm.apply(event));
        swarm.calm_down(NODES);
        prop_assert!(!swarm.is_switching_after(GRACE_PERIOD));
        let is_wanted = settings(&swarm.state).wants_vpn();
        prop_assert!(nodes(&swarm.state).all(|node| node.is_on_side(is_wanted)));
    }
}
