//! Reads text files that users have written.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use compose_file::yaml::MAX_BYTES;
use proto::parse::text::{self, Decoded};

use crate::output::error_line;

/// The text of a file in any usual encoding. The error is a whole sentence.
pub fn read(path: impl AsRef<Path>) -> Result<String, String> {
    let name = path.as_ref().display().to_string();
    read_from(&name, File::open(path).map_err(|e| format!("cannot read {name}: {e}"))?)
}

/// The same for a stream.
pub fn read_from(name: &str, from: impl Read) -> Result<String, String> {
    let bytes = read_limited(from).map_err(|e| format!("cannot read {name}: {e}"))?;
    let Decoded { text, warning } =
        text::decode(&bytes).map_err(|why| format!("cannot read {name}: {why}"))?;
    if let Some(warning) = warning {
        error_line(&format!("Warning: {name}: {warning}"));
    }
    Ok(text)
}

/// A device or a pipe may never end.
pub fn read_limited(from: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_BYTES {
        return Err(io::Error::other(format!("the file is larger than {} MiB", MAX_BYTES >> 20)));
    }
    Ok(bytes)
}
