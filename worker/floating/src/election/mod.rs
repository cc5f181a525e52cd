//! Which node holds an address. Pure.
//!
//! There is no vote: each node decides for itself from the others' claims, so no majority is needed. Nodes that do not hear
//! each other may both decide to hold. When they meet, both know from [`AddressClaim::rank`] who stays.
//! Until then their [`Fitness`](crate::fitness::Fitness) decides.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use proto::model::{AddressClaim, AddressMove, ClaimState, Inability, Mac, NodeId};

/// How long a node that has become able waits for the claims of others, who have learnt of a new address at the same time.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// How long each node in the order of succession gets before the next one tries. They may not agree on who is alive.
const TURN_TIME: Duration = Duration::from_secs(2);
/// An address is free if so many probes of the LAN get no answer.
const PROBES: u32 = 3;
pub const PROBE_INTERVAL: Duration = Duration::from_millis(80);
/// The pause after a probe that was answered.
const ANSWERED_PAUSE: Duration = Duration::from_secs(1);
/// Where no probe can tell, a holder that has announced a restart of its daemon is taken to serve for so long.
const RESTART_TIME: Duration = Duration::from_secs(30);
/// Longer than gossip takes to bring the two sides of a partition together.
const MINORITY_MEMORY: Duration = Duration::from_secs(10);

/// Another node with a claim to the address.
#[derive(Debug, Clone, Copy)]
pub struct Rival<'a> {
    pub node: &'a NodeId,
    pub is_alive: bool,
    pub claim: &'a AddressClaim,
}

/// All that a decision depends on.
#[derive(Debug, Clone, Copy)]
pub struct Situation<'a> {
    pub now: Instant,
    pub me: &'a NodeId,
    pub rivals: &'a [Rival<'a>],
    /// The live nodes that are able, this one included, the most suitable first.
    pub succession: &'a [&'a NodeId],
    pub inability: Option<Inability>,
    pub last_move: Option<&'a AddressMove>,
    /// A holder yields to them.
    pub better_nodes: &'a [NodeId],
    /// It would serve better than whoever answers at the address. Only a node with a hook needs to know.
    pub is_fittest: bool,
    pub is_in_minority: bool,
    /// A program moves the address, and the LAN cannot be asked about it.
    pub has_hook: bool,
}

impl Situation<'_> {
    fn live(&self) -> impl Iterator<Item = &Rival<'_>> {
        self.rivals.iter().filter(|rival| rival.is_alive)
    }

    fn holder(&self) -> Option<&Rival<'_>> {
        self.live().filter(|rival| rival.claim.holds()).max_by_key(|rival| rival.claim.rank(rival.node))
    }

    /// The claim of a node that would take the address if it were asked.
    fn willing(&self, node: &NodeId) -> Option<&AddressClaim> {
        let claim = self.live().find(|rival| rival.node == node)?.claim;
        (claim.state == ClaimState::Standby || is_about_to_hold(claim)).then_some(claim)
    }
}

fn is_about_to_hold(claim: &AddressClaim) -> bool {
    claim.state == ClaimState::Acquiring && claim.hook_error.is_none()
}

/// The time during which this node knows of no holder.
#[derive(Debug)]
struct Vacancy {
    /// When the first node in the order of succession may try.
    opens_at: Instant,
    probes_sent: u32,
    next_probe: Instant,
}

impl Vacancy {
    fn opening_at(opens_at: Instant) -> Self {
        Self { opens_at, probes_sent: 0, next_probe: opens_at }
    }
}

/// This node's part in the election for one address.
#[derive(Debug)]
pub struct Candidacy {
    pub claim: AddressClaim,
    vacancy: Option<Vacancy>,
    /// The others' terms when this node began its own.
    superseded: BTreeMap<NodeId, u64>,
    last_in_minority: Option<Instant>,
    is_probe_due: bool,
}

impl Candidacy {
    pub fn new(claim: AddressClaim, now: Instant) -> Self {
        Self {
            claim,
            vacancy: Some(Vacancy::opening_at(now + SETTLE_TIME)),
            superseded: BTreeMap::new(),
            last_in_minority: None,
            is_probe_due: false,
        }
    }

