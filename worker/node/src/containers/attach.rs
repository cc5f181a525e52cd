//! Attaching a container to the swarm's networks. This takes as long as the managers take to answer, and meanwhile the user
//! or the membership may change their mind. So it runs beside the container's other work, and can be cancelled.

use std::{sync::Arc, time::Duration};

use network::assigned::Assigned;
use proto::{
    error::ApiError,
    model::{Definition, EndpointSettings, Network, NetworkId, Task, TaskId},
};
use tokio::{sync::oneshot, time::timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{SwarmServices, run::released};
use crate::managers::AttachmentRequest;

/// How long the assignment may take to arrive after the managers have agreed.
const ARRIVAL: Duration = Duration::from_secs(20);

/// A step of the attachment that has been reached.
pub(super) enum AttachProgress {
    /// The managers have created the task that holds the container's addresses. Its id has to be stored.
    Created(TaskId),
    /// The task is assigned to this node, with its networks.
    Assigned(Arc<Task>),
}

enum AttachStage {
    Requested(oneshot::Receiver<Result<TaskId, ApiError>>),
    Created(AbortOnDropHandle<Result<Arc<Task>, ApiError>>),
}

/// An attachment in progress.
pub(super) struct NetworkAttach {
    /// The swarm's services.
    pub(super) swarm: Arc<SwarmServices>,
    stage: AttachStage,
}

impl NetworkAttach {
    /// Sends the request to the managers.
    pub(super) fn begin(swarm: Arc<SwarmServices>, definition: &Definition) -> Self {
        let request = AttachmentRequest { task: None, ..attachment_request(definition) };
        let (answer, asked) = oneshot::channel();
        let with = swarm.clone();
        tokio::spawn(async move {
            let task = with.attachments.attach(request).await;
            if let Err(Ok(id)) = answer.send(task) {
                release_task(&with, id);
            }
        });
        Self { swarm, stage: AttachStage::Requested(asked) }
    }

    /// Waits for the next step, or the reason why it failed. Can be dropped and called again.
    pub(super) async fn next(&mut self) -> Result<AttachProgress, ApiError> {
        match &mut self.stage {
            AttachStage::Requested(asked) => {
                let gone = |_| ApiError::internal("attaching to the networks was interrupted");
                let id = asked.await.map_err(gone)??;
                let assigned = tokio::spawn(assignment(self.swarm.clone(), id.clone(), None));
                self.stage = AttachStage::Created(AbortOnDropHandle::new(assigned));
                Ok(AttachProgress::Created(id))
            }
            AttachStage::Created(assigned) => {
                let gone = |e| ApiError::internal(format!("attaching to the networks was interrupted: {e}"));
                assigned.await.map_err(gone)?.map(AttachProgress::Assigned)
            }
        }
    }

    /// Cancels the attachment. If the caller already knows the task, it has to release it; if the answer is still on its
    /// way, the task is released when it arrives.
    pub(super) fn cancel(self) {
        if let AttachStage::Requested(mut asked) = self.stage {
            asked.close();
            if let Ok(Ok(id)) = asked.try_recv() {
                release_task(&self.swarm, id);
            }
        }
    }
}

/// The request for a container, as sent to the managers.
pub(super) fn attachment_request(definition: &Definition) -> AttachmentRequest {
    let of_swarm = |n: &&EndpointSettings| {
        definition.interfaces.iter().any(|i| i.network == n.network && i.local.is_none())
    };
    AttachmentRequest {
        container: definition.id.clone(),
        name: definition.name.clone(),
        networks: definition.networks.iter().filter(of_swarm).cloned().collect(),
        ports: definition.ports.clone(),
        task: definition.task.clone(),
    }
}

/// Asks the managers to attach a running container to these networks, or to change its attachment.
pub(super) async fn change_attachment(
    swarm: &Arc<SwarmServices>,
    request: AttachmentRequest,
) -> Result<Arc<Task>, ApiError> {
    let (had, wanted) = (request.task.clone(), request.networks.clone());
    let id = swarm.attachments.attach(request).await?;
    let task = assignment(swarm.clone(), id.clone(), Some(wanted)).await;
    if task.is_err() && had.is_none() {
        release_task(swarm, id);
    }
    task
}

/// Undoes such a change if the container could not follow it. A new task is released; for one that it `had` before, the
/// managers are told the networks that it has `now`.
pub(super) async fn undo_change(
    swarm: &SwarmServices,
    had: Option<&TaskId>,
    given: TaskId,
    now: Option<&Definition>,
) {
    if had != Some(&given) {
        release_task(swarm, given);
    } else if let Some(now) = now.filter(|now| now.task.as_ref() == Some(&given)) {
        // If they do not answer, the container's next change tells them.
        let _ = swarm.attachments.attach(attachment_request(now)).await;
    }
}

fn release_task(swarm: &SwarmServices, id: TaskId) {
    swarm.reports.report(id, released("its container does not start"));
}

/// Waits until the task is assigned to this node with its networks; if it had others before, with those that are `wanted`.
async fn assignment(
    swarm: Arc<SwarmServices>,
    id: TaskId,
    wanted: Option<Vec<EndpointSettings>>,
) -> Result<Arc<Task>, ApiError> {
    let mut assigned = swarm.assigned.clone();
    let attached = |a: &Assigned| {
        let task = a.tasks.get(&id)?;
        let there: Option<Vec<&Arc<Network>>> = networks(task).map(|n| a.networks.get(n)).collect();
        let there = there?;
        // Matches like the managers do: by name, id or id prefix.
        let is_there = |w: &EndpointSettings| {
            there.iter().any(|n| n.spec.name == w.network || n.id.as_str().starts_with(&w.network))
        };
        let is_changed =
            |wanted: &Vec<EndpointSettings>| wanted.len() == there.len() && wanted.iter().all(is_there);
        wanted.as_ref().is_none_or(is_changed).then(|| Arc::clone(task))
    };
    let come = timeout(ARRIVAL, assigned.wait_for(|a| attached(a).is_some())).await;
    let come = come.ok().and_then(Result::ok).and_then(|a| attached(&a));
    come.ok_or_else(|| {
        ApiError::timeout(format!(
            "attaching to the networks failed: no assignment from the managers within {} s",
            ARRIVAL.as_secs()
        ))
    })
}

/// The networks of an attachment.
fn networks(task: &Task) -> impl Iterator<Item = &NetworkId> {
    task.allocation.iter().flat_map(|a| &a.attachments).map(|a| &a.network)
}
