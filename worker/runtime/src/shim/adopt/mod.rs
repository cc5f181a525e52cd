//! Takes over existing containers when the daemon starts, and follows the state of each container.

mod format_1;

use std::{fs, path::Path, sync::Arc, time::Duration};

use futures::future::join_all;
use shim_wire::{STARTED_FILE, STATE_DIR, Status};
use tokio::sync::watch;

use super::{Entry, RECORD_FILE, ShimRuntime, client, container_event, prepare};
use crate::{ContainerRecord, ContainerState, Result, RuntimeError, cgroup};

/// How long the daemon's start waits for the shims. The files of a container tell its state until a later answer does.
const PATIENCE: Duration = Duration::from_secs(1);

impl ShimRuntime {
    /// Reads all containers from disk: follows running ones, removes unfinished ones, and sets damaged ones aside.
    pub(super) async fn adopt(&self) -> Result<()> {
        let containers = self.config.data_root.join("containers");
        let mut records = Vec::new();
        for entry in fs::read_dir(&containers).map_err(RuntimeError::io("read", &containers))? {
            let dir = entry.map_err(RuntimeError::io("read", &containers))?.path();
            if dir.extension().is_some_and(|ext| ext == "damaged") {
                continue;
            }
            let record = durable::load_as(&dir.join(RECORD_FILE), |text| format_1::record(text, &dir));
            let record: ContainerRecord = match record {
                Ok(Some(record)) => record,
                Ok(None) if let Some((id, image)) = prepare::prepared(&dir) => {
                    self.table().prepared.insert(id, image);
                    continue;
                }
                Ok(None) => {
                    tracing::info!(dir = %dir.display(), "removing a container that was never finished or half deleted");
                    self.shim.reap(&dir).await;
                    let _ = fs::remove_dir_all(&dir);
                    continue;
                }
                // The container's files belong to its user: do not delete them just because our record is damaged.
                Err(error) => {
                    self.shim.reap(&dir).await;
                    let to = durable::set_aside(&dir).map_err(RuntimeError::io("set aside", &dir))?;
                    tracing::error!(
                        "{error}; the container was stopped and its files were moved to {}: copy what you \
                         need, then remove them",
                        to.display()
                    );
                    continue;
                }
            };
            records.push((dir, Arc::new(record)));
        }
        // All at once, so that shims that do not answer hold up nobody else.
        let run_dirs = records.iter().map(|(_, record)| self.config.run_dir(record.id.as_str()));
        let answers = join_all(run_dirs.map(|dir| client::Watch::open_within(dir, PATIENCE))).await;
        for ((dir, record), answer) in records.into_iter().zip(answers) {
            let state = self.follow(&record, answer).await;
            self.forwarding.start(dir, &record);
            let paused = state.borrow().pid().is_some()
                && cgroup::Group::of(&self.config.cgroup(record.id.as_str())).is_frozen();
            let entry = Entry { paused, ..Entry::new(record.clone(), state) };
            self.table().containers.insert(record.id.clone(), entry);
        }
        Ok(())
    }

    /// Follows a container's state from now on.
    pub(super) async fn watch_over(&self, record: &Arc<ContainerRecord>) -> watch::Sender<ContainerState> {
        let answer = client::Watch::open(self.config.run_dir(record.id.as_str())).await;
        self.follow(record, answer).await
    }

    async fn follow(
        &self,
        record: &Arc<ContainerRecord>,
        (first, mut watcher): (client::FirstAnswer, client::Watch),
    ) -> watch::Sender<ContainerState> {
        let dir = self.config.dir(record.id.as_str());
        let first = match first {
            Ok(Some(status)) => ContainerState::from(status),
            Ok(None) => self.shim.ended(&dir).await,
            // The container itself may be fine, so it is left alone.
            Err(_) => {
                tracing::warn!(container = %record.id, "its shim does not answer yet");
                state_on_disk(&dir, &self.config.run_dir(record.id.as_str()), record.id.as_str())
            }
        };
        let alive = first.pid().is_some();
        let (state, _) = watch::channel(first);
        if alive {
            let (sender, shim) = (state.clone(), self.shim.clone());
            let (events, record) = (self.events.clone(), record.clone());
            tokio::spawn(async move {
                loop {
                    let next = match watcher.next().await {
                        Some(status) => ContainerState::from(status),
                        None => shim.ended(&dir).await,
                    };
                    let over = matches!(next, ContainerState::Exited(_));
                    if let ContainerState::Exited(end) = &next {
                        events.publish(container_event("die", &record).with("exitCode", end.code));
                    }
                    sender.send_replace(next);
                    if over {
                        break;
                    }
                }
            });
        }
        state
    }
}

/// The state of a container according to its files, until its shim answers.
fn state_on_disk(dir: &Path, run_dir: &Path, id: &str) -> ContainerState {
    let state = fs::read(run_dir.join(STATE_DIR).join(id).join("state.json")).unwrap_or_default();
    let state: serde_json::Value = serde_json::from_slice(&state).unwrap_or_default();
    let pid = state.get("pid").and_then(serde_json::Value::as_i64);
    let pid = pid.and_then(|pid| i32::try_from(pid).ok()).unwrap_or_default();
    match fs::read_to_string(dir.join(STARTED_FILE)) {
        Ok(text) => ContainerState::Running { pid, started_at: text.trim().parse().unwrap_or_default() },
        Err(_) => ContainerState::Created { pid },
    }
}

impl From<Status> for ContainerState {
    fn from(status: Status) -> Self {
        match status {
            Status::Created { pid } => ContainerState::Created { pid },
            Status::Running { pid, started_at } => ContainerState::Running { pid, started_at },
            Status::Exited(status) => ContainerState::Exited(status),
        }
    }
}
