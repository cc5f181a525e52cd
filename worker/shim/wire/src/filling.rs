//! Fills a new volume from the image, and overwrites nothing in it.
//!
//! Other machines may share the volume, and see neither our lock nor our files. So all state is in the volume itself: the copy is
//! made in a directory there, which gets another name when it is complete. Only then are its files moved into place, which any
//! machine can finish.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, OpenOptionsExt, fchown},
    },
    path::{Path, PathBuf},
    process::Command,
};

use nix::{
    errno::Errno,
    fcntl::{AT_FDCWD, RenameFlags, renameat, renameat2},
};
use xattr::FileExt;

use crate::now_nanos;

/// How the name of a copy begins while it is being made.
const PARTIAL: &str = ".rn-filling-";
/// The name of a complete copy.
const COMPLETE: &str = ".rn-filled";

/// Copies a directory into a volume, unless the volume has content of its own. A copy that fails or is interrupted leaves the
/// volume without content. Blocks.
///
/// # Errors
/// The volume cannot be opened, or `cp` fails, for example because the disk is full.
pub fn fill(from: &impl AsRawFd, volume: &Path) -> io::Result<()> {
    // A subpath may be a file.
    if !volume.is_dir() {
        return Ok(());
    }
    // If two containers start with the same new volume, the second waits here until the first has filled it.
    let lock = File::open(volume)?;
    lock.lock()?;
    if !has_content(volume)? {
        // The source is our descriptor, which `cp` does not inherit.
        let from = format!("/proc/{}/fd/{}", std::process::id(), from.as_raw_fd());
        prepare(Path::new(&from), volume, &lock)?;
    }
    match publish(volume, &lock) {
        // There is no complete copy, or another machine has just taken it.
        Err(_) if !volume.join(COMPLETE).exists() => Ok(()),
        published => published,
    }
}

fn is_partial(name: &OsString) -> bool {
    name.as_encoded_bytes().starts_with(PARTIAL.as_bytes())
}

fn names(dir: &Path) -> io::Result<impl Iterator<Item = io::Result<OsString>>> {
    Ok(fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())))
}

fn has_content(volume: &Path) -> io::Result<bool> {
    Ok(names(volume)?.find(|name| !name.as_ref().is_ok_and(is_partial)).transpose()?.is_some())
}

/// Makes a complete copy, unless the volume gets content meanwhile.
fn prepare(from: &Path, volume: &Path, lock: &File) -> io::Result<()> {
    if names(from)?.next().is_none() {
        remove_partial(volume);
        return copy_attributes(&File::open(from)?, lock);
    }
    let partial = volume.join(format!("{PARTIAL}{}-{}", now_nanos(), std::process::id()));
    let mut copied = copy(from, &partial, lock);
    if copied.is_ok() && !has_content(volume)? {
        copied = renameat(AT_FDCWD, &partial, AT_FDCWD, &volume.join(COMPLETE)).map_err(io::Error::from);
    }
    // Those of interrupted starts too, which may be what has taken the room. A machine that is still at one fails, and then
    // finds the volume filled or tries again.
    remove_partial(volume);
    if has_content(volume)? { Ok(()) } else { copied }
}

fn remove_partial(volume: &Path) {
    for name in names(volume).into_iter().flatten().flatten().filter(is_partial) {
        // What stays does not count as content.
        let _ = fs::remove_dir_all(volume.join(name));
    }
}

/// Moves the files of the complete copy into place.
fn publish(volume: &Path, lock: &File) -> io::Result<()> {
    let complete = volume.join(COMPLETE);
    // Containers can make it a link to anywhere.
    if !fs::symlink_metadata(&complete)?.is_dir() {
        return Ok(());
    }
    let flags = nix::libc::O_DIRECTORY | nix::libc::O_NOFOLLOW;
    let held = File::options().read(true).custom_flags(flags).open(&complete)?;
    let dir = PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), held.as_raw_fd()));
    let times = held.metadata()?;
    for name in names(&dir)?.collect::<io::Result<Vec<_>>>()? {
        let file = dir.join(&name);
        match move_new(&file, &volume.join(name)) {
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(Errno::EEXIST) => fs::remove_file(&file).or_else(|_| fs::remove_dir_all(&file))?,
            Err(error) => return Err(error.into()),
        }
    }
    copy_attributes(&held, lock)?;
    fs::remove_dir(&complete)?;
    // As for `cp`, a file system that keeps no times is no failure.
    let _ = times.modified().and_then(|modified| lock.set_modified(modified));
    Ok(())
}

