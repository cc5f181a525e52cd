//! The questions of a trace, and how a node answers them.

use std::{
    io,
    net::{self, IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::{AsRawFd, OwnedFd},
    time::Duration,
};

use diagnosis::trace::{
    CONNECT_TIMEOUT, MAX_CONNECTIONS, Snapshot,
    facts::{Attempt, Outcome, Route, Watched},
};
use futures::future::join_all;
use nix::sys::socket::{SockaddrStorage, bind};
use node::engine::Engine;
use proto::{
    error::ApiError,
    model::{ContainerView, NetworkMode, Port, Protocol, SubnetAddr, WorkloadId},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::Interest,
    net::{TcpSocket, UdpSocket},
    time::{Instant, sleep, timeout},
};

use crate::swarm::Swarm;

/// Watched connections come one after the other, so that a host that begins to watch late still sees some.
const WATCHED_CONNECTIONS: u16 = 6;
const WATCHED_INTERVAL: Duration = Duration::from_millis(250);
const WATCH_TIME: Duration = Duration::from_secs(2);
/// Above those that Linux chooses by itself.
const WATCHED_PORTS: std::ops::Range<Port> = 61_000..65_000;

/// A question to a node.
pub trait Query: Serialize + Sync {
    const PATH: &str;
    const TIMEOUT: Duration;
    type Reply: DeserializeOwned;

    /// This node's answer.
    fn answer(&self, swarm: &Swarm) -> impl Future<Output = Result<Self::Reply, ApiError>> + Send;
}

/// Where would a connection go?
#[derive(Serialize, Deserialize)]
#[serde(rename_all_fields = "PascalCase")]
pub enum RouteQuery {
    Container {
        workload: WorkloadId,
        host: String,
    },
    Published {
        port: Port,
        protocol: Protocol,
        /// The client that the user has asked about.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        client: Option<IpAddr>,
    },
}

/// Where does a container listen?
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListenersQuery {
    pub workload: WorkloadId,
    pub protocol: Protocol,
}

/// Do connections arrive?
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ConnectQuery {
    /// None = from the machine itself.
    pub workload: Option<WorkloadId>,
    pub to: Vec<SocketAddr>,
    pub protocol: Protocol,
    /// With these, the first destination is tried from each of them in turn.
    #[serde(default)]
    pub source_ports: Vec<Port>,
}

/// What do this host's firewalls do with the TCP connections from these ports?
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct WatchQuery {
    pub client_ports: Vec<Port>,
}

impl WatchQuery {
    pub fn of_new_ports() -> Self {
        let first = rand::random_range(WATCHED_PORTS);
        Self { client_ports: (first..first + WATCHED_CONNECTIONS).collect() }
    }
}

impl Query for WatchQuery {
    const PATH: &str = "/rn/trace/watch";
    const TIMEOUT: Duration = Duration::from_secs(8);
    type Reply = Option<Watched>;

    async fn answer(&self, _: &Swarm) -> Result<Self::Reply, ApiError> {
        check_count(self.client_ports.len())?;
        Ok(probe::watch_connections(&self.client_ports, WATCH_TIME).await)
    }
}

fn check_count(connections: usize) -> Result<(), ApiError> {
    if connections > MAX_CONNECTIONS {
        return Err(ApiError::invalid(format!("a trace makes {MAX_CONNECTIONS} connections at most")));
    }
    Ok(())
}

impl Query for RouteQuery {
    const PATH: &str = "/rn/trace/route";
    /// Silent name servers take 11 s at most.
    const TIMEOUT: Duration = Duration::from_secs(15);
    type Reply = Route;

    async fn answer(&self, swarm: &Swarm) -> Result<Route, ApiError> {
        let engine = &swarm.context.engine;
        let (source, host) = match self {
            Self::Container { workload, host } => (running(engine, workload).await?, host),
            Self::Published { port, protocol, client } => {
                let snapshot = snapshot(swarm).await;
                let route = snapshot.route_of_port(*port, *protocol, address_of);
                return Ok(snapshot.with_clients(route, (*protocol, *port), *client));
            }
        };
        let route_to = async |addrs: &[IpAddr]| {
            let snapshot = snapshot(swarm).await;
            let route = snapshot
                .with_egress(snapshot.route_of_container(&source, host, addrs), &engine.lookups(&source));
            with_exit(engine, &source, route)
        };
        if let Ok(addr) = host.parse() {
            return Ok(route_to(&[addr]).await);
        }
        let mut name = Route::default();
        match engine.look_up(&source, host) {
            Ok(found) => {
                name.resolver =
                    Some(found.server.map_or("/etc/hosts".into(), |server| format!("name server {server}")));
                name.addrs = found.addrs;
                name.expansion = found.expansion;
            }
            Err(error) => name.dead_end = Some(error.to_string()),
        }
        let Route { mut addrs, resolver, expansion, dead_end, .. } = name;
        addrs.truncate(MAX_CONNECTIONS);
        let mut failing_calls = engine.failing_calls();
        failing_calls.retain(|call| call.caller == engine.subject_of(&source));
        let route = route_to(&addrs).await;
        Ok(Route { resolver, expansion, dead_end, failing_calls, ..route })
    }
}

/// Adds what the machine does with a connection that leaves the source's networks.
fn with_exit(engine: &Engine, source: &ContainerView, route: Route) -> Route {
    let Some(&to) = route.addrs.first() else { return route };
    let is_own = |all: Vec<(u32, SubnetAddr)>| all.iter().any(|(_, own)| own.addr == to);
    if !to.is_loopback() && kernel::facts::addresses().is_ok_and(is_own) {
        return Route { host_listeners: engine.listeners(None, Protocol::Tcp).ok(), ..route };
    }
    if route.network.is_some() {
        return route;
    }
    let hop = kernel::next_hop::towards(&[to]).pop().flatten();
    Route {
        exit: hop.map(|hop| diagnosis::facts::Route { device: hop.device, via: hop.via }),
        is_unmasqueraded: engine.leaves_unmasqueraded(source, to),
        ..route
    }
}

impl Query for ListenersQuery {
    const PATH: &str = "/rn/trace/listeners";
    const TIMEOUT: Duration = Duration::from_secs(6);
    type Reply = Vec<SocketAddr>;

    async fn answer(&self, swarm: &Swarm) -> Result<Self::Reply, ApiError> {
        let engine = &swarm.context.engine;
        engine.listeners(Some(&running(engine, &self.workload).await?), self.protocol)
    }
}

impl Query for ConnectQuery {
    const PATH: &str = "/rn/trace/connect";
    const TIMEOUT: Duration = Duration::from_secs(15);
    type Reply = Vec<Attempt>;

    async fn answer(&self, swarm: &Swarm) -> Result<Self::Reply, ApiError> {
        check_count(self.to.len().max(self.source_ports.len()))?;
        let engine = &swarm.context.engine;
        let source = match &self.workload {
            Some(workload) => Some(running(engine, workload).await?),
            None => None,
        };
        let open = |to: SocketAddr| {
            let socket = engine.socket(source.as_ref(), to, self.protocol);
            socket.map_err(|error| ApiError::internal(format!("cannot open a socket for {to}: {error}")))
        };
        let mut attempts = Vec::new();
        if let Some(&to) = self.to.first().filter(|_| !self.source_ports.is_empty()) {
            for (turn, port) in (0..).zip(&self.source_ports) {
                let socket = open(to)?;
                let any: IpAddr =
                    if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
                // If a program has this port, the others will do.
                let _ = bind(socket.as_raw_fd(), &SockaddrStorage::from(SocketAddr::new(any, *port)));
                attempts.push(attempt(socket, to, self.protocol, WATCHED_INTERVAL * turn, WATCHED_INTERVAL));
            }
        } else {
            for &to in &self.to {
                attempts.push(attempt(open(to)?, to, self.protocol, Duration::ZERO, CONNECT_TIMEOUT));
            }
        }
        Ok(join_all(attempts).await)
    }
}

/// A workload's container or, if it shares the network of another, that one.
async fn running(engine: &Engine, workload: &WorkloadId) -> Result<ContainerView, ApiError> {
    let containers = engine.containers();
    let found = containers.list(false).await.into_iter().find(|container| match workload {
        WorkloadId::Container(id) => container.definition.id == *id,
        WorkloadId::Task(id) => container.task.as_ref().or(container.definition.task.as_ref()) == Some(id),
    });
    let mut container =
        found.ok_or_else(|| ApiError::not_found(format!("{workload:?} has no container on its node")))?;
    if let (NetworkMode::Container(owner), Some(_)) = (container.definition.network_mode(), container.run.pid)
    {
        container = containers.inspect(&containers.resolve(owner)?)?;
    }
    match container.run.pid {
        Some(_) => Ok(container),
        None => Err(ApiError::conflict(format!("container {} is not running", container.definition.name))
            .help("it has a network only while it runs")),
    }
}

async fn snapshot(swarm: &Swarm) -> Snapshot {
    let engine = &swarm.context.engine;
    let (me, view) = swarm.with_member(|m| (m.node_id(), m.worker.gossip().view().borrow().clone())).unzip();
    let assigned = engine.assigned();
    // Of networks that each node sets up by itself, this node knows more than the managers.
    let of_swarm =
        assigned.networks.iter().map(|(id, n)| engine.networks().get(id).unwrap_or_else(|| n.clone()));
    let networks = of_swarm.chain(engine.networks().list()).map(|n| (n.id.clone(), n)).collect();
    Snapshot {
        me,
        table: engine.service_table(),
        assigned,
        view: view.unwrap_or_default(),
        status: engine.network_status(),
        networks,
        containers: engine.containers().list(false).await,
    }
}

fn address_of(interface: &str) -> Option<IpAddr> {
    let index = nix::net::if_::if_nametoindex(interface).ok()?;
    kernel::facts::addresses().ok()?.into_iter().filter(|(of, _)| *of == index).map(|(_, a)| a.addr).min()
}

async fn attempt(
    socket: OwnedFd,
    to: SocketAddr,
    protocol: Protocol,
    delay: Duration,
    limit: Duration,
) -> Attempt {
    sleep(delay).await;
    let started = Instant::now();
    let outcome = match timeout(limit, connect(socket, to, protocol)).await {
        Ok(Ok(())) => Outcome::Answered,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Outcome::Refused,
        Ok(Err(error)) => Outcome::Failed(error.to_string()),
        Err(_) => Outcome::Silent,
    };
    Attempt { to, outcome, micros: started.elapsed().as_micros().try_into().unwrap_or(u64::MAX) }
}

/// Sends no data: TCP is closed after the handshake, and the datagram is empty.
async fn connect(socket: OwnedFd, to: SocketAddr, protocol: Protocol) -> io::Result<()> {
    if protocol == Protocol::Tcp {
        let socket = net::TcpStream::from(socket);
        socket.set_nonblocking(true)?;
        return TcpSocket::from_std_stream(socket).connect(to).await.map(drop);
    }
    let socket = net::UdpSocket::from(socket);
    socket.set_nonblocking(true)?;
    let socket = UdpSocket::from_std(socket)?;
    socket.connect(to).await?;
    socket.send(&[]).await?;
    socket.ready(Interest::READABLE | Interest::ERROR).await?;
    socket.take_error()?.map_or(Ok(()), Err)
}
