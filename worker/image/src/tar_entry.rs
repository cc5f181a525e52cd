//! Creates what an entry of a tar describes, for images and for `docker cp`.

use std::{io, path::Path};

use nix::{
    fcntl::AT_FDCWD,
    sys::{
        stat::{Mode, SFlag, UtimensatFlags, makedev, mknod, utimensat},
        time::TimeSpec,
    },
};
use tar_reader::Time;

/// The user or group of an entry; none if it is no valid id. The greatest number means "leave it unchanged" to the kernel.
pub fn owner(id: u64) -> Option<u32> {
    u32::try_from(id).ok().filter(|id| *id != u32::MAX)
}

/// Creates a device, a FIFO or, as character device 0:0, overlayfs's whiteout.
pub fn make_node(path: &Path, kind: SFlag, major: u32, minor: u32) -> io::Result<()> {
    Ok(mknod(path, kind, Mode::empty(), makedev(major.into(), minor.into()))?)
}

/// Sets a file's time of modification; for a link, that of the link itself.
pub fn set_time(path: &Path, modified: Time) -> io::Result<()> {
    let time = TimeSpec::new(modified.secs, modified.nanos.into());
    Ok(utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink)?)
}
