//! Unpacks a layer.
//!
//! The archive is not trusted. It is unpacked by a thread whose root directory is the layer's (`chroot` after
//! `unshare(CLONE_FS)`, which does not affect the rest of the process), so no link in it can lead out. The cost is limited:
//! disk space by [`Space`], memory by [`Limits`] and [`MAX_NAMES`].

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs::{self, File, Permissions},
    io::{self, BufReader, Read},
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::{FileExt, FileTypeExt, MetadataExt, PermissionsExt, symlink},
    },
    path::{Component, Path, PathBuf},
};

use nix::{
    sched::{CloneFlags, unshare},
    sys::stat::SFlag,
};
use tar_reader::{Entry, Kind, Limits, Reader, Time};

use crate::{
    ImageError, Result,
    digest::hex_of,
    overlay::{self, make_opaque},
    space::Space,
    stream::{Digesting, decompressed_tar},
    tar_entry::{is_forbidden, make_node, owner, set_owner, set_time},
    tar_record::Recorder,
    xattr,
};

/// A file with this prefix deletes a file of the layers below (a whiteout; OCI image specification, `layer.md`).
const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
/// Files with this prefix are internal to AUFS.
const AUFS_NOTE: &[u8] = b".wh..wh.";
/// Maximum total length of the names that must be kept until the end: those of directories and whiteouts. Enough for a
/// million directories with names of 200 bytes.
const MAX_NAMES: usize = 256 << 20;
/// Bytes that may follow the end of the archive. Tar programs pad to a full record, by default 10 KiB.
const MAX_TAIL: u64 = 64 << 20;

/// An unpacked layer.
pub struct Layer {
    /// `sha256:…` of the uncompressed tar.
    pub diff_id: String,
    /// Total size of its files in bytes.
    pub size: u64,
    /// Directories that it contains without listing them, as absolute paths. Their owner and mode come from the layers
    /// below.
    pub implied: BTreeSet<PathBuf>,
}

impl Layer {
    /// Its digest without the algorithm.
    pub fn hex(&self) -> &str {
        hex_of(&self.diff_id)
    }
}

/// Unpacks a tar, compressed or not, into an empty directory. `record` gets the data from which the tar can be rebuilt.
pub fn unpack(input: impl Read + Send + 'static, record: File, dir: &Path, space: Space) -> Result<Layer> {
    // The thread will not see `/proc`.
    userns::current();
    let dir = dir.to_owned();
    let thread = std::thread::Builder::new().name("unpack".to_owned()).spawn(move || {
        fs::set_permissions(&dir, Permissions::from_mode(0o755)).map_err(ImageError::io("chmod", &dir))?;
        confine(&dir).map_err(|error| ImageError::io("enter", &dir)(error.into()))?;
        unpack_here(input, record, &space).map_err(|error| ImageError::BadArchive(error.to_string()))
    });
    let thread = thread
        .map_err(|error| ImageError::Io { what: "start a thread".to_owned(), cause: error.to_string() })?;
    thread.join().unwrap_or_else(|_| Err(ImageError::BadArchive("unpacking it has failed".to_owned())))
}

fn confine(dir: &Path) -> nix::Result<()> {
    unshare(CloneFlags::CLONE_FS)?;
    nix::unistd::chroot(dir)?;
    nix::unistd::chdir("/")
}

fn unpack_here(input: impl Read, record: File, space: &Space) -> io::Result<Layer> {
    let mut input = Digesting::new(space.bound(decompressed_tar(input)?));
    let mut done = Done::default();
    done.implied.insert("/".into());
    let recorder = Recorder::new(record)?;
    let recorded = recorder.reader(BufReader::with_capacity(64 << 10, &mut input));
    let mut tar = Reader::new(recorded, Limits::default());
    while let Some(entry) = tar.next_entry()? {
        let path = entry_path(&entry.path)?;
        unpack_entry(&mut tar, &entry, &path, &mut done, &recorder)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
    }
    let headers = tar.headers();
    let mut tail = tar.into_inner().take(MAX_TAIL);
    if io::copy(&mut tail, &mut io::sink())? == MAX_TAIL {
        return Err(io::Error::other(format!("it goes on for more than {MAX_TAIL} bytes after its end")));
    }
    drop(tail);
    recorder.finish()?;
    let read = input.passed();
    // An empty layer is a tar that consists only of its end marker. If there is less than that, it is no tar.
    if headers == 0 && read < 1024 {
        return Err(io::Error::other("it is empty, or not a tar"));
    }
    // Last, since creating entries in a directory changes its times.
    for (path, mtime) in done.directories.iter().rev() {
        set_time(path, *mtime)?;
    }
    if let Some(first) = done.left_out {
        tracing::warn!(layer = %input.digest(), entries = done.left_out_count, %first, "skipped devices, owners or attributes that this machine does not support");
    }
    Ok(Layer { diff_id: input.finish(), size: done.size, implied: done.implied })
}

