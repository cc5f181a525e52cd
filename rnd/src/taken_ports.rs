//! Ports that services are to publish, and that something outside the swarm has on a node. The managers only learn of those
//! afterwards, so a dry run asks the nodes.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use docker_api::dry_run::{Forecast, Problem};
use futures::future::join_all;
use node::engine::Engine;
use proto::{
    error::ApiError,
    model::{
        ConditionCode, ConditionKind, Node, NodeState, Port, PortConfig, Protocol, PublishMode, Service,
        Severity,
    },
};
use serde::{Deserialize, Serialize};

use crate::nodes::Nodes;

const TIMEOUT: Duration = Duration::from_secs(3);
/// How many taken ports a node names. Finding a holder takes a search of all processes.
const MOST_NAMED: usize = 16;

/// The body of `POST /rn/dry-run/ports`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Wanted {
    ports: Vec<WantedPort>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct WantedPort {
    service: String,
    protocol: Protocol,
    port: Port,
    address: Option<IpAddr>,
}

/// An element of its answer.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Taken {
    wanted: WantedPort,
    holder: String,
}

/// Asks the nodes about the ports that `services` would have there.
pub async fn problems(
    nodes: &Nodes,
    members: &[Node],
    services: &[Service],
    forecast: &Forecast,
) -> Vec<Problem> {
    let ready = members.iter().filter(|node| node.status.state == NodeState::Ready);
    let mut asked = Vec::new();
    for node in ready {
        let wanted = wanted_on(node, services, forecast);
        if !wanted.ports.is_empty() {
            asked.push(async move {
                (
                    node.hostname(),
                    nodes.post::<_, Vec<Taken>>(&node.id, "/rn/dry-run/ports", &wanted, TIMEOUT).await,
                )
            });
        }
    }
    let (mut problems, code) = (Vec::new(), ConditionCode::PortInUse);
    for (node, answer) in join_all(asked).await {
        match answer {
            Ok(taken) => problems.extend(taken.into_iter().map(|Taken { wanted, holder }| Problem {
                code: code.as_str().into(),
                severity: code.severity().as_str().into(),
                object: format!("service {}", wanted.service),
                message: format!("port {}/{} is in use on {node} by {holder}", wanted.port, wanted.protocol),
                help: code.help().into(),
            })),
            Err(error) => problems.push(Problem {
                code: "not-checked".into(),
                severity: Severity::Warning.as_str().into(),
                object: format!("node {node}"),
                message: format!("cannot tell whether the published ports are free there: {}", error.message),
                help: "see on that node: ss -lntup".into(),
            }),
        }
    }
    problems
}

fn wanted_on(node: &Node, services: &[Service], forecast: &Forecast) -> Wanted {
    let mut ports = Vec::new();
    for Service { spec, allocation, .. } in services {
        let is_there = |port: &&PortConfig| match port.mode {
            PublishMode::Ingress => port.mesh.constraint.as_ref().is_none_or(|c| c.holds(&node.spec.labels)),
            PublishMode::Host => {
                forecast.tasks.iter().any(|t| t.service == spec.name && t.to == node.hostname())
            }
        };
        // The managers have already said what the node has reported.
        let is_news = |port: &&PortConfig| {
            node.conditions.iter().all(|c| c.kind != ConditionKind::port(port.published, port.protocol))
        };
        let fixed = allocation.iter().flat_map(|a| &a.ports).filter(|port| port.published != 0);
        ports.extend(fixed.filter(is_there).filter(is_news).map(|port| WantedPort {
            service: spec.name.clone(),
            protocol: port.protocol,
            port: port.published,
            address: port.host_ip,
        }));
    }
    Wanted { ports }
}

/// Those of the ports that a program or a container started by hand has on this machine.
pub fn here(engine: &Engine, wanted: &Wanted) -> Result<Vec<Taken>, ApiError> {
    let (tcp, udp) = (engine.listeners(None, Protocol::Tcp)?, engine.listeners(None, Protocol::Udp)?);
    let (table, status) = (engine.service_table(), engine.network_status());
    let holder = |&WantedPort { protocol, port, address, .. }: &WantedPort| {
        let config = PortConfig { protocol, published: port, host_ip: address, ..PortConfig::default() };
        // Ports of tasks and of the mesh are for the managers to judge, who know whether they would be given up.
        if let Some((workload, _)) =
            status.host_ports.iter().find(|(_, own)| own.iter().any(|p| p.overlaps(&config)))
        {
            return workload.task().is_none().then(|| format!("container {}", workload.short()));
        }
        let collides = |bound: &SocketAddr| {
            bound.port() == port
                && address
                    .is_none_or(|a| a == bound.ip() || a.is_unspecified() || bound.ip().is_unspecified())
        };
        let is_bound = match protocol {
            Protocol::Tcp => tcp.iter().any(collides),
            Protocol::Udp => udp.iter().any(collides),
            Protocol::Sctp => false,
        };
        (is_bound && !table.published.keys().any(|(range, _)| range.contains(protocol, port))).then(|| {
            kernel::facts::holder_of_port(protocol, port).unwrap_or_else(|| "another program".into())
        })
    };
    let taken =
        wanted.ports.iter().filter_map(|port| Some(Taken { holder: holder(port)?, wanted: port.clone() }));
    Ok(concurrency::blocking(|| taken.take(MOST_NAMED).collect()))
}
