//! `exec`: additional processes in running containers.

use proto::{
    error::ApiError,
    model::{ExecSpec, ExecState, ExecView},
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::container::detach_keys::DetachKeys;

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

impl TryFrom<ExecCreateRequest> for ExecSpec {
    type Error = ApiError;

    fn try_from(request: ExecCreateRequest) -> Result<Self, ApiError> {
        DetachKeys::parse(&request.detach_keys)?;
        Ok(Self {
            command: request.cmd,
            env: request.env,
            dir: request.working_dir,
            user: request.user,
            privileged: request.privileged,
            tty: request.tty,
            size: console_size(&request.console_size),
            stdin: request.attach_stdin,
            stdout: request.attach_stdout,
            stderr: request.attach_stderr,
            detach_keys: request.detach_keys,
        })
    }
}

/// The body of `POST /exec/{id}/start`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ExecStartRequest {
    /// Return at once, without the output.
    pub detach: bool,
    /// Send the output unmodified; otherwise in frames that tell stdout and stderr apart. As in Docker, this request
    /// decides, whatever the process has.
    pub tty: bool,
    /// See [`console_size`].
    pub console_size: Vec<u16>,
}

/// Rows and columns, if a `ConsoleSize` has both.
pub fn console_size(size: &[u16]) -> Option<(u16, u16)> {
    match size {
        [rows, cols] if *rows > 0 && *cols > 0 => Some((*rows, *cols)),
        _ => None,
    }
}

/// `GET /exec/{id}/json`.
pub fn inspect(exec: &ExecView) -> Value {
    let spec = &exec.spec;
    let (program, arguments) = spec.command.split_first().map_or(("", &[][..]), |(p, a)| (p.as_str(), a));
    let code = match exec.state {
        ExecState::Exited(code) => Some(code),
        ExecState::Created | ExecState::Running => None,
    };
    json!({
        "ID": exec.id,
        "Running": exec.state == ExecState::Running,
        "ExitCode": code,
        "ProcessConfig": {
            "tty": spec.tty,
            "entrypoint": program,
            "arguments": arguments,
            "privileged": spec.privileged,
            "user": spec.user,
        },
        "OpenStdin": spec.stdin,
        "OpenStdout": spec.stdout,
        "OpenStderr": spec.stderr,
        "CanRemove": false,
        "ContainerID": exec.container,
        "DetachKeys": spec.detach_keys,
        "Pid": exec.pid.unwrap_or_default(),
    })
}