    /// Whether the address belongs on one of this node's devices.
    pub fn wants_address(&self) -> bool {
        self.claim.holds() || self.claim.state == ClaimState::Acquiring
    }

    /// Whether the next decision may be due within [`PROBE_INTERVAL`].
    pub fn is_campaigning(&self) -> bool {
        self.claim.state == ClaimState::Standby && self.vacancy.is_some()
    }

    /// Whether the LAN has to be asked now.
    pub fn take_probe(&mut self) -> bool {
        std::mem::take(&mut self.is_probe_due)
    }

    /// A machine has answered for the address. A member's kernel does so while its daemon is away.
    pub fn answered(&mut self, stranger: Option<Mac>, now: Instant) {
        self.claim.stranger = stranger.or(self.claim.stranger);
        if let Some(vacancy) = &mut self.vacancy {
            *vacancy = Vacancy::opening_at(now + ANSWERED_PAUSE);
        }
    }

    /// The hook has brought the address here.
    pub fn acquired(&mut self) {
        if self.claim.state == ClaimState::Acquiring {
            self.claim.state = ClaimState::Holding;
        }
    }

    pub fn release(&mut self) {
        self.claim.is_draining |= self.claim.holds();
        self.claim.state = ClaimState::Standby;
    }

    /// Leaves the address to a node that does not hear this one, and gives that the time of two turns to take it.
    pub fn outbid(&mut self, now: Instant) {
        self.release();
        self.vacancy = Some(Vacancy::opening_at(now + ANSWERED_PAUSE + 2 * TURN_TIME));
    }

    pub fn decide(&mut self, situation: &Situation<'_>) {
        if situation.is_in_minority {
            self.last_in_minority = Some(situation.now);
        }
        if self.claim.holds() {
            self.decide_as_holder(situation);
        } else if self.claim.state == ClaimState::Acquiring {
            match situation.holder().filter(|holder| holder.claim.state == ClaimState::Holding) {
                Some(holder) => self.concede(holder),
                None if situation.inability.is_some() => self.release(),
                None => {}
            }
        }
        if !self.wants_address() {
            self.decide_as_candidate(situation);
        }
        self.claim.was_in_minority = self.claim.holds()
            && self.last_in_minority.is_some_and(|at| situation.now < at + MINORITY_MEMORY);
    }

    fn decide_as_holder(&mut self, situation: &Situation<'_>) {
        self.vacancy = None;
        if let Some(holder) = situation.holder()
            && holder.claim.rank(holder.node) > self.claim.rank(situation.me)
        {
            return if self.claim.state == ClaimState::Holding {
                self.concede(holder)
            } else {
                self.release()
            };
        }
        // A node that has conceded, or that was out of sight, may have had the address since this one took it. A new term is
        // announced, which brings the clients back.
        let former = situation
            .live()
            .filter(|rival| matches!(rival.claim.state, ClaimState::Standby | ClaimState::Unable(_)));
        let terms: BTreeMap<_, _> = former.map(|rival| (rival.node.clone(), rival.claim.term)).collect();
        let has_held = |(node, term): (&NodeId, &u64)| {
            *term >= self.claim.term || *term > self.superseded.get(node).copied().unwrap_or_default()
        };
        if terms.iter().any(has_held) {
            self.claim.term = terms.values().copied().fold(self.claim.term, u64::max).saturating_add(1);
            self.superseded.extend(terms);
            self.claim.lan_version = self.leading_lan_version();
        }

        match (self.successor(situation), situation.inability) {
            (Some(next), None | Some(Inability::Constraints | Inability::Drained | Inability::Leaving)) => {
                self.claim.state = ClaimState::Yielding(next);
            }
            // Either nobody could take over, or there is nothing to serve meanwhile.
            (_, Some(_)) => self.release(),
            (None, None) if self.claim.state == ClaimState::Holding => {}
            // The node to which it has yielded may have taken the address. If this one is cut off, only a candidate's health
            // check can tell.
            (None, None) if situation.has_hook && !situation.is_fittest => self.release(),
            (None, None) => {
                self.claim.state = ClaimState::Holding;
                self.claim.term = self.claim.term.saturating_add(1);
            }
        }
    }

