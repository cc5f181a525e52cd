//! How a workload ends: drain, stop, report, clean up, delete.

use runtime::parse_signal;
use tokio::time::{sleep, timeout};

use super::*;

/// How long clients may take to connect that were answered: if they did not hear it, they ask again after a second.
const HANDSHAKE: Duration = Duration::from_secs(2);
/// The first pause between two looks whether they have. It doubles, because each look walks through all connections of the machine.
const LOOK: Duration = Duration::from_millis(10);

impl Actor {
    pub(super) async fn drain(&mut self) -> Step {
        let said = advertise::publish(&self.deps.gossip, self.records(EndpointState::Draining)).await;
        if !said.all {
            tracing::warn!(workload = %self.workload.id, missing = ?said.missing, "not all nodes have confirmed that the endpoint is draining");
        }
        // Nothing takes over from a container started by hand. Clients are refused a moment later anyway, and its user waits.
        if self.workload.task().is_some() {
            let _ = timeout(HANDSHAKE, self.finish_handshakes()).await;
        }
        self.advertised = Advertised::Draining;
        Ok(())
    }

    /// Waits for clients that the task has answered, and that have yet to say that they heard it: once its program listens no more, they are
    /// refused. In the node's own network they may be anybody's.
    async fn finish_handshakes(&self) {
        let Some(netns) = self.network.as_ref().and_then(|network| network.netns.as_deref()) else { return };
        let mut waiting = self.deps.network.half_open(netns).await;
        let mut pause = LOOK;
        while !waiting.is_empty() {
            sleep(pause).await;
            pause *= 2;
            // Others may still come, by a port of this node or by an address that they remember.
            let now = self.deps.network.half_open(netns).await;
            waiting.retain(|connection| now.contains(connection));
        }
    }

    pub(super) async fn stop(&mut self) -> Step {
        if let Some(monitor) = &self.health {
            monitor.stop();
        }
        let Some(container) = &self.container else { return Ok(()) };
        // The user may have changed signal and grace period since the container was created.
        let spec = &self.workload.spec;
        let grace = spec.stop_grace_period.map_or(container.stop_grace_ms, |grace| grace.0);
        let signal = parse_signal(&spec.stop_signal).unwrap_or(container.stop_signal);
        let (id, grace) = (container.id.clone(), Duration::from_millis(grace));
        let by_hand = self.workload.task().is_none();
        let stopped = tokio::select! {
            stopped = self.deps.runtime.stop(&id, signal, grace) => stopped,
            // A second stop request may shorten the grace period.
            Ok(()) = self.desired.changed(), if by_hand => return Ok(()),
        };
        match stopped {
            Ok(_) => {
                self.until(|state| matches!(state, ContainerState::Exited(_))).await;
                Ok(())
            }
            // Gone already.
            Err(RuntimeError::NoSuchContainer(_)) => {
                (self.container, self.state) = (None, None);
                Ok(())
            }
            Err(error) => Err(Failure::Again(format!("cannot stop it: {error}"))),
        }
    }

    pub(super) async fn finish(&mut self, state: TaskState) -> Step {
        let is_interrupted = state == TaskState::Shutdown && self.deps.closing.is_cancelled();
        if let Some(container) = self.container.as_ref().filter(|_| is_interrupted) {
            let noted = self.deps.runtime.note_interrupted(&container.id);
            noted.map_err(|error| Failure::Again(format!("cannot store why it has ended: {error}")))?;
        }
        self.clean_up().await;
        self.status.pid = 0;
        let end = self.state.as_ref().and_then(|s| match &*s.borrow() {
            ContainerState::Exited(end) => Some(end.clone()),
            _ => None,
        });
        self.status.exit_code = end.as_ref().map(|e| e.code);
        if state == TaskState::Failed {
            let finding = self.health.take().map(|m| m.finding.borrow().clone());
            let sick = finding.filter(|f| f.health == Health::Unhealthy);
            let by_hand = self.workload.task().is_none();
            let why = |end: &ExitStatus| match by_hand {
                // Users see the exit code; the error is only set if the container could not be watched.
                true => end.error.clone(),
                false => reason(end, sick.as_ref()),
            };
            self.status.err = end.as_ref().map(why).unwrap_or_default();
        }
        self.health = None;
        let message = match state {
            TaskState::Complete => "finished",
            TaskState::Shutdown => "shutdown",
            _ => "started",
        };
        self.report(state, message);
        Ok(())
    }

    /// Withdraws the endpoints and removes the sandbox.
    pub(super) async fn clean_up(&mut self) {
        for record in self.records(EndpointState::Draining) {
            self.deps.gossip.withdraw(record.network, record.task).await;
        }
        self.advertised = Advertised::Nothing;
        if self.network.take().is_some() || self.maybe_network {
            self.deps.network.down_in_background(&self.workload.id).await;
            self.maybe_network = false;
        }
    }

    /// As in Docker, a task's anonymous volumes go with it. For other containers their user decides.
    pub(super) fn its_volumes(&self) -> Volumes {
        if self.workload.task().is_some() { Volumes::Remove } else { Volumes::Keep }
    }

    pub(super) async fn delete(&mut self, volumes: Volumes) -> Step {
        if let Some(container) = &self.container {
            let deleted = match volumes {
                Volumes::Keep => self.deps.runtime.delete(&container.id, true).await,
                Volumes::Remove => self.deps.runtime.delete_with_volumes(&container.id).await,
            };
            match deleted {
                Ok(()) | Err(RuntimeError::NoSuchContainer(_)) => {}
                Err(error) => {
                    return Err(Failure::Again(format!("cannot delete its container: {error}")));
                }
            }
        }
        (self.container, self.state, self.found) = (None, None, false);
        self.health = None;
        Ok(())
    }
}

/// The reason for a task's failure, worded like swarmkit.
fn reason(end: &ExitStatus, sick: Option<&HealthState>) -> String {
    let cause = match (sick, end.error.as_str()) {
        (Some(finding), _) if finding.output.is_empty() => "unhealthy container".to_owned(),
        (Some(finding), _) => format!("unhealthy container: {}", finding.output),
        (None, "") if end.oom => "out of memory".to_owned(),
        (None, error) => error.to_owned(),
    };
    match (end.code, cause.as_str()) {
        (code, "") => format!("task: non-zero exit ({code})"),
        // It exited with code 0 after being stopped, or its end was not observed.
        (0, cause) => format!("task: {cause}"),
        (_, cause) if sick.is_none() && !end.error.is_empty() => format!("task: {cause}"),
        (code, cause) => format!("task: non-zero exit ({code}): {cause}"),
    }
}
