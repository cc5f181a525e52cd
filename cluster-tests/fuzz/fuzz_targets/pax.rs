//! The records of a pax header.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| tar_reader::fuzzing::pax(bytes));
