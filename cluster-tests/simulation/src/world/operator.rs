//! The operator joins machines by what `join-token` prints, and mends what does not heal by doing what `doctor` says.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use diagnosis::{Directory, Finding, Symptoms, diagnose, facts::NodeFacts};
use membership::State;
use proto::model::{ConditionCode, NodeState};
use rand::seq::IndexedRandom;

use super::{STEP, World};
use crate::{
    commands::{Command, SwarmCommand},
    host::Host,
    site::CLIENT_PORT,
};

/// How often the operator looks at the hosts, in microseconds.
const LOOK: u64 = 500_000;
/// How long `doctor` takes if a manager does not answer.
const EXAMINATION: u64 = 6_000_000;

#[derive(Default)]
pub(super) struct Operator {
    look_at: u64,
    consultations: usize,
    /// The manager to which all nodes are pointed in this consultation.
    followed: Option<SocketAddr>,
    /// All that the swarm has had, the newest first.
    pub unlock_keys: Vec<String>,
}

impl Operator {
    /// The command that makes a key prints it.
    pub(super) fn note_unlock_key(&mut self, state: &manager::store::State) {
        let mut keys = state.cluster.iter().map(|cluster| &cluster.unlock_key.0);
        if let Some(key) = keys.find(|key| !key.is_empty() && !self.unlock_keys.contains(key)) {
            self.unlock_keys.insert(0, key.clone());
        }
    }

    pub(super) fn go_away(&mut self) {
        self.look_at = u64::MAX;
    }
}

impl World {
    /// Joins the machines that are in no swarm, and looks after those whose membership has stopped.
    pub(super) fn tend(&mut self) {
        if self.now < self.operator.look_at {
            return;
        }
        self.operator.look_at = self.now + LOOK;
        for n in 0..self.hosts.len() {
            let Some(swarm) = self.hosts[n].swarm() else { continue };
            let (is_alone, is_member) =
                (matches!(*swarm.state(), State::Alone), swarm.with_member(|_| ()).is_some());
            if is_alone && n < self.joiners && !self.is_going(n) {
                self.join(n);
            } else if !is_member && !matches!(*swarm.state(), State::Joining(_)) {
                let mut facts = NodeFacts { name: format!("host{n}"), ..NodeFacts::default() };
                swarm.add_facts(&mut facts, Vec::new());
                diagnose(&[facts], &Directory::default(), &Symptoms::default())
                    .iter()
                    .for_each(|finding| self.heed(finding));
            }
        }
    }

    fn join(&mut self, n: usize) {
        let Some(manager) = self.hosts[..self.managers].choose(&mut self.rng) else { return };
        let (Some(at), Some(store)) = (manager.member(|member| member.join_addr()), manager.store()) else {
            return;
        };
        let Some(ca) = store.read().cluster.as_ref().map(|cluster| cluster.root_ca.clone()) else { return };
        let is_manager = n < self.managers;
        let token = if is_manager { ca.manager_token } else { ca.worker_token };
        self.hosts[n].command(SwarmCommand::Join { at, token, is_manager });
    }

    /// Runs `doctor` on every host, and follows its advice.
    pub(super) fn consult(&mut self) -> Result<()> {
        self.hosts.iter().for_each(|host| host.send(Command::Examine));
        (0..EXAMINATION / STEP).try_for_each(|_| self.step())?;
        let facts: Vec<_> = self.hosts.iter().map(|host| host.take_facts()).collect();
        // An operator whom one machine's advice has not helped asks another.
        let first = self.operator.consultations % self.managers;
        self.operator.consultations += 1;
        self.operator.followed = None;
        for (n, own) in facts.iter().enumerate().cycle().skip(first).take(facts.len()) {
            let Some(own) = own else { continue };
            let store = self.hosts[n].store();
            let directory = own
                .id
                .clone()
                .zip(store)
                .map(|(me, store)| member::directory(me, &store.read()))
                .unwrap_or_default();
            // A manager reaches the nodes that have a session.
            let answers = |facts: &&NodeFacts| {
                let is_ready =
                    |id| directory.nodes.get(id).is_some_and(|node| node.status.state == NodeState::Ready);
                facts.id == own.id
                    || (facts.id.as_ref().is_some_and(is_ready) && facts.membership.disconnected.is_none())
            };
            let answered: Vec<_> = facts.iter().flatten().filter(answers).cloned().collect();
            for finding in diagnose(&answered, &directory, &Symptoms::default()) {
                self.trace.line(format_args!(
                    "doctor on host {n}: {} {}: {}",
                    finding.code.as_str(),
                    finding.place(),
                    finding.message
                ));
                self.heed(&finding);
                if finding.code == ConditionCode::TasksFailing {
                    self.lift_stale_seals(n);
                }
            }
        }
        Ok(())
    }

