//! `network connect` on a task's container. As in Docker, the connection belongs to that container: it has the container's name on
//! the network, not the service's, and ends with it.
//!
//! It is stored as a definition that has nothing but networks. Addresses on overlays are held by an attachment of their own.

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use gossip::EndpointState;
use network::assigned::Assigned;
use parking_lot::Mutex;
use proto::{
    error::ApiError,
    model::{
        ContainerId, ContainerSpec, Definition, EndpointSettings, Task, TaskId, TaskState, TaskStatus,
        Workload, WorkloadId,
    },
};
use runtime::{NameServers, Runtime};

use super::{
    Containers, SwarmServices,
    attach::{attachment_request, change_attachment, undo_change},
    is_alive,
    membership::SwarmAccess,
    of_task::TaskContainer,
    run,
    store::Definitions,
};
use crate::tasks::{self, Network};

pub(super) struct TaskNetworks {
    stored: Definitions,
    all: Mutex<BTreeMap<ContainerId, Definition>>,
    /// Changes are rare, so one lock serves all containers.
    changing: tokio::sync::Mutex<()>,
}

impl TaskNetworks {
    pub(super) fn open(data_root: &Path) -> io::Result<Self> {
        let stored = Definitions::open(data_root.join("task-networks"))?;
        let all = stored.all()?.into_iter().map(|definition| (definition.id.clone(), definition)).collect();
        Ok(Self { stored, all: Mutex::new(all), changing: Default::default() })
    }

    pub(super) fn get(&self, id: &ContainerId) -> Option<Definition> {
        self.all.lock().get(id).cloned()
    }

    /// Whether a container uses this attachment, or may be about to.
    pub(super) fn claims(&self, container: &ContainerId, attachment: &TaskId) -> bool {
        self.changing.try_lock().is_err()
            || self.get(container).is_some_and(|known| known.task.as_ref() == Some(attachment))
    }

    fn definitions(&self) -> Vec<Definition> {
        self.all.lock().values().cloned().collect()
    }
}

/// The added endpoints, as a workload of their own.
pub(super) fn added(definition: &Definition, assigned: &Assigned) -> Workload {
    let attachment = definition.task.as_ref().and_then(|id| assigned.tasks.get(id));
    run::workload(definition, attachment.map(|task| &**task))
}

fn records(
    definition: &Definition,
    attachment: Option<&Task>,
    swarm: &SwarmServices,
) -> Vec<gossip::EndpointRecord> {
    let (workload, names) = (run::workload(definition, attachment), [definition.id.short().to_owned()]);
    tasks::records(&workload, &swarm.node.id, &swarm.assigned.borrow(), &names, EndpointState::Ready)
}

impl Containers {
    pub(super) async fn connect_task(
        &self,
        container: &TaskContainer,
        wanted: EndpointSettings,
    ) -> Result<(), ApiError> {
        let _turn = self.0.task_networks.changing.lock().await;
        let (swarm, own, before) = self.networks_of_task(container)?;
        let (assigned, local) = (swarm.assigned.borrow().clone(), self.0.networks.find(&wanted.network));
        let of_swarm = || assigned.networks.values().find(|network| network.spec.name == wanted.network);
        let own_endpoints = self.0.networks.with_addresses(&own).endpoints.clone();
        if local
            .as_ref()
            .or_else(of_swarm)
            .is_some_and(|network| own_endpoints.iter().any(|e| e.network == network.id))
        {
            let (name, network) = (&before.name, &wanted.network);
            return Err(ApiError::denied(format!(
                "endpoint with name {name} already exists in network {network}"
            )));
        }

        self.0.networks.check(&wanted)?;
        let mut after = before.connected(wanted.clone(), false)?;
        // The gateway bridge has the number after the task's own.
        let of_gateway = own_endpoints.iter().map(|endpoint| endpoint.number + 1).max().unwrap_or_default();
        let highest = before.interfaces.iter().map(|interface| interface.number).fold(of_gateway, u32::max);
        if let Some(interface) = after.interfaces.last_mut() {
            interface.number = highest + 1;
            if let Some(network) = &local {
                interface.local = Some((
                    network.id.clone(),
                    self.0.networks.join(&network.id, &before.id, &wanted, &[]).await?,
                ));
            }
        }
        let changed = self.change_task(&swarm, &own, &before, after).await;
        if let (Err(_), Some(network)) = (&changed, local) {
            self.0.networks.leave(&network.id, &before.id);
        }
        changed
    }

