//! `exec`: additional processes in running containers.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::{body::Body, extract::FromRequest, extract::State};
use docker_api::container::{detach_keys::DetachKeys, frames::Output as To};
use futures::FutureExt;
use http::{Request, StatusCode};
use proto::{error::ApiError, model::ContainerId};
use runtime::{ContainerState, ExecConfig, ExecIo, ExecSession, Resizer, Runtime, ShimRuntime};
use serde::Deserialize;
use serde_json::json;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, sleep_until},
};

use super::{
    Answer, Api,
    request::{Json, Key, Params, Version},
    respond::{json as answer, json_with},
    streams::{Connection, Gone, Reader, Writer, media_type, piece, size},
};

/// How long the exit code of an ended process can be queried (as in dockerd).
const REMEMBERED: Duration = Duration::from_secs(300);

/// Bytes per read.
const CHUNK: usize = 32 << 10;

/// How long to wait for output after a process has ended, since others that it left running may hold the streams open (as in
/// dockerd).
const REST: Duration = Duration::from_secs(2);

/// The largest pipe that a program can have without privileges: what it wrote before its end is no more than this.
const PIPE: usize = 1 << 20;

/// Default terminal size.
const USUAL: (u16, u16) = (24, 80);

/// The body of `POST /containers/{id}/exec`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ExecCreateRequest {
    attach_stdin: bool,
    attach_stdout: bool,
    attach_stderr: bool,
    detach_keys: String,
    tty: bool,
    cmd: Vec<String>,
    env: Vec<String>,
    working_dir: String,
    user: String,
    privileged: bool,
    console_size: Vec<u16>,
}

/// The body of `POST /exec/{id}/start`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Start {
    detach: bool,
    /// Send the output unmodified; otherwise in frames that tell stdout and stderr apart. As in Docker, this request
    /// decides, whatever the process has.
    tty: bool,
    console_size: Vec<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Created,
    Running,
    Exited(i32, Instant),
}

#[derive(Debug)]
struct Exec {
    container: ContainerId,
    wanted: ExecCreateRequest,
    state: Stage,
    resizer: Option<Resizer>,
    /// PID of the process that supervises it.
    parent_pid: Option<u32>,
}

impl Exec {
    /// The command as shown in events.
    fn words(&self) -> String {
        self.wanted.cmd.join(" ")
    }

    /// PID on the host; 0 if it does not run.
    fn pid(&self) -> u32 {
        let Some(parent_pid) = self.parent_pid.filter(|_| self.state == Stage::Running) else { return 0 };
        let children = std::fs::read_to_string(format!("/proc/{parent_pid}/task/{parent_pid}/children"));
        children
            .unwrap_or_default()
            .split_whitespace()
            .last()
            .and_then(|pid| pid.parse().ok())
            .unwrap_or_default()
    }
}

/// All exec processes, as long as the daemon lives.
#[derive(Debug, Clone, Default)]
pub struct Execs(Arc<Mutex<BTreeMap<String, Exec>>>);

impl Execs {
    fn table(&self) -> MutexGuard<'_, BTreeMap<String, Exec>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets processes that ended long ago, and those never started whose container no longer runs.
    fn sweep(&self, runs: impl Fn(&ContainerId) -> bool) {
        self.table().retain(|_, exec| match exec.state {
            Stage::Created => runs(&exec.container),
            Stage::Running => true,
            Stage::Exited(_, at) => at.elapsed() < REMEMBERED,
        });
    }

    fn ended(&self, id: &str, code: i32, runtime: &ShimRuntime) {
        let container = {
            let mut table = self.table();
            let Some(exec) = table.get_mut(id) else { return };
            (exec.state, exec.resizer) = (Stage::Exited(code, Instant::now()), None);
            exec.container.clone()
        };
        runtime.container_event(&container, "exec_die", &[("execID", id), ("exitCode", &code.to_string())]);
    }
}

fn no_such(id: &str) -> ApiError {
    ApiError::not_found(format!("No such exec instance: {id}"))
}

fn pair(size: &[u16]) -> Option<(u16, u16)> {
    match size {
        [rows, cols] if *rows > 0 && *cols > 0 => Some((*rows, *cols)),
        _ => None,
    }
}

