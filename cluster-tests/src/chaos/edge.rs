//! What happens only on the sites `front` and `homes`. Pure, and with dice of its own, like the chores.

use std::time::Duration;

use super::{
    dice::Dice,
    episode::Episode,
    operation::Operation,
    plan::Step,
    roster::{HostId, Roster},
    workload::Reach,
};
use crate::{Site, front, lan::SWARM_PORTS};

/// The commands wait for an effect that an outage may hold up.
const PATIENCE: Duration = Duration::from_millis(700);

pub fn next(dice: &mut Dice, site: Site, reaches: Vec<Reach>, services: Vec<&str>) -> Option<Step> {
    let reach = dice.pick(reaches)?;
    let line = match (site, dice.below(36)) {
        (Site::Front | Site::Homes, 0) => {
            format!("service update -d --prefer {} {}", dice.pick(["nearest", "any"])?, dice.pick(services)?)
        }
        (Site::Front, 1..7) => {
            format!("address move {} {}", dice.pick([front::V4, front::V6])?, dice.pick(&reach.active)?)
        }
        (Site::Front, 7) => format!("swarm update --wireguard={}", dice.one_in(2)),
        (Site::Homes, 1..4) => return Some(Step::Reconnect { home: dice.below(2) }),
        _ => return None,
    };
    Some(Step::Operate(Operation::Interrupted(reach.change(line, []), PATIENCE)))
}

/// What comes after a verdict.
pub fn episode(dice: &mut Dice, site: Site, roster: &Roster) -> Option<Step> {
    if !matches!(site, Site::Front | Site::Homes) {
        return None;
    }
    // Homes need the public host, and only that has an address that others know.
    let is_public = |host: &HostId| site == Site::Homes && host.0 == 0;
    let episode = match dice.below(5) {
        0 => Episode::Clone(dice.pick(roster.members())?),
        1 => Episode::NewAddress(
            dice.pick(roster.members().into_iter().filter(|host| site == Site::Front || is_public(host)))?,
        ),
        2 => Episode::LockedReboot(dice.pick(roster.managers())?),
        _ => {
            let holder = dice.pick(roster.active().into_iter().filter(|host| !is_public(host)))?;
            let server = dice.pick(roster.active().into_iter().filter(|host| *host != holder))?;
            Episode::HalfCut { holder, port: dice.pick(SWARM_PORTS).filter(|_| dice.one_in(2)), server }
        }
    };
    Some(Step::Episode(episode))
}
