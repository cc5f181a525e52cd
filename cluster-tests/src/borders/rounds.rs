//! Carries out a round. Packets are compared during it where the manual promises something, and after it.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;

use super::{
    background::Senders,
    commands::{self, Malformed},
    model::{self, Verdict},
    packets::{self, Demand, OpenCalls},
    plan::{Round, SPARE_HOST},
    probes::{Caller, Probe, Target},
    rules::Policy,
    world::World,
};
use crate::{chaos::dice::Dice, front, host, lan, wait};

pub fn run(world: &mut World, round: &Round, dice: &mut Dice) -> Result<()> {
    if let Round::Rules(next) = round {
        return change_rules(world, next, dice);
    }
    let is_sent = |probe: &Probe| match *round {
        // A namespace that outlives its container is not the product's concern.
        Round::NewContainer(member) => probe.caller != Caller::Member(member),
        // The rules for its callers are in its own namespace.
        Round::FlushInContainer(member) => probe.target != Target::Peer(member),
        _ => true,
    };
    world.scene.may_lack_tables = matches!(round, Round::Flush(_) | Round::DaemonKilled(_));
    let mut senders = start_senders(world, &[&world.policy], is_sent, dice);
    if let Round::DaemonRestarted(host) | Round::DaemonKilled(host) = *round {
        doubt_answers(world, host);
    }
    disturb(world, round)?;
    packets::compare_some(world, Demand::Eventually, is_sent)?;
    senders.stop()?;
    world.scene.may_lack_tables = false;
    if matches!(round, Round::HolderKilled) {
        return Ok(());
    }
    world.converge()?;
    packets::compare_some(world, Demand::Now, |probe| !is_sent(probe))
}

/// A daemon stores only the answers of containers whose destinations are enforced.
fn doubt_answers(world: &mut World, host: usize) {
    for (member, rules) in world.policy.rules.iter().enumerate() {
        if world.scene.members[member].host == host && (rules.is_audit || rules.allow_to.is_none()) {
            world.scene.answers[member].iter_mut().for_each(|answer| answer.may_be_forgotten = true);
        }
    }
}

fn change_rules(world: &mut World, next: &Policy, dice: &mut Dice) -> Result<()> {
    let open = OpenCalls::open(world, next, dice)?;
    let mut senders = start_senders(world, &[&world.policy, next], |_| true, dice);
    for line in commands::changes(&world.scene.members, &world.policy, next) {
        world.manage(&line)?;
    }
    world.converge()?;
    senders.stop()?;
    world.policy = next.clone();
    open.compare(world)?;
    packets::compare_all(world, Demand::Now)
}

/// They send what no mixture of the policies lets pass freely, in random order.
fn start_senders(
    world: &World,
    policies: &[&Policy],
    is_sent: impl Fn(&Probe) -> bool,
    dice: &mut Dice,
) -> Senders {
    let mut senders = Senders::default();
    for caller in Caller::all(&world.scene) {
        let probes = packets::probes_of(world, caller, policies).into_iter().filter(&is_sent);
        let messages = dice.sample(probes, usize::MAX).into_iter().filter_map(|probe| {
            let verdicts = model::verdicts(&world.scene, policies, &probe);
            (!verdicts.contains(&Verdict::Passes))
                .then(|| world.ledger.enter(probe, verdicts, "in the background"))
        });
        senders.add(&caller.ns(&world.scene), messages.collect(), &world.ledger);
    }
    senders
}

fn disturb(world: &mut World, round: &Round) -> Result<()> {
    match *round {
        Round::Rules(_) => Ok(()),
        Round::MalformedRules => malformed_rules_change_nothing(world),
        Round::NewContainer(member) => {
            world.release(member);
            world.replace(member)?;
            world.meet(member)
        }
        Round::Flush(host) => world.cluster.hosts[host].ns.shell("nft flush ruleset"),
        Round::FlushInContainer(member) => flush_and_await_repair(&world.scene.containers[member].ns()),
        Round::DaemonRestarted(host) => {
            world.cluster.hosts[host].stop(Signal::SIGTERM)?;
            world.cluster.hosts[host].start()
        }
        Round::DaemonKilled(host) => kill_daemon(world, host),
        Round::AddressesMoved(host) => move_addresses(world, host),
        Round::HolderKilled => {
            move_addresses(world, SPARE_HOST)?;
            // A namespace answers packets even without processes.
            world.cluster.lan.cut(&world.cluster.hosts[SPARE_HOST].port)?;
            world.cluster.hosts[SPARE_HOST].stop(Signal::SIGKILL)?;
            host::sweep(world.cluster.hosts[SPARE_HOST].dir());
            world.scene.nodes[SPARE_HOST].is_alive = false;
            Ok(())
        }
    }
}

fn flush_and_await_repair(ns: &Path) -> Result<()> {
    let nft = |command: &str| host::success(lan::command(ns, "nft").arg(command).output()?);
    let tables = nft("list tables")?;
    nft("flush ruleset")?;
    wait::until("the container's tables are back", wait::LONG, || {
        let now = nft("list tables")?;
        ensure!(tables.lines().all(|table| now.contains(table)), "it had {tables:?}, and has {now:?}");
        Ok(())
    })
}

fn kill_daemon(world: &mut World, host: usize) -> Result<()> {
    world.cluster.hosts[host].stop(Signal::SIGKILL)?;
    // Relays and floating addresses need a daemon.
    let needs_no_daemon = |probe: &Probe| match (probe.caller, probe.target) {
        (Caller::Member(member), Target::Outside) => world.policy.rules[member].egress.is_empty(),
        _ => false,
    };
    packets::compare_some(world, Demand::Now, needs_no_daemon).context("without the daemon")?;
    packets::compare_some(world, Demand::Nothing, |probe| !needs_no_daemon(probe))
        .context("without the daemon")?;
    world.cluster.hosts[host].ns.shell("nft flush ruleset")?;
    packets::compare_all(world, Demand::Nothing).context("without the daemon, after nft flush ruleset")?;
    world.cluster.hosts[host].start()
}

fn move_addresses(world: &World, host: usize) -> Result<()> {
    let name = &world.cluster.hosts[host].name;
    [front::V4, front::V6]
        .iter()
        .try_for_each(|addr| world.manage(&format!("address move {addr} {name}")).map(drop))
}

fn malformed_rules_change_nothing(world: &World) -> Result<()> {
    let service = &world.scene.members[0];
    let spec = || world.cluster.inspect(service.name, "{{json .Spec}}");
    let before = spec()?;
    for Malformed { line, place, rule } in commands::malformed(service) {
        let (_, said) = world.cluster.manager().rnctl_fails(&line.split(' ').collect::<Vec<_>>())?;
        ensure!(
            said.contains(place) && said.contains(rule),
            "rnctl {line} should name {place} and {rule}: {said}"
        );
    }
    let after = spec()?;
    ensure!(after == before, "the service was {before}, and is {after}");
    world.converge()
}
