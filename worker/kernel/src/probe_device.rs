//! The device through which probes travel: VXLAN like an overlay's, on the same UDP socket, in a namespace that ends with
//! the daemon.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::fd::AsRawFd,
    time::Duration,
};

use nix::{
    errno::Errno,
    sys::socket::{setsockopt, sockopt},
};
use proto::model::{Mac, Port, SubnetAddr};
use socket2::{Domain, Socket, Type};

use super::{
    FdbEntry, KernelError, Neigh, Ns, Vxlan,
    connections::{Connections, Kind},
    delete,
    error::Cause,
    forwarding, link,
    linux::Namespace,
    netns::Scratch,
    offload::{self, Offload},
    routing, sysctl,
};

const NAME: &str = "probe0";
/// A whole burst has to fit, and some drivers charge a page for each frame.
const BUFFER: usize = 2 << 20;
/// IPv4 and TCP.
const TCP_HEADER_BYTES: u32 = 40;
/// The most that `TCP_MAXSEG` takes.
const LARGEST_SEGMENT_BYTES: u32 = 32_767;

/// The device. Its sockets do not block.
pub struct ProbeDevice {
    ns: Namespace,
    scratch: Scratch,
    segment_bytes: u32,
}

impl ProbeDevice {
    /// Creates it, with its UDP socket in the calling thread's namespace. TCP keeps to `tcp_mtu`, which may be less than `mtu`.
    pub fn create(vxlan: &Vxlan, addr: SubnetAddr, mtu: u32, tcp_mtu: u32) -> Result<Self, KernelError> {
        let create = || -> Result<Self, Cause> {
            let scratch = Scratch::new().map_err(Cause::system("make a namespace"))?;
            let segment_bytes = tcp_mtu.saturating_sub(TCP_HEADER_BYTES).min(LARGEST_SEGMENT_BYTES);
            let device = Self { ns: Namespace::open(&scratch.ns())?, scratch, segment_bytes };
            let (host, mac) = (Namespace::open(&Ns::Host)?, Some(Mac::of(addr.addr)));
            link::create_vxlan(&host, &device.ns, NAME, vxlan, mac, mtu, None)?;
            routing::add_addr(&device.ns, NAME, addr)?;
            link::set_up(&device.ns, NAME, true)?;
            // A path's MTU that this namespace remembers would hide a new fault for ten minutes. Since Linux 5.17.
            let _ = sysctl::set(&device.ns, &[("net/ipv4/route/mtu_expires", "3")]);
            Ok(device)
        };
        create().map_err(|cause| cause.of(format_args!("ip link add {NAME} mtu {mtu} type vxlan")))
    }

    /// Leads frames for `addr` to the node at `vtep`.
    pub fn add_peer(&self, addr: IpAddr, vtep: IpAddr) -> Result<(), KernelError> {
        let mac = Mac::of(addr);
        forwarding::replace_fdb(&self.ns, NAME, FdbEntry { mac, dst: vtep })
            .and_then(|()| forwarding::replace_neigh(&self.ns, NAME, Neigh { addr, mac }))
            .map_err(|cause| cause.of(format_args!("bridge fdb replace {mac} dev {NAME} dst {vtep}")))
    }

    fn socket(&self, kind: Type) -> io::Result<Socket> {
        let open = || Socket::new(Domain::IPV4, kind.nonblocking(), None);
        let socket = self.ns.run("enter the namespace", open).map_err(io::Error::other)??;
        // A connection that lingers would keep the namespace, and the next daemon could not have the VNI.
        socket.set_linger(Some(Duration::ZERO))?;
        if kind == Type::STREAM {
            socket.set_tcp_mss(self.segment_bytes)?;
        }
        socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)).into())?;
        Ok(socket)
    }

    /// A UDP socket on a free port. It sends no checksums, so its frames do not depend on offloads.
    pub fn udp(&self) -> io::Result<UdpSocket> {
        let (socket, on) = (self.socket(Type::DGRAM)?, 1i32);
        // Refused in a user namespace, where the default has to do.
        let _ = setsockopt(&socket, sockopt::RcvBufForce, &BUFFER);
        let _ = setsockopt(&socket, sockopt::SndBufForce, &BUFFER);
        // SAFETY: the option's value is an `int`, and `on` outlives the call.
        Errno::result(unsafe {
            libc::setsockopt(
                socket.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_NO_CHECK,
                (&raw const on).cast(),
                4,
            )
        })?;
        Ok(socket.into())
    }

    /// A TCP listener on a free port.
    pub fn listen(&self) -> io::Result<TcpListener> {
        let socket = self.socket(Type::STREAM)?;
        socket.listen(1)?;
        Ok(socket.into())
    }

    /// Sends the first segment of a connection. Without `offload`, the kernel computes its checksum, not the network card.
    pub fn connect(&self, to: SocketAddr, offload: bool) -> io::Result<TcpStream> {
        let socket = self.socket(Type::STREAM)?;
        if !offload {
            offload::set(&socket, NAME, Offload::TxChecksum, false)?;
        }
        let begun = socket.connect(&to.into());
        if !offload {
            offload::set(&socket, NAME, Offload::TxChecksum, true)?;
        }
        match begun {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
            _ => Ok(socket.into()),
        }
    }

    /// Whether the listener on this port has got the first segment of a connection, and nothing since.
    pub fn is_half_open(&self, port: Port) -> Result<bool, KernelError> {
        let answered = Connections::open(&self.scratch.ns())?.list(Kind::Answered, None)?;
        Ok(answered.iter().any(|connection| connection.port == port))
    }
}

impl Drop for ProbeDevice {
    fn drop(&mut self) {
        // Frees the VNI at once. Otherwise it goes with the namespace, only later.
        let _ = delete::link(&self.ns, NAME);
    }
}
