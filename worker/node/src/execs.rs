//! Additional processes in running containers. They are known for as long as the daemon lives.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use image::User;
use parking_lot::Mutex;
use proto::{
    error::ApiError,
    exit_code,
    model::{ContainerId, ExecId, ExecSpec, ExecState, ExecView},
};
use runtime::{ExecConfig, ExecIo, ExecSession, Output, Resizer, Runtime, RuntimeError, ShimRuntime};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite},
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};

use crate::failed_start;

/// How long the exit code of an ended process can be queried (as in dockerd).
const RETENTION: Duration = Duration::from_secs(300);

/// Bytes per read.
const CHUNK: usize = 32 << 10;

/// How long to wait for output after a process has ended, since others that it left running may hold the streams open (as in
/// dockerd).
const OUTPUT_GRACE: Duration = Duration::from_secs(2);

/// The largest pipe that a program can have without privileges: what it wrote before its end is no more than this.
const MAX_PIPE: usize = 1 << 20;

/// Default terminal size.
const DEFAULT_SIZE: (u16, u16) = (24, 80);

struct Exec {
    view: ExecView,
    ended_at: Option<Instant>,
    resizer: Option<Resizer>,
    /// PID of the process that supervises it.
    parent_pid: Option<u32>,
    /// The container's first process when the exec was created, which tells its runs apart.
    container_pid: Option<i32>,
}

/// The streams of a started exec. The process goes on if they are dropped.
pub struct ExecStreams {
    /// If it was asked for. Unless it is a terminal, dropping it ends the input.
    pub input: Option<Box<dyn AsyncWrite + Send + Unpin>>,
    /// Ends only when [`Execs::inspect`] has the exit code, which clients ask for next.
    pub output: mpsc::Receiver<Output>,
}

/// When a process has ended. A `Shared` future would not do: if one reader polls it for the last time just as it completes, the
/// others are never woken.
type Exit = watch::Receiver<Option<Instant>>;

/// All execs of this machine. Cheap to clone.
#[derive(Clone)]
pub struct Execs {
    runtime: Arc<ShimRuntime>,
    table: Arc<Mutex<BTreeMap<ExecId, Exec>>>,
}

impl Execs {
    pub(crate) fn new(runtime: Arc<ShimRuntime>) -> Self {
        Self { runtime, table: Arc::default() }
    }

    /// Prepares a process in a container that runs.
    pub fn create(&self, container: ContainerId, spec: ExecSpec) -> Result<ExecId, ApiError> {
        if spec.command.is_empty() {
            return Err(ApiError::invalid("No exec command specified"));
        }
        self.check_running(&container)?;
        self.check_user(&container, &spec.user)?;
        let id = ExecId::random();
        let view = ExecView { id: id.clone(), container, spec, state: ExecState::Created, pid: None };
        self.publish("exec_create", &view);
        let container_pid = self.pid_of(&view.container);
        let mut table = self.table.lock();
        table.retain(|_, exec| !self.has_lapsed(exec));
        table.insert(
            id.clone(),
            Exec { view, ended_at: None, resizer: None, parent_pid: None, container_pid },
        );
        Ok(id)
    }

