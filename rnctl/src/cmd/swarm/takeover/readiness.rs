//! Whether the services and containers of a group have come up on their new side.

use std::{collections::BTreeSet, time::Duration};

use docker_api::task::Task;
use proto::model::{Side, TaskState};

use super::{
    group::Mover,
    poll,
    record::{ContainerMove, ServiceMove},
};
use crate::exit::Failure;

/// So many tasks may fail for each that is needed. A program often fails until those that it calls are there.
const MAX_FAILURES: usize = 3;

pub fn runs(task: &Task) -> bool {
    task.state() == TaskState::Running && task.desired() == TaskState::Running
}

/// One that ends with 0 has not come up either.
fn has_failed(task: &Task) -> bool {
    matches!(task.state(), TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}

/// A service or container that is not ready.
struct Laggard {
    why: String,
    has_failed: bool,
    is_hopeless: bool,
}

pub struct Watch<'a> {
    mover: &'a Mover<'a>,
    side: Side,
    services: &'a [&'a ServiceMove],
    containers: &'a [ContainerMove],
    /// The tasks that had failed before.
    earlier: BTreeSet<String>,
}

impl<'a> Watch<'a> {
    pub async fn begin(
        mover: &'a Mover<'a>,
        side: Side,
        services: &'a [&'a ServiceMove],
        containers: &'a [ContainerMove],
    ) -> Result<Self, Failure> {
        let mut earlier = BTreeSet::new();
        for service in services {
            earlier.extend(
                mover.tasks(side, &service.name).await?.into_iter().filter(has_failed).map(|task| task.id),
            );
        }
        Ok(Self { mover, side, services, containers, earlier })
    }

    /// Gives up early if all that are not ready keep failing.
    pub async fn until_ready(&self, limit: Duration) -> Result<(), Failure> {
        let mut laggards = Vec::new();
        let settled = poll(limit, async || {
            laggards = self.laggards().await?;
            Ok(laggards.iter().all(|laggard| laggard.is_hopeless).then_some(()))
        });
        settled.await?;
        report(laggards)
    }

    /// Fails if something has ended that was ready.
    pub async fn check_stable(&self) -> Result<(), Failure> {
        report(self.laggards().await?.into_iter().filter(|laggard| laggard.has_failed).collect())
    }

    async fn laggards(&self) -> Result<Vec<Laggard>, Failure> {
        let mut laggards = Vec::new();
        for ServiceMove { name, running: needed, .. } in self.services {
            let mut tasks = self.mover.tasks(self.side, name).await?;
            let running = tasks.iter().filter(|task| runs(task)).count();
            if running >= *needed {
                continue;
            }
            tasks.sort_by_key(Task::age);
            let failures =
                tasks.iter().filter(|task| has_failed(task) && !self.earlier.contains(&task.id)).count();
            let reason = tasks.iter().rev().map(Task::reason).find(|reason| !reason.is_empty());
            let reason = reason
                .or((failures > 0).then_some("its tasks end without an error"))
                .or(tasks.last().map(|task| task.status.state.as_str()))
                .unwrap_or("it has no task");
            laggards.push(Laggard {
                why: format!("service {name}: {running} of {needed} tasks run in {}: {reason}", self.side),
                has_failed: failures > 0,
                is_hopeless: failures >= MAX_FAILURES * (needed - running),
            });
        }
        for container in self.containers {
            let state = self.mover.container_state(self.side, container).await?;
            let (status, health) =
                (state["Status"].as_str().unwrap_or_default(), state["Health"]["Status"].as_str());
            if status != "running" || health.is_some_and(|health| health != "healthy") {
                let shown = health.filter(|_| status == "running").unwrap_or(status);
                laggards.push(Laggard {
                    why: format!("container {}: it is {shown} in {}", container.name, self.side),
                    has_failed: status != "running",
                    is_hopeless: status == "exited",
                });
            }
        }
        Ok(laggards)
    }
}

fn report(laggards: Vec<Laggard>) -> Result<(), Failure> {
    let reasons: Vec<String> = laggards.into_iter().map(|laggard| laggard.why).collect();
    if reasons.is_empty() { Ok(()) } else { Err(Failure::local(reasons.join("; "))) }
}
