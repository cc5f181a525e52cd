//! Forwards container output to the systemd journal, to a plugin, or to a server of syslog, Fluentd or GELF.
//!
//! The lines are read from the log files that the shim writes anyway. So a slow receiver never blocks the program, `logs`
//! works with every driver, and no line is lost while the receiver or the daemon is away, as long as the log files are kept:
//! also after the container's removal (`backlog`).
//! How far the log has been sent is saved at most once a second and when the daemon ends; after a crash, the lines of that
//! second may be sent twice.

pub mod backlog;
mod connection;
mod fluentd;
mod gelf;
mod journal;
mod plugin;
mod split_lines;
mod syslog;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use ::plugin::Plugins;
use concurrency::Backoff;
use parking_lot::Mutex;
use proto::model::{ContainerId, LOG_DRIVERS, LogSink};
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};

use self::backlog::Backlog;
use crate::{
    ContainerRecord, LogLine, LogOptions,
    logs::{self, LogFiles, Position},
    waits::Waits,
};

/// File in a container's directory that says how far its log has been sent.
const SENT_FILE: &str = "sent";
/// How often that file is written at most.
const SAVE: Duration = Duration::from_secs(1);
/// First pause after a failure; doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// How long the removal of a container waits for its last lines, before it leaves them to the backlog.
const LAST_LINES: Duration = Duration::from_secs(1);
/// A failure is logged only after this time without one. Of the datagrams to a closed port, every second one seems to be sent.
const QUIET_PERIOD: Duration = Duration::from_secs(60);
/// Stack size of the thread that reads a log.
const STACK: usize = 256 << 10;

/// A line's severity (RFC 5424, 6.2.1; the journal uses the same): error for stderr, else information.
fn severity(line: &LogLine) -> u8 {
    if line.stream == shim_wire::Stream::Stderr { 3 } else { 6 }
}

/// Where lines are sent.
enum Receiver {
    Journal(journal::Journal),
    Syslog(syslog::Client),
    Fluentd(fluentd::Client),
    Gelf(gelf::Client),
    Plugin(plugin::Client),
}

impl Receiver {
    fn of(record: &Arc<ContainerRecord>, plugins: &Plugins) -> Option<Self> {
        let driver = record.logging.driver.as_str();
        if !LOG_DRIVERS.contains(&driver) && concurrency::blocking(|| plugins.exists(driver)) {
            return Some(Self::Plugin(plugin::Client::new(plugins.clone(), record.clone())));
        }
        Some(match record.logging.settings()?.sink? {
            LogSink::Journald => Self::Journal(journal::Journal::new(record)),
            LogSink::Syslog(syslog) => Self::Syslog(syslog::Client::new(syslog, &record.logging.tag)),
            LogSink::Fluentd(fluentd) => Self::Fluentd(fluentd::Client::new(fluentd, record)),
            LogSink::Gelf(gelf) => Self::Gelf(gelf::Client::new(gelf, record)),
        })
    }

    async fn send(&mut self, line: &LogLine) -> io::Result<()> {
        match self {
            Self::Journal(journal) => journal.send(line).await,
            Self::Syslog(syslog) => syslog.send(line).await,
            Self::Fluentd(fluentd) => fluentd.send(line).await,
            Self::Gelf(gelf) => gelf.send(line).await,
            Self::Plugin(plugin) => plugin.send(line).await,
        }
    }
}

/// How far a container's log has been sent.
struct Sent {
    dir: PathBuf,
    to: Position,
    /// Since when the file is out of date.
    unsaved: Option<Instant>,
}

impl Sent {
    fn load(dir: PathBuf) -> Self {
        let text = std::fs::read_to_string(dir.join(SENT_FILE)).unwrap_or_default();
        let numbers = text
            .trim()
            .split_once(' ')
            .and_then(|(at, pieces)| Some(Position { at: at.parse().ok()?, pieces: pieces.parse().ok()? }));
        Self { dir, to: numbers.unwrap_or_default(), unsaved: None }
    }

    fn save(&mut self) {
        if self.unsaved.take().is_some() {
            let text = format!("{} {}\n", self.to.at, self.to.pieces);
            // If this fails, lines are sent twice after a restart; nothing worse.
            let _ = durable::save_unsynced(&self.dir.join(SENT_FILE), text.as_bytes(), durable::PUBLIC);
        }
    }

