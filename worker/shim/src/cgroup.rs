//! A container's cgroup in all hierarchies of the host.

use std::{fs, path::Path, thread::sleep, time::Duration};

use anyhow::{Context, Result};
use nix::unistd::Pid;
use shim_wire::cgroup::hierarchies;

/// Moves this process into the group of a container whose first process is `first`, in all hierarchies.
pub fn join(cgroup: &str, first: Pid) -> Result<()> {
    for hierarchy in hierarchies() {
        let group = hierarchy.group(cgroup);
        // If a hierarchy was mounted after the container was created, the group does not exist there.
        if group.exists() {
            // In v2, a group that gives controllers to groups below it takes no processes. systemd and dockerd in a container do that.
            enter(&group, Pid::this()).or_else(|error| {
                let below =
                    unified_group_of(first).filter(|path| hierarchy.unified && path.starts_with(cgroup));
                enter(&hierarchy.group(&below.ok_or(error)?), Pid::this())
            })?;
        }
    }
    Ok(())
}

fn unified_group_of(pid: Pid) -> Option<String> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    groups.lines().find_map(|line| line.strip_prefix("0::")).map(str::to_owned)
}

/// Moves a process into the group in the hierarchies that libcontainer leaves out: named ones, and on hybrid hosts the
/// unified one. Only an error of the unified one is returned.
pub fn join_uncontrolled(cgroup: &str, pid: Pid) -> Result<()> {
    // Even a move that changes nothing waits for an RCU grace period, unless another one has just done so.
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"));
    if groups.is_ok_and(|groups| is_in_uncontrolled(&groups, cgroup)) {
        return Ok(());
    }
    let mut joined = Ok(());
    for hierarchy in hierarchies() {
        if hierarchy.controllers.is_empty() {
            let group = hierarchy.group(cgroup);
            let made = fs::create_dir_all(&group).with_context(|| format!("make {}", group.display()));
            let entered = made.and_then(|()| enter(&group, pid));
            if hierarchy.unified {
                joined = entered;
            }
        }
    }
    joined
}

/// Whether a process with this `/proc/PID/cgroup` is in the group in the unified hierarchy and in all named ones.
fn is_in_uncontrolled(groups: &str, cgroup: &str) -> bool {
    let mut groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    groups.all(|(controllers, path)| {
        path == cgroup || !(controllers.is_empty() || controllers.starts_with("name="))
    })
}

fn enter(group: &Path, pid: Pid) -> Result<()> {
    let file = group.join("cgroup.procs");
    // These are files of the kernel, not on a disk.
    #[allow(clippy::disallowed_methods)]
    fs::write(&file, pid.to_string()).with_context(|| format!("write {}", file.display()))
}

/// Whether the kernel has killed a process of the group because of its memory limit.
pub fn oom_killed(cgroup: &str) -> bool {
    hierarchies().iter().any(|hierarchy| {
        let file = match hierarchy.unified {
            true => "memory.events",
            false => "memory.oom_control",
        };
        let text = fs::read_to_string(hierarchy.group(cgroup).join(file)).unwrap_or_default();
        text.lines().filter_map(|line| line.strip_prefix("oom_kill ")).any(|count| count.trim() != "0")
    })
}

/// Kills all processes of the group and removes it from all hierarchies.
pub fn remove(cgroup: &str) {
    for hierarchy in hierarchies() {
        let group = hierarchy.group(cgroup);
        thaw(&group);
        // A killed process leaves its group a moment after it was reaped, or longer on a busy machine.
        for attempt in 0..500 {
            if !group.exists() || fs::remove_dir(&group).is_ok() {
                break;
            }
            if attempt % 10 == 0 {
                for pid in fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default().lines() {
                    if let Ok(pid) = pid.parse() {
                        let _ = nix::sys::signal::kill(Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL);
                    }
                }
                // The container may have created groups below its own.
                remove_children(&group);
            }
            sleep(Duration::from_millis(2));
        }
    }
}

/// Frozen processes cannot be killed.
fn thaw(group: &Path) {
    for (file, thawed) in [("freezer.state", "THAWED"), ("cgroup.freeze", "0")] {
        let path = group.join(file);
        if path.exists() {
            // These are files of the kernel, not on a disk.
            #[allow(clippy::disallowed_methods)]
            let _ = fs::write(path, thawed);
        }
    }
}

fn remove_children(group: &Path) {
    let Ok(entries) = fs::read_dir(group) else { return };
    for entry in entries.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_children(&entry.path());
            let _ = fs::remove_dir(entry.path());
        }
    }
}
