//! The actor for one workload: repeatedly asks [`lifecycle::next`] what to do, does it, and reports the
//! status.

mod preparation;
mod readiness;
mod termination;

use std::{future::pending, sync::Arc, time::Duration};

use image::ImagePin;
use proto::{
    error::ApiError,
    model::{Health, TaskState, TaskStatus, Timestamp, Workload, WorkloadId},
};
use runtime::{Container, ContainerRecord, ContainerState};
use tokio::sync::{mpsc, watch};

use self::termination::Volumes;
use super::{
    TaskNetwork,
    families::Families,
    health::Monitor,
    lifecycle::{self, Action, Advertised, ContainerPhase, Goal, Observed},
    supervisor::Deps,
};

/// Delay before a failed step is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// Why a step failed.
enum Failure {
    /// The task ends in this state, with this error.
    Ends(TaskState, ApiError),
    /// It was told to stop before it had a container.
    Unwanted,
    /// The step is repeated later.
    Again(String),
}

type Step = Result<(), Failure>;

pub(super) struct Actor {
    deps: Arc<Deps>,
    /// The workload as last wanted.
    workload: Arc<Workload>,
    desired: watch::Receiver<Option<Arc<Workload>>>,
    container: Option<ContainerRecord>,
    state: Option<watch::Receiver<ContainerState>>,
    network: Option<TaskNetwork>,
    /// Whether there may be a sandbox that this actor has not created or adopted.
    maybe_network: bool,
    advertised: Advertised,
    /// Monitors the running container, if it has a health check or has to be waited for.
    health: Option<Monitor>,
    families: Families,
    status: TaskStatus,
    /// Why its start has failed.
    failure: Option<ApiError>,
    /// Its container was created before this actor.
    adopted: bool,
    /// Its image, from when it was fetched until there is a container.
    fetched: Option<ImagePin>,
    /// What it runs without.
    access_note: Option<String>,
    /// Why its image may not be the one that its user expects.
    image_note: Option<String>,
    found: bool,
    /// See [`Observed::deleted`].
    deleted: bool,
    /// Held until the task has settled for the first time.
    settling: Option<mpsc::Sender<()>>,
    /// Containers without a task that ran when this one was assigned.
    unassigned: Arc<[ContainerRecord]>,
}

impl Actor {
    pub(super) fn new(
        deps: Arc<Deps>,
        workload: Arc<Workload>,
        desired: watch::Receiver<Option<Arc<Workload>>>,
        found: Option<Container>,
        settling: Option<mpsc::Sender<()>>,
    ) -> Self {
        let state = found.as_ref().and_then(|c| deps.runtime.watch(&c.record.id).ok());
        Self {
            status: workload.status.clone(),
            maybe_network: found.is_some(),
            found: found.is_some(),
            deleted: false,
            container: found.map(|c| c.record),
            state,
            network: None,
            advertised: Advertised::Nothing,
            health: None,
            families: Families::default(),
            fetched: None,
            access_note: None,
            image_note: None,
            failure: None,
            adopted: false,
            deps,
            workload,
            desired,
            settling,
            unassigned: Arc::default(),
        }
    }

    /// Lets it wait for those of these containers whose place it takes.
    pub(super) fn after(self, unassigned: Arc<[ContainerRecord]>) -> Self {
        Self { unassigned, ..self }
    }

    /// Lets the task fail if it has started before and has no container, instead of running it a second time.
    pub(super) fn at_most_once(self) -> Self {
        Self { deleted: !self.found && self.status.state >= TaskState::Starting, ..self }
    }

    /// Runs until the workload is deleted, or has ended while the machine goes down.
    pub(super) async fn run(mut self) -> WorkloadId {
        loop {
            if let Some(workload) = self.desired.borrow_and_update().clone() {
                self.workload = workload;
            }
            let observed = self.observed();
            let action = lifecycle::next(&observed);
            tracing::debug!(workload = %self.workload.id, ?action, ?observed, "task");
            match action {
                Action::Wait if self.deps.closing.is_cancelled() && self.status.state.is_terminal() => {
                    return self.workload.id.clone();
                }
                Action::Wait => {
                    // A task with unknown health has not settled: other nodes must not forget it in the
                    // meantime.
                    if observed.health != Health::Starting {
                        self.settling = None;
                    }
                    self.report_waiting();
                    self.next_change().await;
                    self.follow_families().await;
                }
                Action::Delete => match self.delete(self.volume_policy()).await {
                    Ok(()) => return self.workload.id.clone(),
                    Err(failure) => self.fail(failure).await,
                },
                _ => {
                    if let Err(failure) = self.perform(action).await {
                        self.fail(failure).await;
                    }
                }
            }
        }
    }

