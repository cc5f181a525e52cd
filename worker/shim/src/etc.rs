//! Places for `hosts`, `resolv.conf` and `hostname`, which are mounted above whatever is at `/etc`.

use std::{
    fs,
    os::fd::{AsRawFd, OwnedFd},
    path::Path,
};

use oci_spec::runtime::{Mount, Spec};
use shim_wire::ETC_FILES;

pub const DIR: &str = "/etc";

/// Creates those that the image's directory lacks, so that a volume which is filled from it has them too.
pub fn make_places(dir: &OwnedFd) {
    for name in ETC_FILES {
        // If one cannot be made, libcontainer tries again, or its mount is left out.
        let _ = fs::File::create_new(Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string()).join(name));
    }
}

/// Leaves out those for which a read-only mount at `/etc` has no place. A link may lead to where none can be made either.
pub fn skip_unplaceable(spec: &mut Spec) {
    let Some(mounts) = spec.mounts_mut() else { return };
    let is_read_only = |mount: &&Mount| mount.options().iter().flatten().any(|option| option == "ro");
    let at_etc =
        mounts.iter().rfind(|mount| mount.destination().components().eq(Path::new(DIR).components()));
    let Some(source) = at_etc.filter(is_read_only).and_then(|mount| mount.source().clone()) else { return };
    for name in ETC_FILES {
        if !source.join(name).symlink_metadata().is_ok_and(|place| place.is_file()) {
            mounts.retain(|mount| *mount.destination() != Path::new(DIR).join(name));
        }
    }
}
