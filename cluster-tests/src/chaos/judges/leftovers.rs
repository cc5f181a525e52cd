//! The last judge: after everything is removed, the hosts are as they were.

use anyhow::{Context, Result, ensure};

use crate::{
    chaos::{
        roster::Roster,
        survey::{Owner, Survey},
        world::World,
    },
    inventory::Inventory,
    wait,
};

/// The gateway bridge stays after `swarm leave`, as in Docker.
const STAYS: &[&str] =
    &["rn_gwbridge", "rn-user", "rn-transit", "rn-gateway", "table ip filter", "table ip6 filter"];

pub fn nothing_is_left(world: &World, roster: &Roster) -> Result<()> {
    wait::until("everything can be removed", wait::LONG, || remove_all(world, roster))?;
    let (managers, members) = (roster.managers(), roster.members());
    for host in members.iter().filter(|host| !managers.contains(host)).chain(&managers) {
        world.rnctl(*host, "swarm leave --force").with_context(|| format!("{host} leaves"))?;
    }
    roster.powered().into_iter().try_for_each(|host| {
        wait::until(&format!("nothing is left on {host}"), wait::SHORT, || {
            Inventory::of(world.host(host))?.assert_only(&world.pristine[host.0], STAYS)
        })
    })
}

/// Removes what there is, and only succeeds if there was nothing.
fn remove_all(world: &World, roster: &Roster) -> Result<()> {
    let survey = Survey::take(world, roster)?;
    let swarm = survey.swarm();
    let by_hand = survey.containers.iter().filter(|c| !matches!(c.owner, Owner::Task { .. }));
    let mut commands: Vec<_> = by_hand.map(|c| (c.host, format!("rm -f {}", c.name))).collect();
    commands.extend(swarm.services.iter().map(|s| (swarm.told_by, format!("service rm {}", s.name))));
    commands.extend(swarm.secrets.iter().map(|name| (swarm.told_by, format!("secret rm {name}"))));
    commands.extend(swarm.overlays.iter().map(|name| (swarm.told_by, format!("network rm {name}"))));
    for (host, line) in &commands {
        world.rnctl(*host, line).with_context(|| format!("{host}: rnctl {line}"))?;
    }
    let containers: Vec<String> = survey.containers.iter().map(ToString::to_string).collect();
    ensure!(commands.is_empty() && containers.is_empty(), "there were still {commands:?} {containers:?}");
    Ok(())
}
