//! Writes files as a tar, for `docker cp` and `docker export`.

use std::{
    collections::BTreeMap,
    fs::{self, Metadata},
    io::{self, Read, Write},
    os::{
        fd::AsRawFd,
        unix::{
            ffi::{OsStrExt, OsStringExt},
            fs::{FileTypeExt, MetadataExt},
        },
    },
    path::{Path, PathBuf},
};

use tar::{EntryType, Header};

use super::{LIST, Place, Tree, TreePath, changes::MADE_FOR_ALL, joined};
use crate::{overlay::is_opaque, xattr};

/// The longest name that fits into a tar header.
const NAME: usize = 100;
const BLOCK: usize = tar_reader::BLOCK;

/// What is mounted here while a container runs is the kernel's, and much of it cannot be read as a file.
const KERNEL_MOUNTS: [&str; 3] = ["/dev", "/proc", "/sys"];

/// Writes a tar.
pub struct Writer<W> {
    out: W,
}

impl<W: Write> Writer<W> {
    /// Starts a tar.
    pub fn new(out: W) -> Self {
        Self { out }
    }

    /// Writes an entry with `size` bytes of content. Values that do not fit into its header go into a pax header before it.
    fn entry(
        &mut self,
        header: &mut Header,
        name: &[u8],
        link: &[u8],
        xattrs: &[(Vec<u8>, Vec<u8>)],
        content: Option<&mut dyn Read>,
    ) -> io::Result<()> {
        let mut records = Vec::new();
        for (key, value) in [(&b"path"[..], name), (b"linkpath", link)] {
            if value.len() > NAME {
                record(&mut records, key, value);
            }
        }
        for (key, value) in xattrs {
            record(&mut records, &[b"SCHILY.xattr.", key.as_slice()].concat(), value);
        }
        if !records.is_empty() {
            let mut pax = Header::new_ustar();
            pax.set_entry_type(EntryType::XHeader);
            pax.set_size(u64::try_from(records.len()).unwrap_or_default());
            pax.set_mode(0o644);
            self.header(&mut pax, b"PaxHeader", b"")?;
            self.out.write_all(&records)?;
            self.pad(u64::try_from(records.len()).unwrap_or_default())?;
        }
        let size = header.size()?;
        self.header(header, name, link)?;
        let Some(content) = content else { return Ok(()) };
        let written = io::copy(&mut content.take(size), &mut self.out)?;
        // The file has become shorter meanwhile: fill up with zeros.
        io::copy(&mut io::repeat(0).take(size - written), &mut self.out)?;
        self.pad(size)
    }

    fn header(&mut self, header: &mut Header, name: &[u8], link: &[u8]) -> io::Result<()> {
        let old = header.as_old_mut();
        for (field, value) in [(&mut old.name, name), (&mut old.linkname, link)] {
            field.iter_mut().zip(value).for_each(|(to, from)| *to = *from);
        }
        header.set_cksum();
        self.out.write_all(header.as_bytes())
    }

    /// Writes a file with this content; it belongs to root.
    pub fn file(&mut self, name: &str, size: u64, modified: u64, content: &mut dyn Read) -> io::Result<()> {
        let mut header = Header::new_ustar();
        header.set_entry_type(EntryType::Regular);
        header.set_mode(0o644);
        header.set_size(size);
        header.set_mtime(modified);
        self.entry(&mut header, name.as_bytes(), b"", &[], Some(content))
    }

    /// Writes a directory; it belongs to root.
    pub fn directory(&mut self, name: &str, modified: u64) -> io::Result<()> {
        let mut header = Header::new_ustar();
        header.set_entry_type(EntryType::Directory);
        header.set_mode(0o755);
        header.set_size(0);
        header.set_mtime(modified);
        self.entry(&mut header, format!("{name}/").as_bytes(), b"", &[], None)
    }

