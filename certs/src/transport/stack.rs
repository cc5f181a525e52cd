//! The network below TLS: the kernel's TCP, unless this thread was given another [`NetworkStack`].
//!
//! The simulation uses that to run all hosts in one thread, over a network controlled by the seed. Handshakes, certificates
//! and everything above are the same in both cases.

use std::{
    cell::RefCell,
    fmt, io,
    net::SocketAddr,
    os::fd::AsRawFd,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpSocket, TcpStream},
};

/// The most data in a segment, in both directions: what fits into IPv6's least MTU. A path that drops larger packets in silence
/// would otherwise stall the very connections over which a node reports that.
const SEGMENT_SIZE: u32 = 1220;

/// A connection of another network stack.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {
    /// What is on its way to the peer; `None` if that is not known.
    fn send_queue(&self) -> Option<SendQueue>;
}

/// What a connection has on its way to the peer, and over which path.
#[derive(Debug, Clone, Copy)]
pub struct SendQueue {
    /// Bytes that were written, sent or not, and that the peer has not acknowledged.
    pub unacknowledged: usize,
    /// Bytes of data in a packet.
    pub segment: usize,
    /// The shortest recent round trip.
    pub round_trip: Duration,
}

impl SendQueue {
    /// `None` once the connection is broken, so that the next write finds out why.
    fn of(tcp: &TcpStream) -> Option<Self> {
        const ESTABLISHED: u8 = 1;
        let (fd, mut queued) = (tcp.as_raw_fd(), 0 as libc::c_int);
        let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
        // SAFETY: `tcp_info` consists of integers, and the kernel writes at most `length` bytes to it, and one int to `queued`.
        let info = unsafe {
            let mut info: libc::tcp_info = std::mem::zeroed();
            let to = (&raw mut info).cast();
            let is_known = libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, to, &raw mut length) == 0
                && libc::ioctl(fd, libc::TIOCOUTQ, &raw mut queued) == 0;
            is_known.then_some(info)?
        };
        (info.tcpi_state == ESTABLISHED && info.tcpi_snd_mss > 0).then_some(Self {
            unacknowledged: usize::try_from(queued).ok()?,
            segment: usize::try_from(info.tcpi_snd_mss).ok()?,
            // Until there is a sample, the minimum is the largest number.
            round_trip: Duration::from_micros(info.tcpi_min_rtt.min(info.tcpi_rtt).into()),
        })
    }
}

/// A listening socket of another network stack.
pub trait Accept: Send {
    /// The next connection and the client's address.
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<(Box<dyn ByteStream>, SocketAddr)>>;
}

/// A connection that is being established.
pub type Connecting = Pin<Box<dyn Future<Output = io::Result<Box<dyn ByteStream>>> + Send>>;

/// A replacement for the kernel's TCP.
pub trait NetworkStack: Send + Sync {
    /// Listens on `addr` and returns the actual address.
    ///
    /// # Errors
    /// The address is in use.
    fn listen(&self, addr: SocketAddr) -> io::Result<(Box<dyn Accept>, SocketAddr)>;

    /// Connects to `addr`.
    fn dial(&self, addr: SocketAddr) -> Connecting;
}

thread_local! {
    static STACK: RefCell<Option<Arc<dyn NetworkStack>>> = const { RefCell::new(None) };
}

/// Makes this thread use `stack` from now on; none = the kernel's TCP.
pub fn use_stack(stack: Option<Arc<dyn NetworkStack>>) {
    STACK.set(stack);
}

fn stack() -> Option<Arc<dyn NetworkStack>> {
    STACK.with_borrow(Clone::clone)
}

/// Whether somebody accepts connections at `addr`.
///
/// # Errors
/// Why no connection can be established.
pub async fn can_connect(addr: SocketAddr) -> io::Result<()> {
    Socket::dial(addr).await.map(drop)
}

/// A connection.
pub(super) enum Socket {
    Tcp(TcpStream),
    /// Detached, on its way to another runtime.
    Detached(std::net::TcpStream),
    Other(Box<dyn ByteStream>),
    /// Lost while moving between runtimes.
    Gone,
}

impl Socket {
    pub(super) async fn dial(addr: SocketAddr) -> io::Result<Self> {
        let other = stack().map(|stack| stack.dial(addr));
        match other {
            Some(dialling) => dialling.await.map(Socket::Other),
            None => Self::connect(addr).await.map(Socket::Tcp),
        }
    }

