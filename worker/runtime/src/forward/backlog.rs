//! The logs of removed containers, until their servers have all lines. Each stays in its container's directory, where the
//! forwarder reads on undisturbed, with the record under another name.

use std::{
    collections::VecDeque,
    fs, io,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use shim_wire::EXIT_FILE;
use tokio::{
    sync::oneshot,
    task::{JoinHandle, spawn_blocking},
};

use super::SENT_FILE;
use crate::{ContainerRecord, logs::LogFiles, prepare::RECORD_FILE};

/// The record of a removed container. Earlier releases delete a directory that has only this.
const REMOVED_FILE: &str = "removed.json";
/// A server that is gone for good must not fill the disk: beyond these, the oldest logs are given up.
const MOST_LOGS: usize = 1000;
const MOST_BYTES: u64 = 1 << 30;

/// The record in a directory of the backlog. Blocks.
pub fn record(dir: &Path) -> Option<ContainerRecord> {
    durable::load_as(&dir.join(REMOVED_FILE), |text| serde_json::from_slice(text)).ok()?
}

#[derive(Debug)]
struct Kept {
    dir: PathBuf,
    bytes: u64,
    give_up: oneshot::Sender<()>,
    /// Ends when the directory is gone.
    removal: JoinHandle<()>,
}

/// Oldest first.
#[derive(Debug, Default)]
pub(super) struct Backlog(Mutex<VecDeque<Kept>>);

impl Backlog {
    /// Deletes all but the log now, and that when `sending` has ended. Returns false if the log cannot be kept.
    pub async fn keep(&self, log: LogFiles, sending: JoinHandle<()>) -> bool {
        let dir = log.dir.clone();
        let bytes = match spawn_blocking(move || strip(&log)).await.map_err(io::Error::other).flatten() {
            Ok(bytes) => bytes,
            Err(error) => {
                tracing::warn!(dir = %dir.display(), %error, "cannot keep the unsent log lines of a removed container");
                sending.abort();
                return false;
            }
        };
        let (give_up, given_up) = oneshot::channel();
        let removal = tokio::spawn(remove_when_sent(dir.clone(), sending, given_up));
        let mut all = self.0.lock();
        all.retain(|kept| !kept.removal.is_finished());
        while (all.len() >= MOST_LOGS || all.iter().map(|kept| kept.bytes).sum::<u64>() + bytes > MOST_BYTES)
            && let Some(oldest) = all.pop_front()
        {
            let _ = oldest.give_up.send(());
        }
        all.push_back(Kept { dir, bytes, give_up, removal });
        true
    }

    /// Returns when no log is kept in this directory.
    pub async fn give_up(&self, dir: &Path) {
        let kept = {
            let mut all = self.0.lock();
            all.iter().position(|kept| kept.dir == dir).and_then(|at| all.remove(at))
        };
        if let Some(Kept { give_up, removal, .. }) = kept {
            let _ = give_up.send(());
            let _ = removal.await;
        }
    }
}

async fn remove_when_sent(dir: PathBuf, mut sending: JoinHandle<()>, given_up: oneshot::Receiver<()>) {
    tokio::select! {
        // If it was cancelled, the daemon is ending, and the next one goes on.
        sent = &mut sending => if sent.is_err() { return },
        Ok(()) = given_up => {
            tracing::warn!(dir = %dir.display(), "giving up the unsent log lines of a removed container");
            sending.abort();
            let _ = sending.await;
        }
    }
    let _ = spawn_blocking(move || fs::remove_dir_all(dir)).await;
}

/// Ends the container's existence, and deletes what the forwarder does not need. Returns the size of the rest. Blocks.
fn strip(log: &LogFiles) -> io::Result<u64> {
    let dir = &log.dir;
    if !dir.join(REMOVED_FILE).exists() {
        durable::rename(&dir.join(RECORD_FILE), &dir.join(REMOVED_FILE))?;
    }
    // The forwarder waits for further lines until there is one.
    fs::File::options().create(true).append(true).open(dir.join(EXIT_FILE))?;
    let _ = crate::overlay::remove(dir);
    let mut bytes = 0;
    for entry in fs::read_dir(dir)?.flatten() {
        let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
        if log.has(&name) {
            bytes += entry.metadata().map_or(0, |file| file.len());
        } else if ![REMOVED_FILE, SENT_FILE, EXIT_FILE].contains(&name.as_str()) {
            // What stays goes with the directory.
            let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path));
        }
    }
    Ok(bytes)
}
