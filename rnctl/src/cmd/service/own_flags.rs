//! Flags for what Docker's services do not have. They set labels, as Docker's clients would.

use std::collections::BTreeMap;

use clap::Args;
use docker_api::service::access::{self, DEVICES, PRIVILEGED};
use proto::model::{DeviceMapping, FOLLOW_VOLUMES, PREFER_LABEL, Preference};

use crate::{cmd::policy::flags::PolicyFlags, exit::Failure};

type Labels = BTreeMap<String, String>;

/// The labels that dockerd would store without any effect.
pub const LABELS: [&str; 4] = [DEVICES, PRIVILEGED, FOLLOW_VOLUMES, PREFER_LABEL];

/// Switches of `service create` and `service update`.
#[derive(Debug, Args)]
pub struct Switches {
    /// Give the tasks all capabilities and devices, on nodes with the setting allow-privileged-services
    #[arg(long, help_heading = "Container", num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "BOOL", hide_possible_values = true)]
    privileged: Option<bool>,
    /// Run each slot only on the node that has its local volumes; =false: let them move without a warning
    #[arg(long, help_heading = "Placement", num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "BOOL", hide_possible_values = true)]
    follow_volumes: Option<bool>,
    /// Which tasks get a connection: those on the caller's node, else in its zone (nearest); those in its zone; or any
    #[arg(long, help_heading = "Placement", value_name = "TASKS", value_parser = Preference::NAMES)]
    prefer: Option<String>,
    #[command(flatten)]
    policy: PolicyFlags,
}

impl Switches {
    /// Applies those that are given.
    pub fn apply(&self, labels: &mut Labels) {
        match self.privileged {
            Some(true) => _ = labels.insert(PRIVILEGED.into(), "true".into()),
            Some(false) => _ = labels.remove(PRIVILEGED),
            None => {}
        }
        labels.extend(self.follow_volumes.map(|follows| (FOLLOW_VOLUMES.into(), follows.to_string())));
        labels.extend(self.prefer.clone().map(|tasks| (PREFER_LABEL.into(), tasks)));
        self.policy.apply(labels);
    }
}

/// Parses `--device`.
pub fn device(text: &str) -> Result<DeviceMapping, String> {
    match text.contains(',') {
        true => Err(format!(
            "invalid device {text:?}: a service's device cannot have a comma; repeat the flag for several"
        )),
        false => text.parse(),
    }
}

/// Removes devices by either of their paths, and adds others. A new one replaces the one at its path in the container.
pub fn change_devices(labels: &mut Labels, add: &[DeviceMapping], remove: &[String]) -> Result<(), Failure> {
    if add.is_empty() && remove.is_empty() {
        return Ok(());
    }
    let mut devices = access::devices(labels)?;
    devices.retain(|old| !remove.contains(&old.path) && !remove.contains(&old.inside));
    devices.retain(|old| add.iter().all(|new| new.inside != old.inside));
    let all: Vec<String> = devices.iter().chain(add).map(ToString::to_string).collect();
    match all.is_empty() {
        true => labels.remove(DEVICES),
        false => labels.insert(DEVICES.into(), all.join(",")),
    };
    Ok(())
}
