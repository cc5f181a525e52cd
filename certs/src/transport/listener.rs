//! Accepting connections.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::watch,
    task::JoinSet,
    time::{Instant, Sleep, sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::{Stream, StreamExt, wrappers::WatchStream};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::{Server, server::Connected};

use super::{
    KEEPALIVE, Lane, PING_TIMEOUT, Progress, TLS_BUFFER,
    admission::{ConnectionSlot, ConnectionSlots, Rate, Source, TrustedSources},
    paced::Paced,
    stack::{Acceptor, Socket},
};
use crate::{Identity, Peer, SharedIdentity};

/// Clients that take longer for the handshake are disconnected.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Lifetime of a connection from a member with an expired certificate: long enough to get a new one. The member then
/// reconnects with that; on the old connection all its other calls would be refused.
const EXPIRED_CONNECTION: Duration = Duration::from_secs(2);
/// Handshakes at the same time: in total, and per source. None waits in the kernel's backlog, where it would block others.
/// At the limit the oldest one of the source with the most is dropped.
const HANDSHAKES: (usize, usize) = (256, 32);
/// Handshakes that an unknown source may begin: at once, and per second after that. One takes about half a millisecond of
/// CPU.
const HANDSHAKE_RATE: (u32, u32) = (64, 32);
/// Connections without a certificate: in total, and per source. A joining node needs two, one after the other.
const STRANGERS: (usize, usize) = (128, 16);
/// Lifetime of such a connection: longer than busy managers take to answer a join.
const STRANGERS_CONNECTION: Duration = Duration::from_secs(40);
/// Concurrent calls on one connection. A manager forwards the calls of all workers connected to it, with three streams each;
/// tonic's default of 200 would be exhausted by 66 workers.
const MAX_STREAMS: u32 = 100_000;
/// Clients accepted in one go before other tasks have their turn.
const ACCEPTED_AT_ONCE: usize = 64;
/// Delay after a failed `accept`, which means that the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// When `accept` has only failed for so long, clients have given up.
const OUTAGE_AFTER: Duration = Duration::from_secs(3);

/// Who is at the other end of a connection. Attached to every request on it, as an extension.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnInfo {
    /// The member, if it has a valid certificate of this cluster. None: a joining node, or see `expired_peer`.
    pub peer: Option<Peer>,
    /// A member whose certificate expired less than [`crate::tls::RENEWAL_GRACE`] ago, or is not valid yet. It may only
    /// request a new one.
    pub expired_peer: Option<Peer>,
    /// The peer's address.
    pub remote: SocketAddr,
    /// Closes the connection of a non-member.
    pub hang_up: CloseHandle,
}

/// Closes a connection.
#[derive(Debug, Clone, Default)]
pub struct CloseHandle(Option<CancellationToken>);

impl CloseHandle {
    /// Closes it now. Has no effect on members' connections.
    pub fn now(&self) {
        if let Some(ended) = &self.0 {
            ended.cancel();
        }
    }
}

// Equality ignores the handle, which says nothing about the peer.
impl PartialEq for CloseHandle {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for CloseHandle {}

impl ConnInfo {
    fn new(presented: Option<Peer>, remote: SocketAddr, now: SystemTime) -> Self {
        let (expired_peer, peer) = match presented {
            Some(peer) if !peer.is_valid_at(now) => (Some(peer), None),
            presented => (None, presented),
        };
        // A dual-stack socket reports IPv4 clients as ::ffff:a.b.c.d; everywhere else they are plain IPv4 addresses.
        Self {
            peer,
            expired_peer,
            remote: SocketAddr::new(remote.ip().to_canonical(), remote.port()),
            hang_up: CloseHandle::default(),
        }
    }
}

/// A listening socket for authenticated connections.
#[derive(Debug)]
pub struct Listener {
    tcp: Acceptor,
    identity: SharedIdentity,
    known: TrustedSources,
}

impl Listener {
    /// Listens on `addr`. Port 0 chooses a free one; `[::]` accepts IPv4 clients too.
    pub async fn bind(addr: SocketAddr, identity: SharedIdentity) -> io::Result<Self> {
        let tcp = Acceptor::bind(addr)
            .await
            .map_err(|e| io::Error::new(e.kind(), format!("cannot listen on {addr}/tcp: {e}")))?;
        Ok(Self { tcp, identity, known: TrustedSources::default() })
    }

    /// Exempts this address from the rate limit, because a member is known to be there.
    pub fn exempt(&self, addr: IpAddr) {
        self.known.add(Source::of(addr));
    }

    /// The local address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// The accepted connections, for `Server::serve_with_incoming`. Dropping the stream closes the socket and aborts pending
    /// handshakes.
    pub fn incoming(self) -> Incoming {
        self.incoming_until(CancellationToken::new())
    }

