//! A parent for a health check inside its container, which kills the check's processes when it is given up, and reaps them.
//!
//! Killed from outside, they would become zombies of the container's first process, which seldom reaps.

use nix::{
    errno::Errno,
    sys::{
        prctl,
        signal::{SigSet, Signal, killpg},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{ForkResult, Pid, fork, setpgid},
};
use shim_wire::ProgramFault;

use crate::restrictions::Restrictions;

/// What the kernel sends when `rn-shim exec` has been killed.
const GIVEN_UP: Signal = Signal::SIGTERM;

/// Forks, and returns in the child only. If the container has no room for another process, this one goes on as the program.
pub fn interpose(restrictions: &Restrictions) {
    let signals = GIVEN_UP | Signal::SIGCHLD;
    if signals.thread_block().and_then(|()| prctl::set_child_subreaper(true)).is_err() {
        return;
    }
    // SAFETY: this process has one thread.
    let Ok(forked) = (unsafe { fork() }) else { return };
    let ForkResult::Parent { child } = forked else {
        let _ = setpgid(Pid::from_raw(0), Pid::from_raw(0));
        let _ = prctl::set_pdeathsig(Signal::SIGKILL);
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
    // SAFETY: ends this process without running what belongs to its parent (buffers, destructors).
    unsafe { libc::_exit(code.unwrap_or(ProgramFault::CannotRun as i32)) }
}

/// The program's exit code; none if it is given up.
fn wait(program: Pid, signals: SigSet) -> Option<i32> {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)).ok()? {
            WaitStatus::Exited(pid, code) if pid == program => return Some(code),
            WaitStatus::Signaled(pid, signal, _) if pid == program => return Some(128 + signal as i32),
            WaitStatus::StillAlive => match signals.wait() {
                Ok(GIVEN_UP) => return None,
                Ok(_) => {}
                // A seccomp profile may forbid it.
                Err(_) => std::thread::sleep(std::time::Duration::from_millis(10)),
            },
            _ => {}
        }
    }
}
