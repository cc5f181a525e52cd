//! Stops everything in order, because the machine goes down.

use std::time::Duration;

use runtime::{ContainerRecord, Runtime};

use super::{Engine, LEAVE};

impl Engine {
    /// Drains all tasks, gives them and all other containers their stop signal and grace period, and returns when they have
    /// ended. Their networks work until then. Nothing starts any more; the next daemon starts what it would after a power
    /// failure.
    pub async fn stop_all(&self) {
        tokio::join!(self.stop_tasks(), self.0.containers.stop_all());
    }

    async fn stop_tasks(&self) {
        let mut work = self.0.work.lock().await;
        work.closing.cancel();
        let grace = self.running_tasks().iter().map(|record| record.stop_grace_ms).max().unwrap_or_default();
        let patience = Duration::from_millis(grace).saturating_add(LEAVE);
        if tokio::time::timeout(patience, work.supervisor.join_next()).await.is_err() {
            tracing::warn!("tasks did not end within {} s", patience.as_secs());
        }
        // Those without a supervisor: the node is locked, or has not heard from the managers since it lost its assignments.
        let runtime = &self.0.runtime;
        let stop = async |record: ContainerRecord| {
            let stopped =
                runtime.stop(&record.id, record.stop_signal, Duration::from_millis(record.stop_grace_ms));
            if let Err(error) = stopped.await.and_then(|_| runtime.note_interrupted(&record.id)) {
                tracing::warn!(container = %record.id, %error, "cannot stop a task's container in order");
            }
        };
        futures::future::join_all(self.running_tasks().into_iter().map(stop)).await;
    }

    fn running_tasks(&self) -> Vec<ContainerRecord> {
        let alive = self.0.runtime.list().into_iter().filter(|container| container.state.pid().is_some());
        alive.map(|container| container.record).filter(|record| record.task.is_some()).collect()
    }
}