    fn count(&mut self, line: &LogLine) {
        self.to.pass(line.at);
        if self.unsaved.get_or_insert_with(Instant::now).elapsed() >= SAVE {
            self.save();
        }
    }
}

impl Drop for Sent {
    /// Runs when the container or the daemon ends.
    fn drop(&mut self) {
        self.save();
    }
}

/// Sends the log of one container, through all its runs.
#[derive(Debug)]
struct Forwarder {
    log: LogFiles,
    /// Says that there is another run. The task ends when this is dropped and all lines are sent.
    runs: mpsc::Sender<Arc<ContainerRecord>>,
    task: JoinHandle<()>,
}

/// The forwarders of all containers.
#[derive(Debug)]
pub(crate) struct Forwarding {
    running: Mutex<BTreeMap<ContainerId, Forwarder>>,
    backlog: Backlog,
    waits: Waits,
    plugins: Plugins,
}

impl Forwarding {
    pub fn new(waits: Waits, plugins: Plugins) -> Self {
        Self { running: Mutex::default(), backlog: Backlog::default(), waits, plugins }
    }

    pub fn has_plugin(&self, driver: &str) -> bool {
        !LOG_DRIVERS.contains(&driver) && concurrency::blocking(|| self.plugins.exists(driver))
    }

    /// Forwards the lines of a run, after those of earlier ones that have not been sent yet. Does nothing for drivers that
    /// only write files.
    pub fn start(&self, dir: PathBuf, record: &Arc<ContainerRecord>) {
        if Receiver::of(record, &self.plugins).is_none() {
            return;
        }
        let mut running = self.running();
        let forwarder = running.entry(record.id.clone()).or_insert_with(|| {
            let log = LogFiles::new(dir, record.id.as_str(), record.logging.form);
            let (runs, coming) = mpsc::channel(1);
            Forwarder {
                runs,
                task: tokio::spawn(forward_runs(
                    log.clone(),
                    coming,
                    self.waits.clone(),
                    self.plugins.clone(),
                )),
                log,
            }
        });
        // A run that is waiting already gets this one's lines too.
        let _ = forwarder.runs.try_send(record.clone());
    }

    /// For a container that is being removed. Returns whether lines are left after a short wait: then its directory is
    /// emptied of all else, and goes when they are sent.
    pub async fn finish(&self, id: &ContainerId) -> bool {
        let Some(Forwarder { log, runs, mut task }) = self.running().remove(id) else { return false };
        drop(runs);
        timeout(LAST_LINES, &mut task).await.is_err() && self.backlog.keep(log, task).await
    }

    /// Goes on with the lines of a container that an earlier daemon has removed.
    pub async fn resume(&self, dir: PathBuf, record: ContainerRecord) {
        let record = Arc::new(record);
        self.start(dir, &record);
        let forwarder = self.running().remove(&record.id);
        if let Some(Forwarder { log, task, .. }) = forwarder {
            self.backlog.keep(log, task).await;
        }
    }

    /// Frees a directory for a new container with the id of a removed one.
    pub async fn reclaim(&self, dir: &Path) {
        self.backlog.give_up(dir).await;
    }

    fn running(&self) -> parking_lot::MutexGuard<'_, BTreeMap<ContainerId, Forwarder>> {
        self.running.lock()
    }
}

async fn forward_runs(
    log: LogFiles,
    mut runs: mpsc::Receiver<Arc<ContainerRecord>>,
    waits: Waits,
    plugins: Plugins,
) {
    while let Some(record) = runs.recv().await {
        if let Some(receiver) = Receiver::of(&record, &plugins) {
            forward(log.clone(), record.name.clone(), receiver, &waits).await;
        }
    }
}

/// Sends lines until the container has ended and all are sent.
async fn forward(log: LogFiles, name: String, mut receiver: Receiver, waits: &Waits) {
    let mut sent = Sent::load(log.dir.clone());
    let (lines, mut coming) = mpsc::channel(256);
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let (from, mut failed_at) = (sent.to, None);
    // Uses a thread of its own, since it runs as long as the container and the threads for blocking work are few.
    let reader = std::thread::Builder::new().name("rn-forward".into()).stack_size(STACK);
    if let Err(error) = reader.spawn(move || logs::read(&log, from, &options, &lines)) {
        tracing::error!(container = name, %error, "cannot start sending the container's log");
        return;
    }
    loop {
        let left = sent.unsaved.map_or(Duration::MAX, |since| SAVE.saturating_sub(since.elapsed()));
        match timeout(left, coming.recv()).await {
            Err(_) => sent.save(),
            Ok(None) => break,
            Ok(Some(Ok(line))) => {
                deliver(&name, &mut receiver, &line, waits, &mut failed_at).await;
                sent.count(&line);
            }
            Ok(Some(Err(error))) => {
                tracing::warn!(container = name, %error, "cannot read the container's log; no longer sending it");
                break;
            }
        }
    }
    if let Receiver::Plugin(plugin) = receiver {
        plugin.close().await;
    }
}

