//! Connects containers to networks and disconnects them.

use std::{sync::Arc, time::Duration};

use proto::{
    error::{ApiError, Reason},
    model::{ContainerId, Definition, EndpointSettings, Task},
};
use tokio::time::timeout;

use super::{
    ContainerStatus, Containers, SwarmServices,
    attach::{attachment_request, change_attachment, undo_change},
    controller::ContainerCommand,
    membership::SwarmAccess,
    no_such,
};

/// How long a change of networks waits for a start or a stop. Either can take longer: with a slow plugin, or a long grace period.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(30);

/// A change of a running container's networks that the managers have accepted.
pub(super) struct Rejoin {
    /// The container's state when they were asked.
    pub(super) before: Arc<ContainerStatus>,
    /// The new definition.
    pub(super) after: Definition,
    /// The task with its addresses on the swarm's networks; none if it is on none of them any more.
    pub(super) task: Option<Arc<Task>>,
    pub(super) swarm: Arc<SwarmServices>,
}

impl Containers {
    /// Connects a container to a network, at once if it runs.
    ///
    /// # Errors
    /// It is connected already, or cannot be.
    pub async fn connect(&self, id: &ContainerId, endpoint: EndpointSettings) -> Result<(), ApiError> {
        if let Some(task) = self.of_task(id) {
            return self.connect_task(&task, endpoint).await;
        }
        self.change_networks(id, || self.try_connect(id, endpoint.clone())).await
    }

    async fn try_connect(&self, id: &ContainerId, endpoint: EndpointSettings) -> Result<(), ApiError> {
        let seen = self.status(id)?;
        if !seen.active || self.0.networks.find(&endpoint.network).is_some() {
            return self.send(id, |reply| ContainerCommand::Connect(endpoint, reply)).await?;
        }
        let after = seen.definition.connected(endpoint, has_gateway_interface(&seen.definition))?;
        self.rejoin(id, seen, after).await
    }

    /// Disconnects a container from the network with one of these names, at once if it runs.
    ///
    /// # Errors
    /// It is not connected.
    pub async fn disconnect(&self, id: &ContainerId, names: Vec<String>) -> Result<(), ApiError> {
        if let Some(task) = self.of_task(id) {
            return self.disconnect_task(&task, &names).await;
        }
        self.change_networks(id, || self.try_disconnect(id, names.clone())).await
    }

    async fn try_disconnect(&self, id: &ContainerId, names: Vec<String>) -> Result<(), ApiError> {
        let seen = self.status(id)?;
        let of_swarm = |name: &String| self.0.networks.find(name).is_none();
        if !seen.active || !names.iter().all(of_swarm) {
            return self.send(id, |reply| ContainerCommand::Disconnect(names, reply)).await?;
        }
        let after = seen.definition.disconnected(&names)?;
        self.rejoin(id, seen, after).await
    }

    /// Makes one change of the container's networks at a time. One that meets a start or an end is repeated after it.
    pub(super) async fn change_networks<F: Future<Output = Result<(), ApiError>>>(
        &self,
        id: &ContainerId,
        change: impl Fn() -> F,
    ) -> Result<(), ApiError> {
        let changing = self.table().get(id).map(|handle| handle.changing.clone());
        let (changing, mut status) = changing.zip(self.watch(id)).ok_or_else(|| no_such(id))?;
        let _lock = changing.lock().await;
        loop {
            status.mark_unchanged();
            let done = change().await;
            let is_early = done.as_ref().is_err_and(|error| error.is(Reason::ContainerInTransition));
            if !is_early || timeout(TRANSITION_TIMEOUT, status.changed()).await.is_err() {
                return done;
            }
        }
    }

    /// The managers may take a while, so they are asked outside of the controller, which gets the result.
    async fn rejoin(
        &self,
        id: &ContainerId,
        before: Arc<ContainerStatus>,
        after: Definition,
    ) -> Result<(), ApiError> {
        let access = self.0.access.borrow().clone();
        let SwarmAccess::Member(swarm) = access else {
            return Err(ApiError::precondition(format!(
                "container {}: network not found on this machine, and this node is not in a swarm",
                after.name
            ))
            .help("to list the networks: rnctl network ls"));
        };
        let task = match attachment_request(&after) {
            request if request.networks.is_empty() => None,
            request => Some(change_attachment(&swarm, request).await?),
        };
        let given = task.as_ref().map(|task| task.id.clone());
        let rejoin = Rejoin { before: before.clone(), after, task, swarm: swarm.clone() };
        let ordered = self.send(id, |reply| ContainerCommand::Rejoin(Box::new(rejoin), reply)).await;
        let done = ordered.and_then(|done| done);
        if let (Err(_), Some(given)) = (&done, given) {
            let now = self.status(id).ok();
            let now = now.as_ref().map(|seen| &seen.definition);
            undo_change(&swarm, before.definition.task.as_ref(), given, now).await;
        }
        done
    }

    /// Removes a link by its alias (`--link`).
    ///
    /// # Errors
    /// There is no such link.
    pub async fn unlink(&self, id: &ContainerId, alias: &str) -> Result<(), ApiError> {
        self.send(id, |reply| ContainerCommand::Unlink(alias.to_owned(), reply)).await?
    }
}

/// Whether it has an interface on the gateway bridge, which occupies the lowest free interface number.
fn has_gateway_interface(definition: &Definition) -> bool {
    definition.interfaces.iter().all(|i| i.local.is_none())
}