    async fn connect(addr: SocketAddr) -> io::Result<TcpStream> {
        let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if !addr.ip().is_loopback() {
            socket2::SockRef::from(&socket).set_tcp_mss(SEGMENT_SIZE)?;
        }
        socket.connect(addr).await
    }

    pub(super) fn set_nodelay(&self) -> io::Result<()> {
        match self {
            Socket::Tcp(tcp) => tcp.set_nodelay(true),
            Socket::Detached(_) | Socket::Other(_) | Socket::Gone => Ok(()),
        }
    }

    /// Sets how long data may stay unacknowledged before the kernel closes the connection.
    pub(super) fn set_user_timeout(&self, limit: Duration) -> io::Result<()> {
        match self {
            Socket::Tcp(tcp) => socket2::SockRef::from(tcp).set_tcp_user_timeout(Some(limit)),
            Socket::Detached(_) | Socket::Other(_) | Socket::Gone => Ok(()),
        }
    }

    pub(super) fn send_queue(&self) -> Option<SendQueue> {
        match self {
            Socket::Tcp(tcp) => SendQueue::of(tcp),
            Socket::Other(other) => other.send_queue(),
            Socket::Detached(_) | Socket::Gone => None,
        }
    }

    /// Detaches it from its runtime.
    pub(super) fn detach(&mut self) -> io::Result<()> {
        *self = match std::mem::replace(self, Socket::Gone) {
            Socket::Tcp(tcp) => Socket::Detached(tcp.into_std()?),
            other => other,
        };
        Ok(())
    }

    /// Attaches it to the current runtime.
    pub(super) fn attach(&mut self) -> io::Result<()> {
        *self = match std::mem::replace(self, Socket::Gone) {
            Socket::Detached(tcp) => Socket::Tcp(TcpStream::from_std(tcp)?),
            other => other,
        };
        Ok(())
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Socket::Tcp(tcp) => tcp.fmt(f),
            Socket::Detached(tcp) => tcp.fmt(f),
            Socket::Gone => f.write_str("no connection"),
            Socket::Other(_) => f.write_str("a connection of another stack"),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Socket::Tcp(tcp) => Pin::new(tcp).poll_read(cx, buffer),
            Socket::Other(other) => Pin::new(other).poll_read(cx, buffer),
            Socket::Detached(_) | Socket::Gone => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Socket::Tcp(tcp) => Pin::new(tcp).poll_write(cx, data),
            Socket::Other(other) => Pin::new(other).poll_write(cx, data),
            Socket::Detached(_) | Socket::Gone => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Socket::Tcp(tcp) => Pin::new(tcp).poll_write_vectored(cx, data),
            Socket::Other(other) => Pin::new(other).poll_write_vectored(cx, data),
            Socket::Detached(_) | Socket::Gone => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Socket::Tcp(tcp) => tcp.is_write_vectored(),
            Socket::Other(other) => other.is_write_vectored(),
            Socket::Detached(_) | Socket::Gone => false,
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Socket::Tcp(tcp) => Pin::new(tcp).poll_flush(cx),
            Socket::Other(other) => Pin::new(other).poll_flush(cx),
            Socket::Detached(_) | Socket::Gone => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Socket::Tcp(tcp) => Pin::new(tcp).poll_shutdown(cx),
            Socket::Other(other) => Pin::new(other).poll_shutdown(cx),
            Socket::Detached(_) | Socket::Gone => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

/// A listening socket.
pub(super) enum Acceptor {
    Tcp(TcpListener),
    Other(Box<dyn Accept>, SocketAddr),
}

impl Acceptor {
    pub(super) async fn bind(addr: SocketAddr) -> io::Result<Self> {
        match stack() {
            Some(stack) => stack.listen(addr).map(|(accept, at)| Acceptor::Other(accept, at)),
            None => TcpListener::bind(addr).await.map(Acceptor::Tcp),
        }
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Acceptor::Tcp(tcp) => tcp.local_addr(),
            Acceptor::Other(_, at) => Ok(*at),
        }
    }

    pub(super) fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<(Socket, SocketAddr)>> {
        match self {
            Acceptor::Tcp(tcp) => tcp.poll_accept(cx).map_ok(|(tcp, from)| (Socket::Tcp(tcp), from)),
            Acceptor::Other(other, _) => {
                other.poll_accept(cx).map_ok(|(pipe, from)| (Socket::Other(pipe), from))
            }
        }
    }
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Acceptor::Tcp(tcp) => tcp.fmt(f),
            Acceptor::Other(_, at) => write!(f, "{at} of another stack"),
        }
    }
}
