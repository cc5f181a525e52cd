//! Loads compiled objects into the kernel.

use std::path::PathBuf;

use aya::{Ebpf, EbpfError, EbpfLoader, VerifierLogLevel};

/// Loads an object, with some of its maps pinned at these paths.
pub(crate) fn load(object: &[u8], pins: Vec<(&'static str, PathBuf)>) -> Result<Ebpf, EbpfError> {
    let mut loader = EbpfLoader::new();
    loader.verifier_log_level(VerifierLogLevel::DISABLE);
    for (map, path) in pins {
        loader.map_pin_path(map, path);
    }
    loader.load(object)
}
