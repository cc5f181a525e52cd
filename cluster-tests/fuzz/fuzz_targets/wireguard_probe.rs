//! The datagrams by which nodes try their paths for WireGuard.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| vpn::fuzz(bytes));
