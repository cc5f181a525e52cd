//! A TCP connection of which the test holds both ends, each in its own namespace.

use std::{
    io::{Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    path::Path,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use socket2::{Domain, Socket, Type};

use crate::lan::enter;

/// How long to wait for a packet that has to come.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// Both ends of a connection.
pub struct Connection {
    /// The end that has connected.
    pub client: TcpStream,
    /// The end that was accepted.
    pub server: TcpStream,
}

impl Connection {
    /// Connects from a namespace. `port`: the client's, or 0 for any.
    pub fn open(from: &Path, port: u16, to: SocketAddr, listener: &TcpListener) -> Result<Self> {
        let client = enter(from, || Socket::new(Domain::for_address(to), Type::STREAM, None))??;
        let any = if to.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
        client.set_reuse_address(true)?;
        client.bind(&SocketAddr::new(any, port).into())?;
        client.connect_timeout(&to.into(), PATIENCE).with_context(|| format!("connect to {to}"))?;
        Ok(Self { client: client.into(), server: listener.accept()?.0 })
    }

    /// Sends many full segments in each direction, the server first.
    pub fn works(&self) -> Result<()> {
        let data: Vec<u8> = (0..=250).cycle().take(300_000).collect();
        for (mut from, mut to) in [(&self.server, &self.client), (&self.client, &self.server)] {
            from.set_write_timeout(Some(PATIENCE))?;
            to.set_read_timeout(Some(PATIENCE))?;
            let mut received = vec![0; data.len()];
            let read = thread::scope(|scope| {
                scope.spawn(|| from.write_all(&data));
                to.read_exact(&mut received)
            });
            read.with_context(|| format!("{to:?}"))?;
            ensure!(received == data);
        }
        Ok(())
    }
}

/// [`Connection::works`] for each.
pub fn all_work(connections: &[Connection]) -> Result<()> {
    connections.iter().try_for_each(Connection::works)
}
