//! One floating address on this node: carries the election's decisions out.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use kernel::{
    KernelError, Ruleset,
    lease::Location,
    neighbour_discovery::{Bid, Message},
};
use proto::model::{AddressClaim, ClaimState, Inability, Mac};
use tokio::sync::Notify;

use crate::{
    Platform,
    election::{Candidacy, Rival, Situation},
    fitness::Fitness,
    handover,
    health_check::HealthCheck,
    hook::{Action, Call},
    lan::Lan,
};

/// For how long the kernel keeps the address without the daemon. Its mesh learns of no changes meanwhile.
const LEASE_TIME: Duration = Duration::from_secs(40);
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// After a change, announcements begin at the first interval and slow down to the second, at which they go on.
const ANNOUNCE_INTERVALS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));
/// A stranger is forgotten after it has missed two probes.
const STRANGER_MEMORY: Duration = Duration::from_secs(25);
/// How often a former holder looks whether it still has connections.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// For how long others get the address after the kernel has refused something.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);
/// The pause before the hook is run to take the address back. It doubles. A holder that is cut off has noticed that by then.
const ACQUIRE_PAUSE: Duration = Duration::from_secs(4);

pub struct Address {
    platform: Arc<dyn Platform>,
    addr: IpAddr,
    pub candidacy: Candidacy,
    pub location: Location,
    fitness: Fitness,
    health_check: Option<HealthCheck>,
    /// The nodes that it has heard on the LAN with this address.
    neighbours: BTreeSet<Mac>,
    renewed_at: Instant,
    refused_at: Option<Instant>,
    stranger_heard_at: Instant,
    /// What the current announcements are about: the term, and the numbers of live nodes and of other holders.
    announced: (u64, usize, usize),
    next_announcement: (Instant, Duration),
    drain_checked_at: Instant,
    may_have_table: bool,
    /// What the kernel has refused, and is not asked again.
    refused_table: Option<Ruleset>,
    hook: Option<Call>,
    /// When the hook is run again, and the pause after that.
    next_acquisition: Option<(Instant, Duration)>,
    /// The number of nodes against which it does.
    silent_rivals: usize,
    /// The hook's last error was that of a release.
    has_release_failed: bool,
}

impl Address {
    /// `claim` is from before the daemon's start, if there is one. It stands only if the kernel still has the address.
    pub fn new(platform: Arc<dyn Platform>, addr: IpAddr, claim: AddressClaim, now: Instant) -> Self {
        let mut address = Self {
            addr,
            candidacy: Candidacy::new(AddressClaim { is_restarting: false, hook_error: None, ..claim }, now),
            location: platform.locate(addr).unwrap_or_default(),
            platform,
            fitness: Fitness::default(),
            health_check: None,
            neighbours: BTreeSet::new(),
            renewed_at: now,
            refused_at: None,
            stranger_heard_at: now,
            announced: Default::default(),
            next_announcement: (now, ANNOUNCE_INTERVALS.0),
            drain_checked_at: now,
            may_have_table: true,
            refused_table: None,
            hook: None,
            next_acquisition: None,
            silent_rivals: 0,
            has_release_failed: false,
        };
        address.extend_lease();
        address
    }

    pub fn claim(&self) -> &AddressClaim {
        &self.candidacy.claim
    }

    /// Renews the lease at once, or gives the address up if there is none.
    pub fn extend_lease(&mut self) {
        let is_renewed = |device: &String| self.platform.renew(device, self.addr, LEASE_TIME).is_ok();
        if self.candidacy.wants_address() && !self.location.leased_on.as_ref().is_some_and(is_renewed) {
            self.candidacy.release();
        }
    }

    /// Whether the kernel and the hook are done with the address.
    pub fn is_released(&self) -> bool {
        let is_done = |call: &Call| call.action == Action::Release && call.outcome() == Some(Ok(()));
        !self.candidacy.wants_address()
            && self.location.leased_on.is_none()
            && self.hook.as_ref().is_none_or(is_done)
    }

