//! Carries what arrives at a published port where no rule can translate it: from IPv6 to a container that has only IPv4,
//! from `[::1]` or a link-local address, and everything if the rules are the administrator's. The container sees the machine as its client.

use std::{
    collections::{HashMap, hash_map::Entry},
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::AsRawFd,
    sync::{Arc, LazyLock, mpsc},
    time::Duration,
};

use nix::sys::resource::{Resource, getrlimit};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recv, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use proto::model::Protocol;
use socket2::{Domain, SockFilter, SockRef, Socket, Type};
use tokio::{
    io::Interest,
    net::{TcpListener, TcpStream, UdpSocket},
    runtime::Handle,
    sync::{Semaphore, SemaphorePermit},
    task::JoinSet,
    time::{sleep, timeout},
};

use super::splice;
use crate::desired::{Relayed, RelayedClients};

/// Most connections, or UDP clients, of one port at a time. Further connections wait, further clients are ignored.
const MOST_FLOWS: usize = 2048;
/// Room for the flows of all ports together, each of which takes up to two descriptors. Anybody can cause them, so they get a
/// quarter of the daemon's. Further connections are closed, further clients ignored.
static ALL_FLOWS: LazyLock<Semaphore> = LazyLock::new(|| {
    let descriptors = getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(now, _)| now);
    Semaphore::new(usize::try_from(descriptors / 8).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS))
});
/// A UDP client is forgotten when the container has not answered it for this long.
const IDLE: Duration = Duration::from_secs(90);
/// Pause after a failed `accept`, which usually lacks a file descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long [`Relays::close`] waits for a busy runtime.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const LARGEST_DATAGRAM: usize = 65_535;

/// The relays of one workload.
pub(super) struct Relays {
    /// What they were opened for.
    pub wanted: Vec<Relayed>,
    tasks: JoinSet<()>,
    /// Disconnected once all listening sockets are closed.
    closed: mpsc::Receiver<()>,
}

/// A listening socket. Fields are dropped in this order.
struct Front<S> {
    socket: S,
    clients: Option<RelayedClients>,
    _open: mpsc::Sender<()>,
}

impl<S> Front<S> {
    fn admits(&self, client: IpAddr, called: IpAddr) -> bool {
        self.clients.as_ref().is_none_or(|clients| clients.admit(client, called))
    }
}

impl Relays {
    /// Opens those for which `reservation` has the socket that holds the port. The others, and those whose address the
    /// machine does not have, stay closed.
    pub fn open<'a>(wanted: &[Relayed], reservation: impl Fn(&Relayed) -> Option<&'a Socket>) -> Self {
        let ((open, closed), mut tasks) = (mpsc::channel(), JoinSet::new());
        for relayed in wanted {
            let Some(reserved) = reservation(relayed) else { continue };
            if let Err(error) = start(relayed, reserved, open.clone(), &mut tasks) {
                tracing::debug!(at = %relayed.at, %error, "cannot answer on a published port at this address");
            }
        }
        Self { wanted: wanted.to_vec(), tasks, closed }
    }

    /// Blocks until the ports can be bound again. Open connections continue.
    pub fn close(self) {
        drop(self.tasks);
        _ = self.closed.recv_timeout(CLOSE_TIMEOUT);
    }
}

fn start(
    relayed: &Relayed,
    reserved: &Socket,
    _open: mpsc::Sender<()>,
    tasks: &mut JoinSet<()>,
) -> io::Result<()> {
    Handle::try_current().map_err(io::Error::other)?;
    // The reservation shares its port for this moment only.
    reserved.set_reuse_address(true)?;
    let socket = listen(relayed);
    reserved.set_reuse_address(false)?;
    let (to, clients) = (relayed.to.clone(), relayed.clients.clone());
    match relayed.port.protocol {
        Protocol::Udp => {
            tasks.spawn(datagrams(Front { socket: UdpSocket::from_std(socket?.into())?, clients, _open }, to))
        }
        _ => {
            tasks.spawn(streams(Front { socket: TcpListener::from_std(socket?.into())?, clients, _open }, to))
        }
    };
    Ok(())
}

/// A socket filter that passes IPv6 packets to `::1`, and those from fe80::/10. A socket that got the stray packets of
/// translated connections would answer them with resets.
fn untranslatable() -> [SockFilter; 7] {
    use libc::{BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W, SKF_NET_OFF};
    const SOURCE_OFFSET: i32 = 8;
    const DESTINATION_OFFSET: i32 = 24;
    let step = |code: u32, value| SockFilter::new(code as u16, 0, 0, value);
    let load = |offset: i32| step(BPF_LD | BPF_W | BPF_ABS, (SKF_NET_OFF + offset).cast_unsigned());
    let skip =
        |value, if_equal, otherwise| SockFilter::new((BPF_JMP | BPF_JEQ) as u16, if_equal, otherwise, value);
    [
        // No other address of a machine begins with 32 zeros.
        load(DESTINATION_OFFSET),
        skip(0, 3, 0),
        load(SOURCE_OFFSET),
        step(BPF_ALU | BPF_AND, 0xffc0_0000),
        skip(0xfe80_0000, 0, 1),
        step(BPF_RET, u32::MAX),
        step(BPF_RET, 0),
    ]
}

fn listen(&Relayed { port, at, is_beside_rules, .. }: &Relayed) -> io::Result<Socket> {
    let is_udp = port.protocol == Protocol::Udp;
    let socket = Socket::new(Domain::for_address(at), if is_udp { Type::DGRAM } else { Type::STREAM }, None)?;
    if at.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    if is_beside_rules {
        socket.attach_filter(&untranslatable())?;
    }
    socket.set_nonblocking(true)?;
    // Connections inherit this, so that those in TIME_WAIT do not keep the port from its next owner.
    socket.set_reuse_address(true)?;
    socket.bind(&at.into())?;
    if !is_udp {
        socket.listen(libc::SOMAXCONN)?;
        return Ok(socket);
    }
    socket.set_reuse_address(false)?;
    match at {
        SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
        SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
    }
    Ok(socket)
}

