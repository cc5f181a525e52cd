//! Descriptors of processes. Unlike a process id, one never comes to mean another process, and it is readable once its process
//! has ended.

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use nix::{errno::Errno, unistd::Pid};

pub fn open(pid: Pid) -> Result<OwnedFd, Errno> {
    // SAFETY: takes two numbers and makes a descriptor.
    let fd = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid.as_raw(), 0) })?;
    let fd = RawFd::try_from(fd).map_err(|_| Errno::EBADF)?;
    // SAFETY: the kernel has just made this descriptor for us.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

pub fn send_signal(pidfd: &OwnedFd, signal: i32) -> Result<(), Errno> {
    let no_info = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: no memory is passed (the siginfo pointer is null, which the call allows).
    let sent = unsafe { libc::syscall(libc::SYS_pidfd_send_signal, pidfd.as_raw_fd(), signal, no_info, 0) };
    Errno::result(sent).map(drop)
}
