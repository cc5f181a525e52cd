//! Loads compiled objects into the kernel.

use std::{path::PathBuf, thread};

use aya::{Ebpf, EbpfError, EbpfLoader, VerifierLogLevel};
use nix::{
    sched::{CloneFlags, unshare},
    unistd::chroot,
};

/// Loads an object, with some of its maps pinned at these paths.
pub(crate) fn load(object: &[u8], pins: Vec<(&'static str, PathBuf)>) -> Result<Ebpf, EbpfError> {
    let mut loader = quick_loader().unwrap_or_default();
    // The programs only use kernel structures that are the same everywhere.
    loader.btf(None).verifier_log_level(VerifierLogLevel::DISABLE);
    for (map, path) in pins {
        loader.map_pin_path(map, path);
    }
    loader.load(object)
}

/// A new loader parses the kernel's BTF, which takes longer than all else in loading, and aya has no way to skip that. So it is made
/// by a thread that cannot see `/sys`.
fn quick_loader() -> Option<EbpfLoader<'static>> {
    let make = || {
        unshare(CloneFlags::CLONE_FS).ok()?;
        chroot("/dev").ok()?;
        Some(EbpfLoader::new())
    };
    thread::Builder::new().spawn(make).ok()?.join().ok()?
}