    /// Like [`Self::incoming`]; `cut` also closes all accepted connections.
    pub fn incoming_until(self, cut: CancellationToken) -> Incoming {
        Incoming {
            tcp: self.tcp,
            handshakes: JoinSet::new(),
            pause: None,
            failing_since: None,
            outage: watch::Sender::new(None),
            rate: Rate::new(HANDSHAKE_RATE.0, HANDSHAKE_RATE.1),
            context: HandshakeContext {
                identity: self.identity,
                cut,
                handshakes: ConnectionSlots::new(HANDSHAKES.0, HANDSHAKES.1),
                strangers: ConnectionSlots::new(STRANGERS.0, STRANGERS.1),
                known: self.known,
            },
        }
    }
}

/// Calls that were cancelled before the server got to them. Beyond that it closes the connection, and a follower's carries the sessions of
/// all its nodes. They cancel many at once when the leader is slow.
const MAX_CANCELLED_STREAMS: usize = 1024;

/// A tonic server with our keep-alive settings: a peer that has vanished is noticed within 10 s.
pub fn server_builder() -> Server {
    Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE.interval))
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
        .max_concurrent_streams(Some(MAX_STREAMS))
        .http2_max_pending_accept_reset_streams(Some(MAX_CANCELLED_STREAMS))
}

/// Connections that have completed the handshake.
#[derive(Debug)]
pub struct Incoming {
    tcp: Acceptor,
    /// One task per handshake, so that a stalled client blocks nobody.
    handshakes: JoinSet<Option<Conn>>,
    pause: Option<Pin<Box<Sleep>>>,
    failing_since: Option<Instant>,
    outage: watch::Sender<Option<Arc<io::Error>>>,
    rate: Rate,
    context: HandshakeContext,
}

/// What all handshakes share.
#[derive(Debug, Clone)]
struct HandshakeContext {
    identity: SharedIdentity,
    cut: CancellationToken,
    handshakes: ConnectionSlots,
    strangers: ConnectionSlots,
    known: TrustedSources,
}

impl Stream for Incoming {
    type Item = io::Result<Conn>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        this.poll_accept(cx);
        // Failed handshakes have been logged. If the set is empty, the next accept wakes this task.
        while let Poll::Ready(Some(done)) = this.handshakes.poll_join_next(cx) {
            if let Ok(Some(connection)) = done {
                return Poll::Ready(Some(Ok(connection)));
            }
        }
        Poll::Pending
    }
}

impl Incoming {
    /// The errors of `accept` while it has not worked for some seconds. It is tried again all the same.
    pub fn lasting_errors(&self) -> impl Stream<Item = Arc<io::Error>> + Unpin + use<> {
        WatchStream::from_changes(self.outage.subscribe()).filter_map(|error| error)
    }

    /// Starts a handshake for each waiting client; this task is polled again when one completes.
    fn poll_accept(&mut self, cx: &mut Context<'_>) {
        for _ in 0..ACCEPTED_AT_ONCE {
            if let Some(pause) = &mut self.pause {
                if pause.as_mut().poll(cx).is_pending() {
                    return;
                }
                self.pause = None;
            }
            let failing_since = self.failing_since.take();
            match self.tcp.poll_accept(cx) {
                Poll::Ready(Ok((stream, remote))) => {
                    let source = Source::of(remote.ip());
                    if !self.context.known.has(source) && !self.rate.allows(source, Instant::now()) {
                        tracing::debug!(%remote, "refused a connection: too many from this address");
                        continue;
                    }
                    let slot = self.context.handshakes.take(source, &self.context.cut);
                    self.handshakes.spawn(self.context.clone().admit(stream, remote, slot));
                }
                Poll::Ready(Err(error)) => {
                    tracing::warn!(%error, "cannot accept connections");
                    self.pause = Some(Box::pin(sleep(ACCEPT_PAUSE)));
                    let since = self.failing_since.insert(failing_since.unwrap_or_else(Instant::now));
                    if since.elapsed() >= OUTAGE_AFTER {
                        self.outage.send_replace(Some(Arc::new(error)));
                    }
                }
                Poll::Pending => return,
            }
        }
        // More clients may be waiting.
        cx.waker().wake_by_ref();
    }
}

impl HandshakeContext {
    async fn admit(self, stream: Socket, remote: SocketAddr, slot: ConnectionSlot) -> Option<Conn> {
        let handshake = timeout(HANDSHAKE_TIMEOUT, self.handshake(stream, remote));
        match slot.ended().run_until_cancelled(handshake).await {
            Some(Ok(Ok(connection))) => Some(connection),
            Some(Ok(Err(error))) => {
                // Unknown sources could flood the log.
                match self.known.has(Source::of(remote.ip())) {
                    true => tracing::info!(%remote, %error, "connection refused"),
                    false => tracing::debug!(%remote, %error, "connection refused"),
                }
                None
            }
            Some(Err(_)) => {
                tracing::debug!(%remote, "handshake timed out");
                None
            }
            None => {
                tracing::debug!(%remote, "handshake aborted in favour of newer connections");
                None
            }
        }
    }

