//! The standard streams of containers: logs, attachments and terminals.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream::BoxStream};
use proto::{
    error::{ApiError, Reason},
    model::{ContainerId, NO_LOG, Timestamp},
    pb,
};
use runtime::{AttachOptions, ContainerState, Runtime, ShimRuntime};
pub use runtime::{Attached, AttachedInput, LogOptions, Output};
use tokio::sync::watch;

use crate::containers::{ContainerStatus, Containers};

/// Maximum number of lines sent together; each has at most 16 KiB.
const LINES_AT_ONCE: usize = 128;

/// A shim reports its container's end right after the last output, unless the connection has broken instead.
const EXIT_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// dockerd answers a start only when the program has run for some time. Scripts count on that, and read the log at once.
const HEAD_START: Duration = Duration::from_millis(100);

/// For tasks and for containers started by hand, also before their first start.
pub struct Stdio {
    pub(crate) runtime: Arc<ShimRuntime>,
    pub(crate) containers: Containers,
}

impl Stdio {
    /// Whether a container has a terminal.
    pub fn has_terminal(&self, id: &ContainerId) -> bool {
        match self.containers.watch(id) {
            Some(status) => status.borrow().definition.spec.tty,
            None => self.runtime.list().into_iter().any(|c| c.record.id == *id && c.record.tty),
        }
    }

    /// Refuses a container whose log driver keeps nothing.
    pub fn check_has_log(&self, id: &ContainerId) -> Result<(), ApiError> {
        let has_none = match (self.runtime.inspect(id), self.containers.watch(id)) {
            (Ok(detail), _) => detail.container.record.logging.driver == NO_LOG,
            (Err(_), Some(status)) => {
                let driver = &status.borrow().definition.spec.log_driver;
                driver.as_ref().is_some_and(|driver| driver.name == NO_LOG)
            }
            (Err(_), None) => false,
        };
        if has_none {
            return Err(ApiError::unsupported("configured logging driver does not support reading")
                .help("use rnctl attach, or create the container with another --log-driver")
                .because(Reason::NoLog));
        }
        Ok(())
    }

    /// Streams a container's log, several lines at a time.
    pub async fn logs(
        &self,
        id: &ContainerId,
        options: LogOptions,
    ) -> Result<BoxStream<'static, Result<Vec<pb::LogLine>, ApiError>>, ApiError> {
        if !options.follow {
            self.give_head_start(id).await;
        }
        let runtime = self.runtime.clone();
        let lines = match self.containers.watch(id) {
            // With `follow`, may begin before the container starts. One with `--rm` stays until it was read.
            Some(mut status) if options.follow => {
                let id = id.clone();
                futures::stream::once(async move {
                    let exists = |_: &Arc<ContainerStatus>| runtime.watch(&id).is_ok();
                    let _ = status.wait_for(|s| exists(s) || (s.idle && s.status.is_some())).await;
                    match runtime.logs(&id, options).await {
                        Ok(lines) => lines.inspect(move |_| _ = &status).boxed(),
                        // The error is reported by the start itself.
                        Err(_) => futures::stream::empty().boxed(),
                    }
                })
                .flatten()
                .boxed()
            }
            Some(_) if runtime.watch(id).is_err() => futures::stream::empty().boxed(),
            _ => runtime.logs(id, options).await?,
        };
        let lines = lines.map(|line| Ok(line?.into()));
        Ok(lines.ready_chunks(LINES_AT_ONCE).map(Result::from_iter).boxed())
    }

    /// Waits until a container that was just started has had time for its first output, or has ended.
    async fn give_head_start(&self, id: &ContainerId) {
        let Ok(mut state) = self.runtime.watch(id) else { return };
        let ContainerState::Running { started_at, .. } = *state.borrow_and_update() else { return };
        let age = Duration::from_millis(Timestamp::now().0.saturating_sub(started_at));
        if let Some(rest) = HEAD_START.checked_sub(age) {
            drop(tokio::time::timeout(rest, state.changed()).await);
        }
    }

    /// Refuses a paused container, as Docker does even if only its past output is wanted.
    pub fn check_attachable(&self, id: &ContainerId) -> Result<(), ApiError> {
        if self.runtime.is_paused(id) {
            let why = format!("Container {id} is paused, unpause the container before attach");
            return Err(ApiError::conflict(why));
        }
        Ok(())
    }

    /// Attaches to the current run, or else to the next one, of which no output is then lost. The result waits
    /// for that run, and is `None` if it does not start.
    pub async fn attach(
        &self,
        id: &ContainerId,
        stdin: bool,
    ) -> impl Future<Output = Option<Attached>> + use<> {
        let size = self.containers.console_size(id).filter(|_| self.has_terminal(id));
        let status = self.containers.watch(id);
        self.containers.publish(id, "attach", &[]);
        let attached = self.runtime.attach(id, AttachOptions { stdin, size }).await;
        async move {
            tokio::select! {
                biased;
                attached = attached => attached.ok()?.ok(),
                () = not_started(status) => None,
            }
        }
    }

    /// Resizes the terminal of a running container.
    pub async fn resize(&self, id: &ContainerId, (rows, cols): (u16, u16)) -> Result<(), ApiError> {
        self.runtime.resize(id, rows, cols).await?;
        self.runtime.container_event(
            id,
            "resize",
            &[("height", &rows.to_string()), ("width", &cols.to_string())],
        );
        Ok(())
    }
}

/// After the end of an attachment's output: waits until `inspect` shows that this run has ended.
pub async fn exit_noted(state: &mut watch::Receiver<ContainerState>) {
    let exited = state.wait_for(|state| matches!(state, ContainerState::Exited(_)));
    drop(tokio::time::timeout(EXIT_REPORT_TIMEOUT, exited).await);
}

/// Returns when a start of the container has failed or was called off, or the container is gone.
async fn not_started(status: Option<watch::Receiver<Arc<ContainerStatus>>>) {
    let Some(mut status) = status else { return std::future::pending().await };
    let first = status.borrow_and_update().clone();
    while status.changed().await.is_ok() {
        let now = status.borrow_and_update();
        // Not the end of the previous run, which may be reported only now.
        let has_failed = now.exits != first.exits && now.definition.failure.is_some();
        if now.idle && (has_failed || (now.definition.stopped && !first.definition.stopped)) {
            return;
        }
    }
}
