//! A running workload: its health, the sockets on which it listens, and what other nodes are told of it.

use std::time::Duration;

use gossip::EndpointState;
use proto::model::{Health, TaskState};
use runtime::ContainerState;

use super::{Actor, Failure, Step};
use crate::tasks::{
    advertise::{self, records},
    families::Families,
    health::{Monitor, since},
    lifecycle::Advertised,
    listening::{self, Awaited},
};

impl Actor {
    pub(super) async fn adopt(&mut self) -> Step {
        let Some(container) = &self.container else { return Ok(()) };
        let adopted = self.deps.network.adopt(&self.workload, &container.id).await;
        let network = adopted.map_err(|e| Failure::Again(format!("cannot restore its sandbox: {e}")))?;
        self.status.container_id = container.id.to_string();
        self.status.ports = network.host_ports.clone();
        self.network = Some(network);
        (self.found, self.adopted) = (false, true);
        // A task that was reported as running was healthy, and stays so until a check fails. Others are
        // checked at once, since the stored assignments may be older than their last report.
        let was_running = self.workload.task().is_some() && self.status.state == TaskState::Running;
        self.watch_health(was_running.then_some(Health::Healthy)).await;
        Ok(())
    }

    /// Starts the health checks of a running container or, without any, waits until it listens.
    pub(super) async fn watch_health(&mut self, known: Option<Health>) {
        let Some(container) = &self.container else { return };
        let running = self.state.as_ref().and_then(|s| match &*s.borrow() {
            ContainerState::Running { started_at, .. } => Some(*started_at),
            _ => None,
        });
        if let (Some(check), Some(started_at)) = (&container.health, running) {
            let runtime = self.deps.runtime.clone();
            self.health =
                Some(Monitor::start(runtime, container.id.clone(), check.clone(), started_at, known));
        } else if container.health.is_none() && known != Some(Health::Healthy) {
            self.health = self.listening(known.is_none()).await;
        }
    }

    /// Waits for a running container without a health check to listen. None = it is ready at once, because
    /// there is nothing to wait for, this machine cannot tell, or a user started it by hand. `found`: it has
    /// survived a restart of the daemon, and part of its time is over.
    async fn listening(&self, found: bool) -> Option<Monitor> {
        let limit = self.deps.listen_timeout;
        // Jobs do not serve clients.
        if limit.is_zero() || self.workload.task().is_none_or(|task| task.job) {
            return None;
        }
        let (pid, started_at) = match &*self.state.as_ref()?.borrow() {
            ContainerState::Running { pid, started_at } => (*pid, *started_at),
            _ => return None,
        };
        let image = self.deps.runtime.resolve_image(&self.container.as_ref()?.image_id).await;
        let exposed = image.map(|image| image.document.config.exposed_ports).unwrap_or_default();
        let awaited = Awaited::of(&self.workload, exposed.keys().map(String::as_str))?;
        match self.deps.network.sockets(self.network.as_ref()?.netns.as_deref(), pid).await {
            Ok(sockets) => {
                let gone = if found { since(started_at) } else { Duration::ZERO };
                Some(listening::watch(awaited, sockets, limit.saturating_sub(gone), limit))
            }
            Err(why) => {
                tracing::debug!(workload = %self.workload.id, %why, "cannot check whether it listens on its ports: assuming that it is ready");
                None
            }
        }
    }

    pub(super) async fn announce(&mut self) -> Step {
        let is_reached = self.has_host_ports() || !self.records(EndpointState::Ready).is_empty();
        let netns = self.network.as_ref().filter(|_| is_reached).and_then(|network| network.netns.clone());
        let reports = netns.as_deref().and_then(|netns| self.deps.network.watch_listeners(netns));
        self.families = Families::of(netns, reports).await;
        self.tell_ports();
        let confirmed = advertise::publish(&self.deps.gossip, self.records(EndpointState::Ready)).await;
        if !confirmed.all {
            tracing::warn!(workload = %self.workload.id, missing = ?confirmed.missing, "not all nodes have confirmed the endpoint yet");
        }
        self.advertised = Advertised::Ready;
        self.note_families();
        if let Some(pid) = self.state.as_ref().and_then(|s| s.borrow().pid()) {
            self.status.pid = u32::try_from(pid).unwrap_or(0);
        }
        let notes = [self.access_note.clone(), self.image_note.clone()].into_iter().flatten();
        let notes = notes.chain([self.note()]).filter(|note| !note.is_empty());
        let note = notes.collect::<Vec<_>>().join("; ");
        let message = match note.is_empty() {
            // The notes of its start still hold.
            true if self.adopted && self.status.state == TaskState::Running => self.status.message.clone(),
            true => TaskState::Running.message().to_owned(),
            false => note,
        };
        self.report_with(TaskState::Running, &message);
        Ok(())
    }

    pub(super) fn records(&self, state: EndpointState) -> Vec<gossip::EndpointRecord> {
        let names: Vec<String> = match &self.container {
            None => Vec::new(),
            Some(c) if c.hostname == c.id.short() => vec![c.hostname.clone()],
            Some(c) => vec![c.id.short().to_owned(), c.hostname.clone()],
        };
        let workload = self.deps.network.with_addresses(&self.workload);
        let mut all = records(&workload, &self.deps.node.id, &self.deps.assigned.borrow(), &names, state);
        for record in &mut all {
            record.ipv4_only = self.families.is_ipv4_only(record.addrs == workload.ingress_addrs);
            record.is_silent = self.families.is_silent();
        }
        all
    }

    /// Tells the other nodes if a ready task has begun to listen on IPv4 only, or has ceased to.
    pub(super) async fn follow_families(&mut self) {
        if self.advertised == Advertised::Ready && self.families.have_changed().await {
            self.tell_ports();
            self.deps.gossip.publish_all(self.records(EndpointState::Ready)).await;
            if self.note_families() {
                self.report_with(self.status.state, &self.status.message.clone());
            }
        }
    }

    /// Puts the families into its status, and returns whether that has changed.
    fn note_families(&mut self) -> bool {
        let (status, now) =
            (&mut self.status, [false, true].map(|by_mesh| self.families.is_ipv4_only(by_mesh)));
        let before = [status.ipv4_only, status.ipv4_only_by_mesh];
        [status.ipv4_only, status.ipv4_only_by_mesh] = now;
        before != now
    }

    fn has_host_ports(&self) -> bool {
        self.network.as_ref().is_some_and(|network| !network.host_ports.is_empty())
    }

    /// Has its published ports follow the families on which it listens.
    fn tell_ports(&self) {
        if self.has_host_ports() {
            self.deps.network.set_ipv4_only(&self.workload.id, self.families.is_ipv4_only(true));
        }
    }
}
