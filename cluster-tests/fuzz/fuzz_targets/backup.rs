//! The file of `swarm backup`, and its content.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| manager::fuzzing::backup(bytes));
