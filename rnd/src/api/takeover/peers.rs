//! Before a machine has joined, the managers of its Docker swarm reach its rnd at a TCP port, with Docker's certificates. The
//! port is open only while dockerd is in a swarm and this daemon is in none.

use std::{
    net::{IpAddr, SocketAddr},
    os::fd::AsRawFd,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    Router,
    extract::{Path, Request, State},
};
use concurrency::blocking;
use docker_api::{node::DockerNode, takeover::PORT};
use dockerd::{Dockerd, Identity};
use kernel::{Ns, listeners::Listeners};
use proto::{error::ApiError, model::Protocol};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::{dockerd, proxy};
use crate::{
    api::{Answer, access::Role, connection, tls::HANDSHAKE},
    docker_paths,
    swarm::{Swarm, SwarmState},
};

/// dockerd listens at this TCP port while it is in a swarm. To ask it instead would start one that waits behind its socket unit.
const DOCKER_GOSSIP_PORT: u16 = 7946;
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long Docker's certificates are used before they are read again. Anybody can connect, and must not keep dockerd busy.
const IDENTITY_LIFETIME: Duration = Duration::from_secs(5);
const MAX_CONNECTIONS: usize = 64;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// `/rn/takeover/nodes/{id}/…`: the API of the rnd on one of Docker's nodes.
pub async fn node(
    State(swarm): State<Swarm>,
    Path((id, _)): Path<(String, String)>,
    request: Request,
) -> Answer {
    let docker = dockerd(&swarm)?;
    let node: DockerNode = docker.get(&format!("/nodes/{id}")).await?;
    let (name, identity) = (&node.description.hostname, docker.identity().await?);
    // A manager's status has the address 0.0.0.0 if it is its own dispatcher.
    let of_manager = node.manager_status.and_then(|status| status.addr.parse::<SocketAddr>().ok());
    let ip = of_manager.map(|addr| addr.ip()).or_else(|| node.status.addr.parse().ok());
    let ip = ip.ok_or_else(|| ApiError::unavailable(format!("Docker knows no address of node {name}")))?;
    let address = SocketAddr::new(ip, PORT);
    let connect = async { identity.connect(&node.id, TcpStream::connect(address).await?).await };
    let connected = timeout(CONNECT_TIMEOUT, connect).await.unwrap_or_else(|late| Err(late.into()));
    let stream = connected.map_err(|error| {
        ApiError::unavailable(format!("cannot reach rnd on {name} at {address}: {error}")).help(format!(
            "it has to run there, of the same release and in no swarm, and {PORT}/tcp has to be open for this machine"
        ))
    })?;
    proxy(stream, name, request, 4).await
}

/// Opens and closes the port as needed, until the daemon ends.
pub async fn serve(swarm: Swarm, router: Router) {
    let Ok(docker) = dockerd(&swarm) else { return };
    let mut has_warned = false;
    loop {
        if let Some(ip) = wanted_at(&swarm, &docker) {
            match TcpListener::bind((ip, PORT)).await {
                Ok(listener) => {
                    tracing::info!(
                        "the managers of Docker's swarm can take this machine over, at {PORT}/tcp"
                    );
                    let closing = async {
                        while wanted_at(&swarm, &docker) == Some(ip) {
                            sleep(CHECK_INTERVAL).await;
                        }
                    };
                    tokio::select! {
                        () = closing => {}
                        never = accept(&listener, &docker, &router) => match never {},
                    }
                }
                Err(error) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!(%error, "Docker's swarm cannot be taken over: cannot listen at {PORT}/tcp");
                }
                Err(_) => {}
            }
        }
        concurrency::next_tick(CHECK_INTERVAL).await;
    }
}

/// Where dockerd listens to its swarm, if this daemon may be asked to join one.
fn wanted_at(swarm: &Swarm, docker: &Dockerd) -> Option<IpAddr> {
    let is_alone = matches!(&*swarm.state(), SwarmState::Alone | SwarmState::Joining(_));
    let is_allowed = swarm.context.live.borrow().manager_access;
    if !(is_alone && is_allowed && docker.socket().exists()) || docker_paths::is_link(docker.socket()) {
        return None;
    }
    gossip_address()
}

/// Where dockerd listens to its swarm, if it is in one.
pub fn gossip_address() -> Option<IpAddr> {
    let listening = blocking(|| Listeners::open(&Ns::Host, None)?.addresses(Protocol::Tcp)).ok()?;
    listening.iter().find(|address| address.port() == DOCKER_GOSSIP_PORT).map(SocketAddr::ip)
}

async fn accept(listener: &TcpListener, docker: &Dockerd, router: &Router) -> ! {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut known: Option<(Instant, Result<Arc<Identity>, ApiError>)> = None;
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            sleep(CHECK_INTERVAL).await;
            continue;
        };
        let Ok(slot) = slots.clone().try_acquire_owned() else { continue };
        let (read_at, identity) = match known.take().filter(|(at, _)| at.elapsed() < IDENTITY_LIFETIME) {
            Some(recent) => recent,
            None => {
                let read = docker.identity().await.map(Arc::new);
                (
                    Instant::now(),
                    read.inspect_err(|error| tracing::warn!(%error, "cannot take part in a takeover")),
                )
            }
        };
        let (_, Ok(identity)) = known.insert((read_at, identity)) else { continue };
        let (identity, router, socket) = (identity.clone(), router.clone(), stream.as_raw_fd());
        tokio::spawn(async move {
            match timeout(HANDSHAKE, identity.accept_manager(stream)).await {
                Ok(Ok(stream)) => _ = connection::answer(stream, socket, Role::Admin, router).await,
                Ok(Err(error)) => {
                    tracing::info!(%peer, %error, "refused a client at the port for a takeover")
                }
                Err(_) => {}
            }
            drop(slot);
        });
    }
}