    /// Starts it, once. `size` replaces that of its spec.
    pub async fn start(
        &self,
        id: &str,
        size: Option<(u16, u16)>,
        is_detached: bool,
    ) -> Result<ExecStreams, ApiError> {
        let view = self.with(id, |exec| {
            let why = match exec.view.state {
                ExecState::Created => {
                    // It can still be started once its container is no longer paused.
                    self.check_running(&exec.view.container)?;
                    exec.view.state = ExecState::Running;
                    return Ok(exec.view.clone());
                }
                ExecState::Running => "is already running",
                ExecState::Exited(_) => "has already run",
            };
            Err(ApiError::conflict(format!("Error: Exec command {id} {why}")))
        })?;
        self.publish("exec_start", &view);
        let session = self
            .spawn(&view, size, is_detached)
            .await
            .inspect_err(|_| self.ended(&view, exit_code::CANNOT_RUN))?;
        if let Some(exec) = self.table.lock().get_mut(id) {
            exec.parent_pid = session.parent_pid;
            if let ExecIo::Terminal(terminal) = &session.io {
                exec.resizer = terminal.resizer().ok();
            }
        }
        let (exited, exit) = watch::channel(None);
        let (sender, output) = mpsc::channel(4);
        let [out, err] = [view.spec.stdout, view.spec.stderr].map(|wanted| wanted.then(|| sender.clone()));
        let input = match session.io {
            ExecIo::Pipes { stdin, stdout, stderr } => {
                tokio::spawn(forward(stdout, Output::Stdout, out, exit.clone()));
                tokio::spawn(forward(stderr, Output::Stderr, err, exit.clone()));
                stdin.map(|stdin| Box::new(stdin) as _)
            }
            ExecIo::Terminal(terminal) => {
                let (from, to) = tokio::io::split(terminal);
                tokio::spawn(forward(from, Output::Stdout, out, exit.clone()));
                view.spec.stdin.then(|| Box::new(to) as _)
            }
        };
        let execs = self.clone();
        tokio::spawn(async move {
            // Closed without a result: the supervising process is gone, and so is the container.
            execs.ended(&view, session.exit.await.unwrap_or(137));
            exited.send_replace(Some(Instant::now()));
            drop(sender);
        });
        Ok(ExecStreams { input, output })
    }

    async fn spawn(
        &self,
        view: &ExecView,
        size: Option<(u16, u16)>,
        is_detached: bool,
    ) -> Result<ExecSession, ApiError> {
        let tty = view.spec.tty.then_some(size.or(view.spec.size).unwrap_or(DEFAULT_SIZE));
        let ExecSpec { command: args, env, user, dir, privileged, stdin, .. } = view.spec.clone();
        let config =
            ExecConfig { args, env, user, dir, privileged, tty, stdin, kill_on_drop: false, is_detached };
        self.runtime.exec(&view.container, config).await.map_err(|error| failed_start(error.into()))
    }

    /// Resizes its terminal.
    pub fn resize(&self, id: &str, (rows, cols): (u16, u16)) -> Result<(), ApiError> {
        self.with(id, |exec| match &exec.resizer {
            Some(resizer) => {
                resizer.resize(rows, cols).map_err(|e| ApiError::internal(format!("resize: {e}")))
            }
            None => Err(ApiError::conflict(format!("exec {id} has no terminal or is not running"))),
        })
    }

    /// Its spec and state.
    pub fn inspect(&self, id: &str) -> Result<ExecView, ApiError> {
        self.with(id, |exec| Ok(ExecView { pid: exec.parent_pid.and_then(child_of), ..exec.view.clone() }))
    }

    /// Those of a container that have not ended.
    pub fn of(&self, container: &ContainerId) -> Vec<ExecId> {
        let table = self.table.lock();
        let own = table.values().filter(|exec| exec.view.container == *container);
        let open = own.filter(|exec| exec.ended_at.is_none() && !self.has_lapsed(exec));
        open.map(|exec| exec.view.id.clone()).collect()
    }

    fn with<T>(&self, id: &str, work: impl FnOnce(&mut Exec) -> Result<T, ApiError>) -> Result<T, ApiError> {
        let missing = || ApiError::not_found(format!("No such exec instance: {id}"));
        work(self.table.lock().get_mut(id).filter(|exec| !self.has_lapsed(exec)).ok_or_else(missing)?)
    }

    /// One that was never started lapses with its container's run. An exit code outlasts even the container, so that a client
    /// gets it also if the process has ended a container with `--rm`.
    fn has_lapsed(&self, exec: &Exec) -> bool {
        match exec.view.state {
            ExecState::Created => self.pid_of(&exec.view.container) != exec.container_pid,
            _ => exec.ended_at.is_some_and(|at| at.elapsed() >= RETENTION),
        }
    }

