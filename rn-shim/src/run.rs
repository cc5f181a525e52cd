//! Starts the shim of a container.

use std::{
    fs,
    io::{Read, Write},
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
        unix::{
            fs::DirBuilderExt,
            net::{UnixListener, UnixStream},
        },
    },
    path::Path,
};

use anyhow::{Context, Result, anyhow, bail};
use nix::{
    errno::Errno,
    fcntl::OFlag,
    poll::{PollFd, PollFlags, PollTimeout},
    sys::{
        prctl,
        signal::{SigHandler, Signal, signal},
        wait::waitpid,
    },
    unistd::{ForkResult, Pid, dup2_stderr, dup2_stdout, fork, pipe2, setsid},
};
use shim_wire::{CREATED, EXIT_FILE, ExitStatus, SOCKET_FILE, SPEC_FILE, STARTED_FILE, ShimSpec};

use crate::{attach, cgroup, create, device_filter, files, logfile::now_nanos, monitor};

/// Time limit for creating a container, in ms, without the time to fill its new volumes. Normally it takes 20.
const CREATE_LIMIT: u16 = 60_000;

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
    monitor::save(dir, &status)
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
    let _ = fs::remove_dir_all(&spec.run_dir);
    // Only these clients still need this process; the container may already be started again.
    attach::deliver(result?);
    Ok(())
}

