//! What the two nodes of a move say to each other. The target asks, in JSON after four bytes of length, and
//! passes of `tree_copy` run in between.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    os::unix::net::UnixStream,
    sync::atomic::{AtomicU64, Ordering},
};

use proto::{
    error::ApiError,
    model::{MovePhase, VolumeMove},
};
use runtime::{IncompleteCopy, Volumes};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tree_copy::{Activity, Target};

use crate::managers::moves::Link;

const MAX_MESSAGE_BYTES: u32 = 4 << 20;
const BUFFER_BYTES: usize = 128 << 10;

/// How far the current pass over all volumes is.
#[derive(Debug, Default)]
pub struct Progress {
    pub done_bytes: AtomicU64,
    /// Only measured for the first copy.
    pub total_bytes: AtomicU64,
}

/// Each names a volume, except the last.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Request {
    Labels(String),
    /// The room that a copy needs.
    Size(String),
    /// Answered by a pass.
    Files(String),
    End,
}

/// Runs `work` on a thread, with a socket that leads through the link. If this is dropped, the socket closes,
/// and that ends the thread.
pub async fn over(
    mut link: Link,
    work: impl FnOnce(&UnixStream) -> Result<(), ApiError> + Send + 'static,
) -> Result<(), ApiError> {
    let (ours, theirs) = UnixStream::pair().map_err(interrupted)?;
    let ours = ours.set_nonblocking(true).and_then(|()| tokio::net::UnixStream::from_std(ours));
    let mut ours = ours.map_err(interrupted)?;
    let working = tokio::task::spawn_blocking(move || work(&theirs));
    // It ends when both sides are done. The thread finds out for itself whether that was too early.
    let _ = tokio::io::copy_bidirectional_with_sizes(&mut ours, &mut link.stream, BUFFER_BYTES, BUFFER_BYTES)
        .await;
    drop((ours, link));
    working.await.map_err(|panic| ApiError::internal(panic.to_string()))?
}

/// The source's side. Blocks.
pub fn send(volumes: &Volumes, moving: &VolumeMove, socket: &UnixStream) -> Result<(), ApiError> {
    let activity = if moving.phase == MovePhase::Finishing { Activity::AtRest } else { Activity::Live };
    let volume = |name: &String| {
        if !moving.scope.volumes.contains(name) {
            return Err(ApiError::denied(format!(
                "the target has asked for volume {name}, which does not move"
            )));
        }
        Ok(volumes.movable(name, moving)?)
    };
    loop {
        match read(socket)? {
            Request::Labels(name) => write(socket, &volume(&name)?.labels)?,
            Request::Size(name) => {
                write(socket, &tree_copy::room_needed(&volume(&name)?.path).map_err(failed)?)?
            }
            Request::Files(name) => {
                tree_copy::serve(&volume(&name)?.path, activity, socket).map_err(failed)?
            }
            Request::End => return Ok(()),
        }
    }
}

/// The target's side. Blocks.
pub fn receive(
    volumes: &Volumes,
    moving: &VolumeMove,
    progress: &Progress,
    socket: &UnixStream,
) -> Result<(), ApiError> {
    let mut receiver = Receiver { socket, progress, copies: BTreeMap::new() };
    for name in &moving.scope.volumes {
        let labels = receiver.ask(&Request::Labels(name.clone()))?;
        receiver.copies.insert(name, volumes.incomplete_copy(name, labels, moving)?);
    }
    match moving.phase {
        MovePhase::Copying => {
            receiver.check_room(volumes.free_bytes()?)?;
            receiver.update()?;
        }
        MovePhase::Finishing => {
            receiver.update()?;
            receiver.verify()?;
        }
        _ => receiver.catch_up()?,
    }
    write(socket, &Request::End)
}

struct Receiver<'a> {
    socket: &'a UnixStream,
    progress: &'a Progress,
    copies: BTreeMap<&'a String, IncompleteCopy>,
}