    fn pid_of(&self, container: &ContainerId) -> Option<i32> {
        self.runtime.watch(container).ok()?.borrow().pid()
    }

    fn ended(&self, view: &ExecView, code: i32) {
        if let Some(exec) = self.table.lock().get_mut(&view.id) {
            exec.view.state = ExecState::Exited(code);
            (exec.ended_at, exec.resizer, exec.parent_pid) = (Some(Instant::now()), None, None);
        }
        let details = [("execID", view.id.as_str()), ("exitCode", &code.to_string())];
        self.runtime.container_event(&view.container, "exec_die", &details);
    }

    fn publish(&self, action: &str, view: &ExecView) {
        let action = format!("{action}: {}", view.spec.command.join(" "));
        self.runtime.container_event(&view.container, &action, &[("execID", view.id.as_str())]);
    }

    /// A client that has begun to read the output would not show a later error.
    fn check_user(&self, id: &ContainerId, user: &str) -> Result<(), ApiError> {
        if let Some(pid) = self.pid_of(id).filter(|_| !user.is_empty()) {
            let root = PathBuf::from(format!("/proc/{pid}/root"));
            concurrency::blocking(|| User::in_root(&root, user)).map_err(RuntimeError::from)?;
        }
        Ok(())
    }

    fn check_running(&self, id: &ContainerId) -> Result<(), ApiError> {
        match self.runtime.is_running(id) {
            true if self.runtime.is_paused(id) => Err(ApiError::conflict(format!(
                "Container {id} is paused, unpause the container before exec"
            ))),
            true => Ok(()),
            false => Err(ApiError::conflict(format!("Container {id} is not running"))),
        }
    }
}

fn child_of(pid: u32) -> Option<u32> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    children.split_whitespace().last()?.parse().ok()
}

/// Forwards output until its end, or until [`OUTPUT_GRACE`] after the process has ended. What nobody wants is
/// read too: its writer would block on a full pipe, or be killed by a closed one.
async fn forward(
    mut from: impl AsyncRead + Unpin,
    wrap: fn(Vec<u8>) -> Output,
    to: Option<mpsc::Sender<Output>>,
    mut exit: Exit,
) {
    let mut buffer = vec![0; CHUNK];
    let mut late = 0;
    while late < MAX_PIPE {
        let read = tokio::select! {
            // A slow client may need longer than that for what is already in the pipe.
            biased;
            read = from.read(&mut buffer) => read,
            () = grace_is_over(&mut exit) => break,
        };
        let Ok(n @ 1..) = read else { break };
        if exit.borrow().is_some_and(|at| at.elapsed() > OUTPUT_GRACE) {
            late += n;
        }
        if let Some(to) = &to {
            let _ = to.send(wrap(buffer.get(..n).unwrap_or_default().to_vec())).await;
        }
    }
    drop(to);
    let _ = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
}

async fn grace_is_over(exit: &mut Exit) {
    let ended_at = exit.wait_for(Option::is_some).await.ok().and_then(|at| *at);
    sleep_until(ended_at.unwrap_or_else(Instant::now) + OUTPUT_GRACE).await;
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn output_ends_soon_after_its_process() {
        let (_, exit) = watch::channel(Some(Instant::now()));
        // A process that was left running holds the stream open.
        let (mut process, stdout) = tokio::io::duplex(100);
        process.write_all(b"the last words").await.unwrap();
        let (to, mut output) = mpsc::channel(1);
        tokio::spawn(forward(stdout, Output::Stdout, Some(to), exit.clone()));
        assert!(matches!(output.recv().await, Some(Output::Stdout(data)) if data == b"the last words"));
        assert!(output.recv().await.is_none());
        process.write_all(&[0; 1000]).await.unwrap();

        // Another one never stops writing.
        tokio::time::advance(OUTPUT_GRACE).await;
        let (to, mut output) = mpsc::channel(1);
        tokio::spawn(forward(tokio::io::repeat(b'y'), Output::Stdout, Some(to), exit));
        while output.recv().await.is_some() {}
    }
}
