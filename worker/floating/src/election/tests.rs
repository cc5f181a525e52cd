//! Nodes whose claims reach each other late, or not at all.

use proto::model::Timestamp;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

const NODES: usize = 4;

struct Node {
    id: NodeId,
    candidacy: Candidacy,
    known: Vec<AddressClaim>,
    inability: Option<Inability>,
    /// Nodes hear those on their own side.
    side: u8,
}

struct Swarm {
    nodes: Vec<Node>,
    last_move: Option<AddressMove>,
    has_hook: bool,
    /// The node that has announced itself last, to which clients go.
    routed_to: Option<usize>,
    now: Instant,
    rng: StdRng,
}

impl Swarm {
    fn settled(seed: u64) -> Self {
        let now = Instant::now();
        let node = |k| Node {
            id: format!("{k:025}").parse().unwrap(),
            candidacy: Candidacy::new(AddressClaim::default(), now),
            known: vec![AddressClaim::default(); NODES],
            inability: None,
            side: 0,
        };
        let (nodes, rng) = ((0..NODES).map(node).collect(), StdRng::seed_from_u64(seed));
        let mut swarm = Self { nodes, last_move: None, has_hook: seed % 2 == 1, routed_to: None, now, rng };
        swarm.run(100);
        swarm
    }

    fn holders(&self) -> Vec<usize> {
        (0..NODES).filter(|k| self.nodes[*k].candidacy.claim.holds()).collect()
    }

    fn ask_for_move(&mut self, to: usize) {
        let at = Timestamp(self.last_move.as_ref().map_or(1, |last| last.at.0 + 1));
        self.last_move = Some(AddressMove { to: self.nodes[to].id.clone(), at });
    }

    fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            self.now += PROBE_INTERVAL;
            (0..NODES).for_each(|k| self.step(k));
        }
    }

    fn step(&mut self, k: usize) {
        let all: Vec<_> = self
            .nodes
            .iter()
            .map(|node| (node.id.clone(), node.side == self.nodes[k].side, node.candidacy.claim.clone()))
            .collect();
        let Node { id, candidacy, known, inability, .. } = &mut self.nodes[k];
        for (known, (node, is_heard, claim)) in known.iter_mut().zip(&all) {
            if node == id || (*is_heard && self.rng.random_bool(0.5)) {
                *known = claim.clone();
            }
        }
        let views = all.iter().zip(&*known).map(|((node, is_alive, _), claim)| Rival {
            node,
            is_alive: *is_alive,
            claim,
        });
        let able = views
            .clone()
            .filter(|rival| rival.is_alive && !matches!(rival.claim.state, ClaimState::Unable(_)));
        candidacy.acquired();
        candidacy.decide(&Situation {
            now: self.now,
            me: id,
            rivals: &Vec::from_iter(views.clone().filter(|rival| rival.node != id)),
            succession: &Vec::from_iter(able.map(|rival| rival.node)),
            inability: *inability,
            last_move: self.last_move.as_ref(),
            better_nodes: &[],
            is_fittest: true,
            is_in_minority: 2 * views.filter(|rival| rival.is_alive).count() <= NODES,
            has_hook: self.has_hook,
        });
        if candidacy.take_probe() && all.iter().any(|(_, is_heard, claim)| *is_heard && claim.holds()) {
            candidacy.answered(None, self.now);
        }
        if candidacy.wants_address() && candidacy.claim.term != all[k].2.term {
            self.routed_to = Some(k);
        }
    }
}

#[test]
fn planned_moves_never_leave_the_address_without_a_holder() {
    for seed in 0..50 {
        let mut swarm = Swarm::settled(seed);
        for (asked, holder) in [(Some(2), 2), (Some(0), 0), (None, 1)] {
            match asked {
                Some(to) => swarm.ask_for_move(to),
                None => swarm.nodes[0].inability = Some(Inability::Drained),
            }
            for _ in 0..60 {
                swarm.run(1);
                assert!(!swarm.holders().is_empty(), "seed {seed}");
            }
            assert_eq!(swarm.holders(), [holder], "seed {seed}");
        }
    }
}

#[test]
fn holder_takes_its_clients_back_from_a_successor_that_falls_silent() {
    for seed in 0..50 {
        let mut swarm = Swarm::settled(seed);
        swarm.ask_for_move(3);
        for _ in 0..60 {
            if swarm.routed_to != Some(3) {
                swarm.run(1);
            }
        }
        assert_eq!(swarm.routed_to, Some(3), "seed {seed}");
        swarm.nodes[3].side = 1;
        swarm.run(100);
        assert_ne!(swarm.routed_to, Some(3), "seed {seed}");
    }
}

#[test]
fn returning_node_does_not_take_the_address_back() {
    for seed in 0..50 {
        let mut swarm = Swarm::settled(seed);
        // First the holder is cut off, then another node.
        for away in [0, 3] {
            swarm.nodes[away].side = 1;
            swarm.run(100);
            swarm.nodes[away].side = 0;
            swarm.run(200);
            assert_eq!((swarm.holders(), swarm.routed_to), (vec![1], Some(1)), "seed {seed}");
        }
    }
}

#[test]
fn any_faults_end_with_one_holder_to_whom_clients_go() {
    for seed in 0..300 {
        let mut swarm = Swarm::settled(seed);
        for _ in 0..12 {
            let k = swarm.rng.random_range(0..NODES);
            match swarm.rng.random_range(0..6) {
                0 | 1 => swarm.nodes[k].side = swarm.rng.random_range(0..3),
                2 => swarm.ask_for_move(k),
                3 => swarm.nodes[k].inability = Some(Inability::Drained),
                4 => swarm.nodes[k].inability = Some(Inability::LinkDown),
                _ => swarm.nodes[k].inability = None,
            }
            let steps = swarm.rng.random_range(0..30);
            swarm.run(steps);
        }
        swarm.nodes.iter_mut().for_each(|node| node.side = 0);
        swarm.nodes[3].inability = None;
        swarm.run(300);
        let holders = swarm.holders();
        assert_eq!(holders, Vec::from_iter(swarm.routed_to), "seed {seed}");
        assert_eq!(swarm.nodes[holders[0]].inability, None, "seed {seed}");
    }
}
