//! The client side of the protocol with a shim.

use std::{
    io,
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::{Path, PathBuf},
    time::Duration,
};

use shim_wire::{MAX_MESSAGE, Reply, Request, SOCKET_FILE, Status, socket};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    time::error::Elapsed,
};

/// A shim answers within microseconds. The limit is for one that is stopped (SIGSTOP, a debugger), or waits for a disk.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// Time between attempts to connect to a shim.
const RETRY: Duration = Duration::from_secs(1);
/// Errors of a connection that mean that there is no shim: no socket, or nobody who listens on it.
const GONE: [io::ErrorKind; 4] = [
    io::ErrorKind::NotFound,
    io::ErrorKind::ConnectionRefused,
    io::ErrorKind::ConnectionReset,
    io::ErrorKind::BrokenPipe,
];

pub fn connect(run_dir: &Path) -> io::Result<UnixStream> {
    socket::at(&run_dir.join(SOCKET_FILE), UnixStream::connect)
}

/// Sends a request and waits for the reply; both can carry file descriptors. Blocks.
pub fn ask(run_dir: &Path, request: &Request, fds: &[OwnedFd]) -> io::Result<(Reply, Vec<OwnedFd>)> {
    let stream = connect(run_dir)?;
    stream.set_read_timeout(Some(ANSWER_LIMIT))?;
    stream.set_write_timeout(Some(ANSWER_LIMIT))?;
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    socket::send(&stream, &line, fds)?;
    receive(&stream)
}

fn receive(stream: &UnixStream) -> io::Result<(Reply, Vec<OwnedFd>)> {
    let mut line = Vec::new();
    let mut fds = Vec::new();
    while !line.ends_with(b"\n") {
        let (bytes, more) = socket::receive(stream)?;
        fds.extend(more);
        if bytes.is_empty() || line.len() > MAX_MESSAGE {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        line.extend(bytes);
    }
    Ok((serde_json::from_slice(&line)?, fds))
}

/// Receives the states of a container.
pub struct Watch {
    run_dir: PathBuf,
    /// `None` until a connection is made.
    lines: Option<Lines<BufReader<tokio::net::UnixStream>>>,
}

/// What a shim says first: the current state, or `None` if it is gone. An error means that it has not answered in time, which
/// happens while the machine waits for its disk or swaps.
pub type FirstAnswer = Result<Option<Status>, Elapsed>;

impl Watch {
    /// The current state, and a stream of later ones.
    pub async fn open(run_dir: PathBuf) -> (FirstAnswer, Self) {
        Self::open_within(run_dir, ANSWER_LIMIT).await
    }

    /// Like [`Self::open`], for a caller that can wait no longer than `limit`.
    pub async fn open_within(run_dir: PathBuf, limit: Duration) -> (FirstAnswer, Self) {
        let mut watch = Self { run_dir, lines: None };
        let first = tokio::time::timeout(limit, watch.next()).await;
        (first, watch)
    }

    /// The next state; `None` when the shim is gone.
    pub async fn next(&mut self) -> Option<Status> {
        loop {
            match &mut self.lines {
                Some(lines) => match lines.next_line().await {
                    // A newer shim may report states that we do not know.
                    Ok(Some(line)) => {
                        if let Ok(Reply::Status(status)) = serde_json::from_str(&line) {
                            return Some(status);
                        }
                    }
                    _ => return None,
                },
                None => match request_states(&self.run_dir).await {
                    Ok(lines) => self.lines = Some(lines),
                    Err(error) if GONE.contains(&error.kind()) => return None,
                    // The fault is on our side, for example too many open files.
                    Err(_) => tokio::time::sleep(RETRY).await,
                },
            }
        }
    }
}

async fn request_states(run_dir: &Path) -> io::Result<Lines<BufReader<tokio::net::UnixStream>>> {
    let stream = connect(run_dir)?;
    stream.set_nonblocking(true)?;
    let mut stream = tokio::net::UnixStream::from_std(stream)?;
    let mut line = serde_json::to_vec(&Request::Watch)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    Ok(BufReader::new(stream).lines())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::net::UnixListener;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_shim_that_refuses_connections_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let run_dir = dir.path().to_owned();
        assert!(matches!(Watch::open(run_dir.join("none")).await.0, Ok(None)));
        assert!(matches!(Watch::open(run_dir.clone()).await.0, Ok(None)));

        let shim = UnixListener::bind(run_dir.join(SOCKET_FILE)).unwrap();
        let (first, mut watch) = Watch::open(run_dir.clone()).await;
        assert!(first.is_err(), "it is only slow: {first:?}");
        let mut connection = shim.accept().unwrap().0;
        let mut line = serde_json::to_vec(&Reply::Status(Status::Created { pid: 7 })).unwrap();
        line.push(b'\n');
        io::Write::write_all(&mut connection, &line).unwrap();
        assert_eq!(watch.next().await, Some(Status::Created { pid: 7 }));

        drop((connection, shim));
        assert_eq!(watch.next().await, None);
        assert!(matches!(Watch::open(run_dir).await.0, Ok(None)));
    }
}
