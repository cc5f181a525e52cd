//! `trace`: why a connection does not arrive.
//!
//! The daemon that is asked finds the source in its `directory`, and puts three `queries`: the source's node `walk`s its
//! tables, the backends' nodes list their sockets, and the source connects. A pure function turns these `facts` into hops
//! (`explain`).

mod directory;
mod explain;
mod facts;
mod parties;
mod queries;
mod walk;

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, SocketAddr},
};

use axum::extract::FromRef;
use docker_api::{
    error::PAGE_NOT_FOUND,
    trace::{Source, Target, Trace},
};
use futures::future::join_all;
use proto::{
    error::ApiError,
    model::{NodeId, NodeState, Port, Protocol, WorkloadId},
};

pub use self::queries::{ConnectQuery, ListenersQuery, Query, RouteQuery};
use self::{
    directory::Directory,
    explain::{Evidence, Inspected},
    facts::Route,
    queries::MOST_CONNECTIONS,
    walk::short_name,
};
use crate::{nodes::Nodes, swarm::Swarm};

/// The most backends that are looked at.
const MOST_BACKENDS: usize = 16;
/// Connections to a published port for each backend. Its balancer cannot be told which one to take.
const TRIES_PER_BACKEND: usize = 8;

/// Traces a connection. It is an error only if the trace cannot be made.
pub async fn run(swarm: Swarm, from: Source, to: Option<Target>) -> Result<Trace, ApiError> {
    let tracer = Tracer { directory: Directory::read(&swarm).await, nodes: Nodes::from_ref(&swarm), swarm };
    let evidence = match (from, to) {
        (Source::Workload(key), Some(to)) => tracer.workload(&key, to).await?,
        (Source::Workload(key), None) => {
            return Err(ApiError::invalid(format!("a trace from {key} needs a destination"))
                .help(format!("rnctl trace {key} NAME[:PORT]")));
        }
        (Source::Published(node, port, protocol), to) => tracer.published(node, port, protocol, to).await?,
    };
    Ok(explain::trace(&evidence, &tracer.directory))
}

struct Tracer {
    swarm: Swarm,
    nodes: Nodes,
    directory: Directory,
}

impl Tracer {
    async fn workload(&self, key: &str, to: Target) -> Result<Evidence, ApiError> {
        let (name, workload, node) = self.find(key)?;
        let query = RouteQuery::Container { workload: workload.clone(), host: to.host.clone() };
        let route = self.ask(node.as_ref(), &query).await?;
        let (protocol, inspected) = (to.protocol, self.inspect(&route, to.protocol).await);
        let listening = inspected.iter().flat_map(|backend| backend.listeners.iter().flatten());
        let port = to
            .port
            .or_else(|| listening.min_by_key(|at| (at.ip().is_loopback(), at.port())).map(SocketAddr::port));
        // Each backend also gets a connection of its own, or the result would depend on the balancer's choice.
        let direct = inspected
            .iter()
            .filter(|i| route.is_virtual && i.backend.is_ready)
            .filter_map(|i| i.backend.addr);
        let addrs = route.addrs.iter().copied().chain(direct).take(MOST_CONNECTIONS);
        let connect = ConnectQuery {
            workload: Some(workload),
            to: addrs.filter_map(|addr| Some((addr, port?).into())).collect(),
            protocol,
        };
        let attempts = self.ask(node.as_ref(), &connect).await?;
        Ok(Evidence { client: name, node, to: Some(to), port, protocol, route, inspected, attempts })
    }

    async fn published(
        &self,
        node: Option<String>,
        port: Port,
        protocol: Protocol,
        to: Option<Target>,
    ) -> Result<Evidence, ApiError> {
        let Directory { me, nodes, .. } = &self.directory;
        let node = match node.filter(|name| {
            ![self.swarm.context.machine.hostname().as_str(), "self", "localhost"].contains(&name.as_str())
        }) {
            Some(name) => Some(self.nodes.find(&name).await?.id.clone()),
            None => me.clone(),
        };
        let route = self.ask(node.as_ref(), &RouteQuery::Published { port, protocol }).await?;
        let inspected = self.inspect(&route, protocol).await;
        let advertised = node.as_ref().and_then(|id| nodes.get(id)?.description.as_ref()?.advertise_addr);
        let addr = route.addrs.first().copied().or(advertised).unwrap_or(Ipv4Addr::LOCALHOST.into());
        let count = match inspected.len() {
            _ if route.dead_end.is_some() => 0,
            0 | 1 => 1,
            backends => (backends * TRIES_PER_BACKEND).min(MOST_CONNECTIONS),
        };
        let connect = ConnectQuery { workload: None, to: vec![(addr, port).into(); count], protocol };
        // From another node, a connection passes the same rules as a client's. The node's own skips some.
        let others = nodes.values().filter(|n| n.status.state == NodeState::Ready).map(|n| Some(&n.id));
        let other = others
            .filter(|id| *id != node.as_ref() && Some(addr) == advertised)
            .min_by_key(|id| *id != me.as_ref());
        let mut client = other.unwrap_or(node.as_ref());
        let mut attempts = self.ask(client, &connect).await;
        if attempts.is_err() && client != node.as_ref() {
            client = node.as_ref();
            attempts = self.ask(client, &connect).await;
        }
        let client = self.directory.name_of(client).to_owned();
        Ok(Evidence { client, node, to, port: Some(port), protocol, route, inspected, attempts: attempts? })
    }

    /// The name, the workload and the node of a source.
    fn find(&self, key: &str) -> Result<(String, WorkloadId, Option<NodeId>), ApiError> {
        let containers = self.swarm.context.engine.containers();
        let container = containers.resolve(key).and_then(|id| containers.inspect(&id)).ok();
        // A service's name, such as `db`, may also be the beginning of a container's id.
        let is_service = self.directory.services.iter().any(|service| service.name == key);
        if let Some(found) = container.filter(|c| !is_service || c.definition.name == key) {
            let name = short_name(&found.definition.name, found.task.as_ref());
            return Ok((name, (&found.definition.id).into(), self.directory.me.clone()));
        }
        let task = self.directory.task(key)?;
        Ok((short_name(&task.name(), Some(&task.id)), (&task.id).into(), task.node_id.clone()))
    }

    /// Asks for the sockets of the backends: of one on each node first, since faults tend to be a node's.
    async fn inspect(&self, route: &Route, protocol: Protocol) -> Vec<Inspected> {
        let mut seen = BTreeSet::new();
        let (first, rest): (Vec<_>, Vec<_>) =
            route.backends.iter().cloned().partition(|b| seen.insert(b.node.clone()));
        let asked = first.into_iter().chain(rest).take(MOST_BACKENDS).map(|backend| async move {
            let query = ListenersQuery { workload: backend.workload.clone(), protocol };
            Inspected { listeners: self.ask(backend.node.as_ref(), &query).await, backend }
        });
        join_all(asked).await
    }

    async fn ask<Q: Query>(&self, node: Option<&NodeId>, query: &Q) -> Result<Q::Reply, ApiError> {
        let Some(id) = node.filter(|_| node != self.directory.me.as_ref()) else {
            return query.answer(&self.swarm).await;
        };
        let name = self.directory.name_of(node);
        if self.directory.is_worker() {
            return Err(ApiError::precondition(format!("only a manager can ask node {name}")));
        }
        self.nodes.post(id, Q::PATH, query, Q::TIMEOUT).await.map_err(|error| {
            match error.message == PAGE_NOT_FOUND {
                true => ApiError::unsupported(format!("node {name} is too old for trace")).help("upgrade it"),
                false => error,
            }
        })
    }
}