    /// A holder cannot see the `acquire` of a silent node. So one that serves on the majority's side repeats its own.
    pub fn reacquire(&mut self, rivals: &[Rival<'_>], now: Instant) {
        let serves = self.fitness.is_full() || self.answered_ports().is_some_and(|answered| answered > 0);
        let is_entitled =
            self.claim().state == ClaimState::Holding && self.fitness.is_in_majority() && serves;
        let silent_rivals = rivals.iter().filter(|rival| is_entitled && !rival.is_alive).count();
        if silent_rivals == 0 {
            self.next_acquisition = None;
        } else if silent_rivals > self.silent_rivals {
            self.next_acquisition = Some((now + ACQUIRE_PAUSE, 2 * ACQUIRE_PAUSE));
        }
        self.silent_rivals = silent_rivals;
        if let Some((_, pause)) = self.next_acquisition.filter(|(due, _)| now >= *due)
            && self.hook.take_if(|call| call.outcome() == Some(Ok(()))).is_some()
        {
            self.next_acquisition = Some((now + pause, pause.saturating_mul(2)));
        }
    }

    /// Keeps a health check running while a decision depends on it.
    pub fn assess(&mut self, fitness: Fitness, has_hook: bool, rivals: &[Rival<'_>]) {
        let is_in_doubt = match self.claim().state {
            // The mesh still tries tasks that gossip does not hear, if there are no others.
            ClaimState::Holding if rivals.iter().any(|rival| !rival.is_alive) => fitness.serves_nothing(),
            _ if self.candidacy.wants_address() => fitness.is_isolated(),
            _ => self.candidacy.is_campaigning() && !fitness.is_full(),
        };
        let ports = (has_hook && is_in_doubt).then(|| fitness.checked_ports());
        if self.health_check.as_ref().map(|check| &check.ports) != ports.as_ref() {
            self.health_check =
                ports.map(|ports| HealthCheck::start(self.platform.clone(), self.addr, ports));
        }
        self.candidacy.claim.host_ports = fitness.host_ports();
        self.fitness = fitness;
        self.candidacy.claim.is_unanswered = self.claim().holds() && self.answered_ports() == Some(0);
    }

    fn answered_ports(&self) -> Option<usize> {
        self.health_check.as_ref()?.answered()
    }

    pub fn is_fittest(&self) -> bool {
        self.fitness.is_full() || self.answered_ports().is_some_and(|answered| self.fitness.exceeds(answered))
    }

    /// Two LANs may have one subnet, and one LAN two routers.
    pub fn identify_lan(&mut self, lan: Option<&Lan>, rivals: &[Rival<'_>]) {
        let (Some(lan), claim) = (lan, &mut self.candidacy.claim) else { return };
        claim.router = lan.router_mac().or(claim.router);
        for Rival { claim: other, .. } in rivals {
            let Some((_, mac)) = other.neighbour else { continue };
            if lan.answers_for(self.addr).any(|heard| heard == mac) {
                self.neighbours.insert(mac);
            }
            if self.neighbours.contains(&mac) || (other.router.is_some() && other.router == claim.router) {
                claim.lan_version = claim.lan_version.max(other.lan_version);
                claim.other_lan_version = claim.other_lan_version.max(other.other_lan_version);
            } else if other.router.is_some() && claim.router.is_some() {
                claim.other_lan_version = claim.other_lan_version.max(other.lan_version);
            }
        }
    }

    /// What the host itself has against holding the address.
    pub fn inability(
        &self,
        lan: Option<&Lan>,
        has_hook: bool,
        has_rivals: bool,
        now: Instant,
    ) -> Option<Inability> {
        let Location { interface, has_carrier, is_foreign, .. } = &self.location;
        let is_refused = self.refused_at.is_some_and(|at| now < at + REFUSAL_PAUSE);
        // Routers that follow the address by BGP would go on sending it clients.
        let may_serve = self.candidacy.wants_address() && self.answered_ports() != Some(0);
        let causes = [
            (*is_foreign, Inability::OwnAddress),
            (interface.is_none() && !has_hook, Inability::NoSubnet),
            (interface.is_some() && !has_carrier, Inability::LinkDown),
            (is_refused || (lan.is_none() && !has_hook), Inability::KernelRefuses),
            (has_rivals && !has_hook && lan.is_some_and(Lan::is_silent), Inability::CutOff),
            (has_hook && self.fitness.is_isolated() && !may_serve, Inability::MeshBroken),
        ];
        causes.into_iter().find_map(|(applies, cause)| applies.then_some(cause))
    }

    /// Takes in what the kernel, the LAN and the hook say.
    pub fn observe(&mut self, lan: Option<&Lan>, situation: &Situation<'_>) {
        let now = situation.now;
        // The daemon was suspended, and another node has had time to take over.
        if self.candidacy.wants_address() && now > self.renewed_at + LEASE_TIME {
            self.candidacy.release();
        }
        // In a cloud, the provider answers for every address.
        for mac in lan.filter(|_| !situation.has_hook).into_iter().flat_map(|lan| lan.answers_for(self.addr))
        {
            let is_rival =
                situation.rivals.iter().any(|rival| rival.claim.neighbour.is_some_and(|(_, own)| own == mac));
            // Only the holder can tell its own further interfaces from a stranger.
            let is_judge = self.claim().holds() || self.candidacy.is_campaigning();
            let stranger = Some(mac).filter(|mac| is_judge && !is_rival && !self.platform.is_own_mac(*mac));
            if stranger.is_some() {
                self.stranger_heard_at = now;
            }
            self.candidacy.answered(stranger, now);
        }
        let is_higher = |bid: Bid| bid.addr == self.addr && bid.fitness > self.fitness.score();
        if self.claim().holds() && lan.is_some_and(|lan| lan.bids().any(is_higher)) {
            tracing::warn!(addr = %self.addr, "a node that does not hear this one serves the address better");
            self.candidacy.outbid(now);
        }
        if now > self.stranger_heard_at + STRANGER_MEMORY
            || !(self.claim().holds() || self.candidacy.is_campaigning())
        {
            self.candidacy.claim.stranger = None;
        }
        self.observe_hook();

        let claim = &mut self.candidacy.claim;
        claim.neighbour = self.location.interface.as_ref().map(|interface| (interface.addr, interface.mac));
        if !claim.is_draining {
            self.drain_checked_at = now;
        } else if now > self.drain_checked_at + DRAIN_CHECK_INTERVAL {
            (claim.is_draining, self.drain_checked_at) = (self.platform.has_connections(self.addr), now);
        }
    }

    fn observe_hook(&mut self) {
        let Some(call) = &self.hook else { return };
        let is_release = call.action == Action::Release;
        match call.outcome() {
            Some(Err(error)) => {
                (self.candidacy.claim.hook_error, self.has_release_failed) = (Some(error), is_release)
            }
            // A release that works does not show that the next failover would.
            Some(Ok(())) if !is_release || self.has_release_failed => {
                self.candidacy.claim.hook_error = None;
                self.candidacy.acquired();
            }
            _ => {}
        }
    }

    /// The rules come first: they have to be there when the neighbours change over.
    pub fn apply(&mut self, lan: Option<&Lan>, situation: &Situation<'_>, serving: &[Rival<'_>]) {
        // Providers drop what a machine sends from an address that it has lost.
        self.candidacy.claim.is_draining &=
            !situation.has_hook && situation.inability != Some(Inability::AddressRemoved);
        let ruleset =
            self.location.interface.as_ref().filter(|_| !situation.has_hook).and_then(|interface| {
                let is_loose = self.platform.is_conntrack_loose();
                handover::ruleset(self.addr, &interface.name, (situation.me, self.claim()), serving, is_loose)
            });
        self.set_table(ruleset);
        if let Err(error) = self.set_lease(situation.now) {
            tracing::error!(%error, "cannot change a floating address");
            self.refused_at = Some(situation.now);
            self.candidacy.release();
        }
        if let Some(lan) = lan {
            self.speak(lan, situation);
        }
    }

    pub fn set_table(&mut self, ruleset: Option<Ruleset>) {
        let ruleset = ruleset.filter(|ruleset| self.refused_table.as_ref() != Some(ruleset));
        if !std::mem::replace(&mut self.may_have_table, ruleset.is_some()) && ruleset.is_none() {
            return;
        }
        if let Err(error) = self.platform.set_table(self.addr, ruleset.clone()) {
            tracing::warn!(addr = %self.addr, %error, "open connections will not survive this move");
            (self.refused_table, self.may_have_table) = (ruleset, true);
        }
    }

    pub fn set_lease(&mut self, now: Instant) -> Result<(), KernelError> {
        let device = self.location.interface.as_ref().map_or("lo", |interface| &interface.name);
        let wanted = self.candidacy.wants_address().then(|| device.to_owned());
        let is_changed = wanted != self.location.leased_on;
        if let Some(device) = self.location.leased_on.as_ref().filter(|_| is_changed) {
            self.platform.release(device, self.addr)?;
            tracing::info!(addr = %self.addr, device, "released a floating address");
        }
        if let Some(device) =
            wanted.as_ref().filter(|_| is_changed || now >= self.renewed_at + RENEW_INTERVAL)
        {
            self.platform.renew(device, self.addr, LEASE_TIME)?;
            self.renewed_at = now;
            if is_changed {
                tracing::info!(addr = %self.addr, device, "took a floating address");
                self.announced = Default::default();
                if let Err(error) = self.platform.forget_stale_flows(self.addr) {
                    tracing::warn!(%error, "some flows may not follow the address");
                }
            }
        }
        self.location.leased_on = wanted;
        Ok(())
    }

    fn speak(&mut self, lan: &Lan, situation: &Situation<'_>) {
        let bid = Message::Bid(Bid { addr: self.addr, fitness: self.fitness.score() });
        if self.candidacy.take_probe() {
            lan.socket.send(bid);
        }
        if self.claim().state != ClaimState::Holding {
            self.announced = Default::default();
            return;
        }
        let live = || situation.rivals.iter().filter(|rival| rival.is_alive);
        let occasion =
            (self.claim().term, live().count(), live().filter(|rival| rival.claim.holds()).count());
        if std::mem::replace(&mut self.announced, occasion) != occasion {
            self.next_announcement = (situation.now, ANNOUNCE_INTERVALS.0);
        }
        let (due, interval) = self.next_announcement;
        if situation.now >= due {
            lan.socket.send(Message::Announce(self.addr));
            // A silent node may hold the address too, and knows no claim by which it would concede.
            let is_contested = live().count() < situation.rivals.len();
            lan.socket.send(if is_contested { bid } else { Message::Probe(self.addr) });
            self.next_announcement = (situation.now + interval, ANNOUNCE_INTERVALS.1.min(2 * interval));
        }
    }

    pub fn call_hook(&mut self, program: &Path, wake: &Arc<Notify>) {
        let action = match (self.candidacy.wants_address(), self.claim().term) {
            (_, 0) => return,
            (true, term) => Action::Acquire { term },
            (false, _) => Action::Release,
        };
        if self.hook.as_ref().is_none_or(|call| call.action != action) {
            self.hook =
                Some(Call::start(self.platform.clone(), program.to_owned(), action, self.addr, wake.clone()));
        }
    }
}
