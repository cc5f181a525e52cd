//! Attaches this terminal to the streams of a container: for `attach`, and for `run` and `start` in the foreground.

use std::{io::IsTerminal, time::Duration};

use clap::Args;
use docker_api::container::detach_keys::DetachKeys;
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

use super::{
    container::config::Attached,
    stdio::{self, RawMode, Sized},
};
use crate::{
    api::{Client, Response, Upgraded},
    exit::Failure,
    output::{self, listing::Row},
    parse::refusal,
};

/// Flags of `attach`.
#[derive(Debug, Args)]
#[command(after_help = "Exits with the container's exit code. With a terminal, ctrl-p ctrl-q detaches.")]
pub struct AttachArgs {
    /// Do not attach standard input
    #[arg(long)]
    no_stdin: bool,
    /// Key sequence to detach from the container [default: ctrl-p,ctrl-q]
    #[arg(long, value_name = "KEYS", default_value = "", hide_default_value = true)]
    detach_keys: String,
    /// Do not forward signals to the container
    #[arg(long, num_args = 0..=1, default_value_t = true, default_missing_value = "true", require_equals = true,
          action = clap::ArgAction::Set, hide_default_value = true, hide_possible_values = true, value_name = "BOOL")]
    sig_proxy: bool,
    /// The container, by name or id
    container: String,
}

/// How to attach to a container.
#[derive(Debug, Clone)]
pub struct AttachConfig {
    /// The container's id.
    pub container: String,
    /// Which streams.
    pub streams: Attached,
    /// Whether it has a terminal.
    pub tty: bool,
    /// Whether it is restarted automatically.
    pub restarts: bool,
    /// Key sequence to detach; empty for the default.
    pub detach_keys: String,
}

/// How the session ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The container ended with this exit code.
    Exited(i32),
    /// The user detached; the container keeps running.
    Detached,
}

/// An open session. Output is held back until [`Session::carry`].
pub struct Session {
    how: AttachConfig,
    keys: Option<DetachKeys>,
    /// `None` if no stream was requested.
    streams: Option<Upgraded>,
    /// The pending answer with the exit code.
    end: Response,
}

impl Session {
    /// Attaches, and asks the daemon for the exit code: of this run (`not-running`), of the next one (`next-exit`), or when
    /// the container is removed (`removed`). After this returns, no output of a program that is started later is missed.
    ///
    /// # Errors
    /// An error of the daemon, or the key sequence is not valid.
    pub async fn open(rn: &Client, how: AttachConfig, until: &str) -> Result<Self, Failure> {
        let keys = DetachKeys::parse(&how.detach_keys).map_err(|e| Failure::local(refusal(e)))?;
        let keys = (how.tty && how.streams.stdin).then_some(keys);
        let Attached { stdin, stdout, stderr } = how.streams;
        let streams = match how.streams {
            Attached::NONE => None,
            _ => {
                let attach = rn.post(&["containers", &how.container, "attach"]);
                let attach = attach.flag("stream", true).flag("stdin", stdin);
                let attach = attach.flag("stdout", stdout).flag("stderr", stderr);
                Some(attach.text("detachKeys", &how.detach_keys).upgrade().await?)
            }
        };
        let end = rn.post(&["containers", &how.container, "wait"]).query("condition", until).send().await?;
        Ok(Self { how, keys, streams, end })
    }

    /// Copies input and output until the container has ended.
    ///
    /// # Errors
    /// The connection to the daemon is lost.
    pub async fn carry(self, rn: &Client) -> Result<Ended, Failure> {
        let Self { how, keys, streams, end } = self;
        let lost = |failure: Failure| match failure {
            // An error message of the daemon itself.
            Failure::Daemon(error) => Failure::Daemon(error),
            _ => {
                let id = output::short_id(&how.container);
                Failure::local(format!("the connection to the daemon was lost; container {id} keeps running"))
                    .with_help(format!("to reconnect: rnctl attach {id}, or rnctl logs -f {id}"))
            }
        };
        if let Some(streams) = streams {
            let stdin = how.streams.stdin;
            // From here on the program controls the terminal; the guard restores it. Without input, the user's keys keep
            // their meaning.
            let _raw = if how.tty && stdin { RawMode::enter() } else { None };
            let (pieces, input) = streams.split(how.tty);
            // Keep the other half too; otherwise the connection would be closed.
            let (input, _kept) = if stdin { (Some(input), None) } else { (None, Some(input)) };
            if stdio::carry(pieces, input, keys).await.map_err(lost)? == stdio::Ended::Detached {
                return Ok(Ended::Detached);
            }
        }
        if how.restarts {
            return run_ended(rn, &how.container).await.map(Ended::Exited).map_err(lost);
        }
        exit_code(end).await.map(Ended::Exited).map_err(lost)
    }
}

/// Reads the exit code from the answer to `wait`.
///
/// # Errors
/// The connection to the daemon is lost, or the daemon could not wait.
pub async fn exit_code(end: Response) -> Result<i32, Failure> {
    let said: Value = end.json().await?;
    if let Some(why) = said.pointer("/Error/Message").and_then(Value::as_str).filter(|why| !why.is_empty()) {
        return Err(Failure::local(why));
    }
    let code = said.get("StatusCode").and_then(Value::as_i64).and_then(|code| i32::try_from(code).ok());
    code.ok_or_else(|| Failure::local("the daemon closed the connection before the container ended"))
}

