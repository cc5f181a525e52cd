//! For error messages: names the format of a file that is not a tar archive. Its content is not shown.

/// The format of a file that starts with these bytes and is no tar.
pub fn describe(head: &[u8]) -> &'static str {
    const MAGIC: [(&[u8], &str); 12] = [
        (b"\x1f\x8b", "gzip within gzip"),
        (b"\x28\xb5\x2f\xfd", "zstd within zstd"),
        (b"\xfd7zXZ\0", "xz within another compression"),
        (b"BZh", "bzip2 within another compression"),
        (b"\x04\x22\x4d\x18", "compressed by lz4: unpack it first (lz4 -d)"),
        (b"PK\x03\x04", "a zip archive"),
        (b"7z\xbc\xaf\x27\x1c", "a 7z archive"),
        (b"hsqs", "a squashfs image"),
        (b"\x7fELF", "a program (ELF)"),
        (b"QFI\xfb", "a disk of a virtual machine (qcow2)"),
        (b"07070", "a cpio archive"),
        (b"!<arch>\n", "an ar archive or a Debian package"),
    ];
    if head.is_empty() {
        return "empty";
    }
    if let Some((_, name)) = MAGIC.iter().find(|(magic, _)| head.starts_with(magic)) {
        return name;
    }
    // The last character may be cut off.
    let valid = match std::str::from_utf8(head) {
        Ok(_) => true,
        Err(error) => error.error_len().is_none(),
    };
    let printable = head.iter().all(|byte| !byte.is_ascii_control() || byte.is_ascii_whitespace());
    if valid && printable { "text" } else { "data of a kind unknown here" }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    #[test]
    fn other_formats_are_named() {
        assert_eq!(describe(b"hello, w\xc3\xb6rld\n"), "text");
        assert_eq!(describe(&[0xff, 0, 1, 2]), "data of a kind unknown here");
        assert!(describe(b"\x04\x22\x4d\x18...").contains("lz4 -d"));
        assert_eq!(describe(b""), "empty");
    }
}
