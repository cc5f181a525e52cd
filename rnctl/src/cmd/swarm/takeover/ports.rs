//! Which side gets the new connections to a service's published ports, and what becomes of the open ones.

use std::{collections::BTreeSet, time::Duration};

use docker_api::takeover::{Connections, PortsRequest};
use proto::model::{HandoverStep, Protocol, Side, TaskState};
use tokio::time::Instant;

use super::{
    group::Mover,
    poll,
    readiness::{self, MONITOR_PERIOD, Watch},
    record::ServiceMove,
    retry, together,
};
use crate::{exit::Failure, output};

/// How long one of Docker's tasks may take to listen. Some never do.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long Docker's nodes take to learn of each other's new tasks.
const DOCKER_GOSSIP_DELAY: Duration = Duration::from_secs(2);

impl Mover<'_> {
    pub(super) async fn hand_over(
        &self,
        step: HandoverStep,
        services: &[&ServiceMove],
    ) -> Result<(), Failure> {
        let request =
            PortsRequest { step, ports: services.iter().flat_map(|service| service.ports.clone()).collect() };
        if request.ports.is_empty() {
            return Ok(());
        }
        let changes = self.machines.each(async |machine| {
            retry(async || machine.rn.post(&["rn", "takeover", "ports"]).body(&request).done().await).await
        });
        changes.await.map(drop)
    }

    /// Lets both daemons publish a service's ports, which stay with the side that serves them.
    pub(super) async fn share_ports(&self, from: Side, service: &ServiceMove) -> Result<(), Failure> {
        // A group that has turned round before it got here has nothing on the side that it comes from.
        let serves = self.tasks(from, &service.name).await?.iter().any(readiness::runs);
        self.hand_over(HandoverStep::Share(if serves { from } else { from.other() }), &[service]).await
    }

    /// Those of the services whose tasks all run on a side.
    pub(super) async fn running<'s>(
        &self,
        side: Side,
        services: &[&'s ServiceMove],
    ) -> Result<Vec<&'s ServiceMove>, Failure> {
        let mut running = Vec::new();
        for service in services {
            let tasks = self.tasks(side, &service.name).await?;
            if tasks.iter().filter(|task| readiness::runs(task)).count() >= service.running {
                running.push(*service);
            }
        }
        Ok(running)
    }

    /// Waits until the running tasks of these services can be reached. rn's are running only then.
    pub(super) async fn await_reachable(&self, side: Side, services: &[&ServiceMove]) -> Result<(), Failure> {
        if side == Side::Docker && services.iter().any(|service| !service.ports.is_empty()) {
            together(services, async |service| self.await_listeners(&service.name).await).await?;
            tokio::time::sleep(DOCKER_GOSSIP_DELAY).await;
        }
        Ok(())
    }

    async fn await_listeners(&self, name: &str) -> Result<(), Failure> {
        let ports =
            self.inspect(Side::Docker, name).await?.map(|service| service.endpoint.ports).unwrap_or_default();
        let wanted: BTreeSet<u32> =
            ports.iter().filter(|port| port.protocol == "tcp").map(|port| port.target_port).collect();
        for task in
            self.tasks(Side::Docker, name).await?.iter().filter(|task| task.state() == TaskState::Running)
        {
            let machine = self.machines.by_node(Side::Docker, &task.node_id).filter(|_| !wanted.is_empty());
            let Some((machine, status)) = machine.zip(task.status.container_status.as_ref()) else {
                continue;
            };
            let listens = poll(LISTEN_TIMEOUT, async || {
                let ports =
                    machine.rn.get(&["rn", "takeover", "listeners", &status.container_id]).json().await;
                Ok(ports.map_or(true, |ports: BTreeSet<u32>| !wanted.is_disjoint(&ports)).then_some(()))
            });
            listens.await?;
        }
        Ok(())
    }

    /// Waits for the connections that are open now, which the old tasks may have. Fails if a new task does meanwhile.
    pub(super) async fn drain(
        &self,
        services: &[&ServiceMove],
        watch: Option<&Watch<'_>>,
    ) -> Result<(), Failure> {
        let ports = services
            .iter()
            .flat_map(|service| &service.ports)
            .filter(|(protocol, _)| *protocol == Protocol::Tcp);
        let ports = ports.map(|(_, port)| port.to_string()).collect::<Vec<_>>().join(",");
        let open = async || -> Result<Connections, Failure> {
            if ports.is_empty() {
                return Ok(Connections::new());
            }
            let lists = self.machines.each(async |machine| {
                machine
                    .rn
                    .get(&["rn", "takeover", "connections"])
                    .query("ports", &ports)
                    .json::<Connections>()
                    .await
            });
            Ok(lists.await?.into_iter().flatten().collect())
        };
        let (begun, mut old) = (Instant::now(), open().await?);
        let monitor_period = watch.map_or(Duration::ZERO, |_| MONITOR_PERIOD);
        let drained = poll(self.drain_timeout.max(monitor_period), async || {
            if let Some(watch) = watch {
                watch.check_stable().await?;
            }
            if !old.is_empty() {
                old = &old & &open().await?;
            }
            Ok((old.is_empty() && begun.elapsed() >= monitor_period).then_some(()))
        });
        if drained.await?.is_none() && !old.is_empty() {
            output::line(&format!("{} connections are still open, and end with their tasks.", old.len()));
        }
        Ok(())
    }
}
