//! Hosts like Proxmox's unprivileged LXC containers: a user namespace whose ids 0 to 65535 are 100000 and up outside, and that owns
//! its mount, network, UTS, IPC and cgroup namespaces. It has a delegated group of cgroup v2, and sees no other hierarchy.
//! Processes keep their ids, so that tests can find them.

use std::{
    fs::{self, Permissions},
    io::{BufRead, BufReader},
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
};

use anyhow::{Context, Result, ensure};

use crate::{
    Cluster, Host, Lan, Namespace,
    host::binary,
    lan::{self, ip},
    wait,
};

/// What root is outside.
pub const ROOT: u32 = 100_000;
/// How many ids there are.
const IDS: u32 = 65_536;

/// The namespaces and the cgroup of one host. Dropping it ends all of its processes.
pub struct Unprivileged {
    /// Keeps the namespaces until its input is closed.
    init: Child,
    group: PathBuf,
}

/// Starts hosts that are not in a swarm: first `unprivileged` of that kind, then `ordinary` ones. Drop the cluster first.
pub fn daemons(unprivileged: usize, ordinary: usize) -> Result<(Vec<Unprivileged>, Cluster)> {
    let mut containers = Vec::new();
    let mut cluster = Cluster::of(unprivileged + ordinary, |lan, dir, name| {
        if containers.len() == unprivileged {
            return Host::new(lan, dir, name);
        }
        let container = Unprivileged::new(name)?;
        let host = container.host(lan, dir, name);
        containers.push(container);
        host
    })?;
    cluster.hosts.iter_mut().try_for_each(Host::start)?;
    Ok((containers, cluster))
}

impl Unprivileged {
    fn new(name: &str) -> Result<Self> {
        let hierarchy = skip::group::hierarchy().context("no cgroup v2 hierarchy is mounted")?;
        let group = tempfile::Builder::new().prefix(&format!("rnt-{name}-")).tempdir_in(hierarchy)?.keep();
        fs::set_permissions(&group, Permissions::from_mode(0o755))?;
        // Outside, since a user namespace cannot remove the mounts that it inherits.
        let script = "echo $$ > \"$0\"/cgroup.procs && umount -R /sys/fs/cgroup && \
                      exec unshare --user --mount --net --uts --ipc --cgroup sh -c 'echo; exec cat'";
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "sh", "-c", script])
            .arg(&group)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut container = Self { init: command.spawn()?, group };
        let output = container.init.stdout.take().context("no output")?;
        ensure!(BufReader::new(output).read_line(&mut String::new())? > 0, "cannot create the namespaces");
        for map in ["uid_map", "gid_map"] {
            fs::write(format!("/proc/{}/{map}", container.init.id()), format!("0 {ROOT} {IDS}"))?;
        }
        container.delegate()?;
        container.shell(&format!(
            "mount -t sysfs sysfs /sys && mount -t cgroup2 cgroup2 /sys/fs/cgroup && mount -t tmpfs tmpfs /run && hostname {name}"
        ))?;
        Ok(container)
    }

    /// Gives the group to root inside. Its processes move to a group below, as with systemd: a group with processes cannot pass
    /// controllers on.
    fn delegate(&self) -> Result<()> {
        for file in ["", "cgroup.procs", "cgroup.threads", "cgroup.subtree_control"] {
            chown(self.group.join(file), Some(ROOT), Some(ROOT))?;
        }
        fs::create_dir(self.group.join("init.scope"))?;
        Ok(fs::write(self.processes(), self.init.id().to_string())?)
    }

    fn processes(&self) -> PathBuf {
        self.group.join("init.scope/cgroup.procs")
    }

    /// The words that run a program as root inside.
    fn entry(&self) -> Vec<String> {
        let words =
            format!("nsenter --target {} --user --mount --net --uts --ipc --cgroup --", self.init.id());
        words.split(' ').map(str::to_owned).collect()
    }

    /// Runs a script as root inside, which must succeed, and returns its output.
    pub fn shell(&self, script: &str) -> Result<String> {
        let entry = self.entry();
        let output = lan::run(Command::new(&entry[0]).args(&entry[1..]).args(["sh", "-c", script]))?;
        Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
    }

    fn host(&self, lan: &Lan, root: &Path, name: &str) -> Result<Host> {
        let ns = Namespace::of(i32::try_from(self.init.id())?, name)?;
        ip(&format!("-n {} link set lo up", ns.name()))?;
        let mut host = Host::elsewhere(lan.plug(&ns)?, root.join(name), name)?;
        fs::set_permissions(root, Permissions::from_mode(0o711))?;
        chown(host.dir(), Some(ROOT), Some(ROOT))?;
        // The build's directory may be closed to others.
        let programs = host.dir().join("bin");
        fs::create_dir(&programs)?;
        for name in ["rnd", "rnctl", "rn-shim"] {
            let (from, to) = (binary(name)?, programs.join(name));
            fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop))?;
        }
        (host.ns, host.release) = (Arc::new(ns), Some(programs));
        (host.wrapper, host.group) = (self.entry(), Some(self.processes()));
        Ok(host)
    }
}

impl Drop for Unprivileged {
    fn drop(&mut self) {
        // Both fail only if there is nothing left to end.
        let _ = fs::write(self.group.join("cgroup.kill"), "1");
        let _ = self.init.wait();
        let removed = wait::until("the cgroup of an unprivileged host is removed", wait::SHORT, || {
            lan::run(Command::new("find").arg(&self.group).args(["-type", "d", "-delete"]))
        });
        if let Err(error) = removed {
            eprintln!("{error:#}");
        }
    }
}
