//! One client's connection, which never blocks.

use std::{
    io::{ErrorKind, Read, Write},
    net::SocketAddr,
    time::{Duration, Instant},
};

use anyhow::Result;
use mio::net::TcpStream;

use crate::http::{Identity, Request};

pub enum Next {
    /// For the socket.
    Wait,
    /// For the socket, but no longer than this.
    WaitUntil(Instant),
    Close,
}

struct Answer {
    bytes: Vec<u8>,
    sent: usize,
    due: Instant,
    is_last: bool,
}

pub struct Connection {
    pub peer: SocketAddr,
    stream: TcpStream,
    received: Vec<u8>,
    answer: Option<Answer>,
    lingers_until: Option<Instant>,
}

impl Connection {
    pub fn new(stream: TcpStream, peer: SocketAddr) -> Self {
        Self { peer, stream, received: Vec::new(), answer: None, lingers_until: None }
    }

    /// Receives and answers as much as is possible now. With `linger`, the server is ending, and keeps a silent connection for
    /// that long.
    pub fn advance(&mut self, identity: &Identity, linger: Option<Duration>) -> Result<Next> {
        loop {
            if let Some(next) = self.send()? {
                return Ok(next);
            }
            if let Some(request) = Request::take(&mut self.received)? {
                let is_last = linger.is_some() || request.closes;
                let bytes = request.answer(identity, self.peer.ip(), is_last);
                self.answer = Some(Answer { bytes, sent: 0, due: Instant::now() + request.delay(), is_last });
            } else if let Some(next) = self.receive(linger)? {
                return Ok(next);
            }
        }
    }

    /// None if the next request may be answered.
    fn send(&mut self) -> Result<Option<Next>> {
        let Some(answer) = &mut self.answer else { return Ok(None) };
        if Instant::now() < answer.due {
            return Ok(Some(Next::WaitUntil(answer.due)));
        }
        while answer.sent < answer.bytes.len() {
            match self.stream.write(&answer.bytes[answer.sent..]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Some(Next::Wait)),
                written => answer.sent += written?,
            }
        }
        Ok(self.answer.take().filter(|answer| answer.is_last).map(|_| Next::Close))
    }

    /// None if something has arrived.
    fn receive(&mut self, linger: Option<Duration>) -> Result<Option<Next>> {
        let mut buffer = [0; 8192];
        match self.stream.read(&mut buffer) {
            Ok(0) => Ok(Some(Next::Close)),
            Ok(length) => {
                self.received.extend_from_slice(&buffer[..length]);
                Ok(None)
            }
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock => Ok(Some(match linger {
                    Some(time) if self.received.is_empty() => self.linger(time),
                    _ => Next::Wait,
                })),
                ErrorKind::ConnectionReset => Ok(Some(Next::Close)),
                _ => Err(error.into()),
            },
        }
    }

    fn linger(&mut self, time: Duration) -> Next {
        let now = Instant::now();
        let until = *self.lingers_until.get_or_insert(now + time);
        if now < until { Next::WaitUntil(until) } else { Next::Close }
    }
}
