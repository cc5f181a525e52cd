//! The steps of a run, as a pure function of its seed.

use std::{collections::BTreeMap, fmt, time::Duration};

use super::{
    border,
    chores::Chores,
    dice::Dice,
    edge,
    episode::Episode,
    fault::{Blow, Damage, Outage, Process},
    membership::Move,
    operation::Operation,
    records,
    roster::{HostId, MANAGERS, Roster, Seat},
    workload::{Change, Reach, Workload},
};
use crate::Site;

/// Choices between two verdicts.
const ROUND: usize = 12;
/// Outages at the same time. Two can take the quorum.
const MAX_OUTAGES: usize = 2;
/// Pauses in milliseconds: from less than an election to more than it takes to declare a node down.
const PAUSES: [u64; 6] = [100, 300, 1000, 2000, 4000, 9000];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Change(Change),
    Operate(Operation),
    Move(HostId, Move),
    /// A backup that this manager hands out has to be intact.
    BackUp(HostId),
    /// A command that the host's read-only socket has to refuse.
    Overreach(HostId, String),
    Strike(HostId, Blow),
    /// A router gets another public address.
    Reconnect {
        home: usize,
    },
    Begin(HostId, Outage),
    End(HostId, Outage),
    Pause(Duration),
    Episode(Episode),
    /// No outage lasts, except that of a lost host. Everything has to become right.
    Judge(Roster),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Change(change) => change.fmt(f),
            Self::Operate(operation) => operation.fmt(f),
            Self::Move(host, what) => write!(f, "{host}: {what:?}"),
            Self::BackUp(host) => write!(f, "{host}: rnctl swarm backup"),
            Self::Overreach(host, line) => write!(f, "{host}, read-only: rnctl {line}"),
            Self::Strike(host, blow) => write!(f, "{host}: {blow:?}"),
            Self::Begin(host, outage) => write!(f, "{host}: begin {outage}"),
            Self::End(host, outage) => write!(f, "{host}: end {outage}"),
            Self::Reconnect { home } => write!(f, "home {home} reconnects"),
            Self::Pause(time) => write!(f, "pause for {time:?}"),
            Self::Episode(episode) => write!(f, "{episode:?}"),
            Self::Judge(_) => write!(f, "judge"),
        }
    }
}

/// What a run does: some objects are created, then come rounds of commands and faults, each with a verdict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub(super) seed: u64,
    pub(super) rounds: usize,
    /// Where it runs. Consecutive seeds take the sites in turn.
    pub site: Site,
    /// Every second seed gossips like a large cluster.
    pub(super) gossip_threshold: Option<usize>,
    /// Every third seed of a site ends with a restore of the state after the opening, and another verdict.
    pub restores: bool,
    /// Three seeds in five have a service with rules for its traffic.
    pub(super) has_border: bool,
    /// In one seed of seven, every second host has an old kernel and `nft`.
    pub(super) has_old_hosts: bool,
    /// These come before any fault, so they have to succeed.
    pub(super) opening: Vec<Change>,
    pub(super) steps: Vec<Step>,
}

impl Plan {
    /// The plan of a seed. With more rounds it begins the same.
    pub fn new(seed: u64, rounds: usize) -> Self {
        Self::at(Site::ALL[(seed % Site::ALL.len() as u64) as usize], seed, rounds)
    }

