//! Runs another process in a running container, with the same restrictions as the first one.
//!
//! There are three processes. This one waits and returns the exit code. A helper joins the container's cgroups and
//! namespaces. The helper then clones the program's process as *our* child, because only a new process is in the pid
//! namespace that was joined.

use std::{
    fs::{self, File},
    io::{Read, Write},
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::Path,
};

use anyhow::{Context, Result, anyhow, bail};
use libcontainer::{apparmor, capabilities, oci_spec::runtime::Spec, syscall::syscall::create_syscall};
use nix::{
    errno::Errno,
    fcntl::OFlag,
    sched::{CloneFlags, setns},
    sys::{
        prctl,
        signal::Signal,
        statfs::fstatfs,
        wait::{WaitStatus, waitpid},
    },
    unistd::{
        ForkResult, Gid, Pid, Uid, chdir, dup2_stderr, dup2_stdin, dup2_stdout, fork, pipe2, setgroups,
        setresgid, setresuid, setsid,
    },
};
use shim_wire::{ExecSpec, ProgramError, ProgramFault, socket};

use crate::{bundle, cgroup, pidfd, program, restrictions::Restrictions, subreaper};

/// Magic number of the file system for pseudo-terminals (`linux/magic.h`).
const DEVPTS_MAGIC: i64 = 0x1cd1;

/// Runs a program in a container and returns its exit code.
pub fn exec(request: &Path) -> Result<u8> {
    let text = fs::read(request).with_context(|| format!("read {}", request.display()))?;
    let _ = fs::remove_file(request);
    let exec: ExecSpec = serde_json::from_slice(&text).context("exec: not a valid request")?;
    let spec = bundle::load(&exec.bundle)?;
    let restrictions = match exec.privileged {
        true => Restrictions::privileged(&spec),
        false => Restrictions::of(&spec, exec.uid)?,
    };
    let console = exec.console.as_deref().map(connect).transpose()?;
    let report = exec.report.as_deref().map(connect).transpose()?;

    // Otherwise the program would inherit the daemon's score, and the container's own program would be killed in its place when
    // memory runs out. Only a dumpable process may set it.
    let score = spec.process().as_ref().and_then(|process| process.oom_score_adj()).unwrap_or_default();
    // This is a file of the kernel, not on a disk.
    #[allow(clippy::disallowed_methods)]
    let _ = fs::write("/proc/self/oom_score_adj", score.to_string());

    // From here on, processes in the container must not access this one through /proc: it still belongs to the host.
    prctl::set_dumpable(false).context("become undumpable")?;
    let target = pidfd::open(Pid::from_raw(exec.pid)).map_err(|_| anyhow!("the container is not running"))?;
    let (pid_out, pid_in) = pipe2(OFlag::O_CLOEXEC).context("pipe")?;
    // SAFETY: this process has one thread.
    match unsafe { fork() }.context("fork")? {
        ForkResult::Child => {
            drop(pid_out);
            let code = match enter(&exec, &target, pid_in) {
                Ok(Role::Helper) => 0,
                Ok(Role::Program) => match confine(&exec, &spec, console.as_ref()) {
                    Ok(()) => {
                        if exec.kills_children {
                            subreaper::interpose(&restrictions, subreaper::Subject::HealthCheck);
                        }
                        let error = program::become_program(&exec.args, &exec.env, &restrictions);
                        fail(&error, report.as_ref())
                    }
                    Err(error) => fail(&cannot_run(&error), report.as_ref()),
                },
                Err(error) => fail(&cannot_run(&error), report.as_ref()),
            };
            // SAFETY: ends this process without running what belongs to the parent (buffers, destructors).
            unsafe { libc::_exit(code) }
        }
        ForkResult::Parent { child } => {
            drop((pid_in, console, report));
            let mut text = String::new();
            File::from(pid_out).read_to_string(&mut text).context("read the process id")?;
            let helper = code_of(child)?;
            match text.parse() {
                Ok(pid) => code_of(Pid::from_raw(pid)),
                Err(_) => Ok(helper),
            }
        }
    }
}

fn cannot_run(error: &anyhow::Error) -> ProgramError {
    ProgramError { fault: ProgramFault::CannotRun, message: format!("exec: {error:#}") }
}

/// Tells why the program does not run, and returns the exit code.
fn fail(error: &ProgramError, report: Option<&UnixStream>) -> i32 {
    eprintln!("{error}");
    let _ = report.map(|report| serde_json::to_writer(report, error));
    error.fault as i32
}

fn code_of(pid: Pid) -> Result<u8> {
    loop {
        let code = match waitpid(pid, None) {
            Ok(WaitStatus::Exited(_, code)) => code,
            Ok(WaitStatus::Signaled(_, signal, _)) => 128 + signal as i32,
            Ok(_) | Err(Errno::EINTR) => continue,
            Err(error) => return Err(error).context("wait for the program"),
        };
        return Ok(u8::try_from(code).unwrap_or(u8::MAX));
    }
}

