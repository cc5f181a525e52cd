//! A host with its daemon, in a network namespace.

use std::{
    fs::{self, File, OpenOptions},
    io::Write,
    net::{IpAddr, SocketAddr},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use crate::{
    cgroup,
    lan::{Lan, Namespace, Port},
    repository,
    translated::Translated,
    wait,
};

/// The flags that keep a daemon from using eBPF.
pub const WITHOUT_EBPF: [&str; 3] =
    ["--virtual-addresses=nftables", "--mesh-fast-path=false", "--count-connections=false"];

/// The path of a program of this build, which is in the directory `RN_PROGRAMS` or in one above the test program.
pub fn binary(name: &str) -> Result<PathBuf> {
    let me = std::env::current_exe()?;
    let chosen = std::env::var_os("RN_PROGRAMS");
    (chosen.iter().map(Path::new))
        .chain(me.ancestors().skip(1))
        .map(|dir| dir.join(name))
        .find(|path| path.is_file())
        .with_context(|| format!("{name} is not built: run `cargo build --workspace` first"))
}

/// The flag `--virtual-addresses` with the value of `RN_TEST_VIRTUAL_ADDRESSES`, unless the test sets it itself. With
/// `nftables`, no test translates by eBPF.
fn way(flags: &[String]) -> Option<String> {
    let wanted = std::env::var("RN_TEST_VIRTUAL_ADDRESSES").ok()?;
    let is_said = flags.iter().any(|flag| flag.starts_with("--virtual-addresses"));
    (!is_said).then(|| format!("--virtual-addresses={wanted}"))
}

/// Cargo's target directory. Things that take long to download or build are cached there.
pub fn target_dir() -> Result<PathBuf> {
    let me = std::env::current_exe()?;
    let profile = me.ancestors().find(|dir| dir.ends_with("debug") || dir.ends_with("release"));
    Ok(profile.and_then(Path::parent).context("not below a target directory")?.to_owned())
}

/// A host: a network namespace with a daemon in it.
pub struct Host {
    /// The host's name, also the daemon's host name.
    pub name: String,
    /// The network namespace. Another host may share it.
    pub ns: Arc<Namespace>,
    /// The connection to the segment.
    pub port: Port,
    /// Additional flags for the daemon.
    pub flags: Vec<String>,
    /// Additional variables for the daemon.
    pub env: Vec<(&'static str, String)>,
    /// A command that prepares something, and then executes the daemon's command line, which is appended to it.
    pub wrapper: Vec<String>,
    /// `cgroup.procs` of the control group in which the daemon is started.
    pub group: Option<PathBuf>,
    /// Seconds by which the host's clock is ahead of this machine's.
    pub clock: i64,
    /// The directory with the programs of a released version, which the host runs instead of this build's.
    pub release: Option<PathBuf>,
    dir: PathBuf,
    daemon: Option<Child>,
    id: OnceLock<String>,
    /// Attaches the daemon's eBPF programs to this process, so that it reaches virtual IPs when it enters a container's namespace.
    translated: Option<Translated>,
}

impl Host {
    /// Creates a host on the segment, without starting a daemon. Its state is stored below `root`.
    pub fn new(lan: &Lan, root: &Path, name: &str) -> Result<Self> {
        let ns = Namespace::new(name)?;
        let port = lan.plug_host(&ns)?;
        Self::within(Arc::new(ns), port, root.join(name), name)
    }

    /// A second daemon on the same machine, not started yet.
    pub fn beside(&self, name: &str) -> Result<Self> {
        Self::within(self.ns.clone(), self.port.clone(), self.dir.with_file_name(name), name)
    }

    /// A host whose daemon runs elsewhere, with a socket in `dir` that leads to it. It can be used, but not started or stopped.
    pub(crate) fn elsewhere(port: Port, dir: PathBuf, name: &str) -> Result<Self> {
        Self::within(Arc::new(Namespace::new(name)?), port, dir, name)
    }

    fn within(ns: Arc<Namespace>, port: Port, dir: PathBuf, name: &str) -> Result<Self> {
        fs::create_dir_all(&dir)?;
        Ok(Self {
            name: name.into(),
            ns,
            port,
            flags: Vec::new(),
            wrapper: Vec::new(),
            group: None,
            clock: 0,
            env: Vec::new(),
            release: None,
            dir,
            daemon: None,
            id: OnceLock::new(),
            translated: None,
        })
    }

    /// The daemon's id, which is remembered after its files are deleted. None before the first start.
    pub(crate) fn daemon_id(&self) -> Option<&str> {
        if let (None, Some(id)) = (self.id.get(), cgroup::daemon_id(&self.dir)) {
            let _ = self.id.set(id);
        }
        self.id.get().map(String::as_str)
    }

    /// From its next start, the daemon finds what Ubuntu 22.04 has: an old `nft`, and a kernel without the egress hook and our eBPF.
    pub fn use_old_system(&mut self) -> Result<()> {
        let stand_in = repository::path("cluster-tests/data/old-nft");
        self.env.push(("PATH", format!("{}:{}", stand_in.display(), std::env::var("PATH")?)));
        self.flags.extend(WITHOUT_EBPF.map(String::from));
        Ok(())
    }

    /// Its IPv4 address.
    pub fn v4(&self) -> IpAddr {
        self.port.v4.into()
    }

    /// Its IPv6 address.
    pub fn v6(&self) -> IpAddr {
        self.port.v6.into()
    }

    /// Both addresses of the host, with this port.
    pub fn at(&self, port: u16) -> [SocketAddr; 2] {
        [true, false].map(|v4| SocketAddr::new(self.port.addr(v4), port))
    }

    /// The first of them that its site has.
    pub fn first_at(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.port.first_addr(), port)
    }

    /// Those of them at which the routing mesh answers on its site.
    pub fn in_mesh(&self, port: u16) -> impl Iterator<Item = SocketAddr> {
        self.at(port).into_iter().filter(|addr| self.port.site.mesh_has(addr.is_ipv4()))
    }

    /// The value of its `--advertise-addr`.
    pub fn advertised(&self) -> String {
        self.port.advertised.to_string()
    }

    /// Where other hosts reach its manager.
    pub fn manager_addr(&self) -> String {
        SocketAddr::new(self.port.advertised, 2377).to_string()
    }

    /// The directory with the data root, the exec root and the log.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The daemon's data root.
    pub fn data_root(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// The daemon's exec root.
    pub fn exec_root(&self) -> PathBuf {
        self.dir.join("exec")
    }

    /// The daemon's log file.
    pub fn log(&self) -> PathBuf {
        self.dir.join("rnd.log")
    }

    /// The socket as `rnctl -H` expects it.
    pub fn socket(&self) -> String {
        format!("unix://{}", self.dir.join("rn.sock").display())
    }

    /// The same for the read-only socket.
    pub fn read_only_socket(&self) -> String {
        format!("unix://{}", self.exec_root().join("rn-ro.sock").display())
    }

    /// The daemon's pid.
    pub fn pid(&self) -> Option<i32> {
        self.daemon.as_ref().and_then(|child| i32::try_from(child.id()).ok())
    }

    /// Starts the daemon and waits until it answers.
    pub fn start(&mut self) -> Result<()> {
        self.launch()?;
        wait::until(&format!("the daemon of {} answers", self.name), wait::LONG, || {
            if let Some(child) = &mut self.daemon
                && let Some(status) = child.try_wait()?
            {
                let log = fs::read_to_string(self.log()).unwrap_or_default();
                let tail = log.lines().rev().take(15).collect::<Vec<_>>();
                bail!(
                    "it ended at once with {status}:\n{}",
                    tail.into_iter().rev().collect::<Vec<_>>().join("\n")
                );
            }
            self.try_rnctl(&["version"]).and_then(success).map(drop)
        })?;
        self.be_translated()
    }

    /// Attaches the daemon's eBPF programs to this process, if the daemon uses them. Call it again when that may have changed.
    pub fn be_translated(&mut self) -> Result<()> {
        self.translated = Translated::like(&self.exec_root())?;
        Ok(())
    }

    /// Starts the daemon without waiting.
    pub fn launch(&mut self) -> Result<()> {
        ensure!(self.daemon.is_none(), "the daemon of {} runs already", self.name);
        let log = OpenOptions::new().create(true).append(true).open(self.log())?;
        // A UTS namespace gives the daemon its own host name, as on a real host.
        let groups = skip::group::way_out().into_iter().chain(self.group.clone());
        let groups: String = groups.map(|file| format!("echo $$ > {} && ", file.display())).collect();
        let script = format!("{groups}hostname {} && exec \"$@\"", self.name);
        let mut command = self.ns.command("unshare");
        command
            .args(["--uts", "sh", "-c", &script, "sh"])
            .args(&self.wrapper)
            .arg(self.program("rnd")?)
            .arg("--data-root")
            .arg(self.data_root())
            .arg("--exec-root")
            .arg(self.exec_root())
            .args(["--host", &self.socket(), "--log-level"])
            .arg(std::env::var("RN_TEST_LOG").unwrap_or_else(|_| "info".into()))
            .args(&self.flags)
            .args(way(&self.flags))
            .envs(self.env.clone())
            .env_remove("RN_HOST")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        self.set_clock(&mut command)?;
        self.daemon = Some(command.spawn().context("rnd")?);
        Ok(())
    }

    /// The path of one of the host's programs.
    fn program(&self, name: &str) -> Result<PathBuf> {
        self.release.as_ref().map_or_else(|| binary(name), |dir| Ok(dir.join(name)))
    }

    /// Gives a command and its children the host's clock, by libfaketime. The monotonic clock is not changed.
    fn set_clock(&self, command: &mut Command) -> Result<()> {
        if self.clock != 0 {
            let library = Path::new("/usr/lib").join(format!("{}-linux-gnu", std::env::consts::ARCH));
            let library = library.join("faketime/libfaketimeMT.so.1");
            ensure!(library.is_file(), "{} is missing: install libfaketime", library.display());
            command
                .env("LD_PRELOAD", library)
                .env("FAKETIME", format!("{:+}s", self.clock))
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        Ok(())
    }

    /// Ends the daemon with a signal and waits for it.
    pub fn stop(&mut self, signal: Signal) -> Result<()> {
        let Some(mut child) = self.daemon.take() else { return Ok(()) };
        kill(Pid::from_raw(i32::try_from(child.id())?), signal)?;
        let status = child.wait()?;
        if signal == Signal::SIGTERM && !status.success() {
            bail!("rnd of {} ended with {status} on SIGTERM (signal {:?})", self.name, status.signal());
        }
        Ok(())
    }

    /// Suspends the daemon (SIGSTOP), like a suspended machine, until the returned value is dropped.
    pub fn freeze(&self) -> Result<Frozen> {
        let pid = Pid::from_raw(self.pid().with_context(|| format!("no daemon runs on {}", self.name))?);
        kill(pid, Signal::SIGSTOP)?;
        Ok(Frozen(pid))
    }

    /// Simulates a reboot: kills the daemon and all containers, removes everything that is not on disk (exec root,
    /// mounts, links and tables in the network namespace), and starts the daemon again.
    pub fn reboot(&mut self) -> Result<()> {
        self.stop(Signal::SIGKILL)?;
        sweep(&self.dir);
        let run = crate::lan::run;
        run(self.ns.command("nft").args(["flush", "ruleset"]))?;
        for kind in ["policy", "state"] {
            // This fails if the kernel has no XFRM. Then there is nothing to flush.
            let _ = run(self.ns.command("ip").args(["xfrm", kind, "flush"]));
        }
        let links = run(self.ns.command("ip").args(["-br", "link"]))?;
        for line in String::from_utf8_lossy(&links.stdout).lines() {
            let name = line.split([' ', '@']).next().unwrap_or_default();
            if !matches!(name, "lo" | "eth0" | "eth1") && !name.starts_with("vpn") {
                // Deleting one end of a veth pair deletes the other too, so this may fail.
                let _ = run(self.ns.command("ip").args(["link", "del", name]));
            }
        }
        // Floating addresses are the only ones with a lifetime.
        self.ns.shell("ip addr flush dynamic")?;
        for family in ["-4", "-6"] {
            let rules = run(self.ns.command("ip").args([family, "rule"]))?;
            for line in String::from_utf8_lossy(&rules.stdout).lines().filter(|l| l.contains("fwmark")) {
                let pref = line.split(':').next().unwrap_or_default();
                run(self.ns.command("ip").args([family, "rule", "del", "pref", pref]))?;
            }
        }
        fs::remove_dir_all(self.exec_root())?;
        self.start()
    }

    /// Takes the host name of `from`, and this part of its data root.
    pub fn copy_from(&mut self, from: &Self, part: &str) -> Result<()> {
        let _still = from.pid().map(|_| from.freeze()).transpose()?;
        let root = self.data_root();
        fs::create_dir_all(&root)?;
        crate::lan::run(Command::new("cp").arg("-aT").arg(from.data_root().join(part)).arg(root.join(part)))?;
        // These name control groups and paths, which hosts on one kernel share.
        let _ = fs::remove_file(root.join("daemon-id"));
        let _ = fs::remove_dir_all(root.join("containers"));
        self.name.clone_from(&from.name);
        Ok(())
    }

    /// Replaces the host's IPv4 address, as a new DHCP lease does.
    pub fn renumber(&mut self, v4: std::net::Ipv4Addr) -> Result<()> {
        let name = self.ns.name();
        crate::lan::ip(&format!("-n {name} addr del {}/24 dev eth0", self.port.v4))?;
        crate::lan::ip(&format!("-n {name} addr add {v4}/24 dev eth0"))?;
        crate::lan::ip(&format!("-n {name} route replace default via 10.77.0.254"))?;
        (self.port.v4, self.port.advertised) = (v4, v4.into());
        Ok(())
    }

    /// `rnctl` with these arguments, ready to run.
    pub fn rnctl_command(&self, args: &[&str]) -> Result<Command> {
        let mut command = self.ns.command(self.program("rnctl")?);
        command.args(["-H", &self.socket()]).args(args).stdin(Stdio::null());
        self.set_clock(&mut command)?;
        Ok(command)
    }

    /// Runs `rnctl` and returns its output, even if it fails.
    pub fn try_rnctl(&self, args: &[&str]) -> Result<Output> {
        self.rnctl_command(args)?.output().context("rnctl")
    }

    /// Runs `rnctl`, which must succeed, and returns its standard output without the last newline.
    pub fn rnctl(&self, args: &[&str]) -> Result<String> {
        success(self.try_rnctl(args)?).with_context(|| format!("{}: rnctl {}", self.name, args.join(" ")))
    }

    /// The names of all networks, as the leader knows them. While there is no leader, managers answer from their own
    /// state with a warning; then this retries.
    pub fn networks(&self) -> Result<Vec<String>> {
        wait::until(&format!("{} is answered by a leader", self.name), wait::LONG, || {
            let output = self.try_rnctl(&["network", "ls", "--format", "{{.Name}}"])?;
            let warning = String::from_utf8_lossy(&output.stderr).into_owned();
            ensure!(!warning.contains("does not have a leader"), "{warning}");
            Ok(success(output)?.lines().map(str::to_owned).collect())
        })
    }

    /// A network as `network inspect -v` shows it on this host.
    pub fn network(&self, name: &str) -> Result<Value> {
        let mut shown: Value = serde_json::from_str(&self.rnctl(&["network", "inspect", "-v", name])?)?;
        Ok(shown[0].take())
    }

    /// Runs `rnctl` and types `answer` when it asks a question. Returns the output, even if it fails.
    pub fn answered(&self, args: &[&str], answer: &str) -> Result<Output> {
        answered(self.rnctl_command(args)?, answer)
    }

    /// Runs `rnctl`, which must fail with a message that contains all of `words`. Prints the message.
    pub fn says(&self, args: &[&str], words: &[&str]) -> Result<()> {
        let (_, text) = self.rnctl_fails(args)?;
        println!("{}$ rnctl {}\n{text}", self.name, args.join(" "));
        for word in words {
            ensure!(text.contains(word), "rnctl {} should say {word:?}: {text}", args.join(" "));
        }
        Ok(())
    }

    /// Runs `rnctl`, which must fail, and returns its exit code and standard error.
    pub fn rnctl_fails(&self, args: &[&str]) -> Result<(i32, String)> {
        let output = self.try_rnctl(args)?;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(
            !output.status.success(),
            "{}: rnctl {} succeeded: {}",
            self.name,
            args.join(" "),
            String::from_utf8_lossy(&output.stdout)
        );
        Ok((output.status.code().unwrap_or(-1), stderr))
    }

    /// The names of this host's running task containers.
    pub fn containers(&self) -> Result<Vec<String>> {
        Ok(self.rnctl(&["ps", "--format", "{{.Names}}"])?.lines().map(str::to_owned).collect())
    }

    /// Runs a command inside a container of this host.
    pub fn exec(&self, container: &str, args: &[&str]) -> Result<String> {
        let mut all = vec!["exec", container];
        all.extend_from_slice(args);
        self.rnctl(&all)
    }

    /// Waits until a server answers on the container's loopback interface.
    pub fn wait_served(&self, container: &str) -> Result<()> {
        wait::until(&format!("{container} finds a server"), wait::LONG, || {
            self.exec(container, &["rn-testd", "get", "127.0.0.1:80"]).map(drop)
        })
    }
}

/// A suspended daemon.
#[must_use = "it goes on when this is dropped"]
pub struct Frozen(Pid);

impl Drop for Frozen {
    fn drop(&mut self) {
        // Fails if the daemon was killed meanwhile.
        let _ = kill(self.0, Signal::SIGCONT);
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Some(mut child) = self.daemon.take() {
            let _ = kill(Pid::from_raw(i32::try_from(child.id()).unwrap_or(i32::MAX)), Signal::SIGKILL);
            let _ = child.wait();
        }
        sweep(&self.dir);
        if self.clock != 0 {
            clear_clocks();
        }
        // A test that returns an error does not panic. nextest shows its output only if it has failed.
        if (std::thread::panicking() || std::env::var_os("NEXTEST").is_some())
            && let Ok(log) = fs::read_to_string(self.log())
        {
            let lines: Vec<&str> = log.lines().filter(|line| !line.contains("changed the host")).collect();
            eprintln!("--- last lines of {}'s daemon", self.name);
            for line in lines.iter().skip(lines.len().saturating_sub(20)) {
                eprintln!("{line}");
            }
        }
    }
}

/// Removes what daemons have left below `dir`: shims and their containers, cgroups, then mounts. Only for clean-up.
pub fn sweep(dir: &Path) {
    // With a slash at the end, so that `host1` does not match `host10`.
    let dir = format!("{}/", dir.display());
    let Ok(processes) = fs::read_dir("/proc") else { return };
    for entry in processes.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|n| n.parse::<i32>().ok()) else { continue };
        let command = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let command = String::from_utf8_lossy(&command).replace('\0', " ");
        if command.contains(&dir) && command.contains("rn-shim") {
            // The shim first: it would record its container's exit, which no power failure leaves time for.
            for pid in [pid].into_iter().chain(children(pid)) {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
    }
    cgroup::remove_left(Path::new(&dir));
    let Ok(mounts) = fs::read_to_string("/proc/self/mounts") else { return };
    let mut points: Vec<&str> =
        mounts.lines().filter_map(|l| l.split(' ').nth(1)).filter(|p| p.starts_with(&dir)).collect();
    points.reverse();
    for point in points {
        if point.ends_with("/netns/wireguard") {
            // wireguard-go keeps its namespace alive, and ends with its device.
            let _ = crate::lan::command(Path::new(point), "ip").args(["link", "del", "wg0"]).output();
        }
        let _ = nix::mount::umount2(point, nix::mount::MntFlags::MNT_DETACH);
    }
}

fn children(pid: i32) -> Vec<i32> {
    fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))
        .unwrap_or_default()
        .split_whitespace()
        .filter_map(|p| p.parse().ok())
        .collect()
}

/// The standard output without the last newline, or an error if the program failed.
pub(crate) fn success(output: Output) -> Result<String> {
    ensure!(
        output.status.success(),
        "{}: {}{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}

/// Runs a command with one line as its input.
pub(crate) fn answered(mut command: Command, answer: &str) -> Result<Output> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    writeln!(child.stdin.take().context("no input")?, "{answer}")?;
    Ok(child.wait_with_output()?)
}

/// Resident memory of a process in bytes.
pub fn resident(pid: i32) -> Result<u64> {
    let statm = fs::read_to_string(format!("/proc/{pid}/statm"))?;
    let pages: u64 = statm.split(' ').nth(1).context("statm")?.parse()?;
    Ok(pages * 4096)
}

/// Measures how long `f` takes.
pub fn timed<T>(f: impl FnOnce() -> Result<T>) -> Result<(Duration, T)> {
    let start = std::time::Instant::now();
    let value = f()?;
    Ok((start.elapsed(), value))
}

/// Opens a file for appending, and creates it if necessary.
pub fn append(path: &Path) -> Result<File> {
    Ok(OpenOptions::new().create(true).append(true).open(path)?)
}

/// Removes the shared memory of processes that ran with libfaketime and were killed. Its name contains the pid.
fn clear_clocks() {
    for entry in fs::read_dir("/dev/shm").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let number = name.strip_prefix("faketime_shm_").or_else(|| name.strip_prefix("sem.faketime_sem_"));
        if number.is_some_and(|n| !Path::new("/proc").join(n).exists()) {
            // Fails if another host's drop was faster.
            let _ = fs::remove_file(entry.path());
        }
    }
}
