//! A Dockerfile, and the patterns of `.dockerignore` and `COPY`.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    dockerfile::fuzz(bytes);
    let text = String::from_utf8_lossy(bytes);
    let _ = text.parse().map(|patterns: dockerignore::Patterns| patterns.excludes("a/b"));
    let _ = text.parse::<image::ModeChange>();
});
