//! What goes wrong. Faults only touch the run's own processes, namespaces and disks.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{roster::HostId, world::World};
use crate::{Host, host, lan};

/// A fault that lasts until it is ended. A host has one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    DaemonKilled,
    DaemonTerminated,
    DaemonSuspended,
    /// SIGSTOP for all such processes of the host.
    Suspended(Process),
    LinkDown,
    /// Packets to the other host are lost, those from it arrive.
    UnheardBy(HostId),
    /// Its end is a reboot.
    PowerOff,
    DiskFull,
}

/// A fault of one moment. The number chooses among the objects that exist then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blow {
    Kill(Process, usize),
    Damage(Damage, usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Process {
    Container,
    Shim,
}

/// What another program does to the daemon's objects in the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Damage {
    FlushRuleset,
    FlushTable,
    DeleteTable,
    DeleteLink,
    LinkDown,
    DeleteOverlayLink,
    FlushRoutes,
    DeleteRule,
    FlushNeighbours,
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnheardBy(other) => write!(f, "UnheardBy({other})"),
            _ => write!(f, "{self:?}"),
        }
    }
}

impl Outage {
    /// Whether the host's daemon still takes commands.
    pub fn spares_the_api(self) -> bool {
        !matches!(self, Self::DaemonKilled | Self::DaemonTerminated | Self::DaemonSuspended | Self::PowerOff)
    }

    pub fn begin(self, world: &mut World, id: HostId) -> Result<()> {
        world.outages.insert(id, self);
        let crate::Cluster { lan, hosts, .. } = &mut *world.cluster;
        match self {
            Self::DaemonKilled => hosts[id.0].stop(Signal::SIGKILL),
            Self::DaemonTerminated => hosts[id.0].stop(Signal::SIGTERM),
            Self::DaemonSuspended => signal_daemon(&hosts[id.0], Signal::SIGSTOP),
            Self::Suspended(process) => {
                process.signal_all(&hosts[id.0], Signal::SIGSTOP);
                Ok(())
            }
            Self::LinkDown => lan.cut(&hosts[id.0].port),
            Self::UnheardBy(other) => lan.deafen(&hosts[id.0].port, &hosts[other.0].port),
            Self::PowerOff => {
                // A namespace answers packets even without processes.
                lan.cut(&hosts[id.0].port)?;
                hosts[id.0].stop(Signal::SIGKILL)?;
                host::sweep(world.disks[id.0].path());
                host::sweep(hosts[id.0].dir());
                Ok(())
            }
            Self::DiskFull => world.disks[id.0].fill(),
        }
    }

    pub fn end(self, world: &mut World, id: HostId) -> Result<()> {
        world.outages.remove(&id);
        let crate::Cluster { lan, hosts, .. } = &mut *world.cluster;
        match self {
            Self::DaemonKilled | Self::DaemonTerminated => hosts[id.0].start(),
            Self::DaemonSuspended => signal_daemon(&hosts[id.0], Signal::SIGCONT),
            Self::Suspended(process) => {
                process.signal_all(&hosts[id.0], Signal::SIGCONT);
                Ok(())
            }
            Self::LinkDown => lan.heal(&hosts[id.0].port),
            Self::UnheardBy(_) => {
                lan.hear()?;
                world.outages.iter().try_for_each(|(from, outage)| match outage {
                    Self::UnheardBy(to) => lan.deafen(&hosts[from.0].port, &hosts[to.0].port),
                    _ => Ok(()),
                })
            }
            Self::PowerOff => {
                hosts[id.0].reboot()?;
                lan.heal(&hosts[id.0].port)
            }
            Self::DiskFull => world.disks[id.0].make_room(),
        }
    }
}

fn signal_daemon(host: &Host, signal: Signal) -> Result<()> {
    Ok(kill(Pid::from_raw(host.pid().context("no daemon")?), signal)?)
}

