//! Starts another process in a running container.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
};

use concurrency::blocking;
use image::User;
use proto::model::TaskId;
use shim_wire::{ExecSpec, ProgramError, socket};
use tokio::{
    io::{AsyncReadExt, Interest},
    net::UnixListener,
    process::Child,
    sync::oneshot,
};

use super::ShimBinary;
use crate::{Result, RuntimeError, Terminal, bundle, prepare};

/// Another process to run in a running container.
#[derive(Debug, Clone, Default)]
pub struct ExecConfig {
    /// Program and arguments.
    pub args: Vec<String>,
    /// `NAME=value` sets a variable, `NAME` removes one; the rest is the container's environment.
    pub env: Vec<String>,
    /// `user[:group]`; if empty, the container's.
    pub user: String,
    /// Working directory; if empty, the container's.
    pub dir: String,
    /// Run with all capabilities of the daemon, and without a seccomp filter.
    pub privileged: bool,
    /// Give it a terminal with this many rows and columns.
    pub tty: Option<(u16, u16)>,
    /// Whether it gets standard input.
    pub stdin: bool,
    /// Kill it and its children when the session is dropped.
    pub kill_on_drop: bool,
    /// Nobody reads its output, so a program that cannot be run is an error.
    pub is_detached: bool,
}

/// The streams of a process started with exec.
#[derive(Debug)]
pub enum ExecIo {
    /// Pipes.
    Pipes {
        /// Its standard input, if asked for.
        stdin: Option<tokio::process::ChildStdin>,
        /// Its standard output.
        stdout: tokio::process::ChildStdout,
        /// Its standard error.
        stderr: tokio::process::ChildStderr,
    },
    /// The master side of its terminal.
    Terminal(Terminal),
}

/// A process started with exec.
#[derive(Debug)]
pub struct ExecSession {
    /// Its streams.
    pub io: ExecIo,
    /// The id of its parent process, whose only child it is.
    pub parent_pid: Option<u32>,
    /// Its exit code, once it has ended; 126 if it could not be run, 127 if it was not found. If the receiver is dropped,
    /// the process keeps running.
    pub exit: tokio::sync::oneshot::Receiver<i32>,
}

/// A running container.
pub struct Target {
    pub dir: PathBuf,
    pub run_dir: PathBuf,
    pub cgroup: String,
    /// Its first process.
    pub pid: i32,
}

pub async fn exec(shim: &ShimBinary, target: Target, config: ExecConfig) -> Result<ExecSession> {
    if config.args.is_empty() {
        return Err(RuntimeError::Invalid("no command specified".to_owned()));
    }
    // Only has to be unique.
    let name = TaskId::random();
    let request = target.run_dir.join(format!("exec-{name}.json"));
    let console = target.run_dir.join(format!("exec-{name}.sock"));
    let mut spec = blocking(|| compose(&target, &config))?;
    let listen =
        |path: &PathBuf| socket::at(path, UnixListener::bind).map_err(RuntimeError::io("listen on", path));
    spec.console = config.tty.map(|_| console.clone());
    spec.report = config.is_detached.then(|| console.with_extension("report"));
    let listener = spec.console.as_ref().map(listen).transpose()?;
    let report = spec.report.as_ref().map(listen).transpose()?;
    write_private(&request, &serde_json::to_vec(&spec).unwrap_or_default())?;
    let mut command = shim.command("exec");
    command.arg(&request);
    let terminal = listener.is_some();
    command.stdin(if config.stdin && !terminal { Stdio::piped() } else { Stdio::null() });
    command.stdout(if terminal { Stdio::null() } else { Stdio::piped() }).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(RuntimeError::io("run", shim.path()))?;
    let parent_pid = child.id();
    if let Some((report, path)) = report.zip(spec.report) {
        let fault = receive_fault(&report, &mut child).await;
        let _ = fs::remove_file(path);
        if let Some(error) = fault {
            let _ = fs::remove_file(&console);
            return Err(RuntimeError::Program(error));
        }
    }
    let io = match listener {
        None => match (child.stdin.take(), child.stdout.take(), child.stderr.take()) {
            (stdin, Some(stdout), Some(stderr)) => ExecIo::Pipes { stdin, stdout, stderr },
            _ => return Err(RuntimeError::Create("exec: no pipes".to_owned())),
        },
        Some(listener) => {
            let terminal = receive_terminal(&listener, &mut child).await;
            let _ = fs::remove_file(&console);
            ExecIo::Terminal(terminal?)
        }
    };
    let (mut sender, exit) = oneshot::channel();
    tokio::spawn(async move {
        let ended = tokio::select! {
            ended = child.wait() => ended,
            () = sender.closed(), if config.kill_on_drop => {
                // The program dies with this parent process.
                let _ = child.kill().await;
                return;
            }
        };
        let code = ended.ok().and_then(|status| status.code()).unwrap_or(137);
        let _ = sender.send(code);
    });
    Ok(ExecSession { io, parent_pid, exit })
}