    /// The error of a task that meets a seal says to delete that, if the node has left the swarm or `manager` lists no such move.
    fn lift_stale_seals(&self, manager: usize) {
        let Some(state) = self.hosts[manager].store().map(|store| store.read()) else { return };
        let is_restored = state.cluster.as_ref().is_some_and(|cluster| cluster.epoch != 0);
        for host in &self.hosts {
            let Some(node) = host.member(|member| member.node_id()) else { continue };
            host.volumes.lock().lift_seals(|seal| {
                seal.node != node || (is_restored && state.volume_moves.get(&seal.id).is_none())
            });
        }
    }

    /// Types the first command that a finding gives for a machine that is there.
    fn heed(&mut self, finding: &Finding) {
        let evidence = finding.evidence.iter().map(ToString::to_string);
        let repairs = finding.repairs.iter().map(|repair| repair.command.clone());
        let text = repairs
            .chain(evidence)
            .chain([finding.message.clone(), finding.help.clone()])
            .collect::<Vec<_>>()
            .join(" ");
        let follow = text.split_once("rnctl swarm follow ").and_then(|(_, rest)| {
            rest.split_whitespace().next()?.trim_end_matches([',', ';', '.']).parse::<SocketAddr>().ok()
        });
        let follow = follow.map(|advised| *self.operator.followed.get_or_insert(advised));
        // That advice names its nodes by a condition, since the managers may never have heard their names.
        let is_for_stranded = follow.is_some() && text.contains("knows only former addresses");
        // A node that has never had a session is in no manager's findings, and its own cannot name an address.
        let has_placeholder = text.contains("of the managers: rnctl swarm follow MANAGER");
        let follow = follow.or_else(|| self.leaders_join_addr().filter(|_| has_placeholder));
        let is_meant = |host: &&Host| {
            let is_stranded =
                host.member(|member| member.links.status.borrow().manager.is_none()) == Some(true);
            (is_for_stranded && is_stranded)
                || finding.nodes.iter().any(|node| node.label == format!("host{}", host.n))
        };
        for host in self.hosts.iter().filter(is_meant) {
            let command = match follow {
                Some(manager) if self.net.inner().hosts[host.n].place.addr == manager.ip() => continue,
                Some(manager) => SwarmCommand::Follow(manager),
                None if text.contains("swarm unlock") => {
                    SwarmCommand::Unlock(self.operator.unlock_keys.clone())
                }
                None if text.contains("rnctl swarm leave --force") => SwarmCommand::Leave { force: true },
                None if text.contains("to stop trying: rnctl swarm leave") => {
                    SwarmCommand::Leave { force: false }
                }
                None => continue,
            };
            self.trace.count("advice followed", 1);
            host.command(command);
        }
    }

    fn leaders_join_addr(&self) -> Option<SocketAddr> {
        self.hosts.get(self.leader()?)?.member(|member| member.join_addr())
    }

    /// Invariant 31: a machine anywhere can join at the address that a manager prints, and so at those in `info` that are outer ones.
    pub(super) fn check_entrances(&self) -> Result<()> {
        for host in self.hosts.iter().filter(|host| host.store().is_some()) {
            let Some((printed, listed)) =
                host.member(|member| (member.join_addr(), member.remote_managers()))
            else {
                continue;
            };
            let outer = listed
                .into_iter()
                .map(|(_, addr)| addr)
                .filter(|addr| proto::model::VpnNumber::of(addr.ip()).is_none());
            for addr in outer.chain([printed]) {
                let mut inner = self.net.inner();
                let spare = self.spare.n;
                inner.hosts[spare].on = true;
                let reached = inner.carry(spare, CLIENT_PORT, addr);
                inner.hosts[spare].on = false;
                let listens =
                    reached.is_some_and(|arrival| inner.listener(arrival.host, addr.port()).is_some());
                ensure!(listens, "nobody can join at {addr}, which host {} prints (invariant 31)", host.n);
            }
        }
        Ok(())
    }
}
