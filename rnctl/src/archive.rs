//! How local files are put into a tar archive.

use std::io::Write;

/// A builder that stores links as links, and every byte of a file.
pub fn builder<W: Write>(out: W) -> tar::Builder<W> {
    let mut builder = tar::Builder::new(out);
    builder.follow_symlinks(false);
    // The library takes a file without blocks for one hole, and stores zeros. Some file systems never report blocks, and a
    // new file on ext4 may have none for a moment.
    builder.sparse(false);
    builder
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Read, os::unix::fs::MetadataExt};

    use super::*;

    #[test]
    fn file_without_blocks_keeps_its_content() {
        let path = "/sys/kernel/notes";
        assert_eq!(fs::metadata(path).unwrap().blocks(), 0);
        let mut builder = builder(Vec::new());
        builder.append_path_with_name(path, "notes").unwrap();
        let packed = builder.into_inner().unwrap();

        let (mut archive, mut content) = (tar::Archive::new(packed.as_slice()), Vec::new());
        archive.entries().unwrap().next().unwrap().unwrap().read_to_end(&mut content).unwrap();
        assert_eq!(content, fs::read(path).unwrap());
    }
}