/// What must be remembered of earlier entries.
#[derive(Default)]
struct Done {
    /// Total size of the file contents.
    size: u64,
    /// Directories and their times.
    directories: Vec<(PathBuf, Time)>,
    /// Names that this layer hides in those below.
    hidden: BTreeSet<PathBuf>,
    /// Parent directories that were created but have not been listed, at least not yet.
    implied: BTreeSet<PathBuf>,
    /// Total length of all these names.
    names: usize,
    /// Devices that were not created.
    devices: BTreeSet<PathBuf>,
    /// The first device, owner or attribute that was left out, and the number of such entries.
    left_out: Option<String>,
    left_out_count: u64,
}

impl Done {
    fn remember(&mut self, path: &Path) -> io::Result<()> {
        self.names += path.as_os_str().len() + size_of::<PathBuf>();
        if self.names > MAX_NAMES {
            return Err(io::Error::other(format!(
                "the names of its directories and whiteouts take more than {MAX_NAMES} bytes"
            )));
        }
        Ok(())
    }

    fn leave_out(&mut self, what: impl FnOnce() -> String) {
        self.left_out_count += 1;
        self.left_out.get_or_insert_with(what);
    }
}

fn entry_path(raw: &[u8]) -> io::Result<PathBuf> {
    // The kernel does not accept longer paths.
    if raw.len() >= 4096 {
        return Err(io::Error::other(format!("a name of {} bytes: at most 4095 can be made", raw.len())));
    }
    let raw = PathBuf::from(OsString::from_vec(raw.to_vec()));
    let mut path = PathBuf::from("/");
    for component in raw.components() {
        match component {
            Component::Normal(name) => path.push(name),
            Component::ParentDir => {
                return Err(io::Error::other(format!("{}: is outside of the archive", raw.display())));
            }
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    Ok(path)
}

fn unpack_entry(
    tar: &mut Reader<impl Read>,
    entry: &Entry,
    path: &Path,
    done: &mut Done,
    recorder: &Recorder,
) -> io::Result<()> {
    make_parents(path, done)?;
    if let Some(name) = path.file_name().map(OsStrExt::as_bytes)
        && let Some(hidden) = name.strip_prefix(WHITEOUT)
    {
        return unpack_whiteout(path, name, hidden, done);
    }
    let target = || -> io::Result<&Path> {
        match entry.link.as_slice() {
            b"" => Err(io::Error::other("a link without a target")),
            link => Ok(Path::new(OsStr::from_bytes(link))),
        }
    };
    make_way(path, entry.kind == Kind::Directory)?;
    let links_to_device = entry.kind == Kind::HardLink
        && entry_path(&entry.link).is_ok_and(|target| done.devices.contains(&target) && !target.exists());
    if is_forbidden(entry.kind) || links_to_device {
        done.leave_out(|| format!("{}: a device", path.display()));
        done.devices.insert(path.to_owned());
        return done.remember(path);
    }
    match entry.kind {
        Kind::Directory => {
            if path.symlink_metadata().is_err() {
                fs::create_dir(path)?;
                if done.hidden.contains(path) {
                    // It replaces the lower directory instead of being merged with it.
                    make_opaque(path)?;
                }
            }
            done.implied.remove(path);
        }
        Kind::Symlink => symlink(target()?, path)?,
        // Owner, mode and times are those of the target.
        Kind::HardLink => return fs::hard_link(Path::new("/").join(target()?), path),
        Kind::Char(major, minor) => make_node(path, SFlag::S_IFCHR, major, minor)?,
        Kind::Block(major, minor) => make_node(path, SFlag::S_IFBLK, major, minor)?,
        Kind::Fifo => make_node(path, SFlag::S_IFIFO, 0, 0)?,
        Kind::File => done.size += write_file(tar, entry, path, recorder)?,
    }
    set_attributes(path, entry, done)?;
    if entry.kind == Kind::Directory {
        done.remember(path)?;
        done.directories.push((path.to_owned(), entry.mtime));
        Ok(())
    } else {
        set_time(path, entry.mtime)
    }
}

/// Hides what lower layers have there. `hidden` is the name without the marker.
fn unpack_whiteout(path: &Path, name: &[u8], hidden: &[u8], done: &mut Done) -> io::Result<()> {
    let parent = path.parent().unwrap_or(Path::new("/"));
    match name {
        OPAQUE => make_opaque(parent),
        _ if name.starts_with(AUFS_NOTE) => Ok(()),
        _ if matches!(hidden, b"" | b"." | b"..") => Err(io::Error::other("a whiteout of nothing")),
        _ => hide(parent.join(OsStr::from_bytes(hidden)), done),
    }
}

/// Sets owner, mode and extended attributes.
fn set_attributes(path: &Path, entry: &Entry, done: &mut Done) -> io::Result<()> {
    let (uid, gid) = (owner(entry.uid), owner(entry.gid));
    if !set_owner(path, uid, gid)? || uid.is_none() || gid.is_none() {
        done.leave_out(|| format!("{}: owner {}:{}", path.display(), entry.uid, entry.gid));
    }
    if entry.kind != Kind::Symlink {
        let mode = match entry.mode.unwrap_or(0o755) & 0o7777 {
            // The tar was made from a temporary directory (`mktemp -d`). With its mode, only root could run anything.
            closed if path == Path::new("/") && closed & 0o001 == 0 => 0o755,
            mode => mode,
        };
        // After the owner, since changing the owner clears the set-user-id bit. Some programs leave fields empty that mean
        // zero.
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    for (name, value) in &entry.xattrs {
        // With overlayfs's own attributes, an image could hide or redirect files of the layers below.
        if overlay::is_attribute(name) {
            continue;
        }
        // Some file systems and security modules do not support such attributes; that is no reason to refuse an image.
        if let Err(error) = xattr::set(path, name, value) {
            done.leave_out(|| {
                format!("{}: attribute {}: {error}", path.display(), String::from_utf8_lossy(name))
            });
        }
    }
    Ok(())
}

/// Writes a sparse file sparsely. Returns the number of bytes written.
fn write_file(
    tar: &mut Reader<impl Read>,
    entry: &Entry,
    path: &Path,
    recorder: &Recorder,
) -> io::Result<u64> {
    let file = File::create_new(path)?;
    let mut buffer = vec![0; 64 << 10];
    let (mut end, mut written) = (0, 0);
    while let Some(chunk) = recorder.content(|| tar.read_chunk(&mut buffer))? {
        file.write_all_at(buffer.get(..chunk.len).unwrap_or_default(), chunk.offset)?;
        let len = u64::try_from(chunk.len).unwrap_or_default();
        recorder.refer(path, chunk.offset, len)?;
        end = chunk.offset + len;
        written += len;
    }
    if end < entry.size {
        file.set_len(entry.size)?;
    }
    Ok(written)
}

/// Writes the whiteout in the form that overlayfs uses. It only hides lower layers: a file of this layer with that name
/// stays, whichever comes first in the archive.
fn hide(path: PathBuf, done: &mut Done) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(there) if there.is_dir() => {
            make_opaque(&path)?;
            done.implied.remove(&path);
        }
        Ok(_) => {}
        Err(_) => make_node(&path, SFlag::S_IFCHR, 0, 0)?,
    }
    done.remember(&path)?;
    done.hidden.insert(path);
    Ok(())
}

/// Creates parent directories that the archive does not list, or not yet. If such a directory was deleted by a whiteout, the
/// content of lower layers must stay hidden.
fn make_parents(path: &Path, done: &mut Done) -> io::Result<()> {
    let is_there = |dir: &Path| dir.metadata().is_ok_and(|there| there.is_dir());
    if path.parent().is_none_or(is_there) {
        return Ok(());
    }
    let above: Vec<&Path> = path.ancestors().skip(1).collect();
    for parent in above.into_iter().rev() {
        if is_there(parent) {
            continue;
        }
        match parent.symlink_metadata() {
            Ok(there) if there.file_type().is_char_device() && there.rdev() == 0 => fs::remove_file(parent)?,
            _ => {}
        }
        fs::create_dir(parent)?;
        if done.hidden.contains(parent) {
            make_opaque(parent)?;
        } else {
            done.remember(parent)?;
            done.implied.insert(parent.to_owned());
        }
    }
    Ok(())
}

/// A later entry replaces an earlier one of the same name; directories are merged.
fn make_way(path: &Path, for_dir: bool) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(there) if there.is_dir() && for_dir => Ok(()),
        Ok(there) if there.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}