    fn pad(&mut self, size: u64) -> io::Result<()> {
        let over = usize::try_from(size % BLOCK as u64).unwrap_or_default();
        if over == 0 { Ok(()) } else { self.out.write_all(&[0; BLOCK][over..]) }
    }

    /// Finishes the tar.
    pub fn finish(mut self) -> io::Result<W> {
        self.out.write_all(&[0; 2 * BLOCK])?;
        self.out.flush()?;
        Ok(self.out)
    }
}

/// A line of a pax header; it starts with its own length.
fn record(records: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    // The space, the `=` and the newline.
    let rest = key.len() + value.len() + 3;
    let mut digits = 1;
    while (rest + digits).to_string().len() > digits {
        digits += 1;
    }
    records.extend_from_slice((rest + digits).to_string().as_bytes());
    for part in [b" ", key, b"=", value, b"\n"] {
        records.extend_from_slice(part);
    }
}

/// Writes files of a container as a tar.
pub struct Packer<'a, W> {
    tree: &'a Tree,
    tar: Writer<W>,
    /// Leave out mounted file systems, except for their mount points.
    one_file_system: bool,
    /// Files with several names, by device and inode.
    seen: BTreeMap<(u64, u64), Vec<u8>>,
    /// The tree is a container's own layer: write deletions as whiteouts, as in image layers.
    is_layer: bool,
}

impl<'a, W: Write> Packer<'a, W> {
    /// Starts a tar.
    pub fn new(tree: &'a Tree, out: W, one_file_system: bool) -> Self {
        Self { tree, tar: Writer::new(out), one_file_system, seen: BTreeMap::new(), is_layer: false }
    }

    /// Writes a container's own layer as an image layer. Mount points that every container has are left out.
    pub fn of_layer(tree: &'a Tree, out: W) -> Self {
        Self { is_layer: true, ..Self::new(tree, out, false) }
    }

    /// Writes the file at a path under its own name, with everything below.
    pub fn pack(mut self, wanted: &TreePath) -> io::Result<W> {
        let place = match wanted.follows {
            true => Place {
                dir: self.tree.open(&wanted.path, libc::O_PATH | libc::O_DIRECTORY)?,
                name: Default::default(),
            },
            false => self.tree.place(&wanted.path)?,
        };
        let there = place.metadata()?;
        if there.is_dir() {
            // Below `/`, names start with a slash, because clients add a prefix.
            let name = if wanted.name == "/" { &[][..] } else { wanted.name.as_bytes() };
            self.directory(&wanted.path, name, &there)?;
        } else {
            self.single(&place, wanted.name.as_bytes(), &there)?;
        }
        self.tar.finish()
    }

    /// Writes everything from the root on; names do not start with a slash.
    pub fn pack_root(mut self) -> io::Result<W> {
        let root = Path::new("/");
        let names = self.tree.names(root)?;
        for name in names {
            let path = root.join(&name);
            let place = self.tree.place(&path)?;
            // Skip files that were deleted meanwhile.
            let Ok(there) = place.metadata() else { continue };
            if self.is_layer && self.is_made_for_all(&path, &there) {
                continue;
            }
            match there.is_dir() {
                true => self.directory(&path, name.as_bytes(), &there)?,
                false => self.single(&place, name.as_bytes(), &there)?,
            }
        }
        self.tar.finish()
    }

