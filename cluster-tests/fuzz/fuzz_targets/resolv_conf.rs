//! The host's resolv.conf.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| dns::fuzzing::resolv_conf(bytes));
