//! Starts the shim of a container.

use std::{
    fs,
    io::Write,
    os::unix::{fs::DirBuilderExt, net::UnixListener},
    path::Path,
};

use anyhow::{Context, Result};
use nix::{
    sys::{
        prctl,
        signal::{SigHandler, Signal, signal},
    },
    unistd::{ForkResult, dup2_stderr, dup2_stdout, fork, setsid},
};
use shim_wire::{
    CREATED, EXIT_FILE, ExitStatus, ProgramError, SOCKET_FILE, SPEC_FILE, STARTED_FILE, ShimSpec, now_nanos,
    socket,
};

use crate::{
    attach, cgroup, create,
    creator::{self, kill},
    device_filter, files, monitor,
};

/// Runs a container from its creation to its end. In the calling process this returns at once; the shim is its child.
pub fn run(dir: &Path) -> Result<()> {
    let spec = load(dir)?;
    let contents = files::read(&spec.files)?;
    // SAFETY: this process has one thread.
    match unsafe { fork() }.context("fork")? {
        ForkResult::Parent { .. } => Ok(()),
        ForkResult::Child => {
            let code = match shim(dir, &spec, contents) {
                Ok(()) => 0,
                Err(error) => {
                    // Standard error still leads to the daemon if the container could not be created; later it is /dev/null.
                    let _ = writeln!(std::io::stderr(), "{error:#}");
                    if let Some(error) = error.downcast_ref::<ProgramError>() {
                        let line = serde_json::to_string(error).unwrap_or_default();
                        let _ = writeln!(std::io::stdout(), "{line}");
                    }
                    1
                }
            };
            std::process::exit(code)
        }
    }
}

/// Cleans up after a container whose shim was killed, or after a reboot: kills what is left of it and writes an exit status
/// that says so.
pub fn reap(dir: &Path) -> Result<()> {
    let spec = load(dir)?;
    cgroup::remove(&spec.cgroup);
    let _ = fs::remove_dir_all(&spec.run_dir);
    if dir.join(EXIT_FILE).exists() {
        return Ok(());
    }
    let error = "its shim was killed, or the machine went down".to_owned();
    let started_at =
        fs::read_to_string(dir.join(STARTED_FILE)).ok().and_then(|text| text.trim().parse().ok());
    let status = ExitStatus {
        code: 137,
        error,
        started_at: started_at.unwrap_or_default(),
        finished_at: now_nanos() / 1_000_000,
        ..ExitStatus::default()
    };
    monitor::save(dir, &status, false)
}

fn load(dir: &Path) -> Result<ShimSpec> {
    let path = dir.join(SPEC_FILE);
    let text = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("{} is not valid", path.display()))
}

fn shim(dir: &Path, spec: &ShimSpec, contents: Vec<Vec<u8>>) -> Result<()> {
    detach()?;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&spec.run_dir)
        .with_context(|| format!("create {}", spec.run_dir.display()))?;
    let result = serve(dir, spec, contents);
    // The run directory must go last: the daemon takes its absence to mean that everything is cleaned up.
    cgroup::remove(&spec.cgroup);
    // A zombie in another container's process namespace would keep that one from ending until the machine's init reaps it.
    creator::reap_ended();
    let _ = fs::remove_dir_all(&spec.run_dir);
    // Only these clients still need this process; the container may already be started again.
    attach::deliver(result?);
    Ok(())
}

fn serve(dir: &Path, spec: &ShimSpec, contents: Vec<Vec<u8>>) -> Result<Vec<attach::Client>> {
    let listener = listen(&spec.run_dir.join(SOCKET_FILE))?;
    let console = spec.terminal.then(|| listen(&spec.run_dir.join(create::CONSOLE_FILE))).transpose()?;
    let (pid, streams, until_exec) = creator::make(spec, &contents, &listener, console)?;
    // The container has them now; this frees the memory.
    drop(contents);
    // Must happen before the program runs, because a socket belongs to the cgroup in which its process was when it was
    // created. If no eBPF programs need this group, an error does not matter: these hierarchies set no limits.
    if let Err(error) = cgroup::join_uncontrolled(&spec.cgroup, pid)
        && spec.needs_group
    {
        kill(pid);
        let way_out = "or start rnd with --virtual-addresses nftables";
        return Err(
            error.context(format!("move the container to its cgroup v2, which virtual IPs need ({way_out})"))
        );
    }
    if let Err(error) = device_filter::attach(&spec.cgroup, &spec.devices) {
        kill(pid);
        return Err(error.context("restrict access to devices"));
    }
    let monitor = match monitor::Monitor::new(dir, spec, listener, pid, streams, until_exec) {
        Ok(monitor) => monitor,
        Err(error) => {
            kill(pid);
            return Err(error);
        }
    };
    writeln!(std::io::stdout(), "{CREATED}").context("tell the daemon")?;
    release_standard_streams()?;
    monitor.run()
}

/// Leaves the daemon's session, so that signals to it do not reach the shim.
fn detach() -> Result<()> {
    setsid().context("setsid")?;
    std::env::set_current_dir("/").context("chdir /")?;
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    // The container's first process is cloned as our child. If a helper process in between dies early, its children become
    // ours too.
    prctl::set_child_subreaper(true).context("become a subreaper")?;
    let _ = prctl::set_name(c"rn-shim");
    // The shim is small and the container depends on it, so it should be among the last to be killed when memory runs out.
    // This is a file of the kernel, not on a disk.
    #[allow(clippy::disallowed_methods)]
    let _ = fs::write("/proc/self/oom_score_adj", "-998");
    for ignored in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM] {
        // SAFETY: SIG_IGN runs no code.
        unsafe { signal(ignored, SigHandler::SigIgn) }.context("ignore signals")?;
    }
    Ok(())
}

fn listen(path: &Path) -> Result<UnixListener> {
    socket::at(path, UnixListener::bind).with_context(|| format!("listen on {}", path.display()))
}

/// The daemon reads our standard output and error until they are closed.
fn release_standard_streams() -> Result<()> {
    let null = fs::OpenOptions::new().read(true).write(true).open("/dev/null").context("open /dev/null")?;
    dup2_stdout(&null).context("dup2")?;
    dup2_stderr(&null).context("dup2")?;
    Ok(())
}
