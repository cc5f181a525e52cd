//! Connects to a program in a container from inside its network, so that no rule between containers applies.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use proto::{
    error::ApiError,
    model::{ContainerId, ContainerView, Port, Protocol},
};
use tokio::net::{TcpSocket, TcpStream};

use super::Engine;

/// How many of a container's other ports an error names.
const NAMED_PORTS: usize = 8;

impl Engine {
    /// Checks that a program listens on a TCP port of a container. The program does not notice.
    ///
    /// # Errors
    /// The container does not run, or nothing listens.
    pub fn check_listens(&self, id: &ContainerId, port: Port) -> Result<(), ApiError> {
        self.addresses_of_port(&self.running_container(id)?, port).map(drop)
    }

    /// Connects to a TCP port of a container, on whichever address a program listens.
    ///
    /// # Errors
    /// Like [`Engine::check_listens`], or the connection fails.
    pub async fn connect_to(&self, id: &ContainerId, port: Port) -> Result<TcpStream, ApiError> {
        let container = self.running_container(id)?;
        let mut failure = io::Error::from(io::ErrorKind::ConnectionRefused);
        for address in self.addresses_of_port(&container, port)? {
            match self.connect_inside(&container, SocketAddr::new(address, port)).await {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = error,
            }
        }
        let name = &container.definition.name;
        Err(ApiError::precondition(format!("cannot connect to port {port} in container {name}: {failure}")))
    }

    /// One that does not run has no namespace, and would stand for the machine.
    fn running_container(&self, id: &ContainerId) -> Result<ContainerView, ApiError> {
        let container = self.containers().inspect(id)?;
        if container.run.pid.is_none() {
            let error = ApiError::conflict(format!("container {} is not running", container.definition.name));
            return Err(error.help("it has a network only while it runs"));
        }
        Ok(container)
    }

    fn addresses_of_port(&self, container: &ContainerView, port: Port) -> Result<Vec<IpAddr>, ApiError> {
        let listeners = self.listeners(Some(container), Protocol::Tcp)?;
        let own: Vec<_> = container.networks.iter().flat_map(|n| &n.addrs).map(|own| own.addr).collect();
        let addresses = addresses_to_try(&listeners, port, &own);
        if addresses.is_empty() {
            return Err(nothing_listens(&container.definition.name, port, &listeners));
        }
        Ok(addresses)
    }

    async fn connect_inside(&self, container: &ContainerView, to: SocketAddr) -> io::Result<TcpStream> {
        let socket = std::net::TcpStream::from(self.socket(Some(container), to, Protocol::Tcp)?);
        socket.set_nonblocking(true)?;
        socket.set_nodelay(true)?;
        TcpSocket::from_std_stream(socket).connect(to).await
    }
}

/// A socket without an address may be limited to one family or one device, so the container's `own` addresses follow loopback.
fn addresses_to_try(listeners: &[SocketAddr], port: Port, own: &[IpAddr]) -> Vec<IpAddr> {
    let mut addresses: Vec<_> = listeners.iter().filter(|at| at.port() == port).map(SocketAddr::ip).collect();
    if addresses.iter().any(IpAddr::is_unspecified) {
        addresses.retain(|address| !address.is_unspecified());
        addresses.extend([IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)]);
        addresses.extend(own);
    }
    addresses
}

fn nothing_listens(container: &str, port: Port, listeners: &[SocketAddr]) -> ApiError {
    let ports: BTreeSet<_> = listeners.iter().map(SocketAddr::port).collect();
    let mut named: Vec<_> = ports.iter().take(NAMED_PORTS).map(Port::to_string).collect();
    if ports.len() > NAMED_PORTS {
        named.push("…".into());
    }
    let help = if named.is_empty() {
        "it listens on no TCP port at all; its log may say why".to_owned()
    } else {
        format!("it listens on {}", named.join(", "))
    };
    ApiError::precondition(format!("nothing listens on TCP port {port} in container {container}")).help(help)
}
