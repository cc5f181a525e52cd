//! The administrator's program that moves an address where ARP does not.

use std::{
    fmt,
    net::IpAddr,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use tokio::{
    io::{AsyncReadExt, sink},
    process::Command,
    sync::{Notify, watch},
    task::AbortHandle,
    time::{sleep, timeout},
};

use crate::Platform;

const RUN_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// Providers limit the calls to their APIs.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// After so many failures the hook is reported, and another node may try.
const TOLERATED_FAILURES: u32 = 3;
const MAX_OUTPUT_BYTES: u64 = 16 * 1024;
/// The error travels by gossip.
const MAX_ERROR_CHARS: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// It is run again for each term.
    Acquire {
        term: u64,
    },
    Release,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Release { "release" } else { "acquire" })
    }
}

/// Runs the program until it succeeds, or until this is dropped.
pub struct Call {
    pub action: Action,
    outcome: watch::Receiver<Option<Result<(), String>>>,
    task: AbortHandle,
}

impl Call {
    pub fn start(
        platform: Arc<dyn Platform>,
        program: PathBuf,
        action: Action,
        addr: IpAddr,
        wake: Arc<Notify>,
    ) -> Self {
        let (report, outcome) = watch::channel(None);
        let task = tokio::spawn(async move {
            let (mut failures, mut pause) = (0, FIRST_PAUSE);
            loop {
                let ended = timeout(RUN_TIMEOUT, platform.run_hook(program.clone(), action, addr)).await;
                failures += if ended.is_err() { TOLERATED_FAILURES } else { 1 };
                let result = ended.unwrap_or_else(|_| Err(format!("no end within {RUN_TIMEOUT:?}")));
                let result = result.map_err(|why| format!("{} {action} {addr}: {why}", program.display()));
                if result.is_ok() || failures >= TOLERATED_FAILURES {
                    report.send_replace(Some(result.clone()));
                    wake.notify_one();
                }
                let Err(error) = result else { return };
                tracing::warn!(error, "the address hook has failed; trying again");
                sleep(pause).await;
                pause = LONGEST_PAUSE.min(2 * pause);
            }
        });
        Self { action, outcome, task: task.abort_handle() }
    }

    /// None until it has succeeded, or has failed more often than is tolerated.
    pub fn outcome(&self) -> Option<Result<(), String>> {
        self.outcome.borrow().clone()
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Kills what a script has started, which could otherwise take the address back after another node has acquired it.
struct ProcessGroup(Pid);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // It fails if they have all ended.
        let _ = killpg(self.0, Signal::SIGKILL);
    }
}

pub async fn run(program: &Path, action: Action, addr: IpAddr) -> Result<(), String> {
    let mut command = Command::new(program);
    command.args([action.to_string(), addr.to_string()]).process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| error.to_string())?;
    let group = child.id().map(|pid| ProcessGroup(Pid::from_raw(pid.cast_signed())));
    let (stderr, mut said) = (child.stderr.take(), Vec::new());
    let read = async {
        let mut stderr = stderr?;
        (&mut stderr).take(MAX_OUTPUT_BYTES).read_to_end(&mut said).await.ok()?;
        tokio::io::copy(&mut stderr, &mut sink()).await.ok()
    };
    let wait = async move {
        let _group = group;
        child.wait().await
    };
    let status = tokio::join!(wait, read).0.map_err(|error| error.to_string())?;
    let said = String::from_utf8_lossy(&said);
    match said.lines().rfind(|line| !line.trim().is_empty()) {
        _ if status.success() => Ok(()),
        Some(last) => Err(format!("{status}: {}", String::from_iter(last.chars().take(MAX_ERROR_CHARS)))),
        None => Err(status.to_string()),
    }
}
