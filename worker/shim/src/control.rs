//! A connection from the daemon: requests and replies are lines of text, with file descriptors as ancillary data.

use std::{
    io::ErrorKind::{Interrupted, WouldBlock},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use shim_wire::{MAX_MESSAGE, MAX_PARKED, Reply, Request, socket};

/// A connection. Its only state is `watching`.
pub struct Connection {
    stream: UnixStream,
    line: Vec<u8>,
    fds: Vec<OwnedFd>,
    /// Whether it receives every change of the status.
    pub watching: bool,
}

/// A request and the file descriptors sent with it.
pub struct Incoming {
    /// The request, or why it cannot be parsed.
    pub request: Result<Request, String>,
    pub fds: Vec<OwnedFd>,
}

impl Connection {
    /// Wraps an accepted connection.
    pub fn new(stream: UnixStream) -> std::io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self { stream, line: Vec::new(), fds: Vec::new(), watching: false })
    }

    /// For `poll`.
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    /// The underlying socket, to be used for something else.
    pub fn into_stream(self) -> UnixStream {
        self.stream
    }

    /// The requests that have arrived; `None` if the connection was closed.
    pub fn receive(&mut self) -> Option<Vec<Incoming>> {
        let (bytes, fds) = match socket::receive(&self.stream) {
            Ok((bytes, fds)) if !bytes.is_empty() => (bytes, fds),
            Err(error) if matches!(error.kind(), WouldBlock | Interrupted) => return Some(Vec::new()),
            _ => return None,
        };
        self.fds.extend(fds);
        self.line.extend(bytes);
        let mut requests = Vec::new();
        while let Some(end) = self.line.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.line.drain(..=end).collect();
            let request = serde_json::from_slice(&line).map_err(|error| error.to_string());
            requests.push(Incoming { request, fds: std::mem::take(&mut self.fds) });
        }
        (self.line.len() <= MAX_MESSAGE && self.fds.len() <= MAX_PARKED).then_some(requests)
    }

    /// Sends a reply. If the client does not read its replies, this returns false and the connection is closed.
    pub fn send(&self, reply: &Reply, fds: &[OwnedFd]) -> bool {
        let Ok(mut line) = serde_json::to_vec(reply) else { return false };
        line.push(b'\n');
        socket::send(&self.stream, &line, fds).is_ok()
    }
}