/// The process settings: those of the container, changed by `config`.
fn compose(target: &Target, config: &ExecConfig) -> Result<ExecSpec> {
    let oci = prepare::load_oci(&target.dir)?;
    let Some(process) = oci.as_ref().and_then(|oci| oci.process().as_ref()) else {
        return Err(RuntimeError::Create("exec: the container's OCI configuration is damaged".to_owned()));
    };
    let mut env = process.env().clone().unwrap_or_default();
    let (mut uid, mut gid) = (process.user().uid(), process.user().gid());
    let mut groups = process.user().additional_gids().clone().unwrap_or_default();
    if !config.user.is_empty() {
        // From the running container, whose files may differ from the image's.
        let root = PathBuf::from(format!("/proc/{}/root", target.pid));
        let user = User::in_root(&root, &config.user)?;
        (uid, gid, groups) = (user.uid, user.gid, user.groups);
        bundle::merge_environment(&mut env, &[format!("HOME={}", user.home)]);
    }
    // The container's own terminal is not this process's.
    if process.terminal() == Some(true) {
        env.retain(|entry| entry != "TERM=xterm");
    }
    if config.tty.is_some() && !env.iter().any(|entry| entry.starts_with("TERM=")) {
        env.push("TERM=xterm".to_owned());
    }
    bundle::merge_environment(&mut env, &config.env);
    let cwd = if config.dir.is_empty() { process.cwd().clone() } else { PathBuf::from(&config.dir) };
    if !cwd.is_absolute() {
        return Err(RuntimeError::Invalid(format!(
            "the working directory {cwd:?} is invalid, it needs to be an absolute path"
        )));
    }
    Ok(ExecSpec {
        bundle: target.dir.join("bundle"),
        pid: target.pid,
        cgroup: target.cgroup.clone(),
        args: config.args.clone(),
        env,
        cwd,
        uid,
        gid,
        groups,
        privileged: config.privileged,
        console: None,
        report: None,
        size: config.tty.unwrap_or_default(),
        kills_children: config.kill_on_drop,
    })
}

fn write_private(path: &Path, content: &[u8]) -> Result<()> {
    durable::save_unsynced(path, content, durable::PRIVATE).map_err(RuntimeError::io("write", path))
}

/// Waits until the program has been executed, or says why it cannot be.
async fn receive_fault(listener: &UnixListener, child: &mut Child) -> Option<ProgramError> {
    let (mut stream, _) = tokio::select! {
        biased;
        accepted = listener.accept() => accepted.ok()?,
        // If the shim has ended before it connected, its exit code tells.
        _ = child.wait() => return None,
    };
    let mut text = Vec::new();
    stream.read_to_end(&mut text).await.ok()?;
    serde_json::from_slice(&text).ok()
}

/// The master side of the terminal, or the error that prevented it.
async fn receive_terminal(listener: &UnixListener, child: &mut Child) -> Result<Terminal> {
    let arrive = async {
        let (stream, _) = listener.accept().await?;
        stream.async_io(Interest::READABLE, || Ok(socket::receive(&stream)?.1.pop())).await
    };
    let ended = tokio::select! {
        biased;
        master = arrive => match master {
            Ok(Some(master)) => {
                return Terminal::new(master).map_err(|error| RuntimeError::Create(format!("exec: {error}")));
            }
            Ok(None) => child.wait().await,
            Err(error) => Err(error),
        },
        ended = child.wait() => ended,
    };
    let mut reason = String::new();
    if let Some(mut stderr) = child.stderr.take() {
        let _ = stderr.read_to_string(&mut reason).await;
    }
    let reason = reason.trim();
    Err(RuntimeError::Create(match (ended, reason) {
        (_, reason) if !reason.is_empty() => reason.to_owned(),
        (Ok(status), _) => format!("exec: ended without a terminal: {status}"),
        (Err(error), _) => format!("exec: {error}"),
    }))
}