impl Process {
    fn on(self, host: &Host) -> Vec<i32> {
        let read =
            |pid: i32, file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        let dirs = [host.dir().join(""), host.dir().with_extension("disk").join("")];
        let is_shim = |pid: &i32| {
            let command = read(*pid, "cmdline");
            command.starts_with("rn-shim\0run\0")
                && dirs.iter().any(|dir| command.contains(&*dir.to_string_lossy()))
        };
        let all = fs::read_dir("/proc").into_iter().flatten().flatten();
        let all: Vec<i32> = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        let shims: Vec<i32> = all.iter().copied().filter(is_shim).collect();
        let parent = |pid: i32| {
            read(pid, "status").lines().find_map(|line| line.strip_prefix("PPid:\t")?.parse().ok())
        };
        match self {
            Self::Shim => shims,
            Self::Container => {
                all.into_iter().filter(|pid| parent(*pid).is_some_and(|p| shims.contains(&p))).collect()
            }
        }
    }

    fn signal_all(self, host: &Host, signal: Signal) {
        for pid in self.on(host) {
            // Fails if it has just ended.
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }
}

impl Blow {
    /// Returns what was hit. Fails if there is no such thing at the moment.
    pub fn strike(self, host: &Host) -> Result<String> {
        match self {
            Self::Kill(process, nth) => {
                let pid = choose(process.on(host), nth)?;
                kill(Pid::from_raw(pid), Signal::SIGKILL)?;
                Ok(format!("pid {pid}"))
            }
            Self::Damage(damage, nth) => {
                let (ns, line) = damage.command(host, nth)?;
                output(&ns, &line).map(|_| line)
            }
        }
    }
}

impl Damage {
    pub const ALL: [Self; 9] = [
        Self::FlushRuleset,
        Self::FlushTable,
        Self::DeleteTable,
        Self::DeleteLink,
        Self::LinkDown,
        Self::DeleteOverlayLink,
        Self::FlushRoutes,
        Self::DeleteRule,
        Self::FlushNeighbours,
    ];

    /// The namespace and the command that do it.
    fn command(self, host: &Host, nth: usize) -> Result<(PathBuf, String)> {
        let mut ns = host.ns.path();
        let family = if nth.is_multiple_of(2) { "-4" } else { "-6" };
        let line = match self {
            Self::FlushRuleset => "nft flush ruleset".into(),
            Self::FlushTable => format!("nft flush {}", choose(tables(&ns)?, nth)?),
            Self::DeleteTable => format!("nft delete {}", choose(tables(&ns)?, nth)?),
            Self::DeleteLink => format!("ip link del {}", choose(links(&ns)?, nth)?),
            Self::LinkDown => format!("ip link set {} down", choose(links(&ns)?, nth)?),
            Self::DeleteOverlayLink => {
                let files = fs::read_dir(host.exec_root().join("netns"))?.flatten();
                let overlays = files.filter(|file| file.file_name().to_string_lossy().starts_with("ov-"));
                ns = choose(overlays.map(|file| file.path()).collect(), nth)?;
                format!("ip link del {}", choose(links(&ns)?, nth)?)
            }
            Self::FlushRoutes => format!("ip {family} route flush table 29294"),
            Self::DeleteRule => format!("ip {family} rule del table 29294"),
            Self::FlushNeighbours => format!("ip {family} neigh flush dev rn-ingress nud all"),
        };
        Ok((ns, line))
    }
}

fn choose<T: Ord>(mut items: Vec<T>, nth: usize) -> Result<T> {
    items.sort();
    let at = nth.checked_rem(items.len()).context("there is none")?;
    Ok(items.swap_remove(at))
}

/// Runs a command in a namespace. Its words are separated by spaces.
pub fn output(ns: &Path, line: &str) -> Result<String> {
    let (program, args) = line.split_once(' ').unwrap_or((line, ""));
    host::success(lan::command(ns, program).args(args.split_whitespace()).output()?)
}

/// The tables, as `table inet NAME`.
fn tables(ns: &Path) -> Result<Vec<String>> {
    Ok(output(ns, "nft list tables")?.lines().map(str::to_owned).collect())
}

/// The links that the daemon has created.
fn links(ns: &Path) -> Result<Vec<String>> {
    let list = output(ns, "ip -br link")?;
    let names = list.lines().filter_map(|line| line.split([' ', '@']).next());
    Ok(names
        .filter(|name| ["rn", "br0", "vxlan"].iter().any(|ours| name.starts_with(ours)))
        .map(str::to_owned)
        .collect())
}