impl Api {
    fn runs(&self, id: &ContainerId) -> bool {
        let state = self.daemon.runtime.watch(id);
        state.is_ok_and(|state| matches!(&*state.borrow(), ContainerState::Running { .. }))
    }

    fn must_run(&self, id: &ContainerId) -> Result<(), ApiError> {
        match self.runs(id) {
            true if self.daemon.runtime.is_paused(id) => Err(ApiError::conflict(format!(
                "Container {id} is paused, unpause the container before exec"
            ))),
            true => Ok(()),
            false => Err(ApiError::conflict(format!("Container {id} is not running"))),
        }
    }
}

/// `POST /containers/{id}/exec`.
pub async fn create(State(api): State<Api>, Key(key): Key, Json(wanted): Json<ExecCreateRequest>) -> Answer {
    let container = api.daemon.containers.resolve(&key)?;
    if wanted.cmd.is_empty() {
        return Err(ApiError::invalid("No exec command specified").into());
    }
    DetachKeys::parse(&wanted.detach_keys)?;
    api.must_run(&container)?;
    api.execs.sweep(|id| api.runs(id));
    // In the format of container ids.
    let id = ContainerId::random().to_string();
    let exec = Exec { container, wanted, state: Stage::Created, resizer: None, parent_pid: None };
    api.daemon.runtime.container_event(
        &exec.container,
        &format!("exec_create: {}", exec.words()),
        &[("execID", &id)],
    );
    api.execs.table().insert(id.clone(), exec);
    json_with(StatusCode::CREATED, &json!({ "Id": id }))
}

/// `POST /exec/{id}/start`.
pub async fn start(
    State(api): State<Api>,
    Key(id): Key,
    Version(version): Version,
    mut request: Request<Body>,
) -> Answer {
    let connection = Connection::of(&mut request);
    let Json(start) = Json::<Start>::from_request(request, &()).await?;
    let (container, wanted, words) = {
        let mut table = api.execs.table();
        let exec = table.get_mut(&id).ok_or_else(|| no_such(&id))?;
        match exec.state {
            Stage::Created => exec.state = Stage::Running,
            Stage::Running => {
                return Err(ApiError::conflict(format!("Error: Exec command {id} is already running")).into());
            }
            Stage::Exited(..) => {
                return Err(ApiError::conflict(format!("Error: Exec command {id} has already run")).into());
            }
        }
        (exec.container.clone(), exec.wanted.clone(), exec.words())
    };
    let runtime = api.daemon.runtime.clone();
    runtime.container_event(&container, &format!("exec_start: {words}"), &[("execID", &id)]);
    let session = begin(&api, &container, &wanted, &start).await;
    let session = session.inspect_err(|_| api.execs.ended(&id, proto::exit_code::CANNOT_RUN, &runtime))?;
    if let Some(exec) = api.execs.table().get_mut(&id) {
        exec.parent_pid = session.parent_pid;
        if let ExecIo::Terminal(terminal) = &session.io {
            exec.resizer = terminal.resizer().ok();
        }
    }
    let execs = api.execs.clone();
    if start.detach {
        // The output has to be read, or the process would block on a full pipe or be killed by a closed one.
        tokio::spawn(async move {
            let quiet = ExecCreateRequest {
                attach_stdin: false,
                attach_stdout: false,
                attach_stderr: false,
                ..wanted
            };
            let (nothing, gone) = (Box::new(tokio::io::empty()), async {}.boxed());
            let code = carry(session, &quiet, true, nothing, &mut None, gone).await;
            execs.ended(&id, code, &runtime);
        });
        return Ok(axum::response::Response::default());
    }
    connection.stream(media_type(start.tty, version), move |reader, writer, gone| async move {
        let mut writer = Some(writer);
        let code = carry(session, &wanted, start.tty, reader, &mut writer, gone).await;
        // Before the stream ends, because clients then ask for the exit code.
        execs.ended(&id, code, &runtime);
        if let Some(mut writer) = writer {
            let _ = writer.shutdown().await;
        }
    })
}