/// Sends a line, and retries until it succeeds.
async fn deliver(
    name: &str,
    receiver: &mut Receiver,
    line: &LogLine,
    waits: &Waits,
    failed_at: &mut Option<Instant>,
) {
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    let mut wait = None;
    while let Err(error) = receiver.send(line).await {
        if wait.is_none() {
            wait = Some(waits.begin(format!("container {name} waits for its log server: {error}")));
        }
        if failed_at.replace(Instant::now()).is_none() {
            tracing::warn!(container = name, %error, "the log server does not accept log lines; trying again");
        }
        backoff.wait().await;
    }
    if failed_at.take_if(|at| at.elapsed() >= QUIET_PERIOD).is_some() {
        tracing::info!(container = name, "the log server accepts log lines again");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::net::UnixDatagram;

    use shim_wire::{EXIT_FILE, LOG_FILE, LogForm, LogRecord, Stream};

    use super::*;

    /// Writes a log. Texts that end with `+` continue in the next record.
    fn log(dir: &std::path::Path, lines: &[(u64, &str)]) {
        let record = |(at, text): &(u64, &str)| {
            let record = LogRecord::new(*at, Stream::Stdout, text.as_bytes(), text.ends_with('+'));
            serde_json::to_string(&record).unwrap() + "\n"
        };
        std::fs::write(dir.join(LOG_FILE), lines.iter().map(record).collect::<String>()).unwrap();
    }

    #[tokio::test]
    async fn each_line_is_sent_once_whatever_happens_to_the_daemon() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        // A socket of the standard library. With tokio's, datagrams are only noticed once the runtime has polled.
        let server = UnixDatagram::bind(&socket).unwrap();
        server.set_nonblocking(true).unwrap();
        let run = tempfile::tempdir().unwrap();
        std::fs::write(run.path().join(EXIT_FILE), "{}").unwrap();
        let send = || async {
            let options = [("syslog-address".to_owned(), format!("unixgram://{}", socket.display()))].into();
            let driver = proto::model::LogDriver { name: "syslog".into(), options };
            let Some(LogSink::Syslog(syslog)) = driver.check().unwrap().sink else { panic!("no syslog") };
            let receiver = Receiver::Syslog(syslog::Client::new(syslog, "web"));
            forward(
                LogFiles::new(run.path().to_owned(), "id", LogForm::Compact),
                "web".into(),
                receiver,
                &Waits::default(),
            )
            .await;
            let mut seen = Vec::new();
            let mut buffer = [0; 1024];
            while let Ok(length) = server.recv(&mut buffer) {
                let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
                seen.push(text.rsplit(' ').next().unwrap().to_owned());
            }
            seen
        };
        let all = [(1, "a+"), (2, "b+"), (2, "c+"), (2, "d+"), (3, "e"), (1, "f")];
        log(run.path(), &all[..3]);
        assert_eq!(send().await, ["a+", "b+", "c+"]);
        log(run.path(), &all[..5]);
        assert_eq!(send().await, ["d+", "e"], "the rest of a long line");
        assert!(send().await.is_empty());
        log(run.path(), &all);
        assert_eq!(send().await, ["f"], "the clock was set back");
    }

    #[tokio::test]
    async fn how_far_it_has_come_is_written_when_the_daemon_ends_too() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(SENT_FILE);
        let mut sent = Sent::load(dir.path().to_owned());
        let line = LogLine {
            at: 7,
            stream: Stream::Stdout,
            data: vec![],
            partial: false,
            unended: false,
            details: "".into(),
        };
        sent.count(&line);
        sent.count(&line);
        assert!(!file.exists(), "not for each line");
        drop(sent);
        assert_eq!(Sent::load(dir.path().to_owned()).to, Position { at: 7, pieces: 2 });
    }
}