fn serve(dir: &Path, spec: &ShimSpec, contents: Vec<Vec<u8>>) -> Result<Vec<attach::Client>> {
    let listener = listen(&spec.run_dir.join(SOCKET_FILE))?;
    let console = spec.terminal.then(|| listen(&spec.run_dir.join(create::CONSOLE_FILE))).transpose()?;
    let (pid, streams, until_exec) = make(spec, &contents, &listener, console)?;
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

fn kill(pid: Pid) {
    let _ = nix::sys::signal::kill(pid, Signal::SIGKILL);
    let _ = waitpid(pid, None);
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

/// Binds a socket, even if its path is longer than a socket address can hold.
fn listen(path: &Path) -> Result<UnixListener> {
    let what = || format!("listen on {}", path.display());
    let parent = path.parent().ok_or_else(|| anyhow!("{} has no directory", path.display()))?;
    let name = path.file_name().ok_or_else(|| anyhow!("{} has no name", path.display()))?;
    let dir = fs::File::open(parent).with_context(what)?;
    let short = Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string()).join(name);
    UnixListener::bind(short).with_context(what)
}

fn pipe() -> Result<(OwnedFd, OwnedFd)> {
    pipe2(OFlag::O_CLOEXEC).context("pipe")
}

/// Creates the container in a child process, which frees its memory when it ends. Returns the container's first process, its
/// streams, and a pipe that is closed when that process executes the container's program.
fn make(
    spec: &ShimSpec,
    contents: &[Vec<u8>],
    listener: &UnixListener,
    console: Option<UnixListener>,
) -> Result<(Pid, monitor::Streams, OwnedFd)> {
    let (answer, answer_in) = pipe()?;
    let (stdout, stdout_in) = pipe()?;
    let (stderr, stderr_in) = pipe()?;
    let (stdin_out, stdin) = match spec.stdin && !spec.terminal {
        true => pipe().map(|(out, stdin)| (Some(out), Some(stdin)))?,
        false => (None, None),
    };
    // SAFETY: this process has one thread.
    let child = match unsafe { fork() }.context("fork")? {
        ForkResult::Parent { child } => child,
        ForkResult::Child => {
            // Otherwise this copy of its write end would keep the input from ever ending.
            drop((answer, stdin));
            // The container's process would keep this copy until it is started, and a killed shim would seem to be alive.
            // SAFETY: this process ends below, without using or dropping the listener.
            unsafe { libc::close(listener.as_raw_fd()) };
            let answer_in = fs::File::from(answer_in);
            let filling = || (&answer_in).write_all(b"\n");
            let result = create::create(spec, contents, stdin_out, [stdout_in, stderr_in], filling);
            let text = match result {
                Ok(pid) => format!("{pid}\n"),
                Err(error) => format!("{}\n", format!("{error:#}").replace('\n', " ")),
            };
            let _ = (&answer_in).write_all(text.as_bytes());
            // SAFETY: ends this process without running what belongs to the parent (buffers, destructors).
            unsafe { libc::_exit(0) }
        }
    };
    drop((answer_in, stdin_out, stdout_in, stderr_in));
    let mut answer = fs::File::from(answer);
    // An empty line says that it begins to fill volumes, which may take long, and another one that they are full.
    let mut text = read_line(&mut answer, child, CREATE_LIMIT.into())?;
    if text == "\n" {
        text = read_line(&mut answer, child, PollTimeout::NONE)?;
    }
    let mut master = None;
    if text == "\n" {
        if let Some(listener) = console {
            master = receive_master(&listener, &answer)?;
        }
        text = read_line(&mut answer, child, CREATE_LIMIT.into())?;
    }
    let _ = waitpid(child, None);
    let pid = match text.trim().parse::<i32>() {
        Ok(pid) if pid > 0 => Pid::from_raw(pid),
        _ if text.is_empty() => bail!("the process that makes the container died"),
        _ => bail!("{}", text.trim()),
    };
    match (spec.terminal, master) {
        (false, _) => Ok((pid, monitor::Streams::Pipes { stdin, stdout, stderr }, answer.into())),
        (true, Some(master)) => Ok((pid, monitor::Streams::Terminal(master), answer.into())),
        (true, None) => {
            kill(pid);
            bail!("the container did not return its terminal")
        }
    }
}

/// Reads a line, with a time limit; empty if the pipe ends. It cannot wait for that end, since the container's first process
/// holds a copy until it is started. An error if the daemon stops waiting: its successor creates the container anew in the same
/// directories.
fn read_line(answer: &mut fs::File, child: Pid, limit: PollTimeout) -> Result<String> {
    use std::os::fd::AsFd;
    let mut text = Vec::new();
    // Not more, because the next line may be there already.
    let mut byte = [0];
    // A pipe to the daemon.
    let daemon = std::io::stdout();
    loop {
        let mut ready =
            [PollFd::new(answer.as_fd(), PollFlags::POLLIN), PollFd::new(daemon.as_fd(), PollFlags::empty())];
        match nix::poll::poll(&mut ready, limit) {
            Err(Errno::EINTR) => continue,
            Err(error) => return Err(error).context("poll"),
            Ok(0) => {
                kill(child);
                bail!("creating the container took more than a minute");
            }
            Ok(_) if ready[1].revents().is_some_and(|events| events.contains(PollFlags::POLLERR)) => {
                kill(child);
                bail!("the daemon no longer waits for the container");
            }
            Ok(_) => {}
        }
        match answer.read(&mut byte).context("read from the process that makes the container")? {
            0 => break,
            _ => text.extend(byte),
        }
        if text.ends_with(b"\n") {
            break;
        }
    }
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Receives the master side of the terminal from the container's first process; `None` if creating the container fails
/// before that.
fn receive_master(listener: &UnixListener, answer: &fs::File) -> Result<Option<OwnedFd>> {
    use std::os::fd::AsFd;
    let mut ready =
        [PollFd::new(listener.as_fd(), PollFlags::POLLIN), PollFd::new(answer.as_fd(), PollFlags::POLLIN)];
    while let Err(Errno::EINTR) = nix::poll::poll(&mut ready, CREATE_LIMIT) {}
    let connected =
        ready.first().and_then(|fd| fd.revents()).is_some_and(|events| events.contains(PollFlags::POLLIN));
    if !connected {
        return Ok(None);
    }
    let (stream, _) = listener.accept().context("accept on the console socket")?;
    // The process connects early and sends much later; if it fails in between, the connection is closed.
    receive_descriptor(&stream)
}

fn receive_descriptor(stream: &UnixStream) -> Result<Option<OwnedFd>> {
    use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
    let mut bytes = [0; 4096];
    let mut space = nix::cmsg_space!([RawFd; 1]);
    let mut iov = [std::io::IoSliceMut::new(&mut bytes)];
    let message = recvmsg::<()>(stream.as_raw_fd(), &mut iov, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC)
        .context("receive the terminal")?;
    for control in message.cmsgs().context("receive the terminal")? {
        if let ControlMessageOwned::ScmRights(fds) = control
            && let Some(fd) = fds.first()
        {
            // SAFETY: the kernel has just made this descriptor for us.
            return Ok(Some(unsafe { OwnedFd::from_raw_fd(*fd) }));
        }
    }
    Ok(None)
}

/// The daemon reads our standard output and error until they are closed.
fn release_standard_streams() -> Result<()> {
    let null = fs::OpenOptions::new().read(true).write(true).open("/dev/null").context("open /dev/null")?;
    dup2_stdout(&null).context("dup2")?;
    dup2_stderr(&null).context("dup2")?;
    Ok(())
}