    fn directory(&mut self, path: &Path, name: &[u8], there: &Metadata) -> io::Result<()> {
        self.single_dir(path, name, there)?;
        let is_kernels =
            |below: &Path| below != path && KERNEL_MOUNTS.iter().any(|at| below == Path::new(at));
        let mut left: Vec<(PathBuf, Vec<u8>)> = vec![(path.to_owned(), name.to_owned())];
        while let Some((path, name)) = left.pop() {
            if (self.one_file_system || is_kernels(&path)) && self.tree.is_mounted(&path) {
                continue;
            }
            let Ok(dir) = self.tree.open(&path, LIST) else { continue };
            let mut below = Vec::new();
            for file in self.tree.names(&path)? {
                let (path, name) = (path.join(&file), joined(&name, &file));
                let place = Place { dir: dir.try_clone()?, name: file };
                let Ok(there) = place.metadata() else { continue };
                if self.is_layer && self.is_made_for_all(&path, &there) {
                    continue;
                }
                if there.is_dir() {
                    self.single_dir(&path, &name, &there)?;
                    below.push((path, name));
                } else if self.one_file_system && self.tree.is_mounted(&path) {
                    // A file is mounted here: write the empty file below it.
                    let mut header = header(&there, EntryType::Regular, 0);
                    self.tar.entry(&mut header, &name, b"", &[], None)?;
                } else {
                    self.single(&place, &name, &there)?;
                }
            }
            left.extend(below.into_iter().rev());
        }
        Ok(())
    }

    /// Whether this is an empty file or directory that was only created as a mount point.
    fn is_made_for_all(&self, path: &Path, there: &Metadata) -> bool {
        let is_empty = || match there.is_dir() {
            true => self.tree.names(path).is_ok_and(|names| names.is_empty()),
            false => there.is_file() && there.len() == 0,
        };
        MADE_FOR_ALL.iter().any(|made| path == Path::new(made)) && is_empty()
    }

    fn single_dir(&mut self, path: &Path, name: &[u8], there: &Metadata) -> io::Result<()> {
        let opened = self.tree.open(path, libc::O_PATH | libc::O_NOFOLLOW).ok();
        // With the dot, the path leads to the directory even in calls that do not follow the link in /proc.
        let inside = opened.as_ref().map(|dir| PathBuf::from(format!("/proc/self/fd/{}/.", dir.as_raw_fd())));
        let xattrs = inside.as_deref().map(|dir| xattr::kept(dir, true)).unwrap_or_default();
        let hides = self.is_layer && inside.as_deref().is_some_and(is_opaque);
        let name = [name, b"/"].concat();
        self.tar.entry(&mut header(there, EntryType::Directory, 0), &name, b"", &xattrs, None)?;
        if hides {
            let opaque = [name.as_slice(), b".wh..wh..opq"].concat();
            self.tar.entry(&mut header(there, EntryType::Regular, 0), &opaque, b"", &[], None)?;
        }
        Ok(())
    }

    /// Writes anything but a directory. Sockets cannot be stored in a tar.
    fn single(&mut self, place: &Place, name: &[u8], there: &Metadata) -> io::Result<()> {
        let kind = there.file_type();
        if self.is_layer && kind.is_char_device() && there.rdev() == 0 {
            let at = name.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
            let (dir, file) = name.split_at(at);
            let mut header = header(there, EntryType::Regular, 0);
            return self.tar.entry(&mut header, &[dir, b".wh.", file].concat(), b"", &[], None);
        }
        if there.nlink() > 1 {
            let key = (there.dev(), there.ino());
            if let Some(first) = self.seen.get(&key) {
                let first = first.clone();
                return self.tar.entry(&mut header(there, EntryType::Link, 0), name, &first, &[], None);
            }
            self.seen.insert(key, name.to_owned());
        }
        let xattrs = xattr::kept(&place.path(), false);
        if kind.is_file() {
            // Skip files that were deleted meanwhile.
            let Ok(mut file) = place.open_file() else { return Ok(()) };
            let size = file.metadata()?.len();
            let mut header = header(there, EntryType::Regular, size);
            return self.tar.entry(&mut header, name, b"", &xattrs, Some(&mut file));
        }
        if kind.is_symlink() {
            let target = fs::read_link(place.path())?.into_os_string().into_vec();
            return self.tar.entry(&mut header(there, EntryType::Symlink, 0), name, &target, &[], None);
        }
        let kind = match () {
            () if kind.is_fifo() => EntryType::Fifo,
            () if kind.is_char_device() => EntryType::Char,
            () if kind.is_block_device() => EntryType::Block,
            () => return Ok(()),
        };
        let mut header = header(there, kind, 0);
        if kind != EntryType::Fifo {
            let number = |n: u64| u32::try_from(n).unwrap_or_default();
            header.set_device_major(number(nix::sys::stat::major(there.rdev())))?;
            header.set_device_minor(number(nix::sys::stat::minor(there.rdev())))?;
        }
        self.tar.entry(&mut header, name, b"", &xattrs, None)
    }
}

