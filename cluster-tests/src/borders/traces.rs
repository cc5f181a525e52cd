//! Compares what `rnctl trace` says about some of the probes with the model.

use std::thread;

use anyhow::{Result, ensure};

use super::{
    model::{self, Verdict},
    probes::{Caller, Entry, Probe, Target},
    world::World,
};
use crate::chaos::dice::Dice;

/// Takes a refused and an allowed probe for each kind of target.
pub fn compare(world: &World, dice: &mut Dice) -> Result<()> {
    let kinds: [fn(&Probe) -> bool; 3] = [
        |probe| {
            matches!(probe.caller, Caller::Member(_))
                && matches!(probe.target, Target::Outside | Target::Node)
        },
        |probe| matches!(probe.target, Target::Peer(_)),
        |probe| {
            probe.caller == Caller::Outside
                && matches!(probe.target, Target::Published { entry: Entry::Node(_), .. })
        },
    ];
    let mut probes =
        Vec::from_iter(Caller::all(&world.scene).into_iter().flat_map(|caller| caller.probes(&world.scene)));
    probes.retain(|probe| model::verdicts(&world.scene, &[&world.policy], probe).len() == 1);
    let is_refused =
        |probe: &Probe| model::verdicts(&world.scene, &[&world.policy], probe).contains(&Verdict::Refused);
    let mut chosen = Vec::new();
    for is_of_kind in kinds {
        let (refused, allowed): (Vec<_>, Vec<_>) =
            probes.iter().copied().filter(is_of_kind).partition(is_refused);
        chosen.extend(dice.pick(refused).into_iter().chain(dice.pick(allowed)));
    }
    // At once, since a datagram that is refused in silence takes its time.
    thread::scope(|scope| {
        let threads: Vec<_> =
            chosen.iter().map(|probe| scope.spawn(|| trace(world, probe, is_refused(probe)))).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

fn trace(world: &World, probe: &Probe, is_refused: bool) -> Result<()> {
    let suffix = probe.protocol.suffix();
    let (host, line) = match (probe.caller, probe.target, probe.source) {
        (Caller::Member(member), ..) => (
            world.host_for(member),
            format!("trace {} {}{suffix}", world.scene.members[member].name, probe.to),
        ),
        (_, Target::Published { entry: Entry::Node(node), .. }, Some(client)) => {
            let node = &world.cluster.hosts[node].name;
            (world.cluster.manager(), format!("trace --client {client} {node}:{}{suffix}", probe.to.port()))
        }
        _ => return Ok(()),
    };
    let output = host.try_rnctl(&line.split(' ').collect::<Vec<_>>())?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    let failed_hop = said.lines().find_map(|line| line.strip_prefix("✗ ")?.split(' ').next());
    let agrees = if is_refused {
        failed_hop == Some("policy") && output.status.code() == Some(1)
    } else {
        failed_hop.is_none() && said.contains('✓')
    };
    ensure!(
        agrees,
        "{} is refused: {is_refused}, but rnctl {line} says:\n{said}",
        probe.describe(&world.scene)
    );
    Ok(())
}
