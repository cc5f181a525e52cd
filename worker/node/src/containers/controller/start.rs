//! Starts the container, or adopts it after a start of the daemon.

use std::{sync::Arc, time::Duration};

use proto::{
    error::ApiError,
    exit_code,
    model::{ContainerSpec, Definition, StartFailure, TaskState, TaskStatus, Workload, restart_delay},
};
use runtime::Container;
use tokio::time::Instant;

use super::ContainerController;
use crate::{
    containers::{
        SwarmServices,
        attach::{AttachProgress, NetworkAttach},
        is_alive, links,
        membership::SwarmAccess,
        run::{Run, ended, released, running, workload},
    },
    failed_start, host_gateway,
};

impl ContainerController {
    /// Decides what to do with the container after a start of the daemon.
    pub(super) fn resume(&mut self) {
        let made = self.runtime_container();
        match made {
            Some(container) if is_alive(&container.state) => {
                // Containers on the swarm's networks wait for the membership.
                if !self.needs_swarm() {
                    self.adopt_here(container);
                }
            }
            made => {
                if !self.definition.interfaces.is_empty() {
                    self.leave_networks();
                    // Otherwise the next daemon would release them again, when they may be another machine's.
                    self.save();
                }
                // With --rm it is removed, as in Docker. It may be gone already, except for its definition.
                let gone = || self.definition.auto_remove.then(TaskStatus::default);
                self.last = made.as_ref().and_then(ended).or_else(gone);
                let ended = self.last.as_ref().and_then(|s| s.exit_code);
                let code = self
                    .definition
                    .failure
                    .as_ref()
                    .map(|failure| failure.exit_code)
                    .or(ended)
                    .unwrap_or_default();
                let never = made.is_none() && self.definition.task.is_none();
                let Definition { restart, restarts, stopped, .. } = self.definition;
                if !never && restart.at_daemon_start(code, restarts, stopped) {
                    self.definition.stopped = false;
                    self.restart_at = Some(Instant::now());
                }
            }
        }
    }

    /// Starts the container, or, if it needs the swarm's networks, first attaches it to them.
    pub(super) async fn begin(&mut self) {
        if let Err(error) = self.join_networks().await {
            return self.failed(error);
        }
        match self.completed_spec().await {
            Ok(spec) => self.spec = spec,
            Err(error) => return self.failed(error),
        }
        links::update_linkers(&self.containers, &self.definition).await;
        // Without its addresses on disk, the next daemon would take its networks away.
        self.save();
        if let Err(error) = self.saved() {
            return self.failed(error);
        }
        if !self.needs_swarm() {
            let workload = Workload { spec: self.spec.clone(), ..workload(&self.definition, None) };
            return self.supervise(Arc::new(workload), None, None);
        }
        let access = self.access.borrow().clone();
        match access {
            SwarmAccess::Member(swarm) => {
                self.attaching = Some(NetworkAttach::begin(swarm, &self.definition));
            }
            _ => self.failed(without_network(&self.definition)),
        }
    }

    /// Handles a step of the attachment, or its failure.
    pub(super) fn on_attach_progress(&mut self, reached: Result<AttachProgress, ApiError>) {
        match reached {
            Ok(AttachProgress::Created(id)) => {
                self.definition.task = Some(id);
                self.save();
                if let Err(error) = self.saved() {
                    self.on_attach_progress(Err(error));
                }
            }
            Ok(AttachProgress::Assigned(task)) => {
                let swarm = self.attaching.take().map(|attaching| attaching.swarm);
                let workload =
                    Workload { spec: self.spec.clone(), ..workload(&self.definition, Some(&task)) };
                self.supervise(Arc::new(workload), swarm, None);
            }
            Err(error) => {
                self.attaching = None;
                self.release_task("its container does not start");
                self.failed(error);
            }
        }
    }

    /// Cancels a start that waits for its networks, without waiting for the managers' answer.
    pub(super) fn cancel(&mut self, why: &str) {
        let Some(attaching) = self.attaching.take() else { return };
        attaching.cancel();
        self.release_task("its container does not start");
        let name = &self.definition.name;
        let error = format!("container {name} {why} while it was being attached to its networks");
        self.failed(ApiError::conflict(error));
    }

