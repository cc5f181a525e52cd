//! Copies in passes.

use std::{
    io::{self, Read},
    net::Shutdown,
    os::{
        fd::AsRawFd,
        unix::net::{UnixListener, UnixStream},
    },
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

use proptest::prelude::*;
use rustix::fs::FallocateFlags;
use skip::Need;
use tree_copy::{Activity, Error, Summary, Target};

use super::*;

const CHUNK_BYTES: u64 = 64 << 10;
const EXT4_MAGIC: u32 = 0xef53;

struct Trees {
    source: PathBuf,
    target: PathBuf,
    index: PathBuf,
    _dir: tempfile::TempDir,
}

impl Trees {
    fn within(parent: impl AsRef<Path>) -> Self {
        let dir = tempfile::tempdir_in(parent).unwrap();
        let [source, target, index] = ["source", "target", "index"].map(|name| dir.path().join(name));
        fs::create_dir(&source).unwrap();
        Self { source, target, index, _dir: dir }
    }

    fn on_disk() -> Self {
        Self::within(env!("CARGO_TARGET_TMPDIR"))
    }

    fn in_memory() -> Self {
        Self::within("/dev/shm")
    }

    fn copy(&self, activity: Activity) -> Summary {
        tree_copy::copy(&self.source, &self.target, &self.index, activity).unwrap()
    }

    fn finish(&self) -> Summary {
        let summary = self.copy(Activity::AtRest);
        assert_same(&self.source, &self.target);
        summary
    }

    /// Copies until the index vouches for every file, which takes a tick of the kernel's clock.
    fn settle(&self) {
        if rustix::fs::statfs(&self.source).unwrap().f_type as u32 != EXT4_MAGIC {
            self.copy(Activity::Live);
            return;
        }
        assert!(
            (0..1000).any(|_| self.copy(Activity::Live) == Summary::default()),
            "files are read in each pass"
        );
    }

    fn open(&self, name: &str) -> File {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).open(self.source.join(name)).unwrap()
    }
}

#[test]
fn copy_keeps_every_kind_of_file_and_metadata() {
    if skip::unless(&[Need::Root]) {
        return;
    }
    let trees = Trees::on_disk();
    furnish(&trees.source);
    fs::write(trees.source.join(OsStr::from_bytes(b"\xff")), "no UTF-8").unwrap();
    let dir = File::open(&trees.source).unwrap();
    UnixListener::bind(format!("/proc/self/fd/{}/socket", dir.as_raw_fd())).unwrap();
    trees.finish();
    assert_holes_kept(&trees.target);
    // A new file below a default ACL must not inherit it in the copy either.
    fs::rename(trees.source.join("tool"), trees.source.join("shared/tool")).unwrap();
    trees.finish();
}

#[test]
fn later_pass_sends_only_the_changed_chunks_of_a_large_file() {
    let trees = Trees::on_disk();
    let size = 20 << 20;
    fs::write(trees.source.join("table"), noise(0, size)).unwrap();
    fs::write(trees.source.join("idle"), noise(1, 1 << 20)).unwrap();
    trees.settle();
    let table = trees.open("table");
    let modified = table.metadata().unwrap().modified().unwrap();
    table.write_all_at(b"changed", 5).unwrap();
    table.write_all_at(b"changed", 17 << 20).unwrap();
    table.set_modified(modified).unwrap();
    assert_eq!(trees.finish().copied_bytes, 2 * CHUNK_BYTES);
}

