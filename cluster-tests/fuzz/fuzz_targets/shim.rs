//! Messages between the daemon and a shim, and records of a log file.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| shim_wire::fuzzing::read(bytes));