/// The exit code of a run that has ended, for a container that is restarted automatically.
async fn run_ended(rn: &Client, id: &str) -> Result<i32, Failure> {
    let look = |object: &Row| object.get("State").cloned().unwrap_or_default();
    let runs = |state: &Value| state["Running"] == true && state["Restarting"] != true;
    let first = rn.get(&["containers", id, "json"]).object().await?;
    let mut state = look(&first);
    while runs(&state) {
        // The output has ended; the exit code is about to be stored.
        tokio::time::sleep(Duration::from_millis(20)).await;
        let now = rn.get(&["containers", id, "json"]).object().await?;
        let again = now.get("RestartCount") != first.get("RestartCount");
        state = look(&now);
        if again {
            break;
        }
    }
    Ok(state["ExitCode"].as_i64().and_then(|code| i32::try_from(code).ok()).unwrap_or_default())
}

/// Forwards size changes of this terminal, if the container has one.
pub fn follow_size(rn: &Client, how: &AttachConfig) -> Option<tokio::task::JoinHandle<()>> {
    let of = Sized("containers", how.container.clone());
    how.tty.then(|| tokio::spawn(stdio::follow_size(rn.clone(), of)))
}

/// Checks that standard input is a terminal if the container needs one; Docker's message.
///
/// # Errors
/// It is not.
pub fn check_terminal(stdin: bool, tty: bool) -> Result<(), Failure> {
    if stdin && tty && !std::io::stdin().is_terminal() {
        return Err(Failure::local(
            "cannot attach stdin to a TTY-enabled container because stdin is not a terminal",
        )
        .with_help("leave out -t"));
    }
    Ok(())
}

/// Forwards signals to a container until the task is aborted.
pub async fn pass_signals(rn: Client, id: String) {
    let open = |kind| signal(kind).ok();
    let (Some(mut int), Some(mut term), Some(mut hup), Some(mut quit), Some(mut usr1), Some(mut usr2)) = (
        open(SignalKind::interrupt()),
        open(SignalKind::terminate()),
        open(SignalKind::hangup()),
        open(SignalKind::quit()),
        open(SignalKind::user_defined1()),
        open(SignalKind::user_defined2()),
    ) else {
        return;
    };
    loop {
        let name = tokio::select! {
            _ = int.recv() => "INT",
            _ = term.recv() => "TERM",
            _ = hup.recv() => "HUP",
            _ = quit.recv() => "QUIT",
            _ = usr1.recv() => "USR1",
            _ = usr2.recv() => "USR2",
        };
        // The container may have ended meanwhile.
        let _ = rn.post(&["containers", &id, "kill"]).query("signal", name).done().await;
    }
}

/// `attach`.
pub async fn run(rn: &Client, args: AttachArgs) -> Result<(), Failure> {
    let detail = rn.get(&["containers", &args.container, "json"]).object().await?;
    let state = detail.get("State").cloned().unwrap_or_default();
    let refused = |why: &str| Err(Failure::local(why));
    if state["Running"] == false {
        return refused("You cannot attach to a stopped container, start it first");
    }
    if state["Paused"] == true {
        return refused("You cannot attach to a paused container, unpause it first");
    }
    if state["Restarting"] == true {
        return refused("You cannot attach to a restarting container, wait until it is running");
    }
    let how = attach_config(&detail, !args.no_stdin, args.detach_keys);
    check_terminal(how.streams.stdin, how.tty)?;
    let id = how.container.clone();
    let session = Session::open(rn, how.clone(), "not-running").await?;
    let _size = follow_size(rn, &how);
    let signals = (args.sig_proxy && !how.tty).then(|| tokio::spawn(pass_signals(rn.clone(), id)));
    let ended = session.carry(rn).await;
    if let Some(signals) = signals {
        signals.abort();
    }
    match ended? {
        Ended::Exited(0) => Ok(()),
        Ended::Exited(code) => Err(Failure::Code(code)),
        Ended::Detached => {
            output::error_line("read escape sequence");
            Ok(())
        }
    }
}

/// How to attach to a container, from the daemon's description of it. `stdin`: whether to send input if the container reads
/// it.
pub fn attach_config(detail: &Row, stdin: bool, detach_keys: String) -> AttachConfig {
    let part = |pointer: &str| {
        let mut names = pointer.split('.');
        let first = names.next().and_then(|name| detail.get(name)).cloned().unwrap_or_default();
        names.fold(first, |value, name| value.get(name).cloned().unwrap_or_default())
    };
    let policy = part("HostConfig.RestartPolicy.Name");
    AttachConfig {
        container: part("Id").as_str().unwrap_or_default().to_owned(),
        streams: Attached { stdin: stdin && part("Config.OpenStdin") == true, stdout: true, stderr: true },
        tty: part("Config.Tty") == true,
        restarts: policy.as_str().is_some_and(|name| !matches!(name, "" | "no")),
        detach_keys,
    }
}
