//! Whether the services and containers of a group have come up on their new side.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use docker_api::task::Task;
use proto::model::{Side, TaskState};
use tokio::time::Instant;

use super::{
    group::Mover,
    poll,
    record::{ContainerMove, ServiceMove},
};
use crate::exit::Failure;

/// So many tasks may fail for each that is needed. A program often fails until those that it calls are there.
const MAX_FAILURES: usize = 3;
/// How long a task must run to count as one that works.
pub const MONITOR_PERIOD: Duration = Duration::from_secs(3);

pub fn runs(task: &Task) -> bool {
    task.state() == TaskState::Running && task.desired() == TaskState::Running
}

/// One that ends with 0 has not come up either.
pub fn has_failed(task: &Task) -> bool {
    matches!(task.state(), TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}

/// A service or container that is not ready.
struct Laggard {
    why: String,
    /// Since the watch began.
    failures: usize,
    /// How many tasks it lacks.
    missing: usize,
    /// Its node has refused a task, which no other service can be the cause of.
    is_rejected: bool,
    /// Nothing starts it again.
    has_ended: bool,
}

pub struct Watch<'a> {
    mover: &'a Mover<'a>,
    side: Side,
    services: &'a [&'a ServiceMove],
    containers: &'a [&'a ContainerMove],
    /// The tasks that had failed before.
    earlier: BTreeSet<String>,
}

impl<'a> Watch<'a> {
    pub async fn begin(
        mover: &'a Mover<'a>,
        side: Side,
        services: &'a [&'a ServiceMove],
        containers: &'a [&'a ContainerMove],
    ) -> Result<Self, Failure> {
        let mut earlier = BTreeSet::new();
        for service in services {
            earlier.extend(
                mover.tasks(side, &service.name).await?.into_iter().filter(has_failed).map(|task| task.id),
            );
        }
        Ok(Self { mover, side, services, containers, earlier })
    }

    /// Waits until all have been ready for `stable_for`: a task counts as running for a moment before it fails. Gives up early if all
    /// that are not ready keep failing, although no other has become ready meanwhile.
    pub async fn until_ready(&self, limit: Duration, stable_for: Duration) -> Result<(), Failure> {
        let mut ready_since = None;
        let mut laggards = BTreeMap::new();
        let mut fewest = usize::MAX;
        let mut forgiven: BTreeMap<String, usize> = BTreeMap::new();
        let settled = poll(limit, async || {
            laggards = self.laggards().await?;
            if laggards.is_empty() {
                return Ok(
                    (ready_since.get_or_insert_with(Instant::now).elapsed() >= stable_for).then_some(())
                );
            }
            ready_since = None;
            if laggards.len() < fewest {
                fewest = laggards.len();
                forgiven = laggards.iter().map(|(name, laggard)| (name.clone(), laggard.failures)).collect();
            }
            let is_hopeless = |(name, laggard): (&String, &Laggard)| {
                let forgiven = forgiven.get(name).copied().unwrap_or_default();
                laggard.has_ended || laggard.failures >= forgiven + MAX_FAILURES * laggard.missing
            };
            Ok(laggards.iter().all(is_hopeless).then_some(()))
        });
        settled.await?;
        report(laggards.into_values())
    }

    /// Waits until each is ready or has failed, as it may for want of those that have not moved yet.
    pub async fn until_tried(&self, limit: Duration) -> Result<(), Failure> {
        let mut laggards = BTreeMap::new();
        let settled = poll(limit, async || {
            laggards = self.laggards().await?;
            Ok(laggards.values().all(|laggard| laggard.failures > 0).then_some(()))
        });
        settled.await?;
        report(laggards.into_values().filter(|laggard| laggard.is_rejected))
    }

    /// Fails if something has ended that was ready.
    pub async fn check_stable(&self) -> Result<(), Failure> {
        report(self.laggards().await?.into_values().filter(|laggard| laggard.failures > 0))
    }

    async fn laggards(&self) -> Result<BTreeMap<String, Laggard>, Failure> {
        let mut laggards = BTreeMap::new();
        for ServiceMove { name, running: needed, .. } in self.services {
            let mut tasks = self.mover.tasks(self.side, name).await?;
            let running = tasks.iter().filter(|task| runs(task)).count();
            if running >= *needed {
                continue;
            }
            tasks.sort_by_key(Task::age);
            let failed: Vec<&Task> =
                tasks.iter().filter(|task| has_failed(task) && !self.earlier.contains(&task.id)).collect();
            let reason = tasks.iter().rev().map(Task::reason).find(|reason| !reason.is_empty());
            let reason = reason
                .or(failed.first().map(|_| "its tasks end without an error"))
                .or(tasks.last().map(|task| task.status.state.as_str()))
                .unwrap_or("it has no task");
            let laggard = Laggard {
                why: format!("service {name}: {running} of {needed} tasks run in {}: {reason}", self.side),
                failures: failed.len(),
                missing: needed - running,
                is_rejected: failed.last().is_some_and(|task| task.state() == TaskState::Rejected),
                has_ended: !failed.is_empty() && is_given_up(&tasks),
            };
            laggards.insert(format!("service {name}"), laggard);
        }
        for container in self.containers {
            let state = self.mover.container_state(self.side, container).await?;
            let status = state["Status"].as_str().unwrap_or_default();
            let health = state["Health"]["Status"].as_str();
            if status == "running" && health.is_none_or(|health| health == "healthy") {
                continue;
            }
            let shown = health.filter(|_| status == "running").unwrap_or(status);
            let laggard = Laggard {
                why: format!("container {}: it is {shown} in {}", container.name, self.side),
                failures: usize::from(status != "running"),
                missing: 1,
                is_rejected: false,
                has_ended: status == "exited",
            };
            laggards.insert(format!("container {} on {}", container.name, container.machine.0), laggard);
        }
        Ok(laggards)
    }
}

fn report(laggards: impl Iterator<Item = Laggard>) -> Result<(), Failure> {
    let reasons: Vec<String> = laggards.map(|laggard| laggard.why).collect();
    if reasons.is_empty() { Ok(()) } else { Err(Failure::local(reasons.join("; "))) }
}

/// Whether the restart policy allows no further task.
pub fn is_given_up(tasks: &[Task]) -> bool {
    tasks.iter().all(|task| task.state().is_terminal() && task.desired() > TaskState::Running)
}
