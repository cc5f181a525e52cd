//! Unlock keys, and the files that they decrypt.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| certs::fuzzing::unlock(bytes));