    /// The same on another site than the seed's.
    pub fn at(site: Site, seed: u64, rounds: usize) -> Self {
        let has_records = seed / 2 % 2 == 1;
        let has_border = seed % 5 < 3;
        let mut planner = Planner {
            site,
            dice: Dice::new(seed),
            edge_dice: Dice::new(!seed.rotate_left(32)),
            border_dice: has_border.then(|| Dice::new(!seed.rotate_left(16))),
            workload: Workload::default(),
            chores: Chores::new(seed, has_records),
            roster: Roster::default(),
            outages: BTreeMap::new(),
            steps: Vec::new(),
        };
        let reach = planner.reach();
        let mut opening = Vec::new();
        if let Some(reach) = reach {
            opening = planner.workload.opening(&mut planner.dice, &reach);
            opening.extend(records::creation(&reach).into_iter().filter(|_| has_records));
        }
        (0..rounds).for_each(|_| planner.round());

        let (gossip_threshold, restores) =
            ((seed % 2 == 1).then_some(2), (seed + seed / Site::ALL.len() as u64) % 3 == 2);
        let has_old_hosts = seed % 7 == 3;
        Self {
            seed,
            rounds,
            site,
            gossip_threshold,
            restores,
            has_border,
            has_old_hosts,
            opening,
            steps: planner.steps,
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let opening = self.opening.iter().cloned().map(Step::Change);
        opening.chain(self.steps.iter().cloned()).try_for_each(|step| writeln!(f, "{step}"))?;
        if self.restores {
            writeln!(f, "restore the state after the opening\njudge")?;
        }
        Ok(())
    }
}

struct Planner {
    site: Site,
    dice: Dice,
    edge_dice: Dice,
    border_dice: Option<Dice>,
    workload: Workload,
    chores: Chores,
    roster: Roster,
    /// The outages that end in this round.
    outages: BTreeMap<HostId, Outage>,
    steps: Vec<Step>,
}

impl Planner {
    fn round(&mut self) {
        if !self.steps.is_empty() {
            self.steps.extend(edge::episode(&mut self.edge_dice, self.site, &self.roster));
        }
        self.steps.extend(self.spared().map(|host| Step::Move(host, Move::Drain)));
        // Once at most: a change of seats may have to wait for the round's end, and the next one builds on it.
        let reseat_at = self.dice.below(ROUND * 3 / 2);
        for k in 0..ROUND {
            if k == reseat_at {
                self.reseat();
            }
            while self.choose().is_none() {}
            let (services, is_calm) = (self.workload.replicated_services(), self.outages.is_empty());
            let reaches = self.reaches();
            self.steps.extend(edge::next(&mut self.edge_dice, self.site, reaches, services.clone()));
            self.steps.extend(self.chores.next(self.reaches(), services, is_calm));
            let reaches = self.reaches();
            self.steps.extend(self.border_dice.as_mut().and_then(|dice| border::next(dice, reaches)));
        }
        while self.end_outage().is_some() {}
        self.steps.extend(self.spared().map(|host| Step::Move(host, Move::Activate)));
        let drained = self.roster.drained.filter(|_| self.spared().is_none());
        self.steps.push(Step::Judge(Roster { drained, ..self.roster.clone() }));
    }

    /// The drained host, if it has to be active during verdicts because tasks may wait for it.
    fn spared(&self) -> Option<HostId> {
        self.roster.drained.filter(|_| self.chores.has_tied_tasks)
    }

    /// Adds a step, unless the dice ask for one that is impossible now.
    fn choose(&mut self) -> Option<()> {
        match self.dice.below(20) {
            0..9 => self.change(),
            9..13 => self.strike(),
            13..16 => self.begin_outage(),
            16..19 => self.end_outage(),
            _ => self.drain(),
        }
    }

    fn reach(&mut self) -> Option<Reach> {
        self.dice.pick(self.reaches())
    }

    /// One for each manager that answers.
    fn reaches(&self) -> Vec<Reach> {
        let answers = |host: &HostId| self.outages.get(host).is_none_or(|outage| outage.spares_the_api());
        let answering = |hosts: Vec<HostId>| hosts.into_iter().filter(answers).collect::<Vec<_>>();
        let (daemons, active) = (answering(self.roster.powered()), answering(self.roster.active()));
        let through = |manager| Reach { manager, daemons: daemons.clone(), active: active.clone() };
        answering(self.roster.managers()).into_iter().map(through).collect()
    }

    fn change(&mut self) -> Option<()> {
        let reach = self.reach()?;
        self.steps.push(Step::Change(self.workload.next(&mut self.dice, &reach)?));
        Some(())
    }

    /// One of these hosts that has no outage.
    fn sound(&mut self, hosts: Vec<HostId>) -> Option<HostId> {
        self.dice.pick(hosts.into_iter().filter(|host| !self.outages.contains_key(host)))
    }

    fn strike(&mut self) -> Option<()> {
        let (host, nth) = (self.dice.pick(self.roster.powered())?, self.dice.below(12));
        let blow = match self.dice.below(5) {
            0 | 1 => Blow::Kill(Process::Container, nth),
            2 => Blow::Kill(Process::Shim, nth),
            _ => Blow::Damage(self.dice.pick(Damage::ALL)?, nth),
        };
        self.steps.push(Step::Strike(host, blow));
        Some(())
    }

