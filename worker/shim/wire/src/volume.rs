//! Fills new volumes from the image: the shim does it at a container's first start, and the daemon if somebody accesses the
//! container's files before that.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::Path,
    process::Command,
};

/// File beside a volume's directory while the volume is being filled. It is not in the volume, where containers would see it.
const FILLING: &str = "filling";

/// Copies a directory into a volume, unless the volume has content of its own. If an earlier copy was interrupted, it is
/// repeated. Blocks.
///
/// # Errors
/// The volume cannot be opened, or `cp` fails, for example because the disk is full.
pub fn fill(from: &impl AsRawFd, volume: &Path) -> io::Result<()> {
    // If two containers start with the same new volume, the second waits here until the first has filled it.
    let lock = File::open(volume)?;
    lock.lock()?;
    let filling = volume.with_file_name(FILLING);
    if !filling.exists() && fs::read_dir(volume)?.next().is_some() {
        return Ok(());
    }
    File::create(&filling)?;
    // `cp -a` keeps owners, modes, times, links, devices and extended attributes, and exists on every host. The source is
    // our descriptor, which the child does not inherit.
    let from = format!("/proc/{}/fd/{}/.", std::process::id(), from.as_raw_fd());
    let mut copy = Command::new("cp");
    copy.args(["-a", "--", &from]).arg(volume);
    // `cp` does not read this, but so it has the lock too, even if this process is killed.
    let output = copy.stdin(lock.try_clone()?).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!(
            "cp failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )));
    }
    fs::remove_file(&filling)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    fn a_volume_is_filled_once_and_again_if_that_was_interrupted() {
        let dir = tempfile::tempdir().unwrap();
        let (image, volume) = (dir.path().join("image"), dir.path().join("data/_data"));
        fs::create_dir_all(image.join("sub")).unwrap();
        fs::create_dir_all(&volume).unwrap();
        fs::write(image.join("a"), "whole").unwrap();
        fs::write(image.join("sub/b"), "too").unwrap();
        let from = File::open(&image).unwrap();
        let read = |name: &str| fs::read_to_string(volume.join(name)).unwrap();

        fs::write(volume.join("a"), "wh").unwrap();
        fill(&from, &volume).unwrap();
        assert_eq!(read("a"), "wh", "it has content of its own");
        assert!(!volume.join("sub").exists());

        File::create(volume.with_file_name(FILLING)).unwrap();
        fill(&from, &volume).unwrap();
        assert_eq!((read("a"), read("sub/b")), ("whole".to_owned(), "too".to_owned()));

        fs::write(volume.join("a"), "changed").unwrap();
        fill(&from, &volume).unwrap();
        assert_eq!(read("a"), "changed");
    }
}
