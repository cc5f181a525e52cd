//! `debug`: runs a container in the network and process namespaces of a task.

mod lease;

use std::time::Duration;

use clap::Args;
use docker_api::{
    container::{
        config::{ContainerConfig, Words},
        host_config::HostConfig,
    },
    service::container_spec::HealthConfig,
};
use nix::sys::signal::Signal;
use proto::error::Reason;
use tokio::signal::unix::{self, SignalKind};

use self::lease::Lease;
use super::{
    attach::{self, AttachConfig, Ended, Session},
    container::{
        config::Attached,
        flags::Pull,
        run::{not_run, not_started},
    },
    image,
    service::flags::variables,
    stdio,
    target::{Place, Target},
};
use crate::{api::Client, context::endpoint::Endpoint, exit::Failure, output::error_line};

/// For `tcpdump`, and for `strace` and `/proc/1/root` of another user's process.
const CAPABILITIES: [&str; 2] = ["NET_RAW", "SYS_PTRACE"];

/// How long a program may take to end after Ctrl-C, as for a summary.
const GRACE: Duration = Duration::from_secs(2);

/// Flags of `debug`.
#[derive(Debug, Args)]
#[command(
    after_help = "The task's files are below /proc/1/root. The container is removed when its command, rnctl or the task ends.\n\
                        Exits with the exit code of the command; 125 if the container could not be run, 126 or 127 if its command could not."
)]
pub struct DebugArgs {
    /// The image with the tools
    #[arg(long, required = true)]
    image: String,
    /// Send standard input to the command
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a terminal
    #[arg(short, long)]
    tty: bool,
    /// Set an environment variable; NAME alone takes the value from the current environment; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Run as this user
    #[arg(short, long, value_name = "USER[:GROUP]", default_value = "0")]
    user: String,
    /// Add a capability to the usual ones and SYS_PTRACE, such as NET_ADMIN; may be repeated
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
    /// Run with all capabilities and devices, and without a system call filter
    #[arg(long)]
    privileged: bool,
    /// When to pull the image on the task's node
    #[arg(long, value_enum, default_value = "missing")]
    pull: Pull,
    /// A service, one of its tasks as SERVICE.SLOT, or a container
    #[arg(value_name = "SERVICE")]
    target: String,
    /// Run this in place of the image's entry point and command
    #[arg(trailing_var_arg = true)]
    command: Vec<String>,
}

impl DebugArgs {
    fn config(&self) -> Result<ContainerConfig, Failure> {
        let usual = CAPABILITIES.map(str::to_owned);
        let host_config = HostConfig {
            cap_add: usual.into_iter().chain(self.cap_add.clone()).collect(),
            privileged: self.privileged,
            console_size: stdio::console_size(self.tty),
            ..HostConfig::default()
        };
        Ok(ContainerConfig {
            image: self.image.clone(),
            entrypoint: Words(self.command.clone()),
            env: variables(&[], self.env.clone(), &|name| std::env::var(name).ok())?,
            user: self.user.clone(),
            tty: self.tty,
            attach_stdin: self.interactive,
            attach_stdout: true,
            attach_stderr: true,
            open_stdin: self.interactive,
            stdin_once: self.interactive,
            healthcheck: Some(HealthConfig { test: vec!["NONE".into()], ..HealthConfig::default() }),
            host_config,
            ..ContainerConfig::default()
        })
    }
}

/// Runs `debug`.
pub async fn run(host: &Endpoint, args: DebugArgs) -> Result<(), Failure> {
    debug(host, &args).await.map_err(not_run)
}

async fn debug(host: &Endpoint, args: &DebugArgs) -> Result<(), Failure> {
    attach::check_terminal(args.interactive, args.tty)?;
    let target = Target::find(host, &args.target, "debug").await?;
    let place = target.first_running().await?;
    let lease = match create(&place, args).await {
        Ok(lease) => lease,
        Err(failure) => return Err(target.explain(&place, "debug", failure).await),
    };
    let how = AttachConfig {
        container: lease.container.clone(),
        streams: Attached { stdin: args.interactive, stdout: true, stderr: true },
        tty: args.tty,
        restarts: false,
        detach_keys: String::new(),
    };
    let mut signals = Signals::catch().map_err(|e| Failure::local(format!("cannot handle signals: {e}")))?;
    let code = exit_code(&place.daemon, how, &mut signals).await;
    let removed = tokio::select! {
        removed = lease.release() => removed.ok(),
        // The node may not answer any more.
        _ = signals.next() => None,
    };
    if removed.is_some_and(|removed| !removed.target_running) {
        error_line(&format!("{} has ended, and the debug container with it.", place.name));
    }
    match code? {
        0 => Ok(()),
        code => Err(Failure::Code(code)),
    }
}

async fn create(place: &Place, args: &DebugArgs) -> Result<Lease, Failure> {
    let config = args.config()?;
    if args.pull == Pull::Always {
        image::pull_quietly(&place.daemon, &args.image, "", false).await?;
    }
    match Lease::create(place, &config).await {
        Err(failure) if args.pull == Pull::Missing && failure.is(Reason::NoSuchImage) => {
            error_line(&format!("Unable to find image '{}' on the node of {}", args.image, place.name));
            image::pull_quietly(&place.daemon, &args.image, "", false).await?;
            Lease::create(place, &config).await
        }
        created => created,
    }
}

/// Runs the container until it ends or this process is told to.
async fn exit_code(rn: &Client, how: AttachConfig, signals: &mut Signals) -> Result<i32, Failure> {
    let id = how.container.clone();
    let mut running = std::pin::pin!(run_attached(rn, how));
    let signal = tokio::select! {
        // Ctrl-C also ends ssh, which is no error then.
        biased;
        signal = signals.next() => signal,
        code = &mut running => return code,
    };
    let interrupted = 128 + signal as i32;
    if signal != Signal::SIGINT {
        return Ok(interrupted);
    }
    let pass_on = async {
        // The container may have ended meanwhile.
        let _ = rn.post(&["containers", &id, "kill"]).query("signal", "INT").done().await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        code = running => Ok(code.unwrap_or(interrupted)),
        _ = tokio::time::timeout(GRACE, pass_on) => Ok(interrupted),
    }
}

async fn run_attached(rn: &Client, how: AttachConfig) -> Result<i32, Failure> {
    // Before the start, so that output and exit code of a short-lived container are not missed.
    let session = Session::open(rn, how.clone(), "removed").await?;
    rn.post(&["containers", &how.container, "start"]).done().await.map_err(not_started)?;
    let _size = attach::follow_size(rn, &how);
    match session.carry(rn).await {
        Ok(Ended::Exited(code)) => Ok(code),
        Ok(Ended::Detached) => Ok(0),
        // The session's own message says that the container keeps running.
        Err(Failure::Local { .. }) => Err(Failure::local("the connection to the task's node was lost")
            .with_help("the node removes the debug container by itself")),
        Err(failure) => Err(failure),
    }
}

/// The signals that ask this process to end. It restores the terminal first.
struct Signals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    hangup: unix::Signal,
}

impl Signals {
    fn catch() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: unix::signal(SignalKind::interrupt())?,
            terminate: unix::signal(SignalKind::terminate())?,
            hangup: unix::signal(SignalKind::hangup())?,
        })
    }

    async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupt.recv() => Signal::SIGINT,
            _ = self.terminate.recv() => Signal::SIGTERM,
            _ = self.hangup.recv() => Signal::SIGHUP,
        }
    }
}
