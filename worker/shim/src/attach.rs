//! Clients that are attached to a container: they receive its output as it comes, and can send input.
//!
//! As long as one of them has not taken the last output, the program's output is not read any further. So a slow client
//! slows the program down, and the shim needs little memory. Clients that disconnect no longer count.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use nix::{
    errno::Errno,
    fcntl::{FcntlArg, OFlag, fcntl},
    poll::{PollFd, PollFlags, PollTimeout, poll},
};
use shim_wire::attach::{FrameKind, Frames, header};

/// How many bytes of input are buffered for the program before the clients have to wait.
const INPUT_AHEAD: usize = 64 * 1024;

/// An attached client.
pub struct Client {
    stream: UnixStream,
    frames: Frames,
    /// Output that has not been sent yet.
    pending: Vec<u8>,
    /// Whether its input goes to the program.
    pub stdin: bool,
}

impl Client {
    /// Wraps a connection whose [`Request::Attach`](shim_wire::Request::Attach) has been answered.
    pub fn new(stream: UnixStream, stdin: bool) -> Self {
        Self { stream, frames: Frames::default(), pending: Vec::new(), stdin }
    }

    /// For `poll`.
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    /// Whether some output has not been sent to it yet.
    pub fn is_behind(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Sends a frame, as far as possible without blocking.
    pub fn send(&mut self, kind: FrameKind, content: &[u8]) {
        self.pending.extend(header(kind, content.len()));
        self.pending.extend_from_slice(content);
        self.flush();
    }

    /// Sends the rest, as far as possible without blocking.
    ///
    /// Output for a client that has disconnected is discarded. Only [`Client::receive`] reports that, because the client's last
    /// frames may still be unread.
    pub fn flush(&mut self) {
        let mut done = 0;
        while let Some(rest @ [_, ..]) = self.pending.get(done..) {
            match self.stream.write(rest) {
                Ok(count @ 1..) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Ok(0) | Err(_) => done = self.pending.len(),
            }
        }
        self.pending.drain(..done);
    }

    /// The frames that have arrived; `None` if the client has disconnected.
    pub fn receive(&mut self) -> Option<Vec<(FrameKind, Vec<u8>)>> {
        let mut bytes = [0; 16 * 1024];
        match self.stream.read(&mut bytes) {
            Ok(0) => None,
            Ok(count) => self.frames.push(bytes.get(..count).unwrap_or_default()).ok(),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                Some(Vec::new())
            }
            Err(_) => None,
        }
    }
}

/// Sends the remaining output to all clients; returns when each has received it or disconnected.
pub fn deliver(mut clients: Vec<Client>) {
    loop {
        clients.iter_mut().for_each(Client::flush);
        clients.retain(Client::is_behind);
        if clients.is_empty() {
            return;
        }
        let mut fds: Vec<_> =
            clients.iter().map(|client| PollFd::new(client.as_fd(), PollFlags::POLLOUT)).collect();
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(_) => return,
        }
    }
}

/// The program's standard input.
pub struct Input {
    file: File,
    terminal: bool,
    queue: Vec<u8>,
    /// Close it as soon as the queue is empty.
    closing: bool,
}

impl Input {
    /// `fd` is the write end of a pipe, or the master side of a terminal.
    pub fn new(fd: OwnedFd, terminal: bool) -> nix::Result<Self> {
        fcntl(&fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        Ok(Self { file: File::from(fd), terminal, queue: Vec::new(), closing: false })
    }

    /// For `poll`.
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }

    /// Whether some input has not been written yet.
    pub fn is_behind(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether more input can be accepted from clients.
    pub fn has_room(&self) -> bool {
        self.queue.len() < INPUT_AHEAD
    }

    /// Queues input; [`Input::flush`] writes it.
    pub fn push(&mut self, bytes: &[u8]) {
        if !self.closing {
            self.queue.extend_from_slice(bytes);
        }
    }

    /// Closes the input after what is queued. A terminal cannot be closed this way: the user types an end-of-file character.
    pub fn close(&mut self) {
        self.closing |= !self.terminal;
    }

    /// Sets the size of the terminal.
    pub fn resize(&self, rows: u16, cols: u16) {
        if self.terminal {
            let size = libc::winsize { ws_row: rows, ws_col: cols, ws_xpixel: 0, ws_ypixel: 0 };
            // SAFETY: the pointer is to a live value of the type that the request reads.
            unsafe { libc::ioctl(self.file.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
        }
    }

    /// Writes queued input as far as possible without blocking; false once the input is closed.
    pub fn flush(&mut self) -> bool {
        let mut written = 0;
        let open = loop {
            let rest = self.queue.get(written..).unwrap_or_default();
            if rest.is_empty() {
                break !self.closing;
            }
            match self.file.write(rest) {
                Ok(0) => break false,
                Ok(count) => written += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break true,
                Err(_) => break false,
            }
        };
        self.queue.drain(..written);
        open
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_slow_reader_is_behind_and_gets_everything() {
        let (near, mut far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        let mut client = Client::new(near, false);
        let content = vec![7; 60_000];
        let mut sent = 0;
        while !client.is_behind() {
            client.send(FrameKind::Stdout, &content);
            sent += 1;
        }
        client.send(FrameKind::End, &[]);
        let reader = std::thread::spawn(move || {
            let mut all = Vec::new();
            far.read_to_end(&mut all).unwrap();
            Frames::default().push(&all).unwrap()
        });
        deliver(vec![client]);
        let frames = reader.join().unwrap();
        assert_eq!(frames.len(), sent + 1);
        assert!(
            frames.iter().take(sent).all(|(kind, bytes)| *kind == FrameKind::Stdout && *bytes == content)
        );
        assert_eq!(frames.last().unwrap().0, FrameKind::End);
    }

    #[test]
    fn one_who_is_gone_is_waited_for_no_longer() {
        let (near, far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        let mut client = Client::new(near, false);
        while !client.is_behind() {
            client.send(FrameKind::Stdout, &[0; 4096]);
        }
        drop(far);
        client.send(FrameKind::Stdout, b"more");
        assert!(!client.is_behind());
        assert_eq!(client.receive(), None);
    }

    #[test]
    fn input_ends_after_its_last_byte() {
        let (out, into) = nix::unistd::pipe().unwrap();
        let mut input = Input::new(into, false).unwrap();
        input.push(&[1; 200_000]);
        input.close();
        input.push(b"too late");
        assert!(!input.has_room() && input.flush() && input.is_behind(), "a pipe holds less than that");
        let reader = std::thread::spawn(move || {
            let mut all = Vec::new();
            File::from(out).read_to_end(&mut all).unwrap();
            all.len()
        });
        while input.flush() {
            std::thread::yield_now();
        }
        drop(input);
        assert_eq!(reader.join().unwrap(), 200_000);
    }
}
