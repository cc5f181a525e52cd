//! The child process in which the shim creates a container, and the shim's wait for its answers.

use std::{
    fs,
    io::{Read, Write},
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::net::UnixListener,
    },
    rc::Rc,
};

use anyhow::{Context, Result, bail};
use nix::{
    errno::Errno,
    fcntl::OFlag,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        signal::Signal,
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{ForkResult, Pid, fork, pipe2, setpgid},
};
use shim_wire::{ProgramError, ShimSpec, socket};

use crate::{create, monitor, pidfd};

/// Time limit for creating a container, in ms, without the time to fill its new volumes. Normally it takes 20.
const CREATE_LIMIT: u16 = 60_000;

/// Kills a child and waits for its end.
pub fn kill(pid: Pid) {
    let _ = nix::sys::signal::kill(pid, Signal::SIGKILL);
    let _ = waitpid(pid, None);
}

/// Kills a child and the processes that it has cloned for us, and waits for their end. They may not be in the container's cgroup
/// yet, and would create it again after its removal.
fn kill_group(leader: Pid) {
    let group = Pid::from_raw(-leader.as_raw());
    let _ = nix::sys::signal::kill(group, Signal::SIGKILL);
    while matches!(waitpid(group, None), Ok(_) | Err(Errno::EINTR)) {}
}

/// Reaps the children that have ended. A container's first process has left that group when it fails to find its program.
pub fn reap_ended() {
    while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok_and(|status| status != WaitStatus::StillAlive) {}
}

fn pipe() -> Result<(OwnedFd, OwnedFd)> {
    pipe2(OFlag::O_CLOEXEC).context("pipe")
}

/// Creates the container in a child process, which frees its memory when it ends. Returns the container's first process, its
/// streams, and a pipe that is closed when that process executes the container's program.
pub fn make(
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
            // Both processes do this, since either may come first.
            let _ = setpgid(Pid::this(), Pid::this());
            // Otherwise this copy of its write end would keep the input from ever ending.
            drop((answer, stdin));
            // The container's process would keep this copy until it is started, and a killed shim would seem to be alive.
            // SAFETY: this process ends below, without using or dropping the listener.
            unsafe { libc::close(listener.as_raw_fd()) };
            let answer_in = Rc::new(fs::File::from(answer_in));
            let filling = || (&*answer_in).write_all(b"\n");
            let result =
                create::create(spec, contents, stdin_out, [stdout_in, stderr_in], &answer_in, filling);
            let text = match result {
                Ok(pid) => format!("{pid}\n"),
                Err(error) => format!("{}\n", format!("{error:#}").replace('\n', " ")),
            };
            let _ = (&*answer_in).write_all(text.as_bytes());
            // SAFETY: ends this process without running what belongs to the parent (buffers, destructors).
            unsafe { libc::_exit(0) }
        }
    };
    let _ = setpgid(child, child);
    drop((answer_in, stdin_out, stdout_in, stderr_in));
    let created = Creator::new(child, answer).and_then(|creator| creator.finish(console));
    let Created { pid, master, until_exec } = created.inspect_err(|_| kill_group(child))?;
    let _ = waitpid(child, None);
    // libcontainer's intermediate process is our child too, and would stay a zombie. The container has left that group.
    let _ = waitpid(Pid::from_raw(-child.as_raw()), None);
    match (spec.terminal, master) {
        (false, _) => Ok((pid, monitor::Streams::Pipes { stdin, stdout, stderr }, until_exec)),
        (true, Some(master)) => Ok((pid, monitor::Streams::Terminal(master), until_exec)),
        (true, None) => {
            kill(pid);
            bail!("the container did not return its terminal")
        }
    }
}

/// The shim's side of that child.
struct Creator {
    /// Tells of its end. The pipe does not: the container's first process holds a copy until it is started.
    process: OwnedFd,
    answer: fs::File,
}

struct Created {
    pid: Pid,
    /// The master side of the container's terminal.
    master: Option<OwnedFd>,
    until_exec: OwnedFd,
}

impl Creator {
    fn new(child: Pid, answer: OwnedFd) -> Result<Self> {
        Ok(Self { process: pidfd::open(child).context("pidfd_open")?, answer: answer.into() })
    }

    fn finish(self, console: Option<UnixListener>) -> Result<Created> {
        // An empty line says that it begins to fill volumes, which may take long, and another one that they are full.
        let mut line = self.read_line(CREATE_LIMIT.into())?;
        if line.is_empty() {
            line = self.read_line(PollTimeout::NONE)?;
        }
        let mut master = None;
        if line.is_empty() {
            if let Some(listener) = console {
                master = self.receive_master(&listener)?;
            }
            line = self.read_line(CREATE_LIMIT.into())?;
        }
        if let Ok(error) = serde_json::from_str::<ProgramError>(&line) {
            // That was the container's process. The child answers too, when libcontainer has cleaned up.
            let _ = self.read_line(CREATE_LIMIT.into());
            return Err(error.into());
        }
        match line.parse() {
            Ok(pid) if pid > 0 => {
                Ok(Created { pid: Pid::from_raw(pid), master, until_exec: self.answer.into() })
            }
            _ => bail!("{}", line.trim()),
        }
    }

    /// Waits until `fd` is readable (true), or the child has answered or ended (false). An error if the daemon stops waiting:
    /// its successor creates the container anew in the same directories.
    fn wait_for(&self, fd: BorrowedFd<'_>, limit: PollTimeout) -> Result<bool> {
        // A pipe to the daemon.
        let daemon = std::io::stdout();
        let mut fds = [
            PollFd::new(fd, PollFlags::POLLIN),
            PollFd::new(daemon.as_fd(), PollFlags::empty()),
            PollFd::new(self.answer.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.process.as_fd(), PollFlags::POLLIN),
        ];
        loop {
            match poll(&mut fds, limit) {
                Err(Errno::EINTR) => {}
                Err(error) => return Err(error).context("poll"),
                Ok(0) => bail!("creating the container took more than a minute"),
                Ok(_) => break,
            }
        }
        if fds[1].revents().is_some_and(|events| events.contains(PollFlags::POLLERR)) {
            bail!("the daemon no longer waits for the container");
        }
        // The kernel looks at them in turn, so what the child wrote just before its end may have been missed.
        let mut again = [PollFd::new(fd, PollFlags::POLLIN)];
        Ok(poll(&mut again, PollTimeout::ZERO).context("poll")? > 0)
    }

    /// The next answer, without its line break.
    fn read_line(&self, limit: PollTimeout) -> Result<String> {
        let mut text = Vec::new();
        // Not more, because the next line may be there already.
        let mut byte = [0];
        while self.wait_for(self.answer.as_fd(), limit)?
            && (&self.answer).read(&mut byte).context("read from the process that makes the container")? > 0
        {
            if byte == *b"\n" {
                return Ok(String::from_utf8_lossy(&text).into_owned());
            }
            text.extend(byte);
        }
        bail!("the process that makes the container died")
    }

    /// Receives the master side of the terminal from the container's first process; `None` if creating the container fails
    /// before that.
    fn receive_master(&self, listener: &UnixListener) -> Result<Option<OwnedFd>> {
        if !self.wait_for(listener.as_fd(), CREATE_LIMIT.into())? {
            return Ok(None);
        }
        let (stream, _) = listener.accept().context("accept on the console socket")?;
        // The connection is made early, and the descriptor is sent much later.
        match self.wait_for(stream.as_fd(), CREATE_LIMIT.into())? {
            true => Ok(socket::receive(&stream).context("receive the terminal")?.1.pop()),
            false => Ok(None),
        }
    }
}
