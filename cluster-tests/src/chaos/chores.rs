//! What operators do to services that exist: rebalancing, devices, volumes, copied images, releases, backups. Pure.
//!
//! They have dice of their own, so a seed's other steps are the same with and without them.

use super::{
    dice::Dice,
    ledger::{Key, Value},
    plan::Step,
    roster::MANAGERS,
    workload::{Change, Reach, service_writes},
};
use crate::image::IMAGE;

/// A name of the test image that only the first [`MANAGERS`] hosts are given.
pub const COPIED: &str = "copied:1";
/// The device that all hosts allow.
pub const DEVICE: &str = "/dev/zero";
/// Where tasks have it.
pub const SENSOR: &str = "/dev/sensor";
/// The stack whose config changes with each release, and where its tasks have that.
pub const RELEASED: (&str, &str) = ("released", "/revision");

#[derive(Debug)]
pub struct Chores {
    dice: Dice,
    releases: usize,
    /// Whether a service may follow its volume, and so wait for a drained host.
    pub has_tied_tasks: bool,
}

impl Chores {
    pub fn new(seed: u64) -> Self {
        Self { dice: Dice::new(!seed), releases: 0, has_tied_tasks: false }
    }

    /// Now and then a step. `reaches` has one for each manager that answers; `services` are replicated.
    pub fn next(&mut self, reaches: Vec<Reach>, services: Vec<&str>) -> Option<Step> {
        let (reach, service) = (self.dice.pick(reaches)?, self.dice.pick(services)?);
        let update = |flags: &str| reach.change(format!("service update -d {flags} {service}"), []);
        Some(Step::Change(match self.dice.below(24) {
            0 | 1 => reach.change(format!("service rebalance -d {service}"), []),
            2 => update(&format!("--device-add {DEVICE}:{SENSOR}")),
            3 => update(&format!("--no-resolve-image --image {COPIED}")),
            4 => {
                let host = *self.dice.pick(reach.daemons.iter().filter(|host| host.0 >= MANAGERS))?;
                Change { host, ..reach.change(format!("image rm {COPIED}"), []) }
            }
            5 => {
                self.has_tied_tasks = true;
                update(&format!("--follow-volumes --mount-add src={service},dst=/data"))
            }
            6 => self.release(&reach),
            7 => return Some(Step::BackUp(reach.manager)),
            8 => return Some(Step::Overreach(reach.manager, format!("service rm {service}"))),
            _ => return None,
        }))
    }

    fn release(&mut self, reach: &Reach) -> Change {
        self.releases += 1;
        let ((stack, path), revision) = (RELEASED, self.releases);
        let mut input = format!(
            "networks: {{default: {{attachable: true}}}}\nconfigs: {{page: {{content: '{revision}'}}}}\nservices:\n"
        );
        let mut writes = vec![(Key::Network(format!("{stack}_default")), Value::Present)];
        for (service, needs) in [("app", "db"), ("db", "")] {
            input += &format!(
                "  {service}: {{image: '{IMAGE}', command: rn-testd, environment: [REVISION={revision}], \
                 depends_on: [{needs}], configs: [{{source: page, target: {path}}}], stop_grace_period: 2s, deploy: \
                 {{restart_policy: {{delay: 200ms}}, update_config: {{failure_action: continue, monitor: 1s}}}}}}\n"
            );
            writes.extend(service_writes(
                &format!("{stack}_{service}"),
                Value::Number(1),
                Value::Number(revision),
            ));
        }
        Change {
            input,
            ..reach.change(format!("stack deploy --detach --resolve-image never -c - {stack}"), writes)
        }
    }
}
