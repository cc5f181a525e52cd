//! An archive for `rnctl load`; its images are listed.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| image::fuzzing::image_archive(bytes));