#[test]
fn later_pass_sees_writes_to_a_page_that_was_mapped_and_dirty() {
    for trees in [Trees::on_disk(), Trees::in_memory()] {
        let file = trees.open("mapped");
        file.set_len(4096).unwrap();
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: a new mapping of a file of this length, at an address that the kernel chooses.
        let page =
            unsafe { libc::mmap(std::ptr::null_mut(), 4096, access, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        assert_ne!(page, libc::MAP_FAILED);
        // SAFETY: the page stays mapped until the process ends.
        let write = |byte| unsafe { page.cast::<u8>().write_volatile(byte) };
        write(1);
        trees.settle();
        write(2);
        trees.finish();
    }
}

#[test]
fn later_pass_sees_swapped_directories_whose_files_look_alike() {
    let trees = Trees::on_disk();
    for name in ["a", "b"] {
        fs::create_dir(trees.source.join(name)).unwrap();
        let file = trees.open(&format!("{name}/file"));
        file.write_all_at(name.as_bytes(), 0).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    trees.settle();
    for (from, to) in [("a", "c"), ("b", "a"), ("c", "b")] {
        fs::rename(trees.source.join(from), trees.source.join(to)).unwrap();
    }
    trees.finish();
}

#[test]
fn interrupted_pass_is_continued_without_sending_anything_twice() {
    let trees = Trees::in_memory();
    let size = 4 << 20;
    fs::write(trees.source.join("file"), noise(0, size as usize)).unwrap();
    let (target_end, to_target) = UnixStream::pair().unwrap();
    let (source_end, to_source) = UnixStream::pair().unwrap();
    let progress = AtomicU64::new(0);
    thread::scope(|scope| {
        scope.spawn(|| tree_copy::serve(&trees.source, Activity::Live, &source_end));
        scope.spawn(|| io::copy(&mut &to_target, &mut &to_source));
        scope.spawn(|| {
            io::copy(&mut (&to_source).take(size / 2), &mut &to_target).unwrap();
            for link in [&to_target, &to_source] {
                link.shutdown(Shutdown::Both).unwrap();
            }
        });
        let target = Target { dir: &trees.target, index: &trees.index, progress: &progress };
        assert!(matches!(target.update(&target_end), Err(Error::Stream(_))));
    });
    let arrived = progress.into_inner();
    assert!(arrived >= size / 2 - CHUNK_BYTES);
    assert_eq!(trees.finish().copied_bytes, size - arrived);
}

#[test]
fn verify_names_each_difference_and_repairs_none() {
    let changes: [(&str, fn(&Path)); 5] = [
        ("the content of ./file", |file| {
            let modified = fs::metadata(file).unwrap().modified().unwrap();
            fs::write(file, "abd").unwrap();
            File::open(file).unwrap().set_modified(modified).unwrap();
        }),
        ("the size of ./file", |file| fs::write(file, "").unwrap()),
        ("the mode of ./file", |file| fs::set_permissions(file, fs::Permissions::from_mode(0o707)).unwrap()),
        ("the existence of ./file", |file| fs::remove_file(file).unwrap()),
        ("the existence of ./more", |file| fs::write(file.with_file_name("more"), "").unwrap()),
    ];
    for (difference, change) in changes {
        let trees = Trees::in_memory();
        fs::write(trees.source.join("file"), "abc").unwrap();
        trees.finish();
        change(&trees.target.join("file"));
        let before = describe(&trees.target);
        let error = tree_copy::verify(&trees.source, &trees.target, &trees.index).unwrap_err();
        assert_eq!(error.to_string(), format!("the copy differs from the original in {difference}"));
        assert_eq!(describe(&trees.target), before);
    }
}

#[test]
fn missing_source_is_an_error_and_deletes_nothing() {
    let trees = Trees::in_memory();
    fs::write(trees.source.join("file"), "abc").unwrap();
    trees.finish();
    fs::remove_dir_all(&trees.source).unwrap();
    let error = tree_copy::copy(&trees.source, &trees.target, &trees.index, Activity::AtRest).unwrap_err();
    assert!(error.to_string().starts_with(&format!("cannot open {}", trees.source.display())), "{error}");
    assert!(trees.target.join("file").exists());
}

#[test]
fn copy_takes_more_files_than_fit_its_queues() {
    let trees = Trees::in_memory();
    for number in 0..1023 {
        fs::write(trees.source.join(number.to_string()), noise(0, number)).unwrap();
    }
    trees.finish();
}

/// One change to a small tree. Most combinations fail, and that is part of the mixture.
fn mutate(trees: &Trees, (action, first, second): (u8, u8, u8)) -> io::Result<()> {
    let names = ["a", "b", "c", "a/a", "a/b", "a.b", "b/a", "a/a/a"];
    let [path, other] = [first, second].map(|n| trees.source.join(names[usize::from(n) % names.len()]));
    let offset = u64::from(second) * 1500;
    let file = || File::options().write(true).create(true).truncate(false).open(&path);
    match action % 10 {
        0 | 1 => file()?.write_all_at(&noise(second, usize::from(first) * 400), offset),
        2 => file()?.set_len(offset),
        3 => Ok(rustix::fs::fallocate(
            file()?,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            offset,
            70_000,
        )?),
        4 => fs::create_dir_all(&path),
        5 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        6 => fs::rename(&path, &other),
        7 => fs::hard_link(&path, &other),
        8 => symlink("nowhere/at/all", &path),
        _ => fs::set_permissions(&path, fs::Permissions::from_mode(0o700 | u32::from(second))),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn each_pass_makes_the_trees_equal(rounds in prop::collection::vec(prop::collection::vec(any::<(u8, u8, u8)>(), 0..16), 1..5)) {
        let trees = Trees::in_memory();
        for changes in rounds {
            changes.into_iter().for_each(|change| _ = mutate(&trees, change));
            trees.finish();
        }
    }
}

#[test]
fn live_passes_bear_a_source_that_changes_all_the_time() {
    for (trees, passes) in [(Trees::in_memory(), 100), (Trees::on_disk(), 3)] {
        let is_done = AtomicBool::new(false);
        let results: Vec<_> = thread::scope(|scope| {
            scope.spawn(|| {
                let changes = noise(9, 30_000);
                for change in changes.chunks(3).cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    let _ = mutate(&trees, (change[0], change[1], change[2]));
                }
            });
            let pass = |_| tree_copy::copy(&trees.source, &trees.target, &trees.index, Activity::Live);
            let results = (0..passes).map(pass).collect();
            is_done.store(true, Ordering::Relaxed);
            results
        });
        results.into_iter().for_each(|result| _ = result.unwrap());
        trees.finish();
    }
}
