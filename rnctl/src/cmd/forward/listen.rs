//! Opens a local port on all of its addresses.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpListener, TcpSocket};

use crate::{exit::Failure, parse::forward::Forwarded};

const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

const BACKLOG: u32 = 1024;

/// How many free ports of the first address are tried on the others.
const ATTEMPTS: usize = 8;

/// Listens on the `named` addresses, or else on loopback in each family that this machine has. The port is the same on all.
pub fn open(named: &[IpAddr], ports: Forwarded) -> Result<Vec<(SocketAddr, TcpListener)>, Failure> {
    if ports.local == 0 {
        for _ in 1..ATTEMPTS {
            if let Ok(listeners) = open_once(named, ports) {
                return Ok(listeners);
            }
        }
    }
    open_once(named, ports)
}

fn open_once(named: &[IpAddr], ports: Forwarded) -> Result<Vec<(SocketAddr, TcpListener)>, Failure> {
    let addresses = if named.is_empty() { &LOOPBACK } else { named };
    let mut port = ports.local;
    let mut listeners = Vec::new();
    for &address in addresses {
        let wanted = SocketAddr::new(address, port);
        let is_optional = named.is_empty() && address.is_ipv6();
        match bind(wanted) {
            Ok((bound, listener)) => {
                port = bound.port();
                listeners.push((bound, listener));
            }
            // If another program had the port on ::1, clients of `localhost` would reach that one.
            Err(error) if is_optional && error.kind() != ErrorKind::AddrInUse => {}
            Err(error) => return Err(cannot_listen(wanted, ports, &error)),
        }
    }
    Ok(listeners)
}

fn bind(address: SocketAddr) -> io::Result<(SocketAddr, TcpListener)> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() {
        // Otherwise :: would take the port of 0.0.0.0 too.
        setsockopt(&socket, sockopt::Ipv6V6Only, &true)?;
    }
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit it.
    socket.set_nodelay(true)?;
    socket.bind(address)?;
    Ok((socket.local_addr()?, socket.listen(BACKLOG)?))
}

fn cannot_listen(address: SocketAddr, ports: Forwarded, error: &io::Error) -> Failure {
    let failure = Failure::local(format!("cannot listen on {address}: {error}"));
    let target = ports.target;
    match error.kind() {
        ErrorKind::AddrInUse | ErrorKind::PermissionDenied => failure.with_help(format!(
            "choose another local port with LOCAL:{target}, or a free one with :{target}"
        )),
        _ => failure.with_help("--address takes an address of the machine on which rnctl runs"),
    }
}
