//! Carries out a plan.

use std::{collections::VecDeque, fmt::Display, thread};

use anyhow::{Context, Result, anyhow};

use super::{
    border::Border,
    evidence, judges,
    membership::Move,
    operation,
    plan::{Plan, Step},
    restore::Backup,
    roster::{HostId, Roster},
    workload::Change,
    world::World,
};
use crate::{interrupt, wait};

/// A run of a plan on real daemons. They end when it is dropped.
pub struct Run<'a> {
    plan: &'a Plan,
    border: Option<Border>,
    world: World,
    roster: Roster,
    /// Changes of the membership that have not succeeded yet, in their order.
    postponed: VecDeque<(HostId, Move)>,
    /// The steps so far with their outcomes.
    journal: String,
    is_verbose: bool,
}

impl<'a> Run<'a> {
    /// Creates the hosts. If `is_verbose`, each step is printed when it is done.
    pub fn new(plan: &'a Plan, is_verbose: bool) -> Result<Self> {
        let world = World::new(plan.site)?;
        Ok(Self {
            plan,
            border: plan.has_border.then(|| Border::watch(&world.cluster)).transpose()?,
            world,
            roster: Roster::default(),
            postponed: VecDeque::new(),
            journal: String::new(),
            is_verbose,
        })
    }

    /// Does all steps. The error has the seed, the steps, the violations, and where the logs are.
    pub fn execute(&mut self) -> Result<()> {
        let outcome = self.steps();
        // A panic explains other failures.
        let Err(error) = judges::nobody_has_panicked(&self.world).and(outcome) else { return Ok(()) };
        interrupt::check()?;
        let Plan { seed, rounds, site, .. } = self.plan;
        let verdict = format!(
            "seed {seed} failed: {error:#}\nto repeat it: make chaos SEED={seed} ROUNDS={rounds} SITE={site}"
        );
        let kept = match evidence::keep(&self.world, *seed, &format!("{}{verdict}\n", self.journal)) {
            Ok(dir) => format!("logs and state of the hosts: {}", dir.display()),
            Err(error) => format!("cannot keep the logs: {error:#}"),
        };
        Err(anyhow!("{}{verdict}\n{kept}", if self.is_verbose { "" } else { &self.journal }))
    }

    fn steps(&mut self) -> Result<()> {
        if self.plan.has_old_hosts {
            self.world.cluster.hosts.iter_mut().step_by(2).try_for_each(crate::Host::use_old_system)?;
        }
        self.world.form_swarm(self.plan.gossip_threshold)?;
        let restricted = self.border.as_ref().map(Border::creation);
        for change in self.plan.opening.iter().chain(&restricted) {
            let step = Step::Change(change.clone());
            self.change(change).with_context(|| format!("before any fault, {step}"))?;
            self.note(&step, "");
        }
        let backup = self.plan.restores.then(|| Backup::take(&self.world)).transpose()?;
        for step in &self.plan.steps {
            interrupt::check()?;
            let remark = self.step(step).with_context(|| step.to_string())?;
            self.note(step, &remark);
            self.border.iter().try_for_each(Border::nothing_forbidden_has_arrived)?;
        }
        if let Some(backup) = backup {
            backup.restore(&mut self.world, &self.roster).context("the restore")?;
            let verdict = Step::Judge(self.roster.clone());
            self.step(&verdict).context("after the restore")?;
            self.note(&verdict, "after the restore");
            // Now the evidence of a failure still has the restricted tasks and their rules.
            self.border.iter().try_for_each(Border::nothing_forbidden_has_arrived)?;
        }
        self.border.iter().try_for_each(|border| border.remove_service(&self.world))?;
        let outlasted = judges::doctor_finds_nothing(&self.world, &self.roster)?;
        self.note(&"doctor", &outlasted);
        self.border.iter().try_for_each(Border::nothing_forbidden_has_arrived)?;
        judges::nothing_is_left(&self.world, &self.roster)
    }

    /// Returns a remark for the journal. Commands may fail under faults; that is no failure of the run.
    fn step(&mut self, step: &Step) -> Result<String> {
        let remark = |word: &str, error: anyhow::Error| format!("{word}: {error:#}");
        match step {
            Step::Change(change) => {
                return Ok(self.change(change).err().map(|e| remark("failed", e)).unwrap_or_default());
            }
            Step::Operate(operation) => {
                let answer = operation.carry_out(&mut self.world)?;
                return Ok(answer.err().map(|e| remark("failed", e)).unwrap_or_default());
            }
            Step::Move(host, what) => {
                self.postponed.push_back((*host, *what));
                return Ok(self.catch_up().err().map(|e| remark("postponed", e)).unwrap_or_default());
            }
            Step::BackUp(host) => {
                let file = self.world.cluster.hosts[host.0].dir().join("swarm.backup").display().to_string();
                if let Err(error) = self.world.rnctl(*host, &format!("swarm backup {file}")) {
                    return Ok(remark("failed", error));
                }
                return self.world.rnctl(*host, &format!("swarm restore --verify {file}"));
            }
            Step::Overreach(host, line) => {
                let refusal = self.world.rnctl_as_reader(*host, line).err().context("it was allowed")?;
                return Ok(remark("refused", refusal));
            }
            Step::Strike(host, blow) => {
                return Ok(blow.strike(self.world.host(*host)).unwrap_or_else(|e| remark("missed", e)));
            }
            Step::Begin(host, outage) => outage.begin(&mut self.world, *host)?,
            Step::End(host, outage) => outage.end(&mut self.world, *host)?,
            Step::Reconnect { home } => self.world.cluster.lan.reconnect_home(*home)?,
            Step::Episode(episode) => episode.run(&mut self.world, &self.roster.members())?,
            Step::Pause(time) => thread::sleep(*time),
            Step::Judge(roster) => {
                self.roster = roster.clone();
                wait::until("the membership can be changed", wait::LONG, || self.catch_up())?;
                wait::until("mistakes can be repaired", wait::LONG, || operation::repair(&mut self.world))?;
                judges::moves_end(&self.world)?;
                judges::all_is_right(&self.world, roster)?;
                judges::records_are_whole(&mut self.world)?;
                self.border
                    .iter()
                    .try_for_each(|border| border.allowed_packets_arrive(&self.world, roster))?;
            }
        }
        Ok(String::new())
    }

    fn change(&mut self, change: &Change) -> Result<()> {
        let answer = self.world.rnctl_with(change.host, &change.line, &change.input);
        self.world.ledger.record(&change.writes, answer.is_ok());
        answer.map(drop)
    }

    fn catch_up(&mut self) -> Result<()> {
        while let Some(&(host, what)) = self.postponed.front() {
            what.attempt(&mut self.world, host).with_context(|| format!("{what:?} of {host}"))?;
            self.postponed.pop_front();
        }
        Ok(())
    }

    fn note(&mut self, step: &impl Display, remark: &str) {
        // The time of day as in the daemons' logs.
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        let (seconds, millis) = (now.as_secs(), now.subsec_millis());
        let mut line = format!(
            "{:02}:{:02}:{:02}.{millis:03} {step}\n",
            seconds / 3600 % 24,
            seconds / 60 % 60,
            seconds % 60
        );
        line.extend(remark.lines().map(|text| format!("{:16}{text}\n", "")));
        if self.is_verbose {
            print!("{line}");
        }
        self.journal += &line;
    }
}
