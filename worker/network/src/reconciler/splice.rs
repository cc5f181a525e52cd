//! Carries one direction of a TCP connection into another, within the kernel.

use std::{
    io::{self, PipeReader, PipeWriter},
    net::Shutdown,
    os::fd::{AsFd, AsRawFd},
    ptr::null_mut,
};

use nix::fcntl::{FcntlArg, fcntl};
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::{io::Interest, net::TcpStream, sync::Semaphore};

const PIPE_BYTES: usize = 1 << 20;
const MAX_PIPES: usize = 16;
/// Without a pipe, data is copied in pieces of this size.
const BUFFER_BYTES: usize = 16 << 10;

/// A pipe takes two descriptors, so a connection has one only while it has data on the way, and slow receivers cannot take many.
static PIPES: Semaphore = Semaphore::const_new(MAX_PIPES);
static IDLE_PIPES: Mutex<Vec<(PipeReader, PipeWriter)>> = Mutex::new(Vec::new());

/// Copies until `from` ends, and passes the end on.
pub async fn copy(from: &TcpStream, to: &TcpStream) -> io::Result<()> {
    loop {
        from.readable().await?;
        let moved = match PIPES.try_acquire().ok().and_then(|permit| Some((permit, pipe().ok()?))) {
            Some((_permit, pipe)) => through_pipe(from, to, pipe).await,
            None => through_buffer(from, to).await,
        };
        match moved {
            Ok(0) => break,
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            Ok(_) | Err(_) => tokio::task::coop::consume_budget().await,
        }
    }
    match SockRef::from(to).shutdown(Shutdown::Write) {
        Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
        ended => ended,
    }
}

fn pipe() -> io::Result<(PipeReader, PipeWriter)> {
    if let Some(idle) = IDLE_PIPES.lock().pop() {
        return Ok(idle);
    }
    let (reader, writer) = io::pipe()?;
    // A smaller one is only slower.
    let _ = fcntl(&writer, FcntlArg::F_SETPIPE_SZ(i32::try_from(PIPE_BYTES).unwrap_or(i32::MAX)));
    Ok((reader, writer))
}

/// A pipe that may still have data of this connection is closed, and never used for another.
async fn through_pipe(
    from: &TcpStream,
    to: &TcpStream,
    (reader, writer): (PipeReader, PipeWriter),
) -> io::Result<usize> {
    let filled = from.try_io(Interest::READABLE, || splice(from, &writer, PIPE_BYTES));
    let mut left = *filled.as_ref().unwrap_or(&0);
    while left > 0 {
        left -= to.async_io(Interest::WRITABLE, || splice(&reader, to, left)).await?;
    }
    IDLE_PIPES.lock().push((reader, writer));
    filled
}

async fn through_buffer(from: &TcpStream, to: &TcpStream) -> io::Result<usize> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    let length = from.try_read_buf(&mut buffer)?;
    let mut rest = buffer.as_slice();
    while !rest.is_empty() {
        let sent = to.async_io(Interest::WRITABLE, || SockRef::from(to).send(rest)).await?;
        rest = rest.get(sent..).unwrap_or_default();
    }
    Ok(length)
}

fn splice(from: impl AsFd, to: impl AsFd, bytes: usize) -> io::Result<usize> {
    let (from, to) = (from.as_fd().as_raw_fd(), to.as_fd().as_raw_fd());
    // SAFETY: both descriptors are open during the call, and the kernel gets no memory of ours.
    let moved = unsafe { libc::splice(from, null_mut(), to, null_mut(), bytes, libc::SPLICE_F_NONBLOCK) };
    usize::try_from(moved).map_err(|_| io::Error::last_os_error())
}
