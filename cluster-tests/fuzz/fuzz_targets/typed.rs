//! Arguments of `rnctl`, which has no library, so its parsers are compiled into this target.
#![no_main]

#[allow(dead_code)]
#[path = "../../../rnctl/src/parse/mod.rs"]
mod parse;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| parse::fuzzing::read(bytes));
