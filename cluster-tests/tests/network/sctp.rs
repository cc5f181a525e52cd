//! SCTP through the routing mesh and to virtual IPs. Many kernels can translate SCTP but have no sockets for it. So this test implements
//! both ends itself, up to the first two packets of an association (RFC 9260).

use std::{
    net::{IpAddr, SocketAddr, UdpSocket},
    path::Path,
    sync::atomic::{AtomicBool, AtomicU16, Ordering},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, bench::task::Task, lan, wait};
use socket2::{Domain, Protocol, Socket, Type};

const SCTP: i32 = 132;
/// Types of chunks.
const INIT: u8 = 1;
const INIT_ACK: u8 = 2;
/// Offset of the first chunk, after ports, verification tag and checksum.
const HEADER: usize = 12;
/// Offset of the state cookie in an INIT ACK: after the fixed part of the chunk and the parameter's header.
const COOKIE: usize = HEADER + 20 + 4;

/// CRC32c, calculated bit by bit.
fn checksum(bytes: &[u8]) -> u32 {
    let bit = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg());
    !bytes.iter().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), bit))
}

/// An INIT chunk, or an INIT ACK with a cookie.
fn packet([from, to]: [u16; 2], tag: u32, kind: u8, cookie: &[u8]) -> Vec<u8> {
    let mut packet = [from.to_be_bytes(), to.to_be_bytes()].concat();
    packet.extend(tag.to_be_bytes());
    packet.extend([0; 4]);
    let parameter = if cookie.is_empty() { 0 } else { 4 + cookie.len() };
    packet.extend([kind, 0, 0, 20 + u8::try_from(parameter).unwrap()]);
    // Initiate tag, receiver window, outbound and inbound streams, initial TSN.
    packet.extend([0, 0, 0, 7, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1]);
    if !cookie.is_empty() {
        packet.extend([0, 7, 0, u8::try_from(parameter).unwrap()]);
        packet.extend(cookie);
    }
    let sum = checksum(&packet).to_le_bytes();
    packet[8..12].copy_from_slice(&sum);
    packet
}

/// A raw socket in the calling thread's namespace that receives all SCTP packets.
fn raw(v4: bool) -> Result<UdpSocket> {
    let domain = if v4 { Domain::IPV4 } else { Domain::IPV6 };
    let socket = Socket::new(domain, Type::from(libc::SOCK_RAW), Some(Protocol::from(SCTP)))?;
    socket.set_read_timeout(Some(Duration::from_millis(200)))?;
    Ok(socket.into())
}

/// The next packet, without the IPv4 header that raw sockets return, and its sender.
fn receive(socket: &UdpSocket) -> Result<(Vec<u8>, IpAddr)> {
    let mut buffer = [0; 512];
    let (n, peer) = socket.recv_from(&mut buffer)?;
    let ip = if peer.is_ipv4() { usize::from(buffer[0] & 15) * 4 } else { 0 };
    let packet = buffer.get(ip..n).filter(|packet| packet.len() > HEADER).context("too short")?;
    Ok((packet.to_vec(), peer.ip()))
}

/// Answers each INIT. The cookie contains the client's address, padded to 64 characters.
fn serve(netns: &Path, v4: bool, done: &AtomicBool) -> Result<()> {
    lan::enter(netns, || {
        let socket = raw(v4)?;
        while !done.load(Ordering::Relaxed) {
            let Ok((opening, peer)) = receive(&socket) else { continue };
            if opening[HEADER] == INIT {
                let word = |at: usize| u16::from_be_bytes([opening[at], opening[at + 1]]);
                let answer = packet([word(2), word(0)], 7, INIT_ACK, format!("{peer:<64}").as_bytes());
                socket.send_to(&answer, SocketAddr::new(peer, 0))?;
            }
        }
        Ok(())
    })?
}

/// Sends an INIT, and returns the address that the task saw.
fn ask(client: &Path, to: SocketAddr) -> Result<IpAddr> {
    static PORT: AtomicU16 = AtomicU16::new(20_000);
    let own = PORT.fetch_add(1, Ordering::Relaxed);
    lan::enter(client, || {
        let socket = raw(to.is_ipv4())?;
        socket.send_to(&packet([own, to.port()], 0, INIT, &[]), SocketAddr::new(to.ip(), 0))?;
        let (answer, peer) = receive(&socket).context("no answer")?;
        let ports = packet([to.port(), own], 0, 0, &[])[..4].to_vec();
        ensure!(peer == to.ip() && answer[..4] == ports && answer[HEADER] == INIT_ACK, "{peer}: {answer:?}");
        let cookie = answer.get(COOKIE..).context("no cookie")?;
        Ok(String::from_utf8_lossy(cookie).trim().parse()?)
    })?
}

/// Runs `asking` while a task answers over both families.
fn serving(task: &Task, asking: impl FnOnce() -> Result<()>) -> Result<()> {
    // A kernel that has SCTP sockets finds none for the port, and would answer first, with an ABORT chunk (type 6).
    let silence =
        "table inet t { chain c { type filter hook output priority 0; meta l4proto 132 @th,96,8 6 drop; }; }";
    lan::run(lan::command(&task.netns, "nft").arg(silence))?;
    let done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let servers = [true, false].map(|v4| scope.spawn(move || serve(&task.netns, v4, done)));
        let asked = asking();
        done.store(true, Ordering::Relaxed);
        for server in servers {
            server.join().expect("a server's thread")?;
        }
        asked
    })
}

/// Waits until `to` answers, and checks that the task has seen the address `own`.
fn is_seen_as(client: &Path, to: SocketAddr, own: IpAddr) -> Result<()> {
    let seen = wait::until(&format!("{to}/sctp answers"), wait::SHORT, || ask(client, to))?;
    ensure!(seen == own, "{to}: the task saw {seen}");
    Ok(())
}

#[test]
fn an_association_keeps_the_clients_address() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    cluster.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
    let here = ["--network", "app", "--constraint", "node.hostname==host1"];
    cluster.service(&[&["--name", "m3ua", "--publish", "2905:2905/sctp"], &here[..]].concat())?;
    cluster.service(&["--name", "peer", "--network", "app", "--mode", "global"])?;
    cluster.wait_running("m3ua", 1)?;
    cluster.wait_running("peer", 2)?;
    serving(&Task::of(&cluster, &cluster.hosts[0], "m3ua", "app")?, || {
        for addr in cluster.everywhere(2905) {
            is_seen_as(&cluster.client.path(), addr, cluster.client_addr(addr.ip()))?;
        }
        for (host, v4) in cluster.hosts.iter().flat_map(|host| [(host, true), (host, false)]) {
            let peer = Task::of(&cluster, host, "peer", "app")?;
            let vip = wait::until("the name is known", wait::SHORT, || peer.resolve("m3ua", v4))?;
            is_seen_as(&peer.netns, SocketAddr::new(vip, 2905), peer.addr(v4)?)?;
        }
        Ok(())
    })
}
