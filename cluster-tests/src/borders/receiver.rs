//! Answers [calls](super::calls) at all addresses of a namespace, and records each message that arrives.
//!
//! So a packet is noticed even if its answer finds no way back.

use std::{
    collections::BTreeMap,
    io::{ErrorKind, IoSlice, IoSliceMut, Read, Write},
    net::{IpAddr, Ipv6Addr, SocketAddr},
    os::fd::AsRawFd,
    path::Path,
    sync::Arc,
    thread::{self, JoinHandle},
};

use anyhow::{Context, Result};
use chrono::{DateTime, Utc};
use mio::{
    Events, Interest, Poll, Token, Waker,
    net::{TcpListener, TcpStream, UdpSocket},
};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn6, recvmsg, sendmsg, setsockopt, sockopt,
};
use parking_lot::Mutex;

use super::calls;
use crate::lan;

const STOP: Token = Token(0);
const ANSWER: &[u8] = b"here\n";

#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    pub number: usize,
    /// It is unknown if only the answer was seen.
    pub source: Option<IpAddr>,
    pub at: DateTime<Utc>,
}

impl Arrival {
    pub fn now(number: usize, source: Option<IpAddr>) -> Self {
        Self { number, source, at: Utc::now() }
    }
}

pub type Arrivals = Arc<Mutex<Vec<Arrival>>>;

/// It ends when the value is dropped.
pub struct Receiver {
    stop: Waker,
    thread: Option<JoinHandle<Result<()>>>,
}

enum Source {
    Listener(TcpListener),
    Connection(TcpStream, IpAddr),
    Datagrams(UdpSocket),
}

impl Receiver {
    /// Listens on these ports of TCP and UDP.
    pub fn start(ns: &Path, ports: &[u16], arrivals: &Arrivals) -> Result<Self> {
        let poll = Poll::new()?;
        let stop = Waker::new(poll.registry(), STOP)?;
        let mut server =
            Server { poll, sources: BTreeMap::new(), last_token: STOP, arrivals: arrivals.clone() };
        lan::enter(ns, || ports.iter().try_for_each(|port| server.listen(*port).context(*port)))??;
        Ok(Self { stop, thread: Some(thread::spawn(move || server.run())) })
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let thread = self.stop.wake().ok().and(self.thread.take());
        if let Some(Ok(Err(error))) = thread.map(JoinHandle::join) {
            eprintln!("a receiver has failed: {error:#}");
        }
    }
}

struct Server {
    poll: Poll,
    sources: BTreeMap<Token, Source>,
    last_token: Token,
    arrivals: Arrivals,
}

impl Server {
    fn listen(&mut self, port: u16) -> Result<()> {
        let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
        let datagrams = UdpSocket::bind(any)?;
        setsockopt(&datagrams, sockopt::Ipv6RecvPacketInfo, &true)?;
        // Answers also come from addresses that only a local route gives to the namespace.
        setsockopt(&datagrams, sockopt::IpFreebind, &true)?;
        self.add(Source::Datagrams(datagrams))?;
        self.add(Source::Listener(TcpListener::bind(any)?))
    }

    fn add(&mut self, mut source: Source) -> Result<()> {
        let socket: &mut dyn mio::event::Source = match &mut source {
            Source::Listener(socket) => socket,
            Source::Connection(socket, _) => socket,
            Source::Datagrams(socket) => socket,
        };
        self.last_token.0 += 1;
        self.poll.registry().register(socket, self.last_token, Interest::READABLE)?;
        self.sources.insert(self.last_token, source);
        Ok(())
    }

    fn run(mut self) -> Result<()> {
        let mut events = Events::with_capacity(256);
        while events.iter().all(|event| event.token() != STOP) {
            match self.poll.poll(&mut events, None) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            events.iter().try_for_each(|event| self.serve(event.token()))?;
        }
        Ok(())
    }

    fn serve(&mut self, token: Token) -> Result<()> {
        match self.sources.get(&token) {
            Some(Source::Listener(listener)) => {
                for (stream, peer) in Vec::from_iter(std::iter::from_fn(|| listener.accept().ok())) {
                    self.add(Source::Connection(stream, peer.ip()))?;
                }
            }
            Some(Source::Connection(stream, peer)) if !self.answer_connection(stream, *peer) => {
                self.sources.remove(&token);
            }
            Some(Source::Datagrams(socket)) => while self.answer_datagram(socket).is_some() {},
            _ => {}
        }
        Ok(())
    }

    /// Returns whether the connection is still open.
    fn answer_connection(&self, mut stream: &TcpStream, peer: IpAddr) -> bool {
        let mut message = [0; 512];
        loop {
            match stream.read(&mut message) {
                Ok(0) => return false,
                Ok(length) => self.record(&message[..length], peer),
                Err(error) => return error.kind() == ErrorKind::WouldBlock,
            }
            // The caller may be gone, which the next read shows.
            let _ = stream.write_all(ANSWER);
        }
    }

    /// Answers from the address that was called. Returns nothing if no datagram is left.
    fn answer_datagram(&self, socket: &UdpSocket) -> Option<()> {
        let (mut message, mut control) = ([0; 512], nix::cmsg_space!(libc::in6_pktinfo));
        let mut parts = [IoSliceMut::new(&mut message)];
        let received = recvmsg(socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty()).ok()?;
        let (length, peer): (_, SockaddrIn6) = (received.bytes, received.address?);
        let called = received.cmsgs().ok()?.find_map(|control| match control {
            ControlMessageOwned::Ipv6PacketInfo(info) => Some(libc::in6_pktinfo { ipi6_ifindex: 0, ..info }),
            _ => None,
        })?;
        self.record(&message[..length], peer.ip().into());
        let from = [ControlMessage::Ipv6PacketInfo(&called)];
        // A packet that should not have come may have a source to which there is no route.
        let _ = sendmsg(socket.as_raw_fd(), &[IoSlice::new(ANSWER)], &from, MsgFlags::empty(), Some(&peer));
        Some(())
    }

    fn record(&self, message: &[u8], peer: IpAddr) {
        let source = Some(peer.to_canonical());
        self.arrivals.lock().extend(calls::number(message).map(|number| Arrival::now(number, source)));
    }
}
