//! A parent for a program in a process namespace that is not its own, which kills the program's processes and reaps them.
//!
//! Killed from outside, they would become children of the namespace's first process. That seldom reaps them, and PostgreSQL takes
//! one that was killed for a crash of its own.

use std::fs;

use nix::{
    errno::Errno,
    sys::{
        prctl,
        signal::{SigSet, Signal, kill, killpg},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{ForkResult, Pid, fork, getpid, setpgid, tcsetpgrp},
};
use shim_wire::ProgramFault;

use crate::restrictions::Restrictions;

/// What the kernel sends when `rn-shim` has been killed, and the daemon to stop a container.
const GIVEN_UP: Signal = Signal::SIGTERM;

/// What the program is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// Its process group is killed if it is given up.
    HealthCheck,
    /// The program of a container. It gets the terminal and all other signals, and none of its processes outlives it.
    Container,
}

/// Forks, and returns in the child only. If the container has no room for another process, this one goes on as the program.
pub fn interpose(restrictions: &Restrictions, subject: Subject) {
    let signals = match subject {
        Subject::HealthCheck => GIVEN_UP | Signal::SIGCHLD,
        Subject::Container => SigSet::all(),
    };
    if signals.thread_block().and_then(|()| prctl::set_child_subreaper(true)).is_err() {
        return;
    }
    // Processes in the namespace must not reach the host's files through this one.
    let _ = prctl::set_dumpable(false);
    // SAFETY: this process has one thread.
    let Ok(forked) = (unsafe { fork() }) else { return };
    let ForkResult::Parent { child } = forked else {
        let _ = setpgid(Pid::from_raw(0), Pid::from_raw(0));
        let _ = prctl::set_pdeathsig(Signal::SIGKILL);
        if subject == Subject::Container {
            // This fails if there is no terminal.
            let _ = tcsetpgrp(std::io::stdin(), getpid());
        }
        return;
    };
    // Both set the group, since either may run first.
    let _ = setpgid(child, child);
    let _ = prctl::set_pdeathsig(GIVEN_UP);
    // SAFETY: nothing that owns one of these descriptors is used or dropped before `_exit`.
    unsafe { libc::syscall(libc::SYS_close_range, 0, libc::c_int::MAX, 0) };
    // It stays in the container, so it must have nothing that the container has not.
    let code = match restrictions.apply() {
        Ok(()) => wait(child, signals),
        Err(_) => None,
    };
    if code.is_none() && killpg(child, Signal::SIGKILL).is_ok() {
        while matches!(waitpid(Pid::from_raw(-child.as_raw()), None), Ok(_) | Err(Errno::EINTR)) {}
    }
    let given_up = match subject {
        Subject::HealthCheck => ProgramFault::CannotRun as i32,
        Subject::Container => {
            kill_descendants();
            128 + Signal::SIGKILL as i32
        }
    };
    // SAFETY: ends this process without running what belongs to its parent (buffers, destructors).
    unsafe { libc::_exit(code.unwrap_or(given_up)) }
}

/// The program's exit code; none if it is given up.
fn wait(program: Pid, signals: SigSet) -> Option<i32> {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG | WaitPidFlag::WUNTRACED)).ok()? {
            WaitStatus::Exited(pid, code) if pid == program => return Some(code),
            WaitStatus::Signaled(pid, signal, _) if pid == program => return Some(128 + signal as i32),
            // There is no shell that could continue it after Ctrl-Z.
            WaitStatus::Stopped(pid, Signal::SIGTSTP) if pid == program => {
                _ = killpg(program, Signal::SIGCONT)
            }
            WaitStatus::StillAlive => match signals.wait() {
                Ok(GIVEN_UP) => return None,
                Ok(Signal::SIGCHLD) => {}
                Ok(other) => _ = killpg(program, other),
                // A seccomp profile may forbid it.
                Err(_) => std::thread::sleep(std::time::Duration::from_millis(10)),
            },
            _ => {}
        }
    }
}

/// The children of each process that is killed become ours, and are found in the next round.
fn kill_descendants() {
    loop {
        let mut killed = children();
        killed.retain(|child| kill(*child, Signal::SIGKILL).is_ok());
        if killed.is_empty() {
            return;
        }
        for child in killed {
            let _ = waitpid(child, None);
        }
    }
}

/// Goes through all processes, since not every kernel has a list of one's children.
fn children() -> Vec<Pid> {
    let own = getpid();
    let is_child = |pid: &Pid| {
        let stat = fs::read(format!("/proc/{pid}/stat")).unwrap_or_default();
        parent(&String::from_utf8_lossy(&stat)) == Some(own)
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    numbers.map(Pid::from_raw).filter(is_child).collect()
}

/// The second field after the program's name, which may contain spaces and parentheses.
fn parent(stat: &str) -> Option<Pid> {
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_whitespace().nth(1)?.parse().ok().map(Pid::from_raw)
}
