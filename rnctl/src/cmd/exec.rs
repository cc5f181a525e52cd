//! `exec`.

use clap::Args;
use docker_api::container::detach_keys::DetachKeys;
use proto::{
    error::{Kind, Reason},
    exit_code,
};
use serde_json::{Value, json};

use super::{
    attach::check_terminal,
    service::flags::variables,
    stdio::{self, Ended, RawMode, Sized},
};
use crate::{api::Client, exit::Failure, output, parse::refusal};

/// Flags of `exec`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  rnctl exec -it web.1.abc sh\n\nExits with the exit code of the command.")]
pub struct ExecArgs {
    /// Send standard input to the command
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a terminal
    #[arg(short, long)]
    tty: bool,
    /// Set an environment variable; NAME alone takes the value from the current environment; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Run as this user [default: the container's]
    #[arg(short, long, value_name = "USER[:GROUP]", default_value = "", hide_default_value = true)]
    user: String,
    /// Working directory in the container
    #[arg(short, long, value_name = "DIR", default_value = "", hide_default_value = true)]
    workdir: String,
    /// Key sequence to detach from the command [default: ctrl-p,ctrl-q]
    #[arg(long, value_name = "KEYS", default_value = "", hide_default_value = true)]
    detach_keys: String,
    /// Read environment variables from a file, one per line; may be repeated
    #[arg(long, value_name = "FILE")]
    env_file: Vec<String>,
    /// Run with all capabilities and without a system call filter
    #[arg(long)]
    privileged: bool,
    /// Run in the background
    #[arg(short, long)]
    detach: bool,
    /// The container, by name or id, then the command
    #[arg(value_names = ["CONTAINER", "COMMAND"], num_args = 2.., required = true, trailing_var_arg = true)]
    container_and_command: Vec<String>,
}

impl ExecArgs {
    /// The word before the command.
    pub fn target(&self) -> &str {
        self.container_and_command.first().map_or("", String::as_str)
    }
}

/// Runs `exec`.
pub async fn run(rn: &Client, args: ExecArgs) -> Result<(), Failure> {
    let container = args.target().to_owned();
    run_in(rn, &container, args).await
}

/// Runs the command in this container.
pub async fn run_in(rn: &Client, container: &str, args: ExecArgs) -> Result<(), Failure> {
    let (tty, detach) = (args.tty, args.detach);
    let stdin = args.interactive && !detach;
    if !detach {
        check_terminal(args.interactive, tty)?;
    }
    let keys = DetachKeys::parse(&args.detach_keys).map_err(|e| Failure::usage("exec", refusal(e)))?;
    let words = args.container_and_command.into_iter().skip(1);
    let env = variables(&args.env_file, args.env, &|name| std::env::var(name).ok())?;
    let size = stdio::console_size(tty);
    let mut wanted = json!({
        "AttachStdin": stdin, "AttachStdout": !detach, "AttachStderr": !detach, "Tty": tty, "Cmd": words.collect::<Vec<_>>(),
        "Env": env, "User": args.user, "WorkingDir": args.workdir, "Privileged": args.privileged,
        "DetachKeys": args.detach_keys,
    });
    let mut start = json!({"Detach": detach, "Tty": tty});
    if !size.is_empty() {
        wanted["ConsoleSize"] = json!(size);
        start["ConsoleSize"] = json!(size);
    }
    let made: Value = rn.post(&["containers", container, "exec"]).body(&wanted).json().await?;
    let id = made["Id"].as_str().unwrap_or_default().to_owned();
    let start = rn.post(&["exec", &id, "start"]).body(&start);
    if detach {
        return start.done().await.map_err(not_started);
    }
    let (pieces, input) = start.upgrade().await.map_err(not_started)?.split(tty);
    // From here on the command controls the terminal; the guard restores it.
    let raw = if tty && stdin { RawMode::enter() } else { None };
    if tty {
        tokio::spawn(stdio::follow_size(rn.clone(), Sized("exec", id.clone())));
    }
    // Keep the other half too; otherwise the connection would be closed.
    let (input, kept) = if stdin { (Some(input), None) } else { (None, Some(input)) };
    let ended = stdio::carry(pieces, input, (tty && stdin).then_some(keys)).await;
    drop((raw, kept));
    if ended? == Ended::Detached {
        output::error_line("read escape sequence");
        return Ok(());
    }
    let how: Value = rn.get(&["exec", &id, "json"]).json().await?;
    match how["ExitCode"].as_i64().and_then(|code| i32::try_from(code).ok()) {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::Code(code)),
        None => Err(Failure::local("the daemon closed the connection before the command ended")),
    }
}

/// The exit codes of Docker's client for a command that cannot be executed.
fn not_started(failure: Failure) -> Failure {
    // The code that the daemon records, as for a working directory that does not exist.
    let broke =
        matches!(&failure, Failure::Daemon(e) if e.is(Reason::StartFailed) && e.kind == Kind::Internal);
    let Some(code) = failure.program_code().or(broke.then_some(exit_code::CANNOT_RUN)) else {
        return failure;
    };
    output::error_line(&failure.to_string());
    Failure::Code(code)
}
