//! Writes a tree as a tar.

use std::{ffi::OsStr, fs::File, io::Write, ops::Range, os::unix::ffi::OsStrExt, path::Path};

use rustix::fs::{major, minor};
use tar::{EntryType, Header};
use tar_reader::BLOCK;

use crate::{
    chunks::{self, CHUNK_BYTES, Extents},
    error::{Context, Error, Result},
    metadata::Time,
    walk::{Entry, Kind, Special, Walk},
};

/// The longest name in a header's own field.
const MAX_NAME_BYTES: usize = 100;

/// Writes `tree` as a tar, whose first entry `./` has the root's metadata. A file that is written to
/// meanwhile is stored with the size that it had first.
///
/// # Errors
/// A file cannot be read, or `output` fails. The archive has no end marker then.
pub fn pack(tree: &Path, output: impl Write) -> Result<()> {
    let mut packer = Packer { walk: Walk::new(tree)?, output, buffer: Vec::new() };
    while let Some(entry) = packer.walk.next_entry()? {
        packer.add(&entry)?;
    }
    packer.write(&[0; 2 * BLOCK])?;
    packer.output.flush().map_err(Error::Stream)
}

/// An entry's header, and the pax records for what that cannot hold.
struct Head {
    header: Header,
    records: Vec<u8>,
}

impl Head {
    fn new(entry: &Entry, kind: EntryType) -> Self {
        let metadata = &entry.metadata;
        let mut head = Self { header: Header::new_ustar(), records: Vec::new() };
        head.header.set_entry_type(kind);
        head.header.set_size(0);
        head.header.set_mode(metadata.mode);
        head.header.set_uid(metadata.uid.into());
        head.header.set_gid(metadata.gid.into());
        head.header.set_mtime(u64::try_from(metadata.modified.secs).unwrap_or_default());
        head.record(b"mtime", decimal(metadata.modified).as_bytes());
        for (name, value) in &metadata.xattrs {
            head.record(&xattr_key(name), value);
        }
        head
    }

    /// A record begins with its own length.
    fn record(&mut self, key: &[u8], value: &[u8]) {
        let rest = [b" ", key, b"=", value, b"\n"].concat();
        let mut length = rest.len();
        while length != rest.len() + length.to_string().len() {
            length += 1;
        }
        self.records.extend(length.to_string().bytes().chain(rest));
    }

    fn set_name(&mut self, name: &[u8]) {
        fill(&mut self.header.as_old_mut().name, name);
        if name.len() > MAX_NAME_BYTES {
            self.record(b"path", name);
        }
    }

    fn set_link(&mut self, link: &[u8]) {
        fill(&mut self.header.as_old_mut().linkname, link);
        if link.len() > MAX_NAME_BYTES {
            self.record(b"linkpath", link);
        }
    }
}

struct Packer<W> {
    walk: Walk,
    output: W,
    buffer: Vec<u8>,
}

impl<W: Write> Packer<W> {
    fn add(&mut self, entry: &Entry) -> Result<()> {
        let (kind, link, device) = match &entry.kind {
            Kind::File { size } => return self.add_file(entry, *size),
            Kind::Directory => (EntryType::Directory, None, 0),
            Kind::Symlink(to) => (EntryType::Symlink, Some(to), 0),
            Kind::HardLink(first) => (EntryType::Link, Some(first), 0),
            Kind::Special(Special::Fifo) => (EntryType::Fifo, None, 0),
            Kind::Special(Special::CharDevice(device)) => (EntryType::Char, None, *device),
            Kind::Special(Special::BlockDevice(device)) => (EntryType::Block, None, *device),
            Kind::Special(Special::Socket) => {
                self.walk.forget(entry.inode);
                return Ok(());
            }
        };
        let mut head = Head::new(entry, kind);
        let name = if entry.path.is_empty() { b"." } else { entry.path.as_bytes() };
        let suffix: &[u8] = if kind == EntryType::Directory { b"/" } else { b"" };
        head.set_name(&[name, suffix].concat());
        if let Some(link) = link {
            head.set_link(link.as_bytes());
        }
        if let Some(fields) = head.header.as_ustar_mut() {
            fields.set_device_major(major(device));
            fields.set_device_minor(minor(device));
        }
        self.write_head(head)
    }

