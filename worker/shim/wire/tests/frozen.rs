//! What the shims of released versions have read, written and answered: a directory in `frozen` for each, which `make
//! test-upgrade` writes once. Such shims may still run. `json-file` has the forms that the first releases lack.

#![allow(clippy::unwrap_used)]

use std::fs;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use shim_wire::{
    EXIT_FILE, ExitStatus, LOG_FILE, LogForm, LogRecord, Reply, Request, SPEC_FILE, ShimSpec, Status, Stream,
    attach::{FrameKind, Frames},
};

/// This file of each release that has it.
fn frozen(name: &str) -> Vec<Vec<u8>> {
    let releases = fs::read_dir("tests/frozen").unwrap();
    let all: Vec<_> = releases.filter_map(|dir| fs::read(dir.unwrap().path().join(name)).ok()).collect();
    assert!(!all.is_empty(), "{name}");
    all
}

fn texts(name: &str) -> impl Iterator<Item = String> {
    frozen(name).into_iter().map(|bytes| String::from_utf8(bytes).unwrap())
}

fn contains(all: &Value, part: &Value) -> bool {
    match part {
        Value::Object(fields) => fields.iter().all(|(key, value)| contains(&all[key], value)),
        _ => all == part,
    }
}

/// Parses a text, and checks that every field would be written again under its name.
fn whole<T: DeserializeOwned + Serialize>(text: &str) -> T {
    let read: T = serde_json::from_str(text).unwrap();
    let again = serde_json::to_value(&read).unwrap();
    assert!(contains(&again, &serde_json::from_str(text).unwrap()), "{text} has become {again}");
    read
}

#[test]
fn files_of_released_shims_are_read_whole() {
    for text in texts(SPEC_FILE) {
        // Since 1.0.0, it has Docker's name.
        let upper = whole::<ShimSpec>(&text).rootfs.upper;
        assert!(upper.ends_with("upper") || upper.ends_with("diff"), "{text}");
    }
    for text in texts(EXIT_FILE) {
        // Since format 2, after a line with the checksum.
        assert_eq!(whole::<ExitStatus>(text.lines().next_back().unwrap()).code, 3);
    }
    for text in texts(LOG_FILE) {
        let records = text.lines().map(|line| LogRecord::read(line.as_bytes()).unwrap());
        let lines: Vec<_> = records.map(|r| (r.stream, r.into_bytes())).collect();
        assert!(
            lines.contains(&(Stream::Stdout, "out".into()))
                && lines.contains(&(Stream::Stderr, "err".into()))
        );
    }
}

#[test]
fn frozen_json_file_is_read_and_written_the_same() {
    let spec: ShimSpec = whole(include_str!("frozen/json-file/shim.json"));
    assert_eq!((spec.log_form, spec.staged_volumes.len()), (LogForm::JsonFile, 1));
    let text = include_str!("frozen/json-file/log.json");
    let records: Vec<_> = text.lines().map(|line| LogRecord::read(line.as_bytes()).unwrap()).collect();
    let line = |n: u64, stream, bytes: &[u8], partial| {
        LogRecord::new(1_700_000_000_000_000_000 + n, stream, bytes, partial)
    };
    let expected = [
        line(0, Stream::Stdout, b"out", false),
        line(1, Stream::Stderr, b"err", false),
        line(2, Stream::Stdout, b"part", true),
        line(3, Stream::Stdout, &[0xff], false),
        LogRecord { unended: true, ..line(4, Stream::Stdout, b"last", false) },
    ];
    assert_eq!(records, expected);
    // Log collectors read it too.
    let mut again = Vec::new();
    for record in records {
        record.write(spec.log_form, &spec.log_attrs, &mut again);
    }
    assert_eq!(String::from_utf8(again).unwrap(), text);
}

#[test]
fn released_shims_understand_requests_and_are_understood() {
    for text in texts("socket.txt") {
        for line in text.lines().filter_map(|line| line.strip_prefix("> ")) {
            assert_eq!(serde_json::to_string(&whole::<Request>(line)).unwrap(), line);
        }
        let replies: Vec<Reply> =
            text.lines().filter_map(|line| line.strip_prefix("< ")).map(whole).collect();
        let [
            Reply::Error { .. },
            Reply::Ok,
            Reply::Parked { count: 0 },
            Reply::Ok,
            ..,
            Reply::Status(Status::Running { .. }),
            Reply::Ok,
            Reply::Status(Status::Exited(ExitStatus { code: 3, .. })),
        ] = &replies[..]
        else {
            panic!("{replies:?}")
        };
    }
}

#[test]
fn frames_of_released_shims_are_read() {
    for bytes in frozen("frames.bin") {
        let mut frames = Frames::default().push(&bytes).unwrap();
        assert_eq!(frames.pop(), Some((FrameKind::End, Vec::new())));
        frames.sort_by_key(|(kind, _)| *kind as u8);
        assert_eq!(frames, [(FrameKind::Stdout, b"out\n".to_vec()), (FrameKind::Stderr, b"err\n".to_vec())]);
    }
}
