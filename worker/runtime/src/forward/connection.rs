//! The connection to a log server, which is opened again whenever it has failed.

use std::{io, path::Path, time::Duration};

use futures::FutureExt;
use proto::model::{LogAddress, LogTls};
use tls_client::TlsFiles;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, UdpSocket, UnixDatagram, UnixStream},
    time::timeout,
};

/// Sockets of the local syslog server; the first that exists is used (`/dev/log` is that of `syslog(3)`).
const MACHINE: [&str; 3] = ["/dev/log", "/var/run/syslog", "/var/run/log"];
/// Time limit for connecting and for sending a message.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// How much a server may send before the end of its acknowledgement, in bytes.
const LONGEST_ANSWER: usize = 4096;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

enum Socket {
    Unix(UnixDatagram),
    Udp(UdpSocket),
    Stream(Box<dyn Stream>),
}

pub(super) struct Connection {
    address: LogAddress,
    socket: Option<Socket>,
}

impl Connection {
    /// Connects with the first message.
    pub fn new(address: LogAddress) -> Self {
        Self { address, socket: None }
    }

    /// Sends a message, and waits for an answer that ends with `ack`, unless that is empty.
    pub async fn send(&mut self, message: &[u8], ack: &[u8]) -> io::Result<()> {
        let open = self.socket.take().and_then(Socket::unless_closed);
        let address = &self.address;
        let send = async move {
            let mut socket = match open {
                Some(socket) => socket,
                None => connect(address).await?,
            };
            socket.send(message, ack).await.map(|()| socket)
        };
        self.socket = Some(timeout(SEND_TIMEOUT, send).await??);
        Ok(())
    }
}

impl Socket {
    /// The first write after the server has closed a connection succeeds, and is lost.
    fn unless_closed(mut self) -> Option<Self> {
        let Self::Stream(stream) = &mut self else { return Some(self) };
        let is_closed = matches!(stream.read(&mut [0; 256]).now_or_never(), Some(Ok(0) | Err(_)));
        (!is_closed).then_some(self)
    }

    async fn send(&mut self, message: &[u8], ack: &[u8]) -> io::Result<()> {
        let stream = match self {
            Self::Unix(socket) => return socket.send(message).await.map(drop),
            Self::Udp(socket) => return socket.send(message).await.map(drop),
            Self::Stream(stream) => stream,
        };
        stream.write_all(message).await?;
        stream.flush().await?;
        let mut answer = Vec::new();
        while !answer.ends_with(ack) {
            if answer.len() > LONGEST_ANSWER || stream.read_buf(&mut answer).await? == 0 {
                return Err(io::Error::other("the server has not acknowledged the line"));
            }
        }
        Ok(())
    }
}

async fn connect(address: &LogAddress) -> io::Result<Socket> {
    let datagrams = |path: &Path| -> io::Result<Socket> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(path)?;
        Ok(Socket::Unix(socket))
    };
    Ok(match address {
        LogAddress::Machine => {
            let all = MACHINE.iter().map(|path| datagrams(path.as_ref()));
            return all
                .reduce(|found, next| found.or(next))
                .unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()));
        }
        LogAddress::Datagram(path) => datagrams(path)?,
        LogAddress::Stream(path) => Socket::Stream(Box::new(UnixStream::connect(path).await?)),
        LogAddress::Udp(host, port) => {
            let servers: Vec<_> = tokio::net::lookup_host((host.as_str(), *port)).await?.collect();
            // Nothing tells which address works. dockerd takes IPv4, so that is where servers listen.
            let server = servers.iter().min_by_key(|addr| addr.is_ipv6()).ok_or(io::ErrorKind::NotFound)?;
            let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
            socket.connect(server).await?;
            Socket::Udp(socket)
        }
        LogAddress::Tcp(host, port) => {
            Socket::Stream(Box::new(TcpStream::connect((host.as_str(), *port)).await?))
        }
        LogAddress::Tls(host, port, settings) => {
            let stream = TcpStream::connect((host.as_str(), *port)).await?;
            let LogTls { ca, own, skip_verify } = settings.clone();
            Socket::Stream(Box::new(TlsFiles { ca, own, skip_verify }.connect(stream, host).await?))
        }
    })
}
