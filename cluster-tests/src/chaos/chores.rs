//! What operators do to services that exist: rebalancing, devices, volumes and their moves, copied images,
//! releases, backups, and hasty operations. Pure.
//!
//! They have dice of their own, so a seed's other steps are the same with and without them.

use std::time::Duration;

use super::{
    dice::Dice,
    ledger::{Key, Value},
    operation::Operation,
    plan::Step,
    records::RECORDS,
    roster::{HostId, MANAGERS},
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

/// Those of the workload are lower.
const FIRST_REVISION: usize = 1_000_000;

#[derive(Debug)]
pub struct Chores {
    dice: Dice,
    releases: usize,
    /// Whether a service may follow its volume, and so wait for a drained host.
    pub has_tied_tasks: bool,
    has_records: bool,
}

impl Chores {
    pub fn new(seed: u64, has_records: bool) -> Self {
        Self { dice: Dice::new(!seed), releases: 0, has_tied_tasks: has_records, has_records }
    }

    /// Now and then a step. `reaches` has one for each manager that answers; `services` are replicated. Commands only
    /// wait for their effect if it `is_calm`, since they might not end during an outage.
    pub fn next(&mut self, reaches: Vec<Reach>, services: Vec<&str>, is_calm: bool) -> Option<Step> {
        let other = self.dice.pick(&reaches)?.manager;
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
            6 => self.release(&reach, true),
            7 => return Some(Step::BackUp(reach.manager)),
            8 => return Some(Step::Overreach(reach.manager, format!("service rm {service}"))),
            9 => return Some(Step::Operate(Operation::Prune(*self.dice.pick(&reach.daemons)?))),
            10..13 if self.has_records => {
                let replicas = usize::from(!self.dice.one_in(3));
                let writes = [(Key::Replicas(RECORDS.into()), Value::Number(replicas))];
                reach.change(format!("service update -d --force --replicas {replicas} {RECORDS}"), writes)
            }
            13..19 if is_calm => return self.operation(&reach, other, service).map(Step::Operate),
            19..23 if self.has_records => {
                let to = self.dice.pick(&reach.active)?;
                reach.change(format!("volume move -d {RECORDS} --to {to}"), [])
            }
            23 if self.has_records => reach.change(format!("volume move -d --cancel {RECORDS}"), []),
            _ => return None,
        }))
    }

    /// A command that waits. `other` is a manager for a second one.
    fn operation(&mut self, reach: &Reach, other: HostId, service: &str) -> Option<Operation> {
        let delay = Duration::from_millis(self.dice.pick([50, 200, 500, 1200])?);
        let revision = FIRST_REVISION + self.dice.below(FIRST_REVISION);
        let update = |flags: &str| {
            let line = format!("service update -q --env-add REVISION={revision} {flags} {service}");
            reach.change(line, [(Key::Revision(service.into()), Value::Number(revision))])
        };
        Some(match self.dice.below(6) {
            0 => Operation::Awaited(update("")),
            1 => {
                let replicas = self.dice.below(3);
                let writes = [(Key::Replicas(service.into()), Value::Number(replicas))];
                Operation::Awaited(reach.change(format!("service scale {service}={replicas}"), writes))
            }
            2 => {
                let flags = "--update-failure-action pause --no-resolve-image --image localhost:1/mistyped";
                Operation::Mistyped(service.into(), update(flags))
            }
            3 => Operation::Interrupted(self.release(reach, false), delay),
            _ => {
                let first = self.release(reach, false);
                Operation::Overlapping(first, delay, Change { host: other, ..self.release(reach, false) })
            }
        })
    }

    fn release(&mut self, reach: &Reach, is_detached: bool) -> Change {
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
            ..reach.change(
                format!("stack deploy --detach={is_detached} --resolve-image never -c - {stack}"),
                writes,
            )
        }
    }
}
