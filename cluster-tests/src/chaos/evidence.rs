//! What is kept of a run that has failed.

use std::{fs, path::PathBuf};

use anyhow::Result;

use super::{fault, roster::HostId, world::World};
use crate::host;

const OF_THE_DAEMON: [&str; 5] =
    ["info", "ps -a --no-trunc", "node ls", "service ls", "wait --converged --timeout 1s"];
const OF_THE_KERNEL: [&str; 6] =
    ["ip address", "ip rule", "ip route show table all", "ip neigh", "bridge fdb", "nft list ruleset"];

/// Writes the report, and each host's log and state, to a directory below Cargo's target directory.
pub fn keep(world: &World, seed: u64, report: &str) -> Result<PathBuf> {
    let dir = host::target_dir()?.join(format!("chaos/seed-{seed}"));
    fs::create_dir_all(&dir)?;
    fs::write(dir.join("report.txt"), report)?;
    let section = |line: &str, said: Result<String>| {
        format!("$ {line}\n{}\n\n", said.unwrap_or_else(|e| format!("{e:#}")))
    };
    for id in HostId::all() {
        let host = world.host(id);
        // A daemon that was never started has no log.
        fs::write(dir.join(format!("{id}.log")), fs::read(host.log()).unwrap_or_default())?;
        let services = world.rnctl(id, "service ls -q").unwrap_or_default().replace('\n', " ");
        let tasks = format!("service ps --no-trunc {services}");
        let daemon = OF_THE_DAEMON
            .into_iter()
            .chain([tasks.as_str()])
            .map(|line| section(line, world.rnctl(id, line)));
        let kernel =
            OF_THE_KERNEL.into_iter().map(|line| section(line, fault::output(&host.ns.path(), line)));
        fs::write(dir.join(format!("{id}.txt")), daemon.chain(kernel).collect::<String>())?;
    }
    Ok(dir)
}
