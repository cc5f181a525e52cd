//! The messages between the two ends of a volume's copy.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| tree_copy::fuzzing::messages(bytes));
