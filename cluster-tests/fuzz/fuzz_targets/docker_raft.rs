//! The key, the snapshots and the log of one of Docker's managers.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| dockerd::fuzz(bytes));