    /// Tells the managers to delete the task that holds the container's addresses.
    pub(super) fn release_task(&mut self, why: &str) {
        let Some(task) = self.definition.task.take() else { return };
        self.save();
        if let SwarmAccess::Member(swarm) = &*self.access.borrow() {
            swarm.reports.report(task, released(why));
        }
    }

    pub(super) fn supervise(
        &mut self,
        workload: Arc<Workload>,
        swarm: Option<Arc<SwarmServices>>,
        found: Option<Container>,
    ) {
        self.last = None;
        let mode = self.definition.network_mode();
        self.run = Some(Run::begin(&self.containers, mode, workload, swarm, found));
    }

    /// Supervises a running container that is not on the swarm's networks.
    pub(super) fn adopt_here(&mut self, container: Container) {
        let workload = running(&self.definition, None, &container.record);
        self.supervise(Arc::new(workload), None, Some(container));
    }

    pub(super) fn on_status(&mut self, status: TaskStatus, failure: Option<ApiError>) {
        let Some(run) = &mut self.run else { return };
        run.forward(status.clone());
        if status.state == TaskState::Running && !run.up {
            run.up = true;
            self.definition.failure = None;
            self.answer_starters(&Ok(()));
        }
        self.last = Some(status.clone());
        if status.state.is_terminal() {
            self.ended(&status, failure);
        }
    }

    /// Answers those who wait for its start.
    pub(super) fn answer_starters(&mut self, result: &Result<(), ApiError>) {
        for starter in self.starters.drain(..) {
            let _ = starter.send(result.clone());
        }
    }

    /// Handles a failed start. If its policy says so, the container is started again later.
    pub(super) fn failed(&mut self, error: ApiError) {
        tracing::warn!(container = %self.definition.name, error = %error, "the container does not start");
        self.leave_networks();
        let code = exit_code::of(&error);
        self.exits.add(code);
        self.definition.failure = Some(StartFailure { message: error.to_string(), exit_code: code });
        let (state, err) = (TaskState::Rejected, error.message.clone());
        self.last = Some(TaskStatus { state, err, exit_code: Some(code), ..TaskStatus::default() });
        let ordered = !self.starters.is_empty();
        let Definition { restart, restarts, stopped, .. } = self.definition;
        if !ordered && restart.after_exit(code, restarts, stopped) {
            self.delay = restart_delay(self.delay, Duration::ZERO);
            self.restart_at = Some(Instant::now() + self.delay);
        }
        self.save();
        // Whoever gets the answer may inspect or list it next.
        self.publish_status();
        if ordered && self.is_idle() && self.definition.auto_remove {
            self.containers.table().remove(&self.definition.id);
        }
        self.answer_starters(&Err(failed_start(error)));
    }

    /// The spec to run: completed with the addresses and variables of linked containers, and with the host's
    /// addresses.
    ///
    /// # Errors
    /// A linked container, or one whose namespaces it joins, does not run.
    async fn completed_spec(&self) -> Result<ContainerSpec, ApiError> {
        let mut spec = self.definition.spec.clone();
        host_gateway::fill_in(&mut spec, &*self.containers.0.network).await?;
        for (namespace, other) in &spec.machine.joined {
            self.containers.to_join(namespace.as_str(), other).await?;
        }
        let linked = links::linked(&self.containers, &self.definition).await?;
        spec.hosts.extend(linked.hosts);
        // First, so that the container's own variables override them.
        spec.env.splice(0..0, linked.env);
        Ok(spec)
    }
}

/// The error if it needs the swarm's networks and there is no swarm.
fn without_network(definition: &Definition) -> ApiError {
    let names: Vec<&str> = definition.networks.iter().map(|n| n.network.as_str()).collect();
    ApiError::not_found(format!("network {} not found", names.join(", ")))
        .help("create it: rnctl network create; for attachable overlays, this node must be in a swarm")
}