async fn begin(
    api: &Api,
    container: &ContainerId,
    wanted: &ExecCreateRequest,
    start: &Start,
) -> Result<ExecSession, ApiError> {
    api.must_run(container)?;
    let size = pair(&start.console_size).or(pair(&wanted.console_size)).unwrap_or(USUAL);
    let config = ExecConfig {
        args: wanted.cmd.clone(),
        env: wanted.env.clone(),
        user: wanted.user.clone(),
        dir: wanted.working_dir.clone(),
        privileged: wanted.privileged,
        tty: wanted.tty.then_some(size),
        stdin: wanted.attach_stdin,
        kill_on_drop: false,
    };
    Ok(api.daemon.runtime.exec(container, config).await?)
}

/// Transfers data in both directions until the process has ended, and returns its exit code. The process continues if the
/// client disconnects. `raw`: the output is not framed.
async fn carry(
    session: ExecSession,
    wanted: &ExecCreateRequest,
    raw: bool,
    reader: Reader,
    writer: &mut Option<Writer>,
    gone: Gone,
) -> i32 {
    // Closed without a result: the supervising process is gone, and so is the container.
    let exit = session.exit.map(|code| (code.unwrap_or(137), Instant::now())).shared();
    match session.io {
        ExecIo::Pipes { stdin, mut stdout, mut stderr } => {
            let out = tokio::sync::Mutex::new(&mut *writer);
            let both = async {
                tokio::join!(
                    pass(&mut stdout, &exit, |data| piece(raw, To::Stdout, data), wanted.attach_stdout, &out),
                    pass(&mut stderr, &exit, |data| piece(raw, To::Stderr, data), wanted.attach_stderr, &out),
                );
            };
            let stdin = stdin.filter(|_| wanted.attach_stdin);
            tokio::select! {
                () = both => {}
                () = feed_pipe(reader, stdin) => {}
                never = release(gone, &out) => match never {},
            }
            discard(stdout);
            discard(stderr);
        }
        ExecIo::Terminal(terminal) => {
            let (mut from, to) = tokio::io::split(terminal);
            let keys = DetachKeys::parse(&wanted.detach_keys).ok();
            let detached = {
                let out = tokio::sync::Mutex::new(&mut *writer);
                let wrap = |data| piece(raw, To::Stdout, data);
                tokio::select! {
                    () = pass(&mut from, &exit, wrap, wanted.attach_stdout, &out) => false,
                    () = type_in(reader, to, keys, wanted.attach_stdin) => true,
                    never = release(gone, &out) => match never {},
                }
            };
            if detached && let Some(mut writer) = writer.take() {
                let _ = writer.shutdown().await;
            }
            discard(from);
        }
    }
    exit.await.0
}

/// Reads what is still written by processes that were left running. They would block on a full pipe or be killed by a closed
/// one.
fn discard(mut from: impl AsyncRead + Send + Unpin + 'static) {
    tokio::spawn(async move { tokio::io::copy(&mut from, &mut tokio::io::sink()).await });
}

type Out<'a> = tokio::sync::Mutex<&'a mut Option<Writer>>;

/// Lets go of a client that has disconnected. A silent process would keep its socket open for as long as it runs.
async fn release(gone: Gone, out: &Out<'_>) -> Infallible {
    gone.await;
    **out.lock().await = None;
    std::future::pending().await
}

/// Forwards output until its end, or until [`REST`] after the process has ended; keeps reading if nobody wants it.
async fn pass(
    mut from: impl AsyncRead + Unpin,
    exit: &(impl Future<Output = (i32, Instant)> + Clone),
    wrap: impl Fn(Vec<u8>) -> Vec<u8>,
    asked: bool,
    out: &Out<'_>,
) {
    let mut buffer = vec![0; CHUNK];
    let mut late = 0;
    while late < PIPE {
        let read = tokio::select! {
            // A slow client may need longer than that for what is already in the pipe.
            biased;
            read = from.read(&mut buffer) => read,
            () = async { sleep_until(exit.clone().await.1 + REST).await } => break,
        };
        let Ok(n @ 1..) = read else { break };
        if exit.clone().now_or_never().is_some_and(|(_, at)| at.elapsed() > REST) {
            late += n;
        }
        if !asked {
            continue;
        }
        let data = wrap(buffer.get(..n).unwrap_or_default().to_vec());
        let mut out = out.lock().await;
        let written = match &mut **out {
            Some(writer) => writer.write_all(&data).await.is_ok(),
            None => true,
        };
        if !written {
            **out = None;
        }
    }
}

