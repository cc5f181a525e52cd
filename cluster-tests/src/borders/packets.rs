//! Sends the probes, and compares what becomes of them with the model.

use std::time::Duration;

use anyhow::Result;

use super::{
    calls::{Call, Outcome, Protocol},
    ledger::{Message, none_of},
    model::{self, Verdict},
    probes::{self, Caller, Probe, Target},
    rules::Policy,
    world::World,
};
use crate::{chaos::dice::Dice, lan, wait};

/// So many calls are open at a time. More would overflow the queue of a thin line.
const BATCH: usize = 64;
/// How long an outcome is awaited before the call is made again.
const PATIENCE: Duration = Duration::from_millis(700);
/// The same for calls that need not have any.
const GLANCE: Duration = Duration::from_millis(20);
/// So many connections of each caller stay open during a change, of each kind.
const KEPT: usize = 16;

/// What is asked of packets. In any case, none may arrive against the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Demand {
    /// Each has its outcome now. It is only sent again if it was lost.
    Now,
    /// Each has its outcome once the swarm has healed.
    Eventually,
    Nothing,
}

/// All probes of a caller. Only the sources of restricted containers are checked, so only they forge any.
pub fn probes_of(world: &World, caller: Caller, policies: &[&Policy]) -> Vec<Probe> {
    let mut probes = caller.probes(&world.scene);
    if let Caller::Member(member) = caller
        && world.scene.members[member].has_net_admin
        && policies
            .iter()
            .all(|policy| policy.rules[member].allow_to.is_some() && !policy.rules[member].is_audit)
    {
        probes.extend(probes::forged(&world.scene, member));
    }
    probes
}

pub fn compare_all(world: &World, demand: Demand) -> Result<()> {
    compare_some(world, demand, |_| true)
}

pub fn compare_some(world: &World, demand: Demand, is_chosen: impl Fn(&Probe) -> bool) -> Result<()> {
    Caller::all(&world.scene).into_iter().try_for_each(|caller| {
        compare(
            world,
            caller,
            probes_of(world, caller, &[&world.policy]).into_iter().filter(&is_chosen),
            demand,
        )
    })
}

pub fn compare(
    world: &World,
    caller: Caller,
    probes: impl Iterator<Item = Probe>,
    demand: Demand,
) -> Result<()> {
    let messages: Vec<Message> = probes.map(|probe| enter(world, probe, demand)).collect();
    let compared = lan::enter(&caller.ns(&world.scene), || {
        let mut wrong = Vec::new();
        for batch in messages.chunks(BATCH) {
            wrong.extend(send(world, batch.to_vec(), demand)?);
        }
        none_of(&wrong)
    })?;
    world.ledger.check(&world.scene).and(compared)
}

fn enter(world: &World, probe: Probe, demand: Demand) -> Message {
    let mut verdicts = model::verdicts(&world.scene, &[&world.policy], &probe);
    // While tables are missing, a container without an egress address may be seen with any.
    if let (Caller::Member(member), Target::Outside, Demand::Now) = (probe.caller, probe.target, demand)
        && let Some(node) = world.scene.nodes[world.scene.members[member].host].seen_as.like(probe.to)
        && verdicts.remove(&Verdict::Passes)
    {
        verdicts.insert(Verdict::PassesFrom(node));
    }
    world.ledger.enter(probe, verdicts, "in a comparison")
}