fn connect(path: &Path) -> Result<UnixStream> {
    socket::at(path, UnixStream::connect).with_context(|| format!("connect to {}", path.display()))
}

enum Role {
    Helper,
    Program,
}

/// Enters the container's namespaces and forks: returns once in each process.
fn enter(exec: &ExecSpec, target: &OwnedFd, pid_in: OwnedFd) -> Result<Role> {
    cgroup::join(&exec.cgroup, Pid::from_raw(exec.pid))?;
    // The cgroup namespace must be joined after the cgroups, and together with the others.
    let all = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWPID
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWCGROUP;
    setns(target, all).context("enter the container's namespaces")?;
    // SAFETY: like fork, but the child gets our parent as its parent; this process has one thread, and no memory is passed.
    let pid = unsafe { libc::syscall(libc::SYS_clone, libc::CLONE_PARENT, 0, 0, 0, 0) };
    match Errno::result(pid).context("fork into the container")? {
        0 => Ok(Role::Program),
        pid => {
            File::from(pid_in).write_all(pid.to_string().as_bytes()).context("report the process id")?;
            Ok(Role::Helper)
        }
    }
}

/// Prepares this process for the user's program, up to its [`Restrictions`]. The order matters: each step takes away rights
/// that earlier ones needed.
fn confine(exec: &ExecSpec, spec: &Spec, console: Option<&UnixStream>) -> Result<()> {
    let process = spec.process().as_ref().ok_or_else(|| anyhow!("the container has no process"))?;
    let syscall = create_syscall();
    if let Some(profile) = process.apparmor_profile().as_deref().filter(|_| !exec.privileged) {
        apparmor::apply_profile(profile).with_context(|| format!("apply the AppArmor profile {profile}"))?;
    }
    setsid().context("setsid")?;
    for limit in process.rlimits().iter().flatten() {
        syscall.set_rlimit(limit).context("set resource limits")?;
    }
    chdir(&exec.cwd).map_err(|error| anyhow!("chdir to {}: {}", exec.cwd.display(), error.desc()))?;
    // From here on, errors appear on the user's terminal.
    if let Some(console) = console {
        make_terminal(exec, console)?;
    }
    let groups: Vec<Gid> = exec.groups.iter().copied().map(Gid::from_raw).collect();
    setgroups(&groups).context("set groups")?;
    prctl::set_keepcaps(true).context("keep capabilities")?;
    let (uid, gid) = (Uid::from_raw(exec.uid), Gid::from_raw(exec.gid));
    setresgid(gid, gid, gid).context("set the group")?;
    setresuid(uid, uid, uid).context("set the user")?;
    capabilities::reset_effective(syscall.as_ref()).context("regain capabilities")?;
    let _ = prctl::set_keepcaps(false);
    // SAFETY: marks descriptors, touches no memory.
    unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_int::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    // If our parent is killed, for example after a timeout, kill this program too. Set here because changing the user resets
    // it.
    prctl::set_pdeathsig(Signal::SIGKILL).context("set the signal at the parent's death")
}

/// Creates a terminal in the container. The slave side becomes our standard streams, the master side is sent to the daemon.
fn make_terminal(exec: &ExecSpec, console: &UnixStream) -> Result<()> {
    let master: OwnedFd =
        File::options().read(true).write(true).open("/dev/pts/ptmx").context("open /dev/pts/ptmx")?.into();
    if fstatfs(&master).context("statfs /dev/pts/ptmx")?.filesystem_type().0 != DEVPTS_MAGIC {
        bail!("/dev/pts is not a file system of terminals");
    }
    let (rows, cols) = exec.size;
    let size = libc::winsize { ws_row: rows, ws_col: cols, ws_xpixel: 0, ws_ypixel: 0 };
    let unlock: libc::c_int = 0;
    // SAFETY: each pointer is to a live value of the type that its request reads.
    let slave = unsafe {
        Errno::result(libc::ioctl(master.as_raw_fd(), libc::TIOCSPTLCK, &raw const unlock))
            .context("unlock the terminal")?;
        Errno::result(libc::ioctl(master.as_raw_fd(), libc::TIOCSWINSZ, &raw const size))
            .context("size the terminal")?;
        // Open the slave through the master, not by name: the container controls what the name leads to.
        let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
        let slave = Errno::result(libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags))
            .context("open the terminal")?;
        OwnedFd::from_raw_fd(slave)
    };
    // SAFETY: takes numbers only.
    Errno::result(unsafe { libc::ioctl(slave.as_raw_fd(), libc::TIOCSCTTY, 0) })
        .context("take the terminal")?;
    let _ = nix::unistd::fchown(&slave, Some(Uid::from_raw(exec.uid)), None);
    dup2_stdin(&slave).context("dup2")?;
    dup2_stdout(&slave).context("dup2")?;
    dup2_stderr(&slave).context("dup2")?;
    socket::send(console, b"pty", &[master]).context("hand over the terminal")
}
