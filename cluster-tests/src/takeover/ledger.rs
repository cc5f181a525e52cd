//! A database that keeps each number that it is sent, and a client that counts.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::PathBuf,
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow, ensure};

use crate::{probe, wait};

/// Writes its container's name all the time, so that two of them on one volume would show.
pub const SERVER: &str = r#"#!/bin/sh
trap 'exit 0' TERM
httpd -p 80 -h /www
while :; do echo "$HOSTNAME alive" >>/data/ledger; sleep 0.25 & wait $!; done
"#;

pub const PUT: &str = r#"#!/bin/sh
echo "$(hostname) $QUERY_STRING" >>/data/ledger && printf 'Content-Length: 2\r\n\r\nok'
"#;

const WRITE_INTERVAL: Duration = Duration::from_millis(50);

pub struct Writer {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Vec<(u64, Instant)>>,
}

impl Writer {
    pub fn start(ns: PathBuf, database: SocketAddr) -> Self {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            let numbers = (0..).take_while(|_| {
                stopped.recv_timeout(WRITE_INTERVAL * wait::patience()) == Err(RecvTimeoutError::Timeout)
            });
            let is_kept = |n: &u64| {
                probe::get_from(&ns, database, &format!("/cgi-bin/put?{n}"))
                    .is_ok_and(|answer| answer == "ok")
            };
            numbers.filter(is_kept).map(|n| (n, Instant::now())).collect()
        });
        Self { stop, thread }
    }

    /// Checks that the ledger has all that was acknowledged, and has had one writer at a time. Returns how many it has had.
    pub fn check(self, read_ledger: impl FnOnce() -> Result<String>) -> Result<usize> {
        drop(self.stop);
        let acknowledged = self.thread.join().map_err(|_| anyhow!("the writer has panicked"))?;
        let ledger = read_ledger()?;
        let (mut writers, entries): (Vec<&str>, BTreeSet<&str>) =
            ledger.lines().filter_map(|line| line.split_once(' ')).unzip();
        let lost =
            Vec::from_iter(acknowledged.iter().filter(|(n, _)| !entries.contains(n.to_string().as_str())));
        ensure!(
            !acknowledged.is_empty() && lost.is_empty(),
            "of {} writes, these are lost: {lost:?}",
            acknowledged.len()
        );
        writers.dedup();
        ensure!(
            BTreeSet::from_iter(&writers).len() == writers.len(),
            "two have written at once: {writers:?}"
        );
        let gaps = acknowledged
            .windows(2)
            .map(|pair| pair[1].1 - pair[0].1)
            .filter(|gap| *gap > 10 * WRITE_INTERVAL * wait::patience());
        println!("{} writes; the database was away for {:.1?}", acknowledged.len(), Vec::from_iter(gaps));
        Ok(writers.len())
    }
}