/// Renames a file unless the new name is taken.
fn move_new(from: &Path, to: &Path) -> nix::Result<()> {
    match renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE) {
        // NFS does not know the flag.
        Err(Errno::EINVAL) if fs::symlink_metadata(to).is_ok() => Err(Errno::EEXIST),
        Err(Errno::EINVAL) => renameat(AT_FDCWD, from, AT_FDCWD, to),
        moved => moved,
    }
}

/// Gives the volume the owner, mode and extended attributes of the image's directory.
fn copy_attributes(from: &File, volume: &File) -> io::Result<()> {
    let (wanted, now) = (from.metadata()?, volume.metadata()?);
    // A share may forbid these calls even if they change nothing.
    if (wanted.uid(), wanted.gid()) != (now.uid(), now.gid()) {
        fchown(volume, Some(wanted.uid()), Some(wanted.gid()))?;
    }
    if wanted.permissions() != now.permissions() {
        volume.set_permissions(wanted.permissions())?;
    }
    for name in from.list_xattr().into_iter().flatten() {
        // As for `cp`, a file system that cannot keep them is no failure.
        if let Ok(Some(value)) = from.get_xattr(&name) {
            let _ = volume.set_xattr(&name, &value);
        }
    }
    Ok(())
}

/// `cp -a` keeps owners, modes, times, links, devices and extended attributes, and exists on every host.
fn copy(from: &Path, to: &Path, lock: &File) -> io::Result<()> {
    let mut copy = Command::new("cp");
    copy.args(["-a", "--"]).arg(from.join(".")).arg(to);
    // `cp` does not read this, but so it has the lock too, even if this process is killed.
    let output = copy.stdin(lock.try_clone()?).output()?;
    match output.status.success() {
        true => Ok(()),
        false => {
            Err(io::Error::other(format!("cp failed: {}", String::from_utf8_lossy(&output.stderr).trim())))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)]

    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    /// Fills a volume with these files from an image with `a` and `sub/b`. Returns the volume's files afterwards.
    fn filled(before: &[(&str, &str)]) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let (image, volume) = (dir.path().join("image"), dir.path().join("volume"));
        fs::create_dir(&volume).unwrap();
        let of_image = [("a", "whole"), ("sub/b", "too")].map(|(name, text)| (image.join(name), text));
        for (path, text) in before.iter().map(|(name, text)| (volume.join(name), *text)).chain(of_image) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        fs::set_permissions(&image, fs::Permissions::from_mode(0o1751)).unwrap();
        fill(&File::open(&image).unwrap(), &volume).unwrap();
        if before.is_empty() {
            assert_eq!(fs::metadata(&volume).unwrap().permissions().mode() & 0o7777, 0o1751);
        }
        let show = |name: OsString| {
            let path = volume.join(&name);
            let text = fs::read_to_string(&path).or_else(|_| fs::read_to_string(path.join("b")));
            format!("{}={}", name.display(), text.unwrap_or_default())
        };
        let mut after: Vec<String> = names(&volume).unwrap().flatten().map(show).collect();
        after.sort();
        after
    }

    #[test]
    fn volume_without_content_is_filled() {
        assert_eq!(filled(&[]), ["a=whole", "sub=too"]);
        assert_eq!(
            filled(&[(".rn-filling-1-1/a", "wh")]),
            ["a=whole", "sub=too"],
            "an interrupted copy is no content"
        );
    }

    #[test]
    fn content_is_never_overwritten() {
        assert_eq!(filled(&[("a", "rows")]), ["a=rows"]);
        assert_eq!(
            filled(&[("a", "rows"), ("../filling", "")]),
            ["a=rows"],
            "whatever earlier releases have noted"
        );
        let half_moved = [("a", "rows"), (".rn-filled/a", "whole"), (".rn-filled/sub/b", "too")];
        assert_eq!(filled(&half_moved), ["a=rows", "sub=too"]);
    }

    #[test]
    fn link_in_the_place_of_the_copy_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (host, volume) = (dir.path().join("host"), dir.path().join("volume"));
        fs::create_dir_all(host.join("keys")).unwrap();
        fs::create_dir(&volume).unwrap();
        symlink(&host, volume.join(COMPLETE)).unwrap();
        fill(&File::open(dir.path()).unwrap(), &volume).unwrap();
        assert!(host.join("keys").exists() && !volume.join("keys").exists());
    }
}
