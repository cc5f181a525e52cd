//! Reads files in the root directory of a container or an image. Links are resolved inside it and cannot lead out.

use std::{
    io::{self, Read},
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use crate::{overlay::is_opaque, tree::Tree};

/// Maximum size of a file that is read this way.
const MAX_FILE: u64 = 4 << 20;

/// The text of a file; `None` if it does not exist.
pub fn read(root: &Path, path: &str) -> io::Result<Option<String>> {
    read_in(&Tree::new(root)?, path)
}

/// The same in an open tree.
pub fn read_in(tree: &Tree, path: &str) -> io::Result<Option<String>> {
    match tree.open_file(Path::new(path)) {
        Ok(file) => {
            let mut text = Vec::new();
            file.take(MAX_FILE).read_to_end(&mut text)?;
            Ok(Some(String::from_utf8_lossy(&text).into_owned()))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The text of a file in a stack of layers, topmost first; `None` if it does not exist.
pub fn read_layered(layers_dir: &Path, layers: &[PathBuf], path: &str) -> io::Result<Option<String>> {
    for layer in layers {
        let root = layers_dir.join(layer);
        if let Some(text) = read(&root, path)? {
            return Ok(Some(text));
        }
        if hides_below(&root, path) {
            return Ok(None);
        }
    }
    Ok(None)
}

/// Whether a layer hides this path in lower layers: by a whiteout of the path or of a parent, or by an opaque parent.
fn hides_below(root: &Path, path: &str) -> bool {
    let mut here = root.to_owned();
    for part in Path::new(path.trim_start_matches('/')) {
        here.push(part);
        let Ok(there) = here.symlink_metadata() else { return false };
        if there.file_type().is_char_device() && there.rdev() == 0 {
            return true;
        }
        if !there.is_dir() || is_opaque(&here) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use std::os::unix::net::UnixListener;

    use nix::sys::stat::{Mode, SFlag, mknod};

    use super::*;

    #[test]
    fn links_do_not_lead_out() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        std::fs::create_dir_all(root.join("etc")).unwrap();
        std::fs::write(dir.path().join("secret"), "outside").unwrap();
        std::fs::write(root.join("secret"), "inside").unwrap();
        std::os::unix::fs::symlink("../../../secret", root.join("etc/up")).unwrap();
        std::os::unix::fs::symlink("/secret", root.join("etc/absolute")).unwrap();
        for path in ["/etc/up", "etc/absolute"] {
            assert_eq!(read(&root, path).unwrap().as_deref(), Some("inside"));
        }
        assert_eq!(read(&root, "etc/none").unwrap(), None);
    }

    #[test]
    fn only_regular_files_are_opened() {
        let dir = tempfile::tempdir().unwrap();
        let (device, socket) = (dir.path().join("device"), dir.path().join("socket"));
        // Opening either fails with an error. Everybody may create this device, which is a whiteout.
        mknod(&device, SFlag::S_IFCHR, Mode::empty(), 0).unwrap();
        let _socket = UnixListener::bind(socket).unwrap();
        for path in ["device", "socket"] {
            assert_eq!(read(dir.path(), path).unwrap(), None, "{path}");
        }
    }
}
