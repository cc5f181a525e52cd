//! Archives, with GNU tar and BSD tar at the other end.

use std::process::Command;

use skip::Need;
use tar::EntryType;
use tree_copy::archive::{pack, unpack};

use super::*;

fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap()
}

fn packed(tree: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    pack(tree, &mut archive).unwrap();
    archive
}

fn run(command: &str, archive: &Path, tree: &Path, rest: &[&str]) {
    let mut words = command.split(' ');
    let mut command = Command::new(words.next().unwrap());
    let output = command.args(words).arg(archive).arg("-C").arg(tree).args(rest).output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn archive_brings_back_the_tree() {
    if skip::unless(&[Need::Root]) {
        return;
    }
    let [original, copy] = [directory(), directory()];
    furnish(original.path());
    let odd = original.path().join(OsStr::from_bytes(&[0xff; 200]));
    File::create(&odd).unwrap().set_modified(SystemTime::UNIX_EPOCH - Duration::from_millis(1250)).unwrap();
    xattr::set(&odd, "user.a=%3D", b"").unwrap();
    unpack(packed(original.path()).as_slice(), copy.path()).unwrap();
    assert_same(original.path(), copy.path());
    assert_holes_kept(copy.path());
}

#[test]
fn archives_are_exchanged_with_other_programs() {
    if skip::unless(&[Need::Root, Need::Tool { program: "bsdtar", package: "libarchive-tools" }]) {
        return;
    }
    let original = directory();
    furnish(original.path());
    // These programs have records of their own for ACLs.
    xattr::remove(original.path().join("shared"), "system.posix_acl_default").unwrap();
    let archive = tempfile::NamedTempFile::new().unwrap();
    for program in ["tar --xattrs --xattrs-include=* --sparse --format=pax", "bsdtar --xattrs"] {
        let [theirs, ours] = [directory(), directory()];
        fs::write(&archive, packed(original.path())).unwrap();
        run(
            &format!("{} --numeric-owner -xpf", program.replace(" --format=pax", "")),
            archive.path(),
            theirs.path(),
            &[],
        );
        // BSD tar leaves the time of a directory that exists already.
        let modified = fs::metadata(&original).unwrap().modified().unwrap();
        File::open(&theirs).unwrap().set_modified(modified).unwrap();
        assert_same(original.path(), theirs.path());
        assert_holes_kept(theirs.path());
        let format = if program.starts_with("bsd") { " --format=pax" } else { "" };
        run(&format!("{program}{format} -cf"), archive.path(), original.path(), &["."]);
        unpack(File::open(&archive).unwrap(), ours.path()).unwrap();
        assert_same(original.path(), ours.path());
        assert_holes_kept(ours.path());
    }
}

#[test]
fn archive_that_is_cut_off_anywhere_is_refused() {
    let original = directory();
    fs::write(original.path().join("a"), noise(0, 700)).unwrap();
    fs::write(original.path().join("b"), "").unwrap();
    let archive = packed(original.path());
    for length in (0..=archive.len() - 1024).step_by(256) {
        assert!(unpack(&archive[..length], directory().path()).is_err(), "{length} of {}", archive.len());
    }
}

#[test]
fn archive_cannot_reach_outside() {
    let outside = directory();
    fs::write(outside.path().join("secret"), "").unwrap();
    let before = describe(outside.path());
    let way = ("way", EntryType::Symlink, outside.path().to_str().unwrap());
    for entries in [
        vec![("../new", EntryType::Regular, "")],
        vec![way, ("way/new", EntryType::Regular, "")],
        vec![way, ("way/dir/new", EntryType::Regular, "")],
        vec![way, ("link", EntryType::Link, "way/secret")],
        vec![("way", EntryType::Directory, ""), way],
        vec![(".", way.1, way.2)],
    ] {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, kind, link) in &entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_size(0);
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_link_name_literal(link).unwrap();
            header.set_cksum();
            archive.append(&header, &[][..]).unwrap();
        }
        let error = unpack(archive.into_inner().unwrap().as_slice(), directory().path()).unwrap_err();
        assert!(error.to_string().starts_with("in the archive, "), "{entries:?}: {error}");
        assert_eq!(describe(outside.path()), before);
    }
}
