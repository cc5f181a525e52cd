//! Unpacks a tar into a container, for `docker cp`.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, BufReader, Read},
    os::unix::{
        ffi::OsStringExt,
        fs::{FileExt, symlink},
    },
    path::{Component, Path, PathBuf},
};

use nix::sys::stat::SFlag;
use tar_reader::{Entry, Kind, Limits, Reader};

use super::{DIR_PATH_FLAGS, Tree};
use crate::{
    stream::decompressed_tar,
    tar_entry::{is_forbidden, make_node, owner, set_mode, set_owner, set_time},
    xattr,
};

/// Options for unpacking.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExtractOptions {
    /// Do not replace a directory with a file, or a file with a directory.
    pub keep_kinds: bool,
    /// User and group for all files; `None` to use those in the tar.
    pub owner: Option<(u32, u32)>,
    /// Leave out capabilities and other extended attributes.
    pub without_xattrs: bool,
}

/// Why the files cannot be unpacked.
#[derive(Debug, thiserror::Error)]
pub enum ExtractError {
    /// The path does not exist.
    #[error("there is no such directory")]
    Missing,
    /// The path is not a directory.
    #[error("extraction point is not a directory")]
    NotADirectory,
    /// The file system is read-only.
    #[error("{0} is marked read-only")]
    ReadOnly(&'static str),
    /// The archive is damaged, or cannot be unpacked there.
    #[error("{0}")]
    Archive(io::Error),
}

impl Tree {
    /// Unpacks a tar, compressed or not, into an existing directory.
    pub fn extract(
        &self,
        to: &Path,
        archive: impl Read,
        options: ExtractOptions,
    ) -> Result<(), ExtractError> {
        let target = match self.open(to, libc::O_PATH) {
            Ok(target) => target,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(ExtractError::Missing),
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                return Err(ExtractError::NotADirectory);
            }
            Err(error) => return Err(ExtractError::Archive(error)),
        };
        if !target.metadata().map_err(ExtractError::Archive)?.is_dir() {
            return Err(ExtractError::NotADirectory);
        }
        let is_read_only = |file: &File| {
            nix::sys::statvfs::fstatvfs(file)
                .is_ok_and(|s| s.flags().contains(nix::sys::statvfs::FsFlags::ST_RDONLY))
        };
        if is_read_only(&target) {
            let root = self.open(Path::new("/"), DIR_PATH_FLAGS).is_ok_and(|root| is_read_only(&root));
            return Err(ExtractError::ReadOnly(if root { "container rootfs" } else { "mounted volume" }));
        }
        self.extract_into(to, archive, options).map_err(ExtractError::Archive)
    }

    fn extract_into(&self, to: &Path, archive: impl Read, options: ExtractOptions) -> io::Result<()> {
        let input = BufReader::with_capacity(64 << 10, decompressed_tar(archive)?);
        let mut tar = Reader::new(input, Limits::default());
        let mut directories = Vec::new();
        while let Some(entry) = tar.next_entry()? {
            let name = inside(&entry.path)?;
            if name.as_os_str().is_empty() {
                // The target directory itself is not changed.
                continue;
            }
            let path = to.join(&name);
            let put = self.put(&mut tar, &entry, to, &path, options);
            put.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", name.display())))?;
            if entry.kind == Kind::Directory {
                directories.push((path, entry.mtime));
            }
        }
        // Last, since creating entries in a directory changes its times.
        for (path, modified) in directories.iter().rev() {
            set_time(&self.place(path)?.path(), *modified)?;
        }
        // Read to the end: the sender may send more after the end marker.
        io::copy(&mut tar.into_inner(), &mut io::sink())?;
        Ok(())
    }

    fn put(
        &self,
        tar: &mut Reader<impl Read>,
        entry: &Entry,
        to: &Path,
        path: &Path,
        options: ExtractOptions,
    ) -> io::Result<()> {
        if let Some(parent) = path.parent() {
            self.make_dirs(parent)?;
        }
        let place = self.place(path)?;
        let own = place.path();
        let directory = entry.kind == Kind::Directory;
        let there = fs::symlink_metadata(&own).ok();
        if let Some(there) = &there {
            if options.keep_kinds && there.is_dir() != directory {
                let (old, new) = if there.is_dir() {
                    ("directory", "non-directory")
                } else {
                    ("non-directory", "directory")
                };
                return Err(io::Error::other(format!("cannot overwrite {old} with {new}")));
            }
            match (there.is_dir(), directory) {
                (true, true) => {}
                (true, false) => fs::remove_dir_all(&own)?,
                (false, _) => fs::remove_file(&own)?,
            }
        }
        match entry.kind {
            kind if is_forbidden(kind) => return Ok(()),
            Kind::Directory if there.is_some_and(|there| there.is_dir()) => {}
            Kind::Directory => fs::create_dir(&own)?,
            Kind::Symlink => symlink(PathBuf::from(OsString::from_vec(entry.link.clone())), &own)?,
            Kind::HardLink => {
                let target = self.place(&to.join(inside(&entry.link)?))?;
                // Owner, mode and times are those of the target.
                return fs::hard_link(target.path(), &own);
            }
            Kind::Char(major, minor) => make_node(&own, SFlag::S_IFCHR, major, minor)?,
            Kind::Block(major, minor) => make_node(&own, SFlag::S_IFBLK, major, minor)?,
            Kind::Fifo => make_node(&own, SFlag::S_IFIFO, 0, 0)?,
            Kind::File => write_file(tar, entry, &own)?,
        }
        let (uid, gid) = match options.owner {
            Some((uid, gid)) => (Some(uid), Some(gid)),
            None => (owner(entry.uid), owner(entry.gid)),
        };
        set_owner(&own, uid, gid)?;
        if entry.kind != Kind::Symlink {
            // After the owner, since changing the owner clears the set-user-id bit.
            set_mode(&own, entry.mode.unwrap_or(0o755) & 0o7777)?;
        }
        for (name, value) in &entry.xattrs {
            if xattr::is_kept(name) && !options.without_xattrs {
                // If the file system does not support attributes, unpack the file without them.
                let _ = xattr::set(&own, name, value);
            }
        }
        if directory { Ok(()) } else { set_time(&own, entry.mtime) }
    }
}