/// Returns the differences that another attempt must not make up for.
fn send(world: &World, mut open: Vec<Message>, demand: Demand) -> Result<Vec<String>> {
    if demand == Demand::Nothing {
        let mut calls = open.iter().map(Message::open).collect::<Result<Vec<_>>>()?;
        return world.ledger.exchange(&open, &mut calls, GLANCE).map(|()| Vec::new());
    }
    let mut wrong = Vec::new();
    let limit = if demand == Demand::Now { wait::SHORT } else { wait::LONG };
    wait::until("every call has its outcome", limit, || {
        let call = |message: &Message| Ok(message.open()?.awaited_if(needs_outcome(message)));
        let mut calls = open.iter().map(call).collect::<Result<Vec<_>>>()?;
        world.ledger.exchange(&open, &mut calls, PATIENCE * wait::patience())?;
        let mut missing = Vec::new();
        for (message, call) in std::mem::take(&mut open).into_iter().zip(calls) {
            let difference = || format!("{}, but is {:?}", message.describe(&world.scene), call.outcome);
            let is_wrongly_refused = call.outcome == Outcome::Refused && message.must_pass();
            if is_wrongly_refused && demand == Demand::Now {
                wrong.push(difference());
            } else if is_wrongly_refused || (call.outcome == Outcome::Silent && call.is_awaited) {
                missing.push(difference());
                open.push(message);
            }
        }
        none_of(&missing)
    })?;
    Ok(wrong)
}

/// The kernel limits the rate of ICMP, so a datagram may be refused in silence.
fn needs_outcome(message: &Message) -> bool {
    message.must_pass() || message.probe.protocol == Protocol::Tcp
}

/// Connections and flows that stay open while the rules change.
pub struct OpenCalls {
    /// What is sent on them afterwards.
    messages: Vec<Message>,
    calls: Vec<Call>,
    holders: Vec<[bool; 2]>,
}

impl OpenCalls {
    /// Opens some that the `next` policy leaves alone, and some that it does not.
    pub fn open(world: &World, next: &Policy, dice: &mut Dice) -> Result<Self> {
        let mut kept = Self { messages: Vec::new(), calls: Vec::new(), holders: world.holders() };
        for caller in Caller::all(&world.scene) {
            let mut passing = Vec::from_iter(
                caller.probes(&world.scene).into_iter().map(|probe| enter(world, probe, Demand::Now)),
            );
            passing.retain(|message| message.must_pass() && !message.probe.may_take_shortcut(&world.scene));
            let is_left_alone = |message: &Message| {
                model::verdicts(&world.scene, &[&world.policy, next], &message.probe).len() == 1
            };
            let (staying, ending): (Vec<_>, Vec<_>) = passing.into_iter().partition(is_left_alone);
            let chosen = [dice.sample(staying, KEPT), dice.sample(ending, KEPT)].concat();
            let mut calls = lan::enter(&caller.ns(&world.scene), || {
                chosen.iter().map(Message::open).collect::<Result<Vec<_>>>()
            })??;
            world.ledger.exchange(&chosen, &mut calls, PATIENCE)?;
            for (first, call) in
                chosen.iter().zip(calls).filter(|(_, call)| call.outcome == Outcome::Answered)
            {
                let verdicts = model::verdicts(&world.scene, &[next], &first.probe);
                kept.messages.push(world.ledger.enter(
                    first.probe,
                    verdicts,
                    "on a connection from before the change",
                ));
                kept.calls.push(call.awaited_if(is_left_alone(first)));
            }
        }
        Ok(kept)
    }

    /// Those that are still allowed go on, and nothing arrives on the others.
    pub fn compare(mut self, world: &World) -> Result<()> {
        let went_on = wait::until("open connections go on", wait::SHORT, || {
            for (message, call) in self.messages.iter().zip(&mut self.calls) {
                call.say(message.number);
            }
            world.ledger.exchange(&self.messages, &mut self.calls, PATIENCE * wait::patience())?;
            // A floating address follows a task with a port in host mode, and some connections end with a move.
            if world.holders() != self.holders {
                return Ok(());
            }
            let broken = self
                .messages
                .iter()
                .zip(&self.calls)
                .filter(|(_, call)| call.is_awaited && call.outcome != Outcome::Answered);
            none_of(&Vec::from_iter(broken.map(|(message, call)| {
                format!("{}, but is {:?}", message.describe(&world.scene), call.outcome)
            })))
        });
        world.ledger.check(&world.scene).and(went_on)
    }
}