/// Forwards the client's input until its end, then closes the process' input. Does not return.
async fn feed_pipe(mut reader: Reader, stdin: Option<impl AsyncWrite + Unpin>) {
    if let Some(mut stdin) = stdin {
        let _ = tokio::io::copy(&mut reader, &mut stdin).await;
        let _ = stdin.shutdown().await;
    }
    drop(reader);
    std::future::pending::<()>().await;
}

/// Forwards what the user types. Returns when that is the detach sequence.
async fn type_in(
    mut reader: Reader,
    mut to: impl AsyncWrite + Unpin,
    mut keys: Option<DetachKeys>,
    asked: bool,
) {
    let mut buffer = vec![0; CHUNK];
    while asked && let Ok(n @ 1..) = reader.read(&mut buffer).await {
        let data = buffer.get(..n).unwrap_or_default();
        let (passed, detach) = match &mut keys {
            Some(keys) => keys.pass(data),
            None => (data.to_vec(), false),
        };
        if to.write_all(&passed).await.is_err() {
            break;
        }
        if detach {
            return;
        }
    }
    drop(reader);
    let _to = to;
    std::future::pending::<()>().await;
}

/// `POST /exec/{id}/resize`.
pub async fn resize(State(api): State<Api>, Key(id): Key, query: Params) -> Answer {
    let (rows, cols) = size(&query)?;
    let table = api.execs.table();
    let exec = table.get(&id).ok_or_else(|| no_such(&id))?;
    let Some(resizer) = &exec.resizer else {
        return Err(ApiError::conflict(format!("exec {id} has no terminal or is not running")).into());
    };
    resizer.resize(rows, cols).map_err(|error| ApiError::internal(format!("resize: {error}")))?;
    Ok(axum::response::Response::default())
}

/// `GET /exec/{id}/json`.
pub async fn inspect(State(api): State<Api>, Key(id): Key) -> Answer {
    let table = api.execs.table();
    let exec = table.get(&id).ok_or_else(|| no_such(&id))?;
    let wanted = &exec.wanted;
    let (program, arguments) = wanted.cmd.split_first().map_or(("", &[][..]), |(p, a)| (p.as_str(), a));
    let code = match exec.state {
        Stage::Exited(code, _) => Some(code),
        Stage::Created | Stage::Running => None,
    };
    answer(&json!({
        "ID": id,
        "Running": exec.state == Stage::Running,
        "ExitCode": code,
        "ProcessConfig": {
            "tty": wanted.tty,
            "entrypoint": program,
            "arguments": arguments,
            "privileged": wanted.privileged,
            "user": wanted.user,
        },
        "OpenStdin": wanted.attach_stdin,
        "OpenStdout": wanted.attach_stdout,
        "OpenStderr": wanted.attach_stderr,
        "CanRemove": code.is_some(),
        "ContainerID": exec.container,
        "DetachKeys": wanted.detach_keys,
        "Pid": exec.pid(),
    }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn output_ends_soon_after_its_process() {
        let exit = std::future::ready((0, Instant::now()));
        // A process that was left running holds the stream open.
        let (mut process, stdout) = tokio::io::duplex(100);
        process.write_all(b"the last words").await.unwrap();
        let (client, mut received) = tokio::io::duplex(100);
        let mut writer: Option<Writer> = Some(Box::new(client));
        pass(stdout, &exit, |data| data, true, &Out::new(&mut writer)).await;
        drop(writer);
        let mut text = String::new();
        received.read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "the last words");

        // Another one never stops writing.
        tokio::time::advance(REST).await;
        pass(tokio::io::repeat(b'y'), &exit, |data| data, false, &Out::new(&mut None)).await;
    }
}
