//! The rules of a border.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| proto::fuzzing::policy(bytes));
