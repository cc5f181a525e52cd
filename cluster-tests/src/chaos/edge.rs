//! What happens only on the sites `front` and `homes`. Pure, and with dice of its own, like the chores.

use std::time::Duration;

use super::{dice::Dice, operation::Operation, plan::Step, workload::Reach};
use crate::{Site, front};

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
