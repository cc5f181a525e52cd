//! Many calls at once, from one thread. Each message has a number, which a [`Receiver`](super::receiver::Receiver) records.

use std::{
    io::{self, ErrorKind, Read},
    net::{IpAddr, SocketAddr},
    os::fd::AsFd,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
};
use socket2::{Domain, Socket, Type};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
}

impl Protocol {
    pub const BOTH: [Self; 2] = [Self::Tcp, Self::Udp];

    /// What follows a port's number.
    pub fn suffix(self) -> &'static str {
        match self {
            Self::Tcp => "",
            Self::Udp => "/udp",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Silent,
    Answered,
    Refused,
}

/// A connection of TCP, or a flow of UDP.
pub struct Call {
    socket: Socket,
    unsent: Option<usize>,
    /// That of the last message.
    pub outcome: Outcome,
    /// Whether [`exchange`] waits for its outcome.
    pub is_awaited: bool,
}

impl Call {
    /// Begins to connect from the calling thread's namespace, which need not have the `source`.
    pub fn open(protocol: Protocol, source: Option<IpAddr>, to: SocketAddr, number: usize) -> Result<Self> {
        let kind = if protocol == Protocol::Tcp { Type::STREAM } else { Type::DGRAM };
        let socket = Socket::new(Domain::for_address(to), kind.nonblocking(), None)?;
        // A reset leaves nothing behind that a later call could meet.
        socket.set_linger(Some(Duration::ZERO))?;
        if let Some(source) = source {
            if source.is_ipv4() {
                socket.set_ip_transparent_v4(true)
            } else {
                socket.set_ip_transparent_v6(true)
            }?;
            socket.bind(&SocketAddr::new(source, 0).into()).with_context(|| format!("bind {source}"))?;
        }
        let outcome = match socket.connect(&to.into()) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Outcome::Refused,
            _ => Outcome::Silent,
        };
        Ok(Self { socket, unsent: Some(number), outcome, is_awaited: true })
    }

    pub fn awaited_if(self, is_awaited: bool) -> Self {
        Self { is_awaited, ..self }
    }

    /// Lets the next [`exchange`] send another message.
    pub fn say(&mut self, number: usize) {
        self.unsent = Some(number);
        self.outcome = Outcome::Silent;
    }

    fn interest(&self) -> PollFlags {
        if self.unsent.is_some() { PollFlags::POLLOUT } else { PollFlags::POLLIN }
    }

    fn advance(&mut self) -> io::Result<Outcome> {
        if let Some(number) = self.unsent {
            // It is a request, so that `rn-testd` answers it too.
            let message = format!("GET /{number} HTTP/1.1\r\n\r\n");
            self.socket.send_with_flags(message.as_bytes(), libc::MSG_NOSIGNAL)?;
            self.unsent = None;
            return Ok(Outcome::Silent);
        }
        let length = self.socket.read(&mut [0; 512])?;
        Ok(if length > 0 { Outcome::Answered } else { Outcome::Refused })
    }
}

/// The number of a message.
pub fn number(message: &[u8]) -> Option<usize> {
    str::from_utf8(message).ok()?.strip_prefix("GET /")?.split(' ').next()?.parse().ok()
}

/// Sends the calls' messages, and waits at most `patience` for the outcomes that are awaited.
pub fn exchange(calls: &mut [Call], patience: Duration) -> Result<()> {
    let end = Instant::now() + patience;
    loop {
        let mut open: Vec<&mut Call> =
            calls.iter_mut().filter(|call| call.outcome == Outcome::Silent).collect();
        let waits = open.iter().any(|call| call.is_awaited);
        let left = if waits { end.saturating_duration_since(Instant::now()) } else { Duration::ZERO };
        let mut polled: Vec<_> =
            open.iter().map(|call| PollFd::new(call.socket.as_fd(), call.interest())).collect();
        match poll(&mut polled, PollTimeout::try_from(left)?) {
            Ok(0) => return Ok(()),
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let ready: Vec<bool> = polled.iter().map(|fd| fd.any().unwrap_or(true)).collect();
        for (call, _) in open.iter_mut().zip(ready).filter(|(_, is_ready)| *is_ready) {
            call.outcome = match call.advance() {
                Ok(outcome) => outcome,
                Err(error) if error.kind() == ErrorKind::WouldBlock => Outcome::Silent,
                Err(_) => Outcome::Refused,
            };
        }
    }
}