    fn observed(&mut self) -> Observed {
        let held = match self.state.as_mut().map(|s| s.borrow_and_update().clone()) {
            None => ContainerPhase::Nothing,
            Some(ContainerState::Created { .. }) => ContainerPhase::Created,
            Some(ContainerState::Running { .. }) => ContainerPhase::Running,
            Some(ContainerState::Exited(end)) => {
                ContainerPhase::Exited { code: end.code, lost: !end.error.is_empty() }
            }
        };
        Observed {
            goal: Goal::of(self.desired.borrow().as_deref()),
            held,
            // A sandbox from an earlier start only counts when it has to be removed, not when one is needed.
            network: self.network.is_some()
                || (self.maybe_network && (self.status.state.is_terminal() || self.found_exited(held))),
            advertised: self.advertised,
            // An unhealthy container that a user started by hand is reported but not stopped.
            health: match &mut self.health {
                Some(monitor) if self.workload.task().is_some() => monitor.finding.borrow_and_update().health,
                Some(_) | None => Health::Healthy,
            },
            reported: self.status.state,
            found: self.found,
            deleted: self.deleted,
        }
    }

    fn report_waiting(&mut self) {
        let note = self.note();
        if self.status.state == TaskState::Starting && !note.is_empty() && self.status.message != note {
            self.report_with(TaskState::Starting, &note);
        }
    }

    /// The health monitor's message for the task's status.
    fn note(&self) -> String {
        self.health.as_ref().map(|m| m.finding.borrow().note.clone()).unwrap_or_default()
    }

    fn found_exited(&self, held: ContainerPhase) -> bool {
        self.found && matches!(held, ContainerPhase::Exited { .. })
    }

    /// Waits for a change of what is wanted, of the container or of its health.
    async fn next_change(&mut self) {
        tokio::select! {
            () = changed(self.state.as_mut()) => {}
            () = changed(self.health.as_mut().map(|monitor| &mut monitor.finding)) => {}
            () = self.families.due(), if self.advertised == Advertised::Ready => {}
            () = changed(Some(&mut self.desired)) => {}
        }
    }

    async fn perform(&mut self, action: Action) -> Step {
        match action {
            Action::Fetch => {
                self.report(TaskState::Preparing);
                self.fetched = self.image().await?;
                self.report(TaskState::Ready);
                Ok(())
            }
            Action::Prepare => self.prepare().await,
            Action::Ready => {
                self.report(TaskState::Ready);
                Ok(())
            }
            Action::Adopt => self.adopt().await,
            Action::Start => self.start().await,
            Action::Announce => self.announce().await,
            Action::Drain => self.drain().await,
            Action::Stop => self.stop().await,
            Action::Finish(state) => self.finish(state).await,
            Action::CleanUp => {
                self.clean_up().await;
                Ok(())
            }
            Action::Discard => {
                self.clean_up().await;
                // What it has written before the machine went down may be the only copy.
                self.delete(Volumes::Keep).await
            }
            Action::Delete | Action::Wait => Ok(()),
        }
    }

    async fn fail(&mut self, failure: Failure) {
        match failure {
            Failure::Ends(state, error) => {
                // A task's status has one line for both.
                self.status.err = match &error.help {
                    Some(help) => format!("{}; {help}", error.message),
                    None => error.message.clone(),
                };
                tracing::warn!(workload = %self.workload.id, err = %self.status.err, "task {state}");
                self.clean_up().await;
                self.failure = Some(error);
                let step =
                    if state == TaskState::Rejected { TaskState::Preparing } else { TaskState::Starting };
                self.report_with(state, step.message());
            }
            Failure::Unwanted => {
                self.clean_up().await;
                self.report(TaskState::Shutdown);
            }
            Failure::Again(why) => {
                tracing::warn!(workload = %self.workload.id, %why, "trying again in a second");
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    fn report(&mut self, state: TaskState) {
        self.report_with(state, state.message());
    }

    /// States never go back: a task that a reboot has set back is reported again once it runs.
    fn report_with(&mut self, state: TaskState, message: &str) {
        if state < self.status.state {
            return;
        }
        self.status.state = state;
        self.status.message = message.to_owned();
        self.status.at = Timestamp::now();
        if !self.deps.closing.is_cancelled() {
            self.deps.reports.publish(&self.workload, self.status.clone(), self.failure.clone());
        }
    }

    /// Waits until the container reaches a state.
    async fn until(&mut self, reached: impl FnMut(&ContainerState) -> bool) {
        if let Some(state) = &mut self.state {
            // An error means that the container was deleted.
            let _ = state.wait_for(reached).await;
        }
    }
}

fn rejected(error: impl Into<ApiError>) -> Failure {
    Failure::Ends(TaskState::Rejected, error.into())
}

/// Waits for the next value, and for ever if none can come.
async fn changed<T>(values: Option<&mut watch::Receiver<T>>) {
    let Some(values) = values else { return pending().await };
    if values.changed().await.is_err() {
        pending::<()>().await;
    }
}

/// Waits until the workload should not run any more.
async fn unwanted(desired: &mut watch::Receiver<Option<Arc<Workload>>>) {
    if desired.wait_for(|now| now.as_ref().is_none_or(|w| w.desired > TaskState::Running)).await.is_err() {
        // The supervisor has ended, and is about to abort this task.
        pending::<()>().await;
    }
}