impl Receiver<'_> {
    fn ask<T: DeserializeOwned>(&self, request: &Request) -> Result<T, ApiError> {
        write(self.socket, request)?;
        read(self.socket)
    }

    fn check_room(&self, free_bytes: u64) -> Result<(), ApiError> {
        let mut total_bytes = 0_u64;
        let mut missing_bytes = 0_u64;
        for (&name, copy) in &self.copies {
            let bytes: u64 = self.ask(&Request::Size(name.clone()))?;
            let present_bytes = tree_copy::room_needed(&copy.data).map_err(failed)?;
            total_bytes = total_bytes.saturating_add(bytes);
            missing_bytes = missing_bytes.saturating_add(bytes.saturating_sub(present_bytes));
        }
        self.progress.total_bytes.store(total_bytes, Ordering::Relaxed);
        if missing_bytes > free_bytes {
            return Err(ApiError::exhausted(format!(
                "the copy needs {} MB, and the disk has {} MB free; make room, or choose another node",
                missing_bytes.div_ceil(1_000_000),
                free_bytes / 1_000_000
            )));
        }
        Ok(())
    }

    /// Makes a pass over each volume, and returns the bytes that it has copied.
    fn update(&self) -> Result<u64, ApiError> {
        self.progress.done_bytes.store(0, Ordering::Relaxed);
        let mut copied_bytes = 0;
        for (name, copy) in &self.copies {
            copied_bytes += self.begin_pass(name, copy)?.update(self.socket).map_err(failed)?.copied_bytes;
        }
        Ok(copied_bytes)
    }

    /// A pass copies what was written during the one before. When that no longer halves, the rest is as small
    /// as it gets.
    fn catch_up(&self) -> Result<(), ApiError> {
        let mut before = u64::MAX;
        loop {
            let copied_bytes = self.update()?;
            if copied_bytes == 0 || copied_bytes > before / 2 {
                return Ok(());
            }
            before = copied_bytes;
        }
    }

    fn verify(&self) -> Result<(), ApiError> {
        for (name, copy) in &self.copies {
            self.begin_pass(name, copy)?.verify(self.socket).map_err(|error| match error {
                tree_copy::Error::Differs { .. } => ApiError::conflict(format!(
                    "volume {name}: {error}; something other than its tasks writes to it, such as a bind mount"
                )),
                other => failed(other),
            })?;
        }
        Ok(())
    }

    fn begin_pass<'a>(&'a self, name: &str, copy: &'a IncompleteCopy) -> Result<Target<'a>, ApiError> {
        write(self.socket, &Request::Files(name.to_owned()))?;
        Ok(Target { dir: &copy.data, index: &copy.index, progress: &self.progress.done_bytes })
    }
}

fn write(mut socket: &UnixStream, message: &impl Serialize) -> Result<(), ApiError> {
    let json = serde_json::to_vec(message).map_err(|error| ApiError::internal(error.to_string()))?;
    let length = u32::try_from(json.len()).unwrap_or(u32::MAX);
    socket.write_all(&[&length.to_le_bytes(), json.as_slice()].concat()).map_err(interrupted)
}

/// Reads no byte beyond the message, since a pass may follow.
fn read<T: DeserializeOwned>(mut socket: &UnixStream) -> Result<T, ApiError> {
    let mut length = [0; 4];
    socket.read_exact(&mut length).map_err(interrupted)?;
    let length = u32::from_le_bytes(length);
    let malformed = |why: String| ApiError::invalid(format!("the other node has sent a message that {why}"));
    if length > MAX_MESSAGE_BYTES {
        return Err(malformed("is too long".into()));
    }
    let mut json = vec![0; length as usize];
    socket.read_exact(&mut json).map_err(interrupted)?;
    serde_json::from_slice(&json).map_err(|error| malformed(format!("cannot be read: {error}")))
}

fn interrupted(error: io::Error) -> ApiError {
    failed(tree_copy::Error::Stream(error))
}

/// The source reports its own errors, under its own name.
fn failed(error: tree_copy::Error) -> ApiError {
    match error {
        tree_copy::Error::Stream(_) | tree_copy::Error::Source(_) => ApiError::unavailable(error.to_string()),
        _ => ApiError::internal(error.to_string()),
    }
}