    pub(super) async fn disconnect_task(
        &self,
        container: &TaskContainer,
        names: &[String],
    ) -> Result<(), ApiError> {
        let _turn = self.0.task_networks.changing.lock().await;
        let (swarm, own, before) = self.networks_of_task(container)?;
        if own.endpoints.iter().any(|endpoint| names.iter().any(|name| name == endpoint.network.as_str())) {
            return Err(container.belongs_to_service());
        }
        self.change_task(&swarm, &own, &before, before.disconnected(names)?).await?;
        let left = before.interfaces.iter().filter(|interface| names.contains(&interface.network));
        for (network, _) in left.filter_map(|interface| interface.local.as_ref()) {
            self.0.networks.leave(network, &before.id);
        }
        Ok(())
    }

    /// The task as the managers have defined it, and what has been added.
    fn networks_of_task(
        &self,
        container: &TaskContainer,
    ) -> Result<(Arc<SwarmServices>, Arc<Workload>, Definition), ApiError> {
        let record = container.record();
        let SwarmAccess::Member(swarm) = self.0.access.borrow().clone() else {
            return Err(container.belongs_to_service());
        };
        let task = container.task(&swarm.assigned.borrow()).filter(|_| self.0.runtime.is_running(&record.id));
        let own = task.map(|task| Arc::new(Workload::of_task(&task))).filter(|own| !own.host_network);
        let new = || Definition {
            name: record.name.clone(),
            networks: Vec::new(),
            spec: ContainerSpec { image: record.image.clone(), ..ContainerSpec::default() },
            ..Definition::new(record.id.clone())
        };
        Ok((
            swarm,
            own.ok_or_else(|| container.belongs_to_service())?,
            self.0.task_networks.get(&record.id).unwrap_or_else(new),
        ))
    }

    /// Changes the attachment, the stored definition and the sandbox, or none of them.
    async fn change_task(
        &self,
        swarm: &Arc<SwarmServices>,
        own: &Arc<Workload>,
        before: &Definition,
        mut after: Definition,
    ) -> Result<(), ApiError> {
        let had = before.task.as_ref().and_then(|id| swarm.assigned.borrow().tasks.get(id).cloned());
        let published = records(before, had.as_deref(), swarm);
        let attachment = match attachment_request(&after) {
            request if request.networks.is_empty() => None,
            request if request.networks == attachment_request(before).networks => had,
            request => Some(change_attachment(swarm, request).await?),
        };
        after.task = attachment.as_ref().map(|task| task.id.clone());
        if let Err(error) = self.rewire_task(swarm, own, &after).await {
            if let Some(given) = after.task {
                undo_change(swarm, before.task.as_ref(), given, Some(before)).await;
            }
            let _ = self.rewire_task(swarm, own, before).await;
            return Err(error);
        }

        let records = records(&after, attachment.as_deref(), swarm);
        for old in published.into_iter().filter(|old| records.iter().all(|new| new.network != old.network)) {
            swarm.gossip.withdraw(old.network, old.task).await;
        }
        tasks::publish(&swarm.gossip, records).await;
        match (before.task.clone(), after.task) {
            (None, Some(id)) => {
                let (state, container_id) = (TaskState::Running, before.id.to_string());
                swarm
                    .reports
                    .report(id, TaskStatus { state, container_id, ..run::released(state.message()) });
            }
            (Some(id), None) => {
                swarm.reports.report(id, run::released("its container has left the swarm's networks"))
            }
            _ => {}
        }
        Ok(())
    }

