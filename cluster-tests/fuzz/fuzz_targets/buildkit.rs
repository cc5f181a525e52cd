//! The messages between buildx and BuildKit that `rnd` edits. It has no library, so the file is compiled into this target.
#![no_main]

#[allow(dead_code)]
#[path = "../../../rnd/src/api/buildkit/messages.rs"]
mod messages;

use libfuzzer_sys::fuzz_target;
use messages::Solve;

fuzz_target!(|bytes: &[u8]| {
    let _ = messages::as_dockerds_workers(bytes, Some([172, 17, 0, 1].into()));
    if let Ok(solve) = Solve::edit(bytes) {
        assert!(Solve::edit(&solve.request).is_ok_and(|again| again.request == solve.request));
    }
});
