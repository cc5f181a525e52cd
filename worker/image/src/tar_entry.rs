//! Creates what an entry of a tar describes, for images and for `docker cp`.

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{OpenOptionsExt, PermissionsExt, lchown},
    },
    path::Path,
};

use nix::{
    fcntl::AT_FDCWD,
    sys::{
        stat::{Mode, SFlag, UtimensatFlags, makedev, mknod, utimensat},
        time::TimeSpec,
    },
};
use tar_reader::{Kind, Time};
use userns::IdMap;

/// The user and group `nobody`, as which the kernel shows ids that do not exist in a user namespace.
const OVERFLOW_ID: u32 = 65534;

/// The user or group of an entry; none if it is no valid id. The greatest number means "leave it unchanged" to the kernel.
pub fn owner(id: u64) -> Option<u32> {
    u32::try_from(id).ok().filter(|id| *id != u32::MAX)
}

/// Sets a file's owner. Returns whether it is the one asked for: in a user namespace that lacks an id, `nobody` takes its place.
pub fn set_owner(path: &Path, uid: Option<u32>, gid: Option<u32>) -> io::Result<bool> {
    let nearest = |id: Option<u32>, map: &IdMap| id.map(|id| if map.contains(id) { id } else { OVERFLOW_ID });
    let set = userns::current().map_or((uid, gid), |ns| (nearest(uid, &ns.uids), nearest(gid, &ns.gids)));
    lchown(path, set.0, set.1).map(|()| set == (uid, gid))
}

/// Sets a file's permissions. `chmod` would follow a link, even out of the container, and a running container can put one in
/// place of the file at any time.
pub fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    let file = File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(path)?;
    if file.metadata()?.is_symlink() {
        return Err(io::Error::other("was replaced with a symbolic link meanwhile"));
    }
    // This link in /proc leads to the open file itself. `fchmod` does not accept a descriptor that cannot be read.
    fs::set_permissions(format!("/proc/self/fd/{}", file.as_raw_fd()), Permissions::from_mode(mode))
}

/// Whether an entry is a device that cannot be created here. A user namespace allows only whiteouts. As in Docker, the others
/// are left out: containers get a `/dev` of their own.
pub fn is_forbidden(kind: Kind) -> bool {
    matches!(kind, Kind::Char(..) | Kind::Block(..))
        && kind != Kind::Char(0, 0)
        && userns::current().is_some()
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