    async fn rewire_task(
        &self,
        swarm: &SwarmServices,
        own: &Arc<Workload>,
        definition: &Definition,
    ) -> Result<(), ApiError> {
        let (networks, id) = (&self.0.network, &definition.id);
        let endpoints = added(definition, &swarm.assigned.borrow()).endpoints;
        if endpoints.iter().any(|endpoint| endpoint.addrs.is_empty()) {
            return Err(ApiError::unsupported(
                "a task's container can only be connected to overlays and to local networks",
            )
            .help("add the network to its service: rnctl service update --network-add"));
        }
        self.0.task_networks.stored.save(definition)?;
        if self.0.task_networks.all.lock().insert(id.clone(), definition.clone()).is_none() {
            tokio::spawn(self.clone().release_after_end(id.clone(), Some(own.id.clone())));
        }
        networks.set_added(&own.id, endpoints);
        let changed = networks.change(own).await;
        if !self.0.runtime.is_running(id) {
            // If its actor has removed the sandbox meanwhile, this change has created it again for nobody.
            networks.down(&own.id).await;
            return Err(ApiError::conflict(format!("container {} has ended", definition.name)));
        }
        let has_resolver = changed?.name_servers == NameServers::Resolver;
        Ok(self.0.runtime.edit_resolution(id, Vec::new(), has_resolver).await?)
    }

    /// The daemon has started: holds the addresses on local networks again.
    pub(super) fn adopt_task_networks(&self) {
        for definition in self.0.task_networks.definitions() {
            for (network, addrs) in
                definition.interfaces.iter().filter_map(|interface| interface.local.as_ref())
            {
                self.0.networks.holds(network, &definition.id, addrs);
            }
            tokio::spawn(
                self.clone().release_after_end(definition.id.clone(), self.workload_of(&definition.id)),
            );
        }
    }

    /// A membership begins: the tasks' sandboxes keep what was added to them. An attachment that the managers have lost, as by a
    /// restore, is not made again.
    pub(crate) fn keep_task_networks(&self, assigned: &Assigned) {
        for definition in self.0.task_networks.definitions() {
            if let Some(workload) = self.workload_of(&definition.id) {
                self.0.network.set_added(&workload, added(&definition, assigned).endpoints);
            }
        }
    }

    pub(super) async fn publish_task_networks(&self, swarm: &SwarmServices) {
        for definition in self.0.task_networks.definitions() {
            let attachment =
                definition.task.as_ref().and_then(|id| swarm.assigned.borrow().tasks.get(id).cloned());
            for record in records(&definition, attachment.as_deref(), swarm) {
                swarm.gossip.publish(record).await;
            }
        }
    }

    fn workload_of(&self, id: &ContainerId) -> Option<WorkloadId> {
        Some(WorkloadId::from(&self.in_runtime(id)?.record.task?.task))
    }

    async fn release_after_end(self, id: ContainerId, workload: Option<WorkloadId>) {
        if let Ok(mut state) = self.0.runtime.watch(&id) {
            // An error means that the container was deleted.
            let _ = state.wait_for(|state| !is_alive(state)).await;
        }
        let _turn = self.0.task_networks.changing.lock().await;
        let Some(definition) = self.0.task_networks.all.lock().remove(&id) else { return };
        let access = self.0.access.borrow().clone();
        if let (SwarmAccess::Member(swarm), Some(attachment)) = (access, &definition.task) {
            let task = swarm.assigned.borrow().tasks.get(attachment).cloned();
            for record in records(&definition, task.as_deref(), &swarm) {
                swarm.gossip.withdraw(record.network, record.task).await;
            }
            swarm.reports.report(attachment.clone(), run::released("its container has ended"));
        }
        if let Some(workload) = workload {
            self.0.network.set_added(&workload, Vec::new());
        }
        for (network, _) in definition.interfaces.iter().filter_map(|interface| interface.local.as_ref()) {
            self.0.networks.leave(network, &id);
        }
        if let Err(error) = self.0.task_networks.stored.forget(&id) {
            tracing::warn!(container = %id, %error, "cannot delete the record of a task's networks");
        }
    }
}
