//! Puts the `queries` of a trace to the nodes. `diagnosis::trace` decides what to ask, and what the answers mean.

mod queries;

use std::net::IpAddr;

use axum::extract::FromRef;
use diagnosis::{
    Directory,
    trace::{
        Inspected, Observations,
        facts::{Backend, Route},
        short_name,
    },
};
use futures::future::join_all;
use proto::{
    error::ApiError,
    model::{NodeId, Port, Protocol, WorkloadId},
    parse::trace::{Source, Target},
};

pub use self::queries::{ConnectQuery, ListenersQuery, Query, RouteQuery, WatchQuery};
use crate::{
    nodes::{Nodes, Question},
    swarm::Swarm,
};

pub struct Tracer<'a> {
    pub swarm: &'a Swarm,
    pub directory: &'a Directory,
}

impl Tracer<'_> {
    /// It is an error only if the trace cannot be made.
    pub async fn observe(
        &self,
        from: Source,
        to: Option<Target>,
        client: Option<IpAddr>,
    ) -> Result<Observations, ApiError> {
        match (from, to) {
            (Source::Workload(key), _) if client.is_some() => {
                Err(ApiError::invalid(format!("a trace from {key} has no other client"))
                    .help("--client is for a published port: rnctl trace --client ADDRESS NODE:PORT"))
            }
            (Source::Workload(key), Some(to)) => {
                let (client, workload, node) = self.find(&key)?;
                self.workload(client, workload, node, to).await
            }
            (Source::Workload(key), None) => {
                Err(ApiError::invalid(format!("a trace from {key} needs a destination"))
                    .help(format!("rnctl trace {key} NAME[:PORT]")))
            }
            (Source::Published(node, port, protocol), to) => {
                self.published(self.node(node).await?, port, protocol, to, client).await
            }
        }
    }

    pub async fn workload(
        &self,
        client: String,
        workload: WorkloadId,
        node: Option<NodeId>,
        to: Target,
    ) -> Result<Observations, ApiError> {
        let (port, protocol) = (to.port, to.protocol);
        let route = self
            .ask(node.as_ref(), &RouteQuery::Container { workload: workload.clone(), host: to.host.clone() })
            .await?;
        let inspected = self.inspect(&route, protocol).await;
        let mut seen = Observations {
            client,
            client_node: node.clone(),
            node,
            to: Some(to),
            protocol,
            route,
            inspected,
            ..Observations::default()
        };
        seen.port = port.or(seen.lowest_open_port());
        self.add_client_rule(&mut seen).await;
        let connect = ConnectQuery {
            workload: Some(workload),
            to: seen.destinations(),
            protocol,
            source_ports: Vec::new(),
        };
        seen.attempts = self.ask(seen.node.as_ref(), &connect).await?;
        Ok(self.watch_failure(seen, connect.workload).await)
    }

    /// A container that calls a node's published port counts as its own node there.
    async fn add_client_rule(&self, seen: &mut Observations) {
        let addr_of = |id: &NodeId| self.directory.nodes.get(id)?.description.as_ref()?.advertise_addr;
        let is_called = |id: &&NodeId| addr_of(id).is_some_and(|addr| seen.route.addrs.contains(&addr));
        let (Some(server), Some(port)) = (self.directory.nodes.keys().find(is_called), seen.port) else {
            return;
        };
        let client = seen.node.as_ref().and_then(addr_of);
        let query = RouteQuery::Published { port, protocol: seen.protocol, client };
        if let Ok(Route { client_rule: Some(rule), .. }) = self.ask(Some(server), &query).await {
            seen.route.client_rule = Some(rule);
            seen.client_addr = client;
        }
    }

    async fn node(&self, key: Option<String>) -> Result<Option<NodeId>, ApiError> {
        let own = self.swarm.context.machine.hostname();
        // Another node may have this one's host name, and the managers say so.
        let is_own = |key: &String| {
            ["self", "localhost"].contains(&key.as_str()) || (*key == own && !self.directory.is_manager)
        };
        match key.filter(|key| !is_own(key)) {
            Some(key) => Ok(Some(Nodes::from_ref(self.swarm).find(&key).await?.id.clone())),
            None => Ok(self.directory.me.clone()),
        }
    }

    pub async fn published(
        &self,
        node: Option<NodeId>,
        port: Port,
        protocol: Protocol,
        to: Option<Target>,
        client: Option<IpAddr>,
    ) -> Result<Observations, ApiError> {
        let route = self.ask(node.as_ref(), &RouteQuery::Published { port, protocol, client }).await?;
        let inspected = self.inspect(&route, protocol).await;
        let seen = Observations {
            node,
            to,
            client_addr: client,
            port: Some(port),
            protocol,
            route,
            inspected,
            ..Observations::default()
        };
        let (mut client, to) = seen.client_and_destinations(self.directory);
        let connect = ConnectQuery { workload: None, to, protocol, source_ports: Vec::new() };
        let mut attempts = self.ask(client.as_ref(), &connect).await;
        if attempts.is_err() && client != seen.node {
            client.clone_from(&seen.node);
            attempts = self.ask(client.as_ref(), &connect).await;
        }
        let seen = Observations {
            client: self.directory.name_of(client.as_ref()),
            client_node: client,
            attempts: attempts?,
            ..seen
        };
        Ok(self.watch_failure(seen, None).await)
    }

    /// Connects again while the hosts on the way watch their firewalls. A host that cannot is left out.
    async fn watch_failure(&self, seen: Observations, workload: Option<WorkloadId>) -> Observations {
        let Some((to, nodes)) = seen.to_watch(self.directory) else { return seen };
        let watch = WatchQuery::of_new_ports();
        let connect = ConnectQuery {
            workload,
            to: vec![to],
            protocol: seen.protocol,
            source_ports: watch.client_ports.clone(),
        };
        let watching = join_all(nodes.iter().map(|node| self.ask(node.as_ref(), &watch)));
        let (answers, attempts) = tokio::join!(watching, self.ask(seen.client_node.as_ref(), &connect));
        // A client of an earlier release ignores the ports, and makes one attempt that nobody sees.
        if attempts.is_ok_and(|attempts| attempts.len() == watch.client_ports.len()) {
            let watched =
                nodes.into_iter().zip(answers).filter_map(|(node, answer)| Some((node, answer.ok()??)));
            return Observations { watched: watched.collect(), ..seen };
        }
        seen
    }

    /// The name, the workload and the node of a source.
    fn find(&self, key: &str) -> Result<(String, WorkloadId, Option<NodeId>), ApiError> {
        let containers = self.swarm.context.engine.containers();
        let container = containers.resolve(key).and_then(|id| containers.inspect(&id)).ok();
        // A service's name, such as `db`, may also be the beginning of a container's id.
        let is_service = self.directory.outlines.iter().any(|service| service.name == key);
        if let Some(found) = container.filter(|c| !is_service || c.definition.name == key) {
            let name = short_name(&found.definition.name, found.task.as_ref());
            return Ok((name, (&found.definition.id).into(), self.directory.me.clone()));
        }
        let task = self.directory.task(key)?;
        Ok((short_name(&task.name(), Some(&task.id)), (&task.id).into(), task.node_id.clone()))
    }

    async fn inspect(&self, route: &Route, protocol: Protocol) -> Vec<Inspected> {
        let inspect = |backend: Backend| async move {
            let query = ListenersQuery { workload: backend.workload.clone(), protocol };
            Inspected { listeners: self.ask(backend.node.as_ref(), &query).await, backend }
        };
        join_all(route.sample().into_iter().map(inspect)).await
    }

    pub async fn ask<Q: Query>(&self, node: Option<&NodeId>, query: &Q) -> Result<Q::Reply, ApiError> {
        let Some(id) = node.filter(|_| node != self.directory.me.as_ref()) else {
            return query.answer(self.swarm).await;
        };
        let name = self.directory.name_of(node);
        if self.directory.is_worker() {
            return Err(ApiError::precondition(format!("only a manager can ask node {name}")));
        }
        Nodes::from_ref(self.swarm).ask(id, || Question::post(Q::PATH, query, Q::TIMEOUT)).await
    }
}
