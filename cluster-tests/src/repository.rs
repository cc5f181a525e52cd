//! Scripts and data that tests take from the clone.

use std::{env, path::PathBuf};

/// A path relative to the root of the clone. Clones may share a target directory, and cargo does not compile again for another
/// one. So the clone that this program was compiled in only counts if cargo has not started it.
pub fn path(relative: &str) -> PathBuf {
    let package = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    PathBuf::from(package).join("..").join(relative)
}
