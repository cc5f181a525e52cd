//! What becomes of the container when the node joins or leaves a swarm.

use std::{sync::Arc, time::Duration};

use proto::model::EndpointSettings;
use runtime::Container;
use tokio::time::Instant;

use super::ContainerController;
use crate::containers::{
    is_alive,
    membership::SwarmAccess,
    run::{released, running},
};

/// After a membership has begun, no container is started automatically for this long.
const RESTART_HOLD: Duration = Duration::from_millis(200);

impl ContainerController {
    /// Reacts to a change of the node's membership.
    pub(super) async fn on_membership(&mut self) {
        let access = self.access.borrow_and_update().clone();
        if !self.needs_swarm() {
            return;
        }
        let alive = self.runtime_container().filter(|c| is_alive(&c.state));
        match access {
            SwarmAccess::Member(swarm) => {
                self.restart_at = self.restart_at.map(|at| at.max(Instant::now() + RESTART_HOLD));
                if self.attaching.as_ref().is_some_and(|attaching| !Arc::ptr_eq(&attaching.swarm, &swarm)) {
                    self.cancel("lost this node's membership in the swarm");
                }
                if self.is_active() {
                    return;
                }
                let assigned = swarm.assigned.borrow().clone();
                let task = self.definition.task.as_ref().and_then(|id| assigned.tasks.get(id)).cloned();
                match (alive, task) {
                    (Some(container), Some(task)) => {
                        let workload = running(&self.definition, Some(&task), &container.record);
                        self.supervise(Arc::new(workload), Some(swarm), Some(container));
                    }
                    // It is attached again once the managers answer.
                    (Some(container), None) if self.definition.task.is_some() => self.adopt_here(container),
                    (Some(container), None) => self.unplug(Some(container)).await,
                    (None, _) => self.release_task("its container has ended"),
                }
            }
            SwarmAccess::Detached => {
                self.cancel("lost this node's membership in the swarm");
                if self.run.as_ref().is_some_and(|run| run.swarm.is_some()) {
                    self.run = None;
                }
            }
            SwarmAccess::Left => {
                self.cancel("lost the swarm, which this node has left,");
                self.unplug(alive).await;
            }
        }
    }

    /// Continues without the swarm's networks.
    async fn unplug(&mut self, alive: Option<Container>) {
        if let Some(run) = self.run.take()
            && let Some((swarm, task)) = run.attachment().map(|(swarm, task)| (swarm.clone(), task.clone()))
        {
            drop(run);
            swarm.reports.report(task, released("the node has left the swarm"));
        }
        self.definition.task = None;
        self.definition.interfaces.retain(|i| i.local.is_some());
        // One that does not run and has no other network keeps their names, rather than start cut off from everything.
        let own = self.containers.0.networks.clone();
        let is_own = |n: &EndpointSettings| own.find(&n.network).is_some();
        if alive.is_some() || self.definition.networks.iter().any(is_own) {
            self.definition.networks.retain(is_own);
        }
        self.save();
        if let Some(container) = alive {
            self.adopt_here(container);
        }
    }
}
