//! A service that writes numbered records to its volume, and goes on for a moment when it is told to stop.
//!
//! Each record is a symbolic link to its writer's host name, which needs no room on a full disk.

use std::{collections::BTreeMap, fs, io::ErrorKind, path::PathBuf};

use anyhow::{Context, Result, ensure};

use super::{
    ledger::Value,
    workload::{Change, Reach, service_writes},
};
use crate::{Host, image::IMAGE};

/// The name of the service, of its volume, and of the config with its program.
pub const RECORDS: &str = "records";

const PROGRAM: &str = r#"trap 'left=4' TERM
while [ "$left" != 0 ]; do
    ln -s "$HOSTNAME" "/data/$(($(ls /data | wc -l) + 1))"
    [ -z "$left" ] || left=$((left - 1))
    sleep 0.4
done
"#;

pub fn creation(reach: &Reach) -> [Change; 2] {
    let service = format!(
        "service create --name {RECORDS} -e REVISION=0 --config {RECORDS} --follow-volumes \
         --mount src={RECORDS},dst=/data --update-failure-action continue --update-monitor 1s \
         --restart-delay 200ms --no-resolve-image {IMAGE} sh /{RECORDS}"
    );
    [
        Change { input: PROGRAM.into(), ..reach.change(format!("config create {RECORDS} -"), []) },
        reach.change(service, service_writes(RECORDS, Value::Number(1), Value::Number(0))),
    ]
}

/// The writer of each record.
pub type Records = Vec<PathBuf>;

/// The records in the copies that moves have left on a host.
pub fn outdated(host: &Host) -> Result<Vec<Records>> {
    let names = fs::read_dir(host.data_root().join("volumes"))?
        .flatten()
        .flat_map(|entry| entry.file_name().into_string());
    names
        .filter(|name| name.starts_with(&format!("{RECORDS}.outdated-")))
        .map(|name| read(host, &name))
        .collect()
}

/// Does what the error of a sealed volume advises, for a node that has left the swarm in the middle of a
/// move.
pub fn unseal(host: &Host) -> Result<()> {
    match fs::remove_file(host.data_root().join(format!("volumes/{RECORDS}/seal"))) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => Ok(removed?),
    }
}

/// The records in a volume. Fails if one is missing, or if two tasks have written at the same time.
pub fn read(host: &Host, volume: &str) -> Result<Records> {
    let entries = match fs::read_dir(host.data_root().join(format!("volumes/{volume}/_data"))) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Records::new()),
        entries => entries?,
    };
    let mut writers = BTreeMap::new();
    for entry in entries {
        let entry = entry?;
        let number: usize = entry.file_name().to_string_lossy().parse().context("a record's name")?;
        writers.insert(number, fs::read_link(entry.path())?);
    }
    ensure!(writers.keys().copied().eq(1..=writers.len()), "records are missing from {:?}", writers.keys());
    let mut turns: Vec<_> = writers.values().collect();
    turns.dedup();
    let returning = turns.iter().enumerate().find(|(at, writer)| turns[..*at].contains(writer));
    ensure!(returning.is_none(), "{returning:?} has written before and after another task");
    Ok(writers.into_values().collect())
}
