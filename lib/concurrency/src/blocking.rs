//! Waits for the disk without holding up other tasks.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `work`, which waits for the disk. Meanwhile another thread takes this one's place in the async runtime.
///
/// Unlike with `spawn_blocking`, the caller cannot be cancelled between the write and what it changes in memory after it.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{sync::mpsc, time::Duration};

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_one_waits() {
        let waiting = tokio::spawn(async {
            let (done, disk) = mpsc::channel();
            tokio::spawn(async move { done.send(()) });
            super::blocking(|| disk.recv_timeout(Duration::from_secs(60)))
        });
        waiting.await.unwrap().unwrap();
    }
}
