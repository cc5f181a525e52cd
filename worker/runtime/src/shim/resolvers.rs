//! Keeps the `resolv.conf` of running containers in step with the machine's.

use std::collections::BTreeSet;

use proto::model::ContainerId;

use super::ShimRuntime;
use crate::resolution::{self, Machine};

/// The machine's files as they were last read, and the containers that have been given them.
#[derive(Debug, Default)]
pub struct FollowedResolvers {
    machine: Machine,
    containers: BTreeSet<ContainerId>,
}

impl ShimRuntime {
    /// Reads the machine's name servers and search domains, and passes a change on. Blocks.
    pub fn follow_resolvers(&self, followed: &mut FollowedResolvers) {
        let machine = Machine::detect_resolvers();
        if machine != followed.machine {
            *followed = FollowedResolvers { machine, containers: BTreeSet::new() };
        }
        // One that was being created during the change is missing in the first list, so each new one is looked at.
        let running = self.table.running();
        for record in running.iter().filter(|record| !followed.containers.contains(&record.id)) {
            let Some(settings) = &record.resolver else { continue };
            let _one_at_a_time = self.editing.lock();
            let dir = self.config.dir(record.id.as_str());
            if let Err(error) = resolution::follow_machine(&dir, &followed.machine, settings) {
                tracing::warn!(container = record.name, %error, "cannot update the container's /etc/resolv.conf");
            }
        }
        followed.containers = running.iter().map(|record| record.id.clone()).collect();
    }
}
