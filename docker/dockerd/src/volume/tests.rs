#![allow(clippy::disallowed_methods)]

use std::path::PathBuf;

use tempfile::TempDir;

use super::*;

/// A volume whose files the first daemon has, while the second has just created it.
struct Volume {
    dirs: [TempDir; 2],
}

impl Volume {
    fn new(second_root: &Path) -> Self {
        let volume =
            Self { dirs: [tempfile::tempdir().unwrap(), tempfile::tempdir_in(second_root).unwrap()] };
        put(&volume.dir(0).join(DATA), "0");
        fs::create_dir(volume.dir(1).join(DATA)).unwrap();
        volume
    }

    fn dir(&self, daemon: usize) -> &Path {
        self.dirs[daemon].path()
    }

    fn idle(&self, daemon: usize) -> End<'_> {
        End { dir: self.dir(daemon), is_in_use: false }
    }

    fn text(&self, daemon: usize) -> Option<String> {
        fs::read_to_string(self.dir(daemon).join(DATA).join("file")).ok()
    }

    /// Crashes after so many steps, within the next one if that is a copy. Returns whether it came to its end first.
    fn move_to(&self, daemon: usize, mut steps: usize) -> bool {
        let mut has_crashed = false;
        let mut crashing = |step: &Step| {
            if steps > 0 {
                steps -= 1;
                return execute(step, Activity::AtRest);
            }
            if let Step::Copy { to, .. } = step {
                put(to, "torn");
            }
            has_crashed = true;
            Err(io::Error::other("crash"))
        };
        let (from, to) = (self.idle(1 - daemon), self.idle(daemon));
        let result = precopy_by(from, to, &mut crashing).and_then(|()| transfer_by(from, to, &mut crashing));
        assert!(has_crashed || result.is_ok(), "{result:?}");
        !has_crashed
    }
}

fn put(dir: &Path, text: &str) {
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("file"), text).unwrap();
}

fn file_systems() -> [PathBuf; 2] {
    [std::env::temp_dir(), "/dev/shm".into()]
}

/// A move and its number of steps.
type Attempt = (usize, usize);

/// Tries these moves and then a whole one. In between, the daemon that has the files writes to them, and both create the volume again.
fn survives(root: &Path, attempts: [Attempt; 2], last: usize) -> [bool; 2] {
    let volume = Volume::new(root);
    let mut written = "0".to_owned();
    let ends = attempts.map(|(daemon, steps)| {
        let has_ended = volume.move_to(daemon, steps);
        let owners = (0..2).filter(|daemon| has_files(volume.dir(*daemon), volume.dir(1 - daemon)).unwrap());
        assert_eq!(owners.count(), 1, "{attempts:?}");
        for daemon in 0..2 {
            if let Some(text) = volume.text(daemon) {
                assert_eq!(text, written, "{attempts:?}");
                written.push('+');
                put(&volume.dir(daemon).join(DATA), &written);
            }
            fs::create_dir_all(volume.dir(daemon).join(DATA)).unwrap();
        }
        has_ended
    });
    transfer(volume.idle(1 - last), volume.idle(last)).unwrap();
    assert_eq!(volume.text(last), Some(written), "{attempts:?}, then to {last}");
    assert!(!volume.dir(1 - last).join(DATA).exists(), "{attempts:?}, then to {last}");
    ends
}

#[test]
fn move_that_crashes_at_any_step_goes_on_in_either_direction() {
    for root in file_systems() {
        for (second_to, last) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            let (mut first, mut second) = (0, 0);
            loop {
                match survives(&root, [(1, first), (second_to, second)], last) {
                    [_, false] => second += 1,
                    [false, true] => (first, second) = (first + 1, 0),
                    [true, true] => break,
                }
            }
        }
    }
}

#[test]
fn copy_that_release_1_0_left_incoming_goes_back_whole() {
    let volume = Volume::new(Path::new("/dev/shm"));
    fs::rename(volume.dir(0).join(DATA), volume.dir(0).join(COPIED)).unwrap();
    put(&volume.dir(1).join(INCOMING), "0");
    transfer(volume.idle(1), volume.idle(0)).unwrap();
    assert_eq!(volume.text(0).as_deref(), Some("0"));
}

#[test]
fn files_that_are_in_use_or_would_replace_others_stay() {
    for root in file_systems() {
        let volume = Volume::new(&root);
        let in_use = |daemon| End { is_in_use: true, ..volume.idle(daemon) };
        assert!(transfer(in_use(0), volume.idle(1)).is_err());
        assert!(transfer(volume.idle(0), in_use(1)).is_err());
        put(&volume.dir(1).join(DATA), "1");
        assert!(transfer(volume.idle(0), volume.idle(1)).is_err());
        assert_eq!([volume.text(0), volume.text(1)], [Some("0".into()), Some("1".into())]);
    }
}

#[test]
fn empty_volume_never_costs_the_original() {
    let volume = Volume::new(Path::new("/dev/shm"));
    transfer(volume.idle(0), volume.idle(1)).unwrap();
    fs::remove_file(volume.dir(1).join(DATA).join("file")).unwrap();
    for daemon in [0, 1, 0] {
        transfer(volume.idle(1 - daemon), volume.idle(daemon)).unwrap();
        assert!(volume.dir(0).join(COPIED).join("file").exists());
    }
}
