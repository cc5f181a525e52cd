//! Real trees on real file systems, judged by code that shares nothing with the crate, and by other programs.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod archives;
mod passes;

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink},
    },
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

const SPARSE_BYTES: u64 = 16 << 20;
/// An ACL that lets the user 1234 read, as the kernel encodes it.
const ACL: &[u8] =
    b"\x02\0\0\0\x01\0\x07\0\xff\xff\xff\xff\x02\0\x04\0\xd2\x04\0\0\x04\0\x05\0\xff\xff\xff\xff\
    \x10\0\x05\0\xff\xff\xff\xff\x20\0\0\0\xff\xff\xff\xff";
/// `cap_net_raw=p`.
const CAPABILITY: &[u8] = b"\0\0\0\x02\0\x20\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

fn noise(seed: u8, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
    bytes
}

/// Fills a directory with one of everything that a tar can hold.
fn furnish(root: &Path) {
    let long = root.join("d".repeat(120)).join("e".repeat(120));
    fs::create_dir_all(&long).unwrap();
    fs::write(long.join("deep"), "deep").unwrap();
    fs::hard_link(long.join("deep"), root.join("hard")).unwrap();
    fs::write(root.join(OsStr::from_bytes(b"new\nline")), "").unwrap();
    fs::write(root.join("tool"), noise(1, 200_000)).unwrap();
    lchown(root.join("tool"), Some(70), Some(3_000_000)).unwrap();
    fs::set_permissions(root.join("tool"), fs::Permissions::from_mode(0o6750)).unwrap();
    xattr::set(root.join("tool"), "security.capability", CAPABILITY).unwrap();
    xattr::set(root.join("tool"), "user.note", b"one\0two").unwrap();
    fs::create_dir(root.join("shared")).unwrap();
    fs::write(root.join("shared/without-acl"), "x").unwrap();
    xattr::set(root.join("shared"), "system.posix_acl_default", ACL).unwrap();
    let sparse = File::create(long.join("sparse")).unwrap();
    sparse.write_all_at(&noise(2, 5000), 1 << 20).unwrap();
    sparse.write_all_at(&noise(3, 70_000), 9 << 20).unwrap();
    sparse.set_len(SPARSE_BYTES).unwrap();
    sparse.set_modified(SystemTime::UNIX_EPOCH + Duration::new(86_400, 123_456_789)).unwrap();
    symlink("/nowhere/".repeat(20), root.join("dangling")).unwrap();
    lchown(root.join("dangling"), Some(5), Some(6)).unwrap();
    mknodat(CWD, root.join("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    mknodat(CWD, root.join("null"), FileType::CharacterDevice, Mode::RUSR, makedev(1, 3)).unwrap();
    lchown(root, Some(999), Some(999)).unwrap();
    fs::set_permissions(root, fs::Permissions::from_mode(0o710)).unwrap();
}

/// All that must be kept of each file, by path.
fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut paths = vec![PathBuf::new()];
    let mut stats = BTreeMap::new();
    while let Some(path) = paths.pop() {
        let stat = fs::symlink_metadata(root.join(&path)).unwrap();
        if stat.is_dir() {
            paths.extend(
                fs::read_dir(root.join(&path)).unwrap().map(|entry| path.join(entry.unwrap().file_name())),
            );
        }
        stats.insert(path, stat);
    }
    let one = |(path, stat): (&PathBuf, &fs::Metadata)| {
        let full = root.join(path);
        let content = stat.is_file().then(|| blake3::hash(&fs::read(&full).unwrap()));
        let xattrs: BTreeMap<_, _> = xattr::list(&full)
            .unwrap()
            .map(|name| (name.clone(), xattr::get(&full, name).unwrap()))
            .collect();
        let first_name = stats.iter().find(|(_, other)| other.ino() == stat.ino()).map(|(path, _)| path);
        let numbers = (stat.mode(), stat.uid(), stat.gid(), stat.rdev(), stat.mtime(), stat.mtime_nsec());
        let link = fs::read_link(&full).ok();
        (path.clone(), format!("{numbers:?} {content:?} {link:?} {xattrs:?} {first_name:?}"))
    };
    stats.iter().map(one).collect()
}

fn assert_same(original: &Path, copy: &Path) {
    let mut copied = describe(copy);
    for (path, description) in describe(original) {
        assert_eq!(copied.remove(&path), Some(description), "{path:?}");
    }
    assert_eq!(copied, BTreeMap::new());
}

fn assert_holes_kept(copy: &Path) {
    assert!(tree_copy::room_needed(copy).unwrap() < SPARSE_BYTES / 16);
}
