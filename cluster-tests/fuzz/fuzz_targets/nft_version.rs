//! What `nft --version` prints.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| kernel::fuzzing::nft_version(bytes));
