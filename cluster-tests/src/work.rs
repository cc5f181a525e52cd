//! Counts the work of daemons, by their metrics and by strace. Unlike times, counts hardly depend on how busy the machine is.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::SocketAddr,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use skip::Need;

use crate::{Host, probe};

/// The flags of a daemon whose work is counted.
pub const FLAGS: [&str; 2] = ["--metrics-addr", "127.0.0.1:9323"];
pub const STRACE: Need<'static> = Need::Tool { program: "strace", package: "strace" };

/// What a daemon has done.
#[derive(Debug, Clone, Copy, Default)]
pub struct Work {
    pub passes: u64,
    pub full_passes: u64,
    pub elements: u64,
    /// Gossip's datagrams with changes, and their answers.
    pub datagrams: u64,
    pub messages: u64,
    pub heartbeats: u64,
    pub fsyncs: u64,
}

impl Work {
    /// Since the daemon's start.
    pub fn of(host: &Host) -> Result<Self> {
        let text = probe::get_from(&host.ns.path(), FLAGS[1].parse::<SocketAddr>()?, "/metrics")?;
        // A node that is in no swarm lacks most series.
        let value = |series: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
            value.map_or(Ok(0), str::parse::<u64>)
        };
        ensure!(text.contains("\nrn_fsyncs "), "{} does not count its work", host.name);
        let sent = |kind| value(&format!("rn_gossip_sent_datagrams{{kind=\"{kind}\"}}"));
        Ok(Self {
            passes: value("rn_reconciler_passes")?,
            full_passes: value("rn_reconciler_full_passes")?,
            elements: value("rn_reconciler_elements_written")?,
            datagrams: sent("notice")? + sent("answer")?,
            messages: value("rn_agent_messages")?,
            heartbeats: value("rn_agent_heartbeats")?,
            fsyncs: value("rn_fsyncs")?,
        })
    }

    /// What the median of `hosts` does during `act`.
    pub fn during(hosts: &[Host], act: impl FnOnce() -> Result<()>) -> Result<Self> {
        let look = || hosts.iter().map(Self::of).collect::<Result<Vec<_>>>();
        let before = look()?;
        act()?;
        let each: Vec<Self> =
            look()?.into_iter().zip(before).map(|(after, before)| after.since(before)).collect();
        Ok(Self::median(&each))
    }

    /// Of each count by itself.
    pub fn median(each: &[Self]) -> Self {
        Self::from_counts(|count| {
            let mut values: Vec<u64> = each.iter().map(count).collect();
            values.sort_unstable();
            values.get(values.len() / 2).copied().unwrap_or_default()
        })
    }

    /// Whether no count is above that of `limit`.
    pub fn is_within(&self, limit: &Self) -> bool {
        self.passes <= limit.passes
            && self.full_passes <= limit.full_passes
            && self.elements <= limit.elements
            && self.datagrams <= limit.datagrams
            && self.messages <= limit.messages
            && self.heartbeats <= limit.heartbeats
            && self.fsyncs <= limit.fsyncs
    }

    fn since(self, before: Self) -> Self {
        Self::from_counts(|count| count(&self).saturating_sub(count(&before)))
    }

    fn from_counts(value: impl Fn(fn(&Self) -> u64) -> u64) -> Self {
        Self {
            passes: value(|work| work.passes),
            full_passes: value(|work| work.full_passes),
            elements: value(|work| work.elements),
            datagrams: value(|work| work.datagrams),
            messages: value(|work| work.messages),
            heartbeats: value(|work| work.heartbeats),
            fsyncs: value(|work| work.fsyncs),
        }
    }
}

/// The system calls that processes have made.
pub struct SystemCalls {
    /// strace's table.
    pub summary: String,
    took: Duration,
}

impl SystemCalls {
    /// Of these processes, their threads and new children, during `act`.
    pub fn during(pids: &[i32], act: impl FnOnce() -> Result<()>) -> Result<Self> {
        let file = tempfile::NamedTempFile::new()?;
        let mut command = Command::new("strace");
        command.args(["--follow-forks", "--summary-only", "--summary-columns=name,calls", "--output"]);
        command.arg(file.path()).args(pids.iter().map(|pid| format!("--attach={pid}")));
        let mut strace = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().context("strace")?;
        let mut said = BufReader::new(strace.stderr.take().context("strace's messages")?).lines();
        let greetings: Vec<String> = said.by_ref().take(pids.len()).collect::<Result<_, _>>()?;
        let is_attached = greetings.iter().filter(|line| line.contains(" attached")).count() == pids.len();
        // It tells of each new thread, and would stop when the pipe is full.
        thread::spawn(move || said.count());
        let began = Instant::now();
        let acted = if is_attached { act() } else { Err(anyhow::anyhow!("strace says {greetings:?}")) };
        kill(Pid::from_raw(i32::try_from(strace.id())?), Signal::SIGINT)?;
        let took = began.elapsed();
        strace.wait()?;
        acted?;
        Ok(Self { summary: fs::read_to_string(file.path())?, took })
    }

    /// How often the call with this name was made; `total` stands for all.
    pub fn count(&self, name: &str) -> u64 {
        let calls = |line: &str| line.strip_prefix(name)?.trim().parse().ok();
        self.summary.lines().find_map(calls).unwrap_or_default()
    }

    pub fn per_second(&self, name: &str) -> f64 {
        self.count(name) as f64 / self.took.as_secs_f64()
    }
}
