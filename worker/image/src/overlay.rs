//! The extended attributes of overlayfs. In a user namespace `trusted.*` cannot be set, so overlays are mounted with `userxattr`
//! there, and theirs are `user.*`.

use std::{
    ffi::{CStr, CString},
    io,
    os::unix::ffi::OsStrExt,
    path::Path,
};

use crate::xattr;

fn opaque() -> &'static CStr {
    if userns::current().is_some() { c"user.overlay.opaque" } else { c"trusted.overlay.opaque" }
}

/// Whether an attribute is one of them, on whichever machine. They are no part of a file's content.
pub fn is_attribute(name: &[u8]) -> bool {
    name.starts_with(b"trusted.overlay.") || name.starts_with(b"user.overlay.")
}

/// Makes a directory hide those of lower layers.
pub fn make_opaque(dir: &Path) -> io::Result<()> {
    xattr::set(dir, opaque().to_bytes(), b"y")
}

pub fn is_opaque(dir: &Path) -> bool {
    let Ok(path) = CString::new(dir.as_os_str().as_bytes()) else { return false };
    let mut value = [0_u8; 1];
    // SAFETY: both names are NUL-terminated and the length is the buffer's.
    let got =
        unsafe { libc::lgetxattr(path.as_ptr(), opaque().as_ptr(), value.as_mut_ptr().cast(), value.len()) };
    got == 1 && value == *b"y"
}