    async fn handshake(&self, stream: Socket, remote: SocketAddr) -> io::Result<Conn> {
        stream.set_nodelay()?;
        let mut identity = self.identity.subscribe();
        let own = identity.borrow_and_update().clone();
        let stream = Paced::new(stream, KEEPALIVE, Progress::default());
        let mut io = TlsAcceptor::from(own.server_config()).accept(stream).await?;
        io.get_mut().1.set_buffer_limit(Some(TLS_BUFFER));
        let leaf = io.get_ref().1.peer_certificates().and_then(<[_]>::first);
        // Signed by our root, but not like a certificate that we issue.
        let presented = leaf.map(|der| Peer::from_der(der)).transpose().map_err(io::Error::other)?;
        // One external CA may sign for several swarms.
        if let Some(peer) = presented.as_ref().filter(|peer| peer.cluster_id != *own.cluster_id()) {
            return Err(io::Error::other(format!(
                "node {} belongs to another swarm, {}",
                peer.node_id, peer.cluster_id
            )));
        }
        let now = SystemTime::now();
        let mut info = ConnInfo::new(presented, remote, now);
        let source = Source::of(remote.ip());
        let (life, slot) = match (&info.peer, &info.expired_peer) {
            (Some(peer), _) => {
                self.known.add(source);
                (peer.not_after.duration_since(now).ok(), None)
            }
            (None, expired) => {
                let life = if expired.is_some() { EXPIRED_CONNECTION } else { STRANGERS_CONNECTION };
                (Some(life), Some(self.strangers.take(source, &self.cut)))
            }
        };
        let cut = slot.as_ref().map_or(&self.cut, ConnectionSlot::ended).clone();
        info.hang_up = CloseHandle(slot.as_ref().map(|slot| slot.ended().clone()));
        let end = life.map(|life| Box::pin(sleep(life)));
        // Includes those that replaced it during the handshake.
        let identities = WatchStream::from_changes(identity);
        Ok(Conn { io, info, end, cut: Box::pin(cut.cancelled_owned()), identities, _slot: slot })
    }
}

/// An accepted connection. A member's ends when the member's certificate expires or its root is no longer trusted, so that
/// every request on it comes from a valid member. One without a certificate ends after the time that joining may take.
#[derive(Debug)]
pub struct Conn {
    io: TlsStream<Paced>,
    info: ConnInfo,
    end: Option<Pin<Box<Sleep>>>,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    /// This manager's later identities, whose trusted roots may differ.
    identities: WatchStream<Arc<Identity>>,
    /// Frees the slot of an unauthenticated connection when dropped.
    _slot: Option<ConnectionSlot>,
}

impl Conn {
    /// Who is at the other end.
    pub fn info(&self) -> &ConnInfo {
        &self.info
    }

    /// The lane that the client asked for.
    pub fn lane(&self) -> Option<Lane> {
        Lane::of(self.io.get_ref().1.alpn_protocol())
    }

    /// This connection, reporting to `progress`.
    pub fn with_progress(mut self, progress: Progress) -> Self {
        self.io.get_mut().0.progress = progress;
        self
    }

    /// Detaches it from the tokio runtime that accepted it.
    ///
    /// # Errors
    /// Those of the operating system.
    pub fn detach(mut self) -> io::Result<Self> {
        self.io.get_mut().0.detach()?;
        Ok(self)
    }

    /// Attaches it to the current tokio runtime.
    ///
    /// # Errors
    /// Those of the operating system.
    pub fn attach(mut self) -> io::Result<Self> {
        self.io.get_mut().0.attach()?;
        Ok(self)
    }

    /// Whether the trusted roots have changed, and the peer's certificate is from none of them.
    fn is_distrusted(&mut self, cx: &mut Context<'_>) -> bool {
        while let Poll::Ready(Some(own)) = Pin::new(&mut self.identities).poll_next(cx) {
            let chain = self.io.get_ref().1.peer_certificates();
            if chain.is_some_and(|chain| !own.trusts(chain)) {
                return true;
            }
        }
        false
    }
}

impl Connected for Conn {
    type ConnectInfo = ConnInfo;

    fn connect_info(&self) -> ConnInfo {
        self.info.clone()
    }
}

impl AsyncRead for Conn {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.cut.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the manager has stopped, or has too many connections without a certificate",
            )));
        }
        if self.is_distrusted(cx) {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the peer's certificate is from a root that is no longer trusted",
            )));
        }
        if let Some(end) = &mut self.end
            && end.as_mut().poll(cx).is_ready()
        {
            self.end = None;
            self.info.peer = None;
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the peer's certificate has expired, or it sent none",
            )));
        }
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Conn {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
