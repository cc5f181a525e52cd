//! `daemon.json`. `rnd` has no library, so the parser is compiled into this target.
#![no_main]

#[allow(dead_code, unused_imports)]
#[path = "../../../rnd/src/config/mod.rs"]
mod config;
#[allow(dead_code)]
#[path = "../../../rnd/src/host.rs"]
mod host;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| config::fuzzed(bytes));
