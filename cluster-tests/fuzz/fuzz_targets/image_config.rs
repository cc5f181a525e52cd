//! An image's configuration.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| image::fuzzing::image_config(text));
