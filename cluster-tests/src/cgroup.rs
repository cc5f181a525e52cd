//! Control groups: limits the CPU time of hosts, and removes the groups that killed daemons leave behind.

use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use nix::sys::signal::Signal;

use crate::Host;

static NEXT: AtomicU32 = AtomicU32::new(0);
/// The kernel's accounting period for CPU quotas, in microseconds.
const PERIOD: u64 = 100_000;

/// A group with a CPU quota. When it is dropped, its processes are moved to the parent group and it is deleted.
#[derive(Debug)]
pub struct Share {
    path: PathBuf,
    unified: bool,
}

/// The mount point of the hierarchy with the cpu controller, and whether that is cgroup v2.
fn controller() -> Result<(PathBuf, bool)> {
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    for line in mounts.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let [_, mount, kind, options, ..] = fields[..] else { continue };
        if kind == "cgroup" && options.split(',').any(|o| o == "cpu") {
            return Ok((mount.into(), false));
        }
        let controllers = Path::new(mount).join("cgroup.controllers");
        if kind == "cgroup2" && fs::read_to_string(controllers)?.split_whitespace().any(|c| c == "cpu") {
            return Ok((mount.into(), true));
        }
    }
    bail!("no cgroup hierarchy of this machine has the cpu controller")
}

impl Share {
    /// Creates a group without a limit. [`Self::limit`] sets one.
    pub fn new() -> Result<Self> {
        let (mount, unified) = controller()?;
        let name = format!("rnt{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let path = mount.join(name);
        if unified {
            let file = mount.join("cgroup.subtree_control");
            fs::write(&file, "+cpu").with_context(|| file.display().to_string())?;
        }
        fs::create_dir(&path).with_context(|| path.display().to_string())?;
        Ok(Self { path, unified })
    }

    /// Creates a group for each host, and restarts the hosts' daemons in them.
    pub fn each(hosts: &mut [Host]) -> Result<Vec<Self>> {
        let held = hosts.iter_mut().map(|host| {
            let share = Self::new()?;
            share.hold(host)?;
            Ok(share)
        });
        held.collect()
    }

    /// Limits the group to `percent` of one core.
    pub fn limit(&self, percent: u64) -> Result<()> {
        let quota = PERIOD * percent / 100;
        if self.unified {
            self.write("cpu.max", &format!("{quota} {PERIOD}"))
        } else {
            self.write("cpu.cfs_period_us", &PERIOD.to_string())?;
            self.write("cpu.cfs_quota_us", &quota.to_string())
        }
    }

    fn write(&self, file: &str, text: &str) -> Result<()> {
        let file = self.path.join(file);
        fs::write(&file, text).with_context(|| format!("{text} > {}", file.display()))
    }

    /// Restarts a host's daemon in the group, so that its children are limited too. It cannot be moved later: a cgroup
    /// v1 without real-time budget refuses processes with real-time priority, which the daemon sets for a thread.
    fn hold(&self, host: &mut Host) -> Result<()> {
        host.stop(Signal::SIGTERM)?;
        host.group = Some(self.path.join("cgroup.procs"));
        host.start()
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let parent = self.path.parent().map(|p| p.join("cgroup.procs")).unwrap_or_default();
        for _ in 0..50 {
            for pid in fs::read_to_string(self.path.join("cgroup.procs")).unwrap_or_default().lines() {
                // Fails if the process has just ended.
                let _ = fs::write(&parent, pid);
            }
            if fs::remove_dir(&self.path).is_ok() {
                return;
            }
            thread::sleep(Duration::from_millis(20));
        }
        eprintln!("cannot delete {}", self.path.display());
    }
}

/// Busy loops, until they are dropped.
#[derive(Debug)]
pub struct BusyLoops(Vec<Child>);

impl BusyLoops {
    /// Starts `n` processes.
    pub fn start(n: usize) -> Result<Self> {
        let mut loops = Self(Vec::new());
        for _ in 0..n {
            let mut command = Command::new("sh");
            command.args(["-c", "while :; do :; done"]).stdin(Stdio::null());
            loops.0.push(command.spawn().context("sh")?);
        }
        Ok(loops)
    }
}

impl Drop for BusyLoops {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// The mount point of cgroup v2, or the directory with those of the v1 hierarchies.
const HIERARCHIES: &str = "/sys/fs/cgroup";

fn folders(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

/// The id of a host's daemon. Its groups are named after it.
pub(crate) fn daemon_id(host: &Path) -> Option<String> {
    let text = fs::read_to_string(host.join("data/daemon-id")).ok()?;
    // The last line. The one before it is the file's checksum.
    let id = text.lines().next_back()?;
    (id.len() == 16 && id.bytes().all(|b| b.is_ascii_hexdigit())).then(|| id.to_owned())
}

/// Removes a group and those in it. Returns whether it is gone.
fn remove(group: &Path) -> bool {
    for inner in folders(group) {
        remove(&inner);
    }
    fs::remove_dir(group).is_ok() || !group.exists()
}

/// Removes the groups of a host's daemon and its containers from all hierarchies. `dir` is the host's directory, or
/// contains those of several hosts.
pub(crate) fn remove_left(dir: &Path) {
    let hosts = [vec![dir.to_owned()], folders(dir)].concat();
    let hierarchies = [vec![PathBuf::from(HIERARCHIES)], folders(Path::new(HIERARCHIES))].concat();
    let mut left = Vec::new();
    for id in hosts.iter().filter_map(|host| daemon_id(host)) {
        left.extend(hierarchies.iter().map(|hierarchy| hierarchy.join("rn").join(&id)));
    }
    for group in &left {
        // For kernels without `/proc/PID/task/PID/children`. Only cgroup v2 has this file.
        let kill = fs::OpenOptions::new().write(true).open(group.join("cgroup.kill"));
        _ = kill.and_then(|mut kill| kill.write_all(b"1"));
    }
    // Their processes have been killed, but may need a moment to end.
    for _ in 0..50 {
        left.retain(|group| !remove(group));
        if left.is_empty() {
            return;
        }
        thread::sleep(Duration::from_millis(20));
    }
    eprintln!("cannot delete {left:?}");
}
