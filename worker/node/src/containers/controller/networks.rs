//! The container's networks: joins them for a start, and changes them while it runs.

use std::{net::IpAddr, sync::Arc};

use proto::{
    error::{ApiError, Reason},
    model::{
        AttachmentId, BRIDGE_NETWORK, ContainerId, ContainerInterface, Definition, Endpoint,
        EndpointSettings, NetworkId, Owner, TaskState, Workload,
    },
};
use runtime::{HostsEdit, NameServers};

use runtime::Container;

use super::ContainerController;
use crate::containers::SwarmServices;
use crate::{
    containers::{
        connection::Rejoin,
        is_alive,
        run::{Run, of_container, released, running},
    },
    tasks::Network as _,
};

impl ContainerController {
    /// Whether it needs the swarm's networks: any of its networks is not a local one.
    pub(super) fn needs_swarm(&self) -> bool {
        let networks = &self.containers.0.networks;
        let is_own = |name: &str| name == BRIDGE_NETWORK || networks.find(name).is_some();
        self.definition.has_sandbox() && !self.definition.networks.iter().all(|n| is_own(&n.network))
    }

    /// Assigns an interface on each of its networks.
    ///
    /// # Errors
    /// A local network has no address for it. Interfaces assigned before that remain until
    /// [`Self::leave_networks`].
    pub(super) async fn join_networks(&mut self) -> Result<(), ApiError> {
        let networks = self.containers.0.networks.clone();
        self.leave_networks();
        if !self.definition.has_sandbox() {
            return Ok(());
        }
        for (number, endpoint) in
            self.definition.first_numbers().into_iter().zip(self.definition.networks.clone())
        {
            let local = match networks.find(&endpoint.network) {
                // With `"bridge": "none"`, Docker starts it without that interface.
                None if endpoint.network == BRIDGE_NETWORK => continue,
                None => None,
                Some(network) => {
                    let addrs = networks
                        .join(&network.id, &self.definition.id, &endpoint, &self.earlier_addrs)
                        .await?;
                    Some((network.id.clone(), addrs))
                }
            };
            self.definition.interfaces.push(ContainerInterface { number, network: endpoint.network, local });
        }
        Ok(())
    }

    /// Releases its addresses.
    pub(super) fn leave_networks(&mut self) {
        if !self.definition.interfaces.is_empty() {
            let local = self.definition.interfaces.iter().filter_map(|interface| interface.local.as_ref());
            self.earlier_addrs = local.flat_map(|(_, addrs)| addrs).map(|own| own.addr).collect();
        }
        for interface in std::mem::take(&mut self.definition.interfaces) {
            if let Some((network, _)) = interface.local {
                self.containers.0.networks.leave(&network, &self.definition.id);
            }
        }
    }

    /// Connects it to a local network or, if it does not run, to any.
    pub(super) async fn connect(&mut self, wanted: EndpointSettings) -> Result<(), ApiError> {
        let networks = self.containers.0.networks.clone();
        networks.check(&wanted)?;
        if !self.is_active() {
            return self.redefine(self.definition.with_endpoint(wanted)?);
        }
        let mut after = self.definition.connected(wanted.clone(), false)?;
        let mut workload = Workload::clone(&self.changeable()?.workload);
        // The swarm's networks come through `rejoin`, unless the container was started after that was
        // decided.
        let network = networks.find(&wanted.network).ok_or_else(|| self.in_transition())?;
        let addrs = networks.join(&network.id, &after.id, &wanted, &[]).await?;
        if let Some(interface) = after.interfaces.last_mut() {
            let endpoint = Endpoint::new(network.id.clone(), interface.number, addrs.clone());
            interface.local = Some((network.id.clone(), addrs));
            workload.endpoints.push(of_container(endpoint, &wanted, &after));
        }
        let done = self.change(after, workload).await;
        if done.is_err() {
            networks.leave(&network.id, &self.definition.id);
        }
        done
    }