    fn begin_outage(&mut self) -> Option<()> {
        let host = self.sound(self.roster.powered()).filter(|_| self.outages.len() < MAX_OUTAGES)?;
        let other = self.dice.pick(HostId::all().filter(|other| *other != host))?;
        let process = self.dice.pick([Process::Container, Process::Shim])?;
        let outage = self.dice.pick([
            Outage::DaemonKilled,
            Outage::DaemonTerminated,
            Outage::DaemonSuspended,
            Outage::Suspended(process),
            Outage::LinkDown,
            Outage::UnheardBy(other),
            Outage::PowerOff,
            Outage::DiskFull,
        ])?;
        self.outages.insert(host, outage);
        self.steps.push(Step::Begin(host, outage));
        Some(())
    }

    fn end_outage(&mut self) -> Option<()> {
        let host = *self.dice.pick(self.outages.keys())?;
        let outage = self.outages.remove(&host)?;
        let pause = Duration::from_millis(self.dice.pick(PAUSES)?);
        self.steps.extend([Step::Pause(pause), Step::End(host, outage)]);
        Some(())
    }

    fn drain(&mut self) -> Option<()> {
        let step = match self.roster.drained.take() {
            Some(host) => Step::Move(host, Move::Activate),
            None => {
                Step::Move(*self.roster.drained.insert(self.dice.pick(self.roster.members())?), Move::Drain)
            }
        };
        self.steps.push(step);
        Some(())
    }

    /// Brings back the host that is away. If there is none, one changes its role or goes away.
    fn reseat(&mut self) -> Option<()> {
        let away = self.roster.with(&[Seat::Outside, Seat::Lost]);
        let host = self.sound(if away.is_empty() { self.roster.members() } else { away })?;
        let to = |what| Step::Move(host, what);
        let (seat, steps) = match self.roster.seats[host.0] {
            Seat::Outside => (Seat::Worker, vec![to(Move::Join)]),
            Seat::Lost => {
                (Seat::Worker, vec![Step::End(host, Outage::PowerOff), to(Move::Leave), to(Move::Join)])
            }
            // The only host at which others can join.
            Seat::Manager if self.site == Site::Homes && host.0 == 0 => return self.reseat_a_worker(),
            Seat::Manager if self.roster.managers().len() > MANAGERS => {
                (Seat::Worker, vec![to(Move::Demote)])
            }
            Seat::Manager => return self.reseat_a_worker(),
            Seat::Worker => return self.reseat_worker(host),
        };
        self.roster.seats[host.0] = seat;
        self.steps.extend(steps);
        Some(())
    }

    fn reseat_a_worker(&mut self) -> Option<()> {
        let host = self.sound(self.roster.with(&[Seat::Worker]))?;
        self.reseat_worker(host)
    }

    fn reseat_worker(&mut self, host: HostId) -> Option<()> {
        let to = |what| Step::Move(host, what);
        let (seat, steps) = self.dice.pick([
            (Seat::Manager, vec![to(Move::Promote)]),
            (Seat::Worker, vec![to(Move::Leave), to(Move::Remove), to(Move::Join)]),
            (Seat::Outside, vec![to(Move::Leave), to(Move::Remove)]),
            (Seat::Lost, vec![Step::Begin(host, Outage::PowerOff), to(Move::Remove)]),
        ])?;
        if seat != Seat::Manager {
            self.roster.drained.take_if(|drained| *drained == host);
        }
        self.roster.seats[host.0] = seat;
        self.steps.extend(steps);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_depends_on_its_seed_alone_and_grows_at_its_end() {
        assert_eq!(Plan::new(7, 3), Plan::new(7, 3));
        assert_ne!(Plan::new(7, 3).steps, Plan::new(8, 3).steps);
        assert!(Plan::new(7, 3).steps.starts_with(&Plan::new(7, 1).steps));
    }

    #[test]
    fn verdicts_come_when_only_lost_hosts_have_an_outage() {
        for seed in 0..500 {
            let mut outages = BTreeMap::new();
            for step in Plan::new(seed, 5).steps {
                match step {
                    Step::Begin(host, outage) => assert_eq!(outages.insert(host, outage), None, "{seed}"),
                    Step::End(host, outage) => assert_eq!(outages.remove(&host), Some(outage), "{seed}"),
                    Step::Judge(roster) => {
                        assert!(outages.keys().eq(&roster.with(&[Seat::Lost])), "{seed}");
                        assert!(roster.managers().len() >= MANAGERS, "{seed}");
                    }
                    _ => {}
                }
            }
        }
    }
}
