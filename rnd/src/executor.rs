//! Ends the daemon's asynchronous runtime.

use std::{panic, time::Duration};

use tokio::runtime::Runtime;

/// How long blocking threads may take to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);

/// How Tokio's timers and sockets tell a task that their runtime is gone.
const GONE: &str = "it is being shutdown";

/// Drops all tasks. One that is waiting for the disk cannot be dropped until it yields, and Tokio ends it with a panic if it sets
/// a timer on the way there. That is only its cancellation, so it is not reported.
pub fn shut_down(runtime: Runtime) {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if !panic.payload_as_str().is_some_and(|message| message.contains(GONE)) {
            report(panic);
        }
    }));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread};

    use super::*;

    #[test]
    fn task_that_outlasts_the_runtime_ends_without_a_report() {
        let (report, reports) = mpsc::channel();
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            _ = report.send(thread::current().name() == Some("ending"));
            before(panic);
        }));
        let runtime = tokio::runtime::Builder::new_multi_thread().thread_name("ending").enable_all().build();
        let runtime = runtime.unwrap();
        let ((began, task), (go_on, disk)) = (mpsc::channel(), mpsc::channel::<()>());
        runtime.spawn(async move {
            concurrency::blocking(|| (began.send(()), disk.recv()).0.unwrap());
            tokio::time::sleep(Duration::from_secs(1)).await;
        });
        task.recv().unwrap();
        shut_down(runtime);
        drop(go_on);
        assert!(task.recv().is_err(), "the task has ended");
        assert!(!reports.try_iter().any(|is_ours| is_ours));
    }
}