    /// Disconnects it from the network with one of these names: a local one or, if it does not run, any.
    pub(super) async fn disconnect(&mut self, names: &[String]) -> Result<(), ApiError> {
        let after = self.definition.disconnected(names)?;
        if !self.is_active() {
            return self.redefine(after);
        }
        let mut workload = Workload::clone(&self.changeable()?.workload);
        let interface = self.definition.interfaces.iter().find(|i| names.contains(&i.network));
        let left = interface.and_then(|i| i.local.as_ref()).map(|(network, _)| network.clone());
        let left = left.ok_or_else(|| self.in_transition())?;
        workload.endpoints.retain(|endpoint| endpoint.network != left);
        self.change(after, workload).await?;
        self.containers.0.networks.leave(&left, &self.definition.id);
        Ok(())
    }

    /// Follows a change of its attachment to the swarm's networks. If the task is a new one, the supervisor
    /// is replaced, as after a restart of the daemon; the container does not notice.
    ///
    /// # Errors
    /// It has changed meanwhile, is ending, or cannot be connected. It is unchanged then.
    pub(super) async fn rejoin(&mut self, rejoin: Rejoin) -> Result<(), ApiError> {
        let Rejoin { before, after, task: attachment, swarm } = rejoin;
        let (is, was) = (&self.definition, &before.definition);
        if (&is.networks, &is.interfaces, &is.task) != (&was.networks, &was.interfaces, &was.task) {
            return Err(self.in_transition());
        }
        let old = self.changeable()?.workload.clone();
        let container = self.staying().ok_or_else(|| self.in_transition())?;

        // Other fields may have changed while the managers were asked.
        let Definition { networks, interfaces, .. } = after;
        let task = attachment.as_ref().map(|task| task.id.clone());
        let after = Definition { networks, interfaces, task, ..self.definition.clone() };
        let workload = running(&after, attachment.as_deref(), &container.record);
        // Records are published under the task's id.
        let is_same_task = after.task == self.definition.task;
        let stays =
            |e: &Endpoint| is_same_task && workload.endpoints.iter().any(|new| new.network == e.network);
        let left = old.endpoints.iter().filter(|e| !stays(e)).map(|e| e.network.clone());
        let left: Vec<NetworkId> = left.collect();
        self.change(after, workload).await?;

        if let Owner::User { attachment: Some(AttachmentId { task, .. }), .. } = &old.owner {
            for network in left {
                swarm.gossip.withdraw(network, task.clone()).await;
            }
            if attachment.is_none() {
                swarm.reports.report(task.clone(), released("its container has left the swarm's networks"));
            }
        }
        if attachment.is_some() {
            self.supervise_anew(swarm, container);
        }
        Ok(())
    }

    /// The container, if it runs and is not to stop, which a new supervisor would not know.
    pub(super) fn staying(&self) -> Option<Container> {
        let stays = self.run.as_ref()?.desired.borrow().as_ref()?.desired == TaskState::Running;
        self.runtime_container().filter(|container| is_alive(&container.state) && stays)
    }

    /// Replaces the supervisor, which then publishes the container's endpoints as they are now.
    pub(super) fn supervise_anew(&mut self, swarm: Arc<SwarmServices>, container: Container) {
        let Some(run) = self.run.take() else { return };
        let (workload, began) = (run.workload.clone(), run.began);
        drop(run);
        self.supervise(workload, Some(swarm), Some(container));
        if let Some(run) = &mut self.run {
            run.began = began;
        }
    }

    /// Its run, if its networks can be changed now.
    fn changeable(&self) -> Result<&Run, ApiError> {
        let name = &self.definition.name;
        match &self.run {
            Some(_) if !self.definition.has_sandbox() => Err(ApiError::precondition(format!(
                "container {name} runs without a network, which can only change while it is stopped"
            ))
            .help(format!(
                "stop it first: rnctl stop {name}; then disconnect it from network none, if necessary, and \
                 connect it to others"
            ))),
            Some(run) if run.up => Ok(run),
            _ => Err(self.in_transition()),
        }
    }

