//! A program of its own, so that the options have to be found across crates, as in the daemon.
#![allow(clippy::unwrap_used)]

use std::{
    fs, hint, thread,
    time::{Duration, Instant},
};

/// Resident heap and stacks, in kB.
fn resident() -> usize {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse().unwrap()
}

#[test]
fn an_idle_process_returns_what_it_has_freed() {
    heap::configure();
    let before = resident();
    let objects: Vec<_> = (0..100_000).map(|_| vec![7_u8; 1000]).collect();
    assert!(resident() > before + 90_000);
    drop(hint::black_box(objects));
    let deadline = Instant::now() + Duration::from_secs(60);
    // Seldom, since allocating often would return pages too.
    while resident() > before + 10_000 {
        assert!(Instant::now() < deadline, "{} kB are resident, {before} before", resident());
        thread::sleep(Duration::from_secs(1));
    }
}