/// The path of an entry, relative to the target directory.
fn inside(raw: &[u8]) -> io::Result<PathBuf> {
    let raw = PathBuf::from(OsString::from_vec(raw.to_vec()));
    let mut path = PathBuf::new();
    for component in raw.components() {
        match component {
            Component::Normal(name) => path.push(name),
            Component::ParentDir if path.pop() => {}
            Component::ParentDir => {
                return Err(io::Error::other(format!("{}: is outside of the archive", raw.display())));
            }
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    Ok(path)
}

fn write_file(tar: &mut Reader<impl Read>, entry: &Entry, path: &Path) -> io::Result<()> {
    // Fails if somebody has created a link there meanwhile.
    let file = File::create_new(path)?;
    let mut buffer = vec![0; 64 << 10];
    while let Some(chunk) = tar.read_chunk(&mut buffer)? {
        file.write_all_at(buffer.get(..chunk.len).unwrap_or_default(), chunk.offset)?;
    }
    if file.metadata()?.len() < entry.size {
        file.set_len(entry.size)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn archive(entries: &[(&str, tar::EntryType, &str)]) -> Vec<u8> {
        let mut tar = tar::Builder::new(Vec::new());
        for (name, kind, content) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_mode(0o755);
            // Missing parent directories belong to root, as whom the tests run.
            let link = matches!(kind, tar::EntryType::Symlink | tar::EntryType::Link);
            header.set_size(if link { 0 } else { content.len() as u64 });
            if link {
                header.set_link_name(content).unwrap();
            }
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_cksum();
            tar.append(&header, if link { &[][..] } else { content.as_bytes() }).unwrap();
        }
        tar.into_inner().unwrap()
    }

    #[test]
    fn permissions_are_not_set_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
        let mode = || fs::metadata(&file).unwrap().permissions().mode() & 0o7777;
        fs::write(&file, "").unwrap();
        symlink(&file, &link).unwrap();
        set_mode(&file, 0o640).unwrap();
        assert_eq!(mode(), 0o640);
        assert!(set_mode(&link, 0o777).is_err());
        assert_eq!(mode(), 0o640);
        set_mode(dir.path(), 0o700).unwrap();
    }

    #[test]
    fn extract_stays_inside_the_root() {
        use tar::EntryType::{Directory, Link, Regular, Symlink};
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("to")).unwrap();
        fs::write(dir.path().join("outside"), "outside").unwrap();
        let tree = Tree::new(&root).unwrap();
        let owner = Some((nix::unistd::getuid().as_raw(), nix::unistd::getgid().as_raw()));
        let options = ExtractOptions { owner, ..ExtractOptions::default() };
        let put = |entries: &[(&str, tar::EntryType, &str)], options| {
            tree.extract(Path::new("/to"), archive(entries).as_slice(), options)
        };
        put(
            &[("./", Directory, ""), ("d/", Directory, ""), ("d/f", Regular, "one"), ("d/l", Link, "d/f")],
            options,
        )
        .unwrap();
        assert_eq!(fs::read_to_string(root.join("to/d/l")).unwrap(), "one");
        // A symbolic link from the archive leads to the container's own files.
        put(&[("way", Symlink, "../../.."), ("way/outside", Regular, "in")], options).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("outside")).unwrap(), "outside");
        assert_eq!(fs::read_to_string(root.join("outside")).unwrap(), "in");
        assert!(
            put(&[("../x", Regular, "")], options)
                .unwrap_err()
                .to_string()
                .contains("outside of the archive")
        );
        let careful = ExtractOptions { keep_kinds: true, ..options };
        let error = put(&[("d", Regular, "x")], careful).unwrap_err().to_string();
        assert!(error.contains("cannot overwrite directory with non-directory"), "{error}");
        put(&[("d", Regular, "x")], options).unwrap();
        assert!(root.join("to/d").is_file());
        assert!(matches!(tree.extract(Path::new("/none"), &[][..], options), Err(ExtractError::Missing)));
        let on_file = tree.extract(Path::new("/to/d"), &[][..], options);
        assert!(matches!(on_file, Err(ExtractError::NotADirectory)));
    }
}