    fn add_file(&mut self, entry: &Entry, size: u64) -> Result<()> {
        let Some(file) = self.walk.open_file(entry.path(), entry.inode)? else {
            self.walk.forget(entry.inode);
            return Ok(());
        };
        let shown = self.walk.shown(entry.path());
        let extents = extents_of(&file, size).cannot("read", &shown)?;
        let data_bytes: u64 = extents.iter().map(|extent| extent.end - extent.start).sum();
        let mut head = Head::new(entry, EntryType::Regular);
        let mut map = Vec::new();
        if data_bytes == size {
            head.set_name(entry.path.as_bytes());
        } else {
            map = sparse_map(&extents, size);
            head.record(b"GNU.sparse.major", b"1");
            head.record(b"GNU.sparse.minor", b"0");
            head.record(b"GNU.sparse.name", entry.path.as_bytes());
            head.record(b"GNU.sparse.realsize", size.to_string().as_bytes());
            // A reader that does not know the format must not take map and data for the file.
            fill(&mut head.header.as_old_mut().name, &[b"GNUSparseFile.0/", entry.path.as_bytes()].concat());
        }
        head.header.set_size(map.len() as u64 + data_bytes);
        self.write_head(head)?;
        self.write(&map)?;
        for extent in extents {
            for start in extent.clone().step_by(CHUNK_BYTES as usize) {
                let range = start..extent.end.min(start + CHUNK_BYTES);
                chunks::read_range(&file, &range, &mut self.buffer).cannot("read", &shown)?;
                self.buffer.resize((range.end - range.start) as usize, 0);
                self.output.write_all(&self.buffer).map_err(Error::Stream)?;
            }
        }
        self.pad(data_bytes)
    }

    fn write_head(&mut self, Head { mut header, records }: Head) -> Result<()> {
        let mut pax = Header::new_ustar();
        pax.set_entry_type(EntryType::XHeader);
        pax.set_mode(0o644);
        pax.set_size(records.len() as u64);
        fill(&mut pax.as_old_mut().name, b"PaxHeader");
        pax.set_cksum();
        self.write(pax.as_bytes())?;
        self.write(&records)?;
        self.pad(records.len() as u64)?;
        header.set_cksum();
        self.write(header.as_bytes())
    }

    fn pad(&mut self, bytes: u64) -> Result<()> {
        let missing = bytes.next_multiple_of(BLOCK as u64) - bytes;
        self.write(&[0; BLOCK][..missing as usize])
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.output.write_all(bytes).map_err(Error::Stream)
    }
}

fn extents_of(file: &File, size: u64) -> std::io::Result<Vec<Range<u64>>> {
    let mut finder = Extents::default();
    let mut extents: Vec<Range<u64>> = Vec::new();
    while let Some(next) = finder.first(file, extents.last().map_or(0, |last| last.end)..size)? {
        extents.push(next);
    }
    Ok(extents)
}

/// GNU tar takes the file's size from the last part, so an empty one marks the end.
fn sparse_map(extents: &[Range<u64>], size: u64) -> Vec<u8> {
    let mut text = format!("{}\n", extents.len() + 1);
    for extent in extents.iter().chain([&(size..size)]) {
        text += &format!("{}\n{}\n", extent.start, extent.end - extent.start);
    }
    let mut map = text.into_bytes();
    map.resize(map.len().next_multiple_of(BLOCK), 0);
    map
}

/// Before 1970, the fraction counts backwards too.
fn decimal(Time { secs, nanos }: Time) -> String {
    if secs < 0 && nanos > 0 {
        format!("-{}.{:09}", -(secs + 1), 1_000_000_000 - nanos)
    } else {
        format!("{secs}.{nanos:09}")
    }
}

/// An equals sign would end the key, so it is escaped as GNU tar does it.
fn xattr_key(name: &OsStr) -> Vec<u8> {
    let mut key = b"SCHILY.xattr.".to_vec();
    for byte in name.as_bytes() {
        match byte {
            b'%' => key.extend(b"%25"),
            b'=' => key.extend(b"%3D"),
            other => key.push(*other),
        }
    }
    key
}

fn fill(field: &mut [u8], value: &[u8]) {
    field.iter_mut().zip(value).for_each(|(to, from)| *to = *from);
}