    /// The node to which this holder should yield.
    fn successor(&mut self, situation: &Situation<'_>) -> Option<NodeId> {
        if let ClaimState::Yielding(next) = &self.claim.state
            && situation.willing(next).is_some()
        {
            return Some(next.clone());
        }
        if let Some(AddressMove { to, at }) =
            situation.last_move.filter(|last| last.at.0 > self.claim.moved_at)
        {
            self.claim.moved_at = at.0;
            if situation.willing(to).is_some() {
                return Some(to.clone());
            }
        }
        let is_sound = |claim: &AddressClaim| !claim.is_impaired && claim.hook_error.is_none();
        let has_more_ports =
            situation.better_nodes.iter().find(|node| situation.willing(node).is_some_and(is_sound));
        let is_better = |claim: &AddressClaim| {
            situation.inability.is_some() || (self.claim.is_impaired && is_sound(claim))
        };
        let mut succession = situation.succession.iter().copied();
        has_more_ports
            .or_else(|| succession.find(|node| situation.willing(node).is_some_and(is_better)))
            .cloned()
    }

    fn leading_lan_version(&self) -> u64 {
        self.claim.lan_version.max(self.claim.other_lan_version.saturating_add(1))
    }

    /// Gives way to another holder, who may never have seen this one. The term tells it that clients may have come here.
    fn concede(&mut self, winner: &Rival<'_>) {
        self.claim.term = self.claim.term.max(winner.claim.term);
        self.release();
    }

    fn decide_as_candidate(&mut self, situation: &Situation<'_>) {
        if let Some(inability) = situation.inability {
            self.claim.state = ClaimState::Unable(inability);
            self.vacancy = Some(Vacancy::opening_at(situation.now + SETTLE_TIME));
            return;
        }
        self.claim.state = ClaimState::Standby;
        match situation.holder() {
            Some(holder) if matches!(&holder.claim.state, ClaimState::Yielding(next) if next == situation.me) =>
            {
                self.take(situation, holder.claim.moved_at);
            }
            None if !situation.live().any(|rival| is_about_to_hold(rival.claim)) => self.campaign(situation),
            _ => self.vacancy = None,
        }
    }

    fn campaign(&mut self, situation: &Situation<'_>) {
        let Situation { now, me, has_hook, .. } = *situation;
        let vacancy = self.vacancy.get_or_insert_with(|| {
            let last = situation.rivals.iter().max_by_key(|rival| rival.claim.term);
            let is_restarting = last.is_some_and(|last| last.claim.holds() && last.claim.is_restarting);
            Vacancy::opening_at(if has_hook && is_restarting { now + RESTART_TIME } else { now })
        });
        let turn = situation
            .succession
            .iter()
            .take_while(|node| **node != me)
            .fold(vacancy.opens_at, |at, _| at + TURN_TIME);
        if now < turn.max(vacancy.next_probe) || (has_hook && !situation.is_fittest) {
            return;
        }
        if has_hook || vacancy.probes_sent == PROBES {
            // An earlier move must not take the address away again when its node returns.
            self.take(situation, situation.last_move.map_or(0, |last| last.at.0));
        } else {
            (vacancy.probes_sent, vacancy.next_probe) = (vacancy.probes_sent + 1, now + PROBE_INTERVAL);
            self.is_probe_due = true;
        }
    }

    fn take(&mut self, situation: &Situation<'_>, moved_at: u64) {
        self.superseded =
            situation.rivals.iter().map(|rival| (rival.node.clone(), rival.claim.term)).collect();
        self.claim = AddressClaim {
            state: if situation.has_hook { ClaimState::Acquiring } else { ClaimState::Holding },
            term: self.superseded.values().copied().fold(self.claim.term, u64::max).saturating_add(1),
            moved_at,
            neighbour: self.claim.neighbour,
            router: self.claim.router,
            lan_version: self.leading_lan_version(),
            other_lan_version: self.claim.other_lan_version,
            is_impaired: self.claim.is_impaired,
            host_ports: self.claim.host_ports,
            ..AddressClaim::default()
        };
        self.vacancy = None;
    }
}

#[cfg(test)]
mod tests;