fn header(there: &Metadata, kind: EntryType, size: u64) -> Header {
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(there.mode() & 0o7777);
    header.set_uid(there.uid().into());
    header.set_gid(there.gid().into());
    header.set_mtime(u64::try_from(there.mtime()).unwrap_or_default());
    header.set_size(size);
    header
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use std::os::unix::fs::symlink;

    use tar_reader::{Kind, Limits, Reader};

    use super::*;

    fn names(archive: &[u8]) -> Vec<(String, Kind)> {
        let mut tar = Reader::new(archive, Limits::default());
        let mut names = Vec::new();
        while let Some(entry) = tar.next_entry().unwrap() {
            names.push((String::from_utf8(entry.path).unwrap(), entry.kind));
        }
        names
    }

    #[test]
    fn a_layer_says_what_it_hides_as_images_do() {
        if skip::unless(&[skip::Need::Root]) {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("etc")).unwrap();
        fs::create_dir_all(dir.path().join("dev")).unwrap();
        fs::write(dir.path().join("etc/hosts"), "").unwrap();
        fs::write(dir.path().join("etc/passwd"), "x").unwrap();
        fs::create_dir_all(dir.path().join("new")).unwrap();
        xattr::set(&dir.path().join("new"), b"trusted.overlay.opaque", b"y").unwrap();
        let (kind, mode) = (nix::sys::stat::SFlag::S_IFCHR, nix::sys::stat::Mode::empty());
        nix::sys::stat::mknod(&dir.path().join("etc/gone"), kind, mode, 0).unwrap();
        let tree = Tree::new(dir.path()).unwrap();
        let packed = names(&Packer::of_layer(&tree, Vec::new()).pack_root().unwrap());
        let packed: Vec<&str> = packed.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(packed, ["etc/", "etc/.wh.gone", "etc/passwd", "new/", "new/.wh..wh..opq"]);
    }

    #[test]
    fn pack_names_entries_as_docker_does() {
        let dir = tempfile::tempdir().unwrap();
        let long = "n".repeat(150);
        fs::create_dir_all(dir.path().join("a/b")).unwrap();
        fs::write(dir.path().join("a/b").join(&long), "content").unwrap();
        fs::hard_link(dir.path().join("a/b").join(&long), dir.path().join("a/z")).unwrap();
        symlink("b", dir.path().join("a/link")).unwrap();
        let tree = Tree::new(dir.path()).unwrap();
        let pack =
            |path: &str| names(&Packer::new(&tree, Vec::new(), false).pack(&TreePath::of(path)).unwrap());
        let of = |name: &str, kind: Kind| (name.to_owned(), kind);
        let all = pack("/a");
        // All entries of a directory come before those of its subdirectories.
        assert_eq!(
            all[..3],
            [of("a/", Kind::Directory), of("a/b/", Kind::Directory), of("a/link", Kind::Symlink)]
        );
        assert_eq!(all[3..], [of("a/z", Kind::File), of(&format!("a/b/{long}"), Kind::HardLink)]);
        assert_eq!(pack("/a/."), all.iter().map(|(n, k)| (n.replacen('a', ".", 1), *k)).collect::<Vec<_>>());
        assert_eq!(pack("/")[..2], [of("/", Kind::Directory), of("/a/", Kind::Directory)]);
        assert_eq!(pack("/a/link"), [of("link", Kind::Symlink)]);
        assert_eq!(pack("/a/link/")[0], of("link/", Kind::Directory));
        assert_eq!(pack("/a/z"), [of("z", Kind::File)]);
    }
}
