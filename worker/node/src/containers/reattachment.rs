//! Running containers whose attachment the managers no longer have, as after a restore. Another container could get their addresses.
//!
//! Each is attached again, with the addresses that it has if they are free, and else with others. It is disconnected from a network
//! that refuses it. Both are logged, and are events.

use std::{future::pending, net::IpAddr, sync::Arc, time::Duration};

use proto::{
    error::{ApiError, Kind},
    model::{ContainerId, Definition, EndpointSettings, Event, EventKind, Task, Workload},
};
use tokio::time::{sleep, timeout};

use super::{
    Containers, SwarmServices,
    attach::{attachment_request, change_attachment},
    connection::Rejoin,
    controller::ContainerCommand,
    is_alive,
    run::released,
};
use crate::managers::AttachmentRequest;

/// The pause after an attempt that the managers have not answered.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the managers may take to release the addresses that a container had at the backup.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// What has become of a container on one network, if it is not as before.
enum Loss {
    Address(ApiError),
    Network(ApiError),
}

/// The new attachment of a container, network by network.
struct Attempt<'a> {
    swarm: &'a Arc<SwarmServices>,
    request: AttachmentRequest,
    task: Option<Arc<Task>>,
}

impl Attempt<'_> {
    /// Adds a network. The inner error is the managers' refusal; the outer one says that they have not decided.
    async fn add(&mut self, network: EndpointSettings) -> Result<Result<(), ApiError>, ApiError> {
        let mut request = self.request.clone();
        request.networks.push(network);
        match change_attachment(self.swarm, request.clone()).await {
            Ok(task) => {
                self.request = AttachmentRequest { task: Some(task.id.clone()), ..request };
                self.task = Some(task);
                Ok(Ok(()))
            }
            Err(error) if matches!(error.kind, Kind::Timeout | Kind::Unavailable) => Err(error),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Adds a network, with the addresses that the container `had` there if possible.
    async fn restore(
        &mut self,
        wanted: EndpointSettings,
        had: Vec<IpAddr>,
    ) -> Result<Option<Loss>, ApiError> {
        let mut loss = None;
        if !had.is_empty() {
            match self.add(EndpointSettings { addrs: had, ..wanted.clone() }).await? {
                Ok(()) => return Ok(None),
                Err(refusal) => loss = Some(Loss::Address(refusal)),
            }
        }
        Ok(self.add(wanted).await?.err().map(Loss::Network).or(loss))
    }
}

impl Containers {
    /// Attaches containers again whenever the assignments lack their tasks.
    pub(super) async fn keep_attached(&self, swarm: &Arc<SwarmServices>) -> ! {
        let mut assigned = swarm.assigned.clone();
        loop {
            assigned.mark_unchanged();
            self.0.cni.unplug_detached();
            let detached = self.detached(swarm);
            let attempts = detached.iter().map(|id| self.change_networks(id, || self.reattach(id, swarm)));
            let outcomes = futures::future::join_all(attempts).await;
            if let Some(error) = outcomes.into_iter().find_map(Result::err) {
                tracing::debug!(%error, "cannot attach a container again yet");
                sleep(RETRY_INTERVAL).await;
            } else if assigned.changed().await.is_err() {
                pending::<!>().await;
            }
        }
    }

    /// The containers to attach again. Notes their addresses, which nothing else has after a restart of the membership.
    fn detached(&self, swarm: &SwarmServices) -> Vec<ContainerId> {
        let mut detached = Vec::new();
        for (id, handle) in self.table().iter_mut() {
            let seen = handle.seen.borrow().clone();
            if is_detached(&seen.definition, swarm) {
                handle.last_attached = handle.last_attached.take().or_else(|| seen.workload.clone());
                detached.push(id.clone());
            } else {
                handle.last_attached = None;
            }
        }
        // One that is being started has its task before that is assigned.
        detached.retain(|id| self.in_runtime(id).is_some_and(|container| is_alive(&container.state)));
        detached
    }

    async fn reattach(&self, id: &ContainerId, swarm: &Arc<SwarmServices>) -> Result<(), ApiError> {
        let before = self.status(id)?;
        if !is_detached(&before.definition, swarm) {
            return Ok(());
        }
        release_earlier(id, swarm).await;
        let last = self.table().get(id).and_then(|handle| handle.last_attached.clone());
        let mut request = AttachmentRequest { task: None, ..attachment_request(&before.definition) };
        let networks = std::mem::take(&mut request.networks);
        let mut attempt = Attempt { swarm, request, task: None };
        let (mut after, mut losses) = (before.definition.clone(), Vec::new());
        // If this fails halfway, the task is released with others that no container uses.
        for wanted in networks {
            let (name, had) =
                (wanted.network.clone(), addresses(&before.definition, last.as_deref(), &wanted));
            let Some(loss) = attempt.restore(wanted, had).await? else { continue };
            if matches!(loss, Loss::Network(_)) {
                after = after.disconnected(std::slice::from_ref(&name))?;
            }
            losses.push((name, loss));
        }
        let rejoin = Rejoin { before: before.clone(), after, task: attempt.task, swarm: swarm.clone() };
        self.send(id, |reply| ContainerCommand::Rejoin(Box::new(rejoin), reply)).await??;
        tracing::info!(container = %before.definition.name, "the managers had lost the container's attachment");
        for (network, loss) in losses {
            self.tell_of(&before.definition, &network, &loss);
        }
        Ok(())
    }

    fn tell_of(&self, container: &Definition, network: &str, loss: &Loss) {
        let (action, what, ApiError { message: reason, .. }) = match loss {
            Loss::Address(refusal) => ("connect", "has got another address", refusal),
            Loss::Network(refusal) => ("disconnect", "was disconnected", refusal),
        };
        tracing::warn!(container = %container.name, network, "the container {what}: {reason}");
        let event = Event::local(EventKind::Network, action, network).with("name", network);
        self.0.networks.events().publish(event.with("container", &container.id).with("reason", reason));
    }
}

fn is_detached(container: &Definition, swarm: &SwarmServices) -> bool {
    container.task.as_ref().is_some_and(|task| !swarm.assigned.borrow().tasks.contains_key(task))
}

/// The addresses that a container has on a network.
fn addresses(container: &Definition, workload: Option<&Workload>, on: &EndpointSettings) -> Vec<IpAddr> {
    let number =
        container.interfaces.iter().find(|interface| interface.network == on.network).map(|i| i.number);
    let endpoints = workload.into_iter().flat_map(|workload| &workload.endpoints);
    endpoints
        .filter(|endpoint| Some(endpoint.number) == number)
        .flat_map(|e| &e.addrs)
        .map(|a| a.addr)
        .collect()
}

/// Releases the attachments of a container's earlier starts, which may have the addresses that it asks for.
async fn release_earlier(container: &ContainerId, swarm: &SwarmServices) {
    let assigned = swarm.assigned.borrow().clone();
    for task in assigned.tasks.values().filter(|task| task.attached_container.as_ref() == Some(container)) {
        swarm.reports.report(task.id.clone(), released("its container has been started again"));
        let _ = timeout(RELEASE_TIMEOUT, swarm.reports.delivered(|id| *id == task.id)).await;
    }
}
