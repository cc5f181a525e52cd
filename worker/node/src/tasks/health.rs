//! Health checks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use proto::model::{Check, ContainerId, Health, HealthReport};
use runtime::{ExecConfig, ExecIo, HealthCheck, Runtime, Tracker};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

/// Maximum output kept of a check, in bytes (Docker's `maxOutputLen`).
const OUTPUT: usize = 4096;
/// How long to wait for output after a check has ended, since processes that it left running may hold the pipe open.
const REST: Duration = Duration::from_millis(100);
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The current health.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HealthState {
    pub(super) health: Health,
    /// Output of the last failed check.
    pub(super) output: String,
    /// Message for the task's status.
    pub(super) note: String,
}

impl HealthState {
    /// A health without a message.
    pub(super) fn of(health: Health) -> Self {
        Self { health, output: String::new(), note: String::new() }
    }
}

/// Monitors a container's health until dropped.
pub(super) struct Monitor {
    pub(super) finding: watch::Receiver<HealthState>,
    pub(super) task: JoinHandle<()>,
}

impl Monitor {
    /// Starts the checks. `started_at` is the container's start in ms since the epoch. If the container is already running
    /// and its health is `Starting`, it is checked at once.
    pub(super) fn start(
        runtime: Arc<dyn Runtime>,
        id: ContainerId,
        check: HealthCheck,
        started_at: u64,
        known: Option<Health>,
    ) -> Self {
        let health = known.unwrap_or(Health::Starting);
        let (tx, finding) = watch::channel(HealthState::of(health));
        let mut report = HealthReport::new(health);
        runtime.note_health(&id, report.clone());
        // The wall clock is read once. If it were set back later, the start period would last for as long.
        let (before, watched) = (since(started_at), Instant::now());
        let age = move || before + watched.elapsed();
        let task = tokio::spawn(async move {
            let mut tracker = Tracker::new(health);
            let mut pause = match known {
                Some(_) => tracker.pause(&check, age()),
                None => Duration::ZERO,
            };
            loop {
                sleep(pause).await;
                if runtime.is_paused(&id) {
                    // A paused container cannot pass or fail; it is checked when it continues.
                    pause = check.interval;
                    continue;
                }
                let (began, start) = (age(), nanos());
                let outcome = probe(&*runtime, &id, &check).await;
                let health = tracker.note(&check, outcome.exit_code == 0, began);
                CHECKS.fetch_add(1, Ordering::Relaxed);
                FAILED_CHECKS.fetch_add((outcome.exit_code != 0).into(), Ordering::Relaxed);
                tracing::debug!(container = %id.short(), ?outcome, ?health, "health");
                let output = outcome.complaint();
                let Outcome { exit_code, output: said } = outcome;
                tracker.report(Check { start, end: nanos(), exit_code, output: said }, &mut report);
                runtime.note_health(&id, report.clone());
                tx.send_if_modified(|old| {
                    let news = old.health != health;
                    *old = HealthState { output, ..HealthState::of(health) };
                    news
                });
                pause = tracker.pause(&check, age());
            }
        });
        Self { finding, task }
    }

    /// Stops checking; the last result stays.
    pub(super) fn stop(&self) {
        self.task.abort();
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

static CHECKS: AtomicU64 = AtomicU64::new(0);
static FAILED_CHECKS: AtomicU64 = AtomicU64::new(0);

/// How many checks this process has run, and how many of them have failed.
pub fn health_check_counts() -> (u64, u64) {
    (CHECKS.load(Ordering::Relaxed), FAILED_CHECKS.load(Ordering::Relaxed))
}

/// Time since a moment given in ms since the epoch.
pub(super) fn since(millis: u64) -> Duration {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.saturating_sub(Duration::from_millis(millis))
}

/// The current time in ns since the epoch.
fn nanos() -> u64 {
    u64::try_from(since(0).as_nanos()).unwrap_or(u64::MAX)
}

/// Result of a check.
#[derive(Debug)]
struct Outcome {
    /// Its exit code; -1 if it could not run, or timed out.
    exit_code: i32,
    /// Its output, or why it could not run.
    output: String,
}

impl Outcome {
    /// The problem in one line; empty if there is none.
    fn complaint(&self) -> String {
        match (self.exit_code, self.output.trim()) {
            (0, _) => String::new(),
            (code, "") => format!("check exited with {code}"),
            (_, said) => said.replace('\n', " "),
        }
    }
}

/// Runs one check.
async fn probe(runtime: &dyn Runtime, id: &ContainerId, check: &HealthCheck) -> Outcome {
    let config = ExecConfig { args: check.args.clone(), kill_on_drop: true, ..ExecConfig::default() };
    let (mut output, mut errors) = (Vec::new(), Vec::new());
    // As in Docker, the time that a busy machine takes to start the check does not count against it.
    let session = match timeout(START_TIMEOUT, runtime.exec(id, config)).await {
        Ok(Ok(session)) => session,
        Ok(Err(error)) => return Outcome { exit_code: -1, output: error.to_string() },
        Err(_) => return Outcome { exit_code: -1, output: "timed out starting health check".into() },
    };
    let run = async {
        let ExecIo::Pipes { stdout, stderr, .. } = session.io else { return session.exit.await };
        let mut exit = session.exit;
        let reading = async { tokio::join!(gather(stdout, &mut output), gather(stderr, &mut errors)) };
        tokio::pin!(reading);
        tokio::select! {
            code = &mut exit => {
                // Late output is optional.
                let _ = timeout(REST, reading).await;
                code
            }
            _ = &mut reading => exit.await,
        }
    };
    let ended = timeout(check.timeout, run).await;
    output.extend(errors);
    output.truncate(OUTPUT);
    let said = String::from_utf8_lossy(&output).into_owned();
    match ended {
        Ok(code) => Outcome { exit_code: code.unwrap_or(-1), output: said },
        Err(_) => {
            let colon = if said.is_empty() { "" } else { ": " };
            Outcome {
                exit_code: -1,
                output: format!("Health check exceeded timeout ({:?}){colon}{said}", check.timeout),
            }
        }
    }
}

/// Reads to the end, but keeps only the beginning.
async fn gather(mut from: impl AsyncRead + Unpin, into: &mut Vec<u8>) {
    let mut buffer = [0; 1024];
    while let Ok(n) = from.read(&mut buffer).await {
        if n == 0 {
            return;
        }
        let room = OUTPUT.saturating_sub(into.len()).min(n);
        into.extend_from_slice(&buffer[..room]);
    }
}