    /// Changes a running container's definition and networks, or neither.
    async fn change(&mut self, after: Definition, workload: Workload) -> Result<(), ApiError> {
        // Stored first: after a restart, the daemon configures the kernel by what is stored.
        self.definitions().save(&after)?;
        if let Err(error) = self.rewire(workload).await {
            self.save();
            return Err(error);
        }
        self.definition = after;
        self.publish_status();
        Ok(())
    }

    /// Changes the networks of a running container in kernel and resolver, and updates its `/etc/hosts`.
    ///
    /// # Errors
    /// The change failed and was undone, or the container has ended.
    pub(super) async fn rewire(&mut self, workload: Workload) -> Result<(), ApiError> {
        let Some(run) = &self.run else { return Err(self.in_transition()) };
        let (before, workload) = (run.workload.clone(), Arc::new(workload));
        let network = self.containers.0.network.clone();
        let resolved = network.with_addresses(&before);
        let changed = network.change(&workload).await;
        if changed.is_err() {
            // Otherwise the reconciler would keep trying.
            let _ = network.change(&before).await;
        }
        if !self.runtime_container().is_some_and(|c| is_alive(&c.state)) {
            // If its supervisor has removed the sandbox in the meantime, this change has recreated it for
            // nobody.
            network.down(&workload.id).await;
            return Err(self.in_transition());
        }
        let name = &self.definition.name;
        let changed = changed
            .map_err(ApiError::from)
            .map_err(|e| ApiError { message: format!("container {name}: {}", e.message), ..e })?;
        let edits = edits(&resolved, &network.with_addresses(&workload));
        let has_resolver = changed.name_servers == NameServers::Resolver;
        if let Err(error) = self.runtime().edit_resolution(&self.definition.id, edits, has_resolver).await {
            tracing::warn!(container = %name, %error, "cannot update the container's /etc/hosts");
        }
        if let Some(run) = &mut self.run {
            run.workload = workload;
        }
        Ok(())
    }

    fn in_transition(&self) -> ApiError {
        let name = &self.definition.name;
        ApiError::conflict(format!(
            "container {name} is being started or stopped: its networks cannot change now"
        ))
        .help("try again in a moment")
        .because(Reason::ContainerInTransition)
    }

    /// Removes a link on the default bridge by its alias.
    pub(super) async fn unlink(&mut self, alias: &str) -> Result<(), ApiError> {
        let mut wanted = self.definition.clone();
        let bridge = wanted.networks.iter_mut().filter(|n| n.network == BRIDGE_NETWORK);
        let gone: usize = bridge.map(|n| n.links.extract_if(.., |link| link.alias == alias).count()).sum();
        if gone == 0 {
            let name = &wanted.name;
            return Err(ApiError::not_found(format!(
                "Cannot get parent /{name} for link name /{name}/{alias}"
            )));
        }
        self.redefine(wanted)?;
        if let Some(run) = self.run.as_ref().filter(|run| run.up) {
            let mut workload = Workload::clone(&run.workload);
            let stays = |id: &ContainerId| self.definition.links().iter().any(|l| l.container == id.as_str());
            workload.endpoints.iter_mut().for_each(|endpoint| endpoint.linked.retain(stays));
            match self.rewire(workload).await {
                // It has ended, and its next run has no such link.
                Err(error) if error.is(Reason::ContainerInTransition) => return Ok(()),
                done => done?,
            }
            let edits = vec![HostsEdit::Unlink(alias.to_owned())];
            self.runtime().edit_resolution(&self.definition.id, edits, false).await?;
        }
        Ok(())
    }
}

/// The changes to `/etc/hosts` that follow from a change of networks.
fn edits(before: &Workload, after: &Workload) -> Vec<HostsEdit> {
    let addrs = |workload: &Workload| -> Vec<IpAddr> {
        workload.endpoints.iter().flat_map(|endpoint| &endpoint.addrs).map(|addr| addr.addr).collect()
    };
    let (before, after) = (addrs(before), addrs(after));
    let gone = before.iter().filter(|addr| !after.contains(addr)).copied().map(HostsEdit::Remove);
    gone.chain(after.iter().filter(|addr| !before.contains(addr)).copied().map(HostsEdit::Add)).collect()
}
