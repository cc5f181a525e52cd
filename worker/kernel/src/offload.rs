//! The offloads of a device, as `ethtool -K` switches them.

use std::{
    io,
    os::fd::{AsFd, AsRawFd},
    time::Duration,
};

use nix::errno::Errno;
use rustix::{
    fs::{Mode, OFlags, openat},
    mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen},
};

/// The values are the commands of `linux/ethtool.h`.
#[derive(Clone, Copy)]
pub(super) enum Offload {
    /// Segmentation depends on it.
    TxChecksum = 0x17,
    Tso = 0x1f,
    Gro = 0x2c,
}

/// The device is in the socket's namespace.
pub(super) fn set(socket: impl AsFd, device: &str, offload: Offload, on: bool) -> io::Result<()> {
    let mut value = [offload as u32, on.into()];
    let mut request = libc::ifreq {
        ifr_name: std::array::from_fn(|at| device.as_bytes().get(at).map_or(0, |byte| *byte as libc::c_char)),
        ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_data: value.as_mut_ptr().cast() },
    };
    // SAFETY: the request points to a `struct ethtool_value`, and both outlive the call.
    Errno::result(unsafe {
        libc::ioctl(socket.as_fd().as_raw_fd(), libc::SIOCETHTOOL as _, &raw mut request)
    })?;
    Ok(())
}

/// The device is in the calling thread's namespace. `/sys` may show another one, so this uses a mount of its own.
pub(super) fn set_gro_flush_timeout(device: &str, timeout: Duration) -> io::Result<()> {
    let sysfs = fsopen("sysfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&sysfs)?;
    let root = fsmount(&sysfs, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    let path = format!("class/net/{device}/gro_flush_timeout");
    let file = openat(&root, path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
    rustix::io::write(file, timeout.as_nanos().to_string().as_bytes())?;
    Ok(())
}
