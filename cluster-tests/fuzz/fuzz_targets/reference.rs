//! Image names: valid ones must stay the same when they are printed and parsed again.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| image::fuzzing::reference(text));