async fn streams(front: Front<TcpListener>, to: Vec<SocketAddr>) {
    let room = Arc::new(Semaphore::new(MOST_FLOWS));
    while let Ok(place) = Arc::clone(&room).acquire_owned().await {
        let Ok((client, from)) = front.socket.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        if !client.local_addr().is_ok_and(|called| front.admits(from.ip(), called.ip())) {
            _ = SockRef::from(&client).set_linger(Some(Duration::ZERO));
            continue;
        }
        let Ok(share) = ALL_FLOWS.try_acquire() else { continue };
        let to = to.clone();
        tokio::spawn(async move {
            if stream(&client, &to).await.is_err() {
                // A reset, since a plain end would look like a complete answer.
                _ = SockRef::from(&client).set_linger(Some(Duration::ZERO));
            }
            drop((place, share));
        });
    }
}

async fn stream(client: &TcpStream, to: &[SocketAddr]) -> io::Result<()> {
    let container = TcpStream::connect(to).await?;
    for end in [client, &container] {
        end.set_nodelay(true)?;
        // Frees the place of a connection whose other end has vanished.
        SockRef::from(end).set_keepalive(true)?;
    }
    tokio::try_join!(splice::copy(client, &container), splice::copy(&container, client)).map(drop)
}

/// A UDP client, and the machine's address that it has sent to, from which it expects the answers.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Client {
    from: SockaddrStorage,
    asked: IpAddr,
}

impl Client {
    fn addr(&self) -> Option<IpAddr> {
        let v4 = self.from.as_sockaddr_in().map(|from| from.ip().into());
        v4.or_else(|| self.from.as_sockaddr_in6().map(|from| from.ip().into()))
    }
}

async fn datagrams(front: Front<UdpSocket>, to: Vec<SocketAddr>) {
    let Some(&to) = to.first() else { return };
    let (front, mut buffer) = (Arc::new(front), Vec::new());
    let (mut flows, mut answering) = (HashMap::new(), JoinSet::new());
    loop {
        let (socket, is_full) = (&front.socket, flows.len() >= MOST_FLOWS);
        let client = tokio::select! {
            Some(Ok(client)) = answering.join_next() => {
                flows.remove(&client);
                continue;
            }
            received = socket.async_io(Interest::READABLE, || receive(socket, &mut buffer)) => match received {
                Ok(client) => client,
                Err(_) => continue,
            },
        };
        let back: &Arc<UdpSocket> = match flows.entry(client) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_)
                if is_full || !client.addr().is_some_and(|from| front.admits(from, client.asked)) =>
            {
                continue;
            }
            Entry::Vacant(new) => {
                let Ok(share) = ALL_FLOWS.try_acquire() else { continue };
                let Ok(back) = connect(to).await.map(Arc::new) else { continue };
                answering.spawn(answers(Arc::clone(&front), Arc::clone(&back), client, share));
                new.insert(back)
            }
        };
        _ = back.send(&buffer).await;
    }
}

async fn connect(to: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(to).await?;
    Ok(socket)
}

/// Replaces `datagram` by the next one.
fn receive(front: &UdpSocket, datagram: &mut Vec<u8>) -> io::Result<Client> {
    let (mut buffer, mut control) = ([0; LARGEST_DATAGRAM], nix::cmsg_space!(libc::in6_pktinfo));
    let mut parts = [IoSliceMut::new(&mut buffer)];
    let message =
        recvmsg::<SockaddrStorage>(front.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
    let asked = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(IpAddr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
        _ => None,
    });
    let (from, asked) = message.address.zip(asked).ok_or(io::ErrorKind::InvalidData)?;
    let length = message.bytes;
    buffer.get(..length).unwrap_or_default().clone_into(datagram);
    Ok(Client { from, asked })
}

/// Passes the container's answers on, until there are none. Returns the client.
async fn answers(
    front: Arc<Front<UdpSocket>>,
    back: Arc<UdpSocket>,
    client: Client,
    _share: SemaphorePermit<'static>,
) -> Client {
    let next = || back.async_io(Interest::READABLE, || answer(&front.socket, &back, &client));
    while let Ok(Ok(())) = timeout(IDLE, next()).await {}
    client
}

fn answer(front: &UdpSocket, back: &UdpSocket, client: &Client) -> io::Result<()> {
    let mut buffer = [0; LARGEST_DATAGRAM];
    let length = recv(back.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
    let parts = [IoSlice::new(buffer.get(..length).unwrap_or_default())];
    // What cannot be sent is lost, as anywhere on its way.
    let send = |source: ControlMessage<'_>| {
        _ = sendmsg(front.as_raw_fd(), &parts, &[source], MsgFlags::empty(), Some(&client.from));
    };
    match client.asked {
        IpAddr::V4(addr) => {
            let addr = libc::in_addr { s_addr: u32::from_ne_bytes(addr.octets()) };
            send(ControlMessage::Ipv4PacketInfo(&libc::in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: addr,
                ipi_addr: addr,
            }));
        }
        IpAddr::V6(addr) => {
            let ipi6_addr = libc::in6_addr { s6_addr: addr.octets() };
            send(ControlMessage::Ipv6PacketInfo(&libc::in6_pktinfo { ipi6_addr, ipi6_ifindex: 0 }));
        }
    }
    Ok(())
}
