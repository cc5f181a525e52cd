//! The files of a generated build. Their names are the same for all seeds, so that most instructions find their sources.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{FileExt, PermissionsExt, lchown, symlink},
    path::Path,
    process::Command,
};

use anyhow::Result;
use nix::{sys::stat::Mode, unistd::mkfifo};
use tar::{Builder, EntryType};

use super::base::header;
use crate::{chaos::dice::Dice, lan::run};

const DIRS: [&str; 6] = ["app", "app/lib", "app/lib/deep", "app/void", "conf.d", "with space"];
const FILES: [&str; 13] = [
    "a.txt",
    "b.txt",
    "é.txt",
    ".hidden",
    "run.sh",
    "[x].md",
    "app/main.py",
    "app/a.txt",
    "app/lib/x.py",
    "app/lib/deep/y.pyc",
    "conf.d/one.conf",
    "conf.d/two.conf",
    "with space/a b",
];
const LINKS: [(&str, &str); 6] = [
    ("to-file", "a.txt"),
    ("to-dir", "app/lib"),
    ("app/up", "../b.txt"),
    ("app/absolute", "/conf.d"),
    ("app/lib/nowhere", "gone"),
    ("to-tar", "plain.tar"),
];
const IGNORED: [&str; 10] = [
    "**/*.pyc",
    "app/lib",
    "!app/lib/x.py",
    "*.md",
    "conf.d/t?o.conf",
    "/app/void/",
    "Dockerfile",
    ".dockerignore",
    "# a.txt",
    "*/*/deep",
];
/// The right to bind ports below 1024, as `setcap` stores it.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/// Of the download `note`.
pub const NOTE_DIGEST: &str = "sha256:2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";

pub fn write(root: &Path, dice: &mut Dice) -> Result<()> {
    fs::create_dir(root)?;
    for dir in DIRS {
        fs::create_dir(root.join(dir))?;
        set_attributes(&root.join(dir), dice.choose(&[0o755, 0o755, 0o700, 0o2775, 0o1777]), dice)?;
    }
    for name in FILES {
        write_file(&root.join(name), dice)?;
    }
    fs::write(root.join("empty"), "")?;
    fs::write(root.join("zeros.img"), [&[0; 1024][..], b"data"].concat())?;
    File::create(root.join("app/sparse"))?.write_all_at(b"end", 70_000)?;
    fs::hard_link(root.join("app/main.py"), root.join("app/lib/same.py"))?;
    for (name, target) in LINKS {
        symlink(target, root.join(name))?;
    }
    if dice.one_in(4) {
        mkfifo(&root.join("app/pipe"), Mode::from_bits_truncate(0o640))?;
    }
    if dice.one_in(2) {
        xattr::set(root.join("run.sh"), "security.capability", &CAPABILITY)?;
    }
    write_archives(root)?;
    if dice.one_in(2) {
        let lines = Vec::from_iter(IGNORED.into_iter().filter(|_| dice.one_in(3)));
        fs::write(root.join(".dockerignore"), lines.join("\n"))?;
    }
    set_times(root, 1_000_000_000)
}

/// Changes contents, modes and a link's target, and adds a file.
pub fn change(root: &Path, dice: &mut Dice) -> Result<()> {
    for name in FILES {
        if dice.one_in(6) {
            write_file(&root.join(name), dice)?;
        }
    }
    if dice.one_in(3) {
        fs::remove_file(root.join("to-file"))?;
        symlink("b.txt", root.join("to-file"))?;
    }
    if dice.one_in(3) {
        write_file(&root.join("conf.d/new.conf"), dice)?;
    }
    set_times(root, 1_000_000_000)
}

/// What the web server has: two files, an archive and a Git repository.
pub fn write_downloads(root: &Path) -> Result<()> {
    fs::create_dir(root)?;
    fs::write(root.join("note"), "hello")?;
    fs::write(root.join("dated"), "has a time")?;
    write_archives(root)?;
    let script = "git init -qb main source && cd source && mkdir sub && echo one >sub/file && echo two >tool && \
                  chmod +x tool && ln -s sub/file link && git add . && git -c user.name=a -c user.email=a@b commit -qm a && \
                  git tag v1 && git clone -q --bare . ../r.git && git -C ../r.git update-server-info";
    run(Command::new("sh").args(["-c", script]).current_dir(root)).map(drop)
}

/// A file's size tells its content, because BuildKit takes a file with the same size and time for unchanged.
fn write_file(path: &Path, dice: &mut Dice) -> Result<()> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    fs::write(path, name.repeat(dice.below(4)))?;
    set_attributes(path, dice.choose(&[0o644, 0o644, 0o755, 0o600, 0o444, 0o666, 0o4755, 0o2711]), dice)
}

fn set_attributes(path: &Path, mode: u32, dice: &mut Dice) -> Result<()> {
    lchown(path, Some(dice.choose(&[0, 1000])), Some(dice.choose(&[0, 50])))?;
    Ok(fs::set_permissions(path, Permissions::from_mode(mode))?)
}

/// Times are not part of the caches' keys, so they are the same for all seeds.
fn set_times(root: &Path, seconds: u64) -> Result<()> {
    let time = format!("@{seconds}");
    run(Command::new("find").arg(root).args(["-exec", "touch", "-h", "-d", &time, "{}", "+"])).map(drop)
}

fn write_archives(root: &Path) -> Result<()> {
    let mut tar = Builder::new(Vec::new());
    tar.append_data(&mut header(EntryType::Directory, 0o750, 33), "./", &[][..])?;
    tar.append_data(&mut header(EntryType::Directory, 0o711, 1000), "packed", &[][..])?;
    tar.append_pax_extensions([("SCHILY.xattr.security.capability", &CAPABILITY[..])])?;
    for (name, mode) in [("implied/by/file", 0o750), ("packed/tool", 0o4755), ("a.txt", 0o600)] {
        let mut header = header(EntryType::Regular, mode, 1000);
        header.set_size(name.len() as u64);
        tar.append_data(&mut header, name, name.as_bytes())?;
    }
    tar.append_link(&mut header(EntryType::Link, 0o4755, 1000), "packed/again", "packed/tool")?;
    tar.append_link(&mut header(EntryType::Symlink, 0o777, 33), "packed/link", "/etc/passwd")?;
    fs::write(root.join("plain.tar"), tar.into_inner()?)?;
    fs::write(root.join("nothing.tar"), [0; 1024])?;
    let script = "gzip -n <plain.tar >packed.tgz && xz <plain.tar >packed.txz && bzip2 <plain.tar >packed.bin && \
                  echo text | gzip -n >text.gz && echo text >false.tar";
    run(Command::new("sh").args(["-c", script]).current_dir(root)).map(drop)
}
