//! The build context: the files that a client sends for a build. They are not trusted: the kernel resolves all paths within
//! the context's directory, and links cannot lead out of it.

use std::{
    fs::{self, File, Permissions},
    io::{self, Read, Seek, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use crate::{
    ImageError, Result,
    stream::decompressed_tar,
    tree::{Tree, TreePath, extract::ExtractOptions},
};

/// The limit of a Dockerfile and of `.dockerignore`.
const MAX_TEXT_BYTES: u64 = 1 << 20;

/// The files of a build, which are deleted with this value. All methods block.
pub struct BuildContext {
    tree: Tree,
    root: PathBuf,
    /// Above the root. It keeps the machine's users out, while a step's user may enter the root.
    _private: TempDir,
}

impl BuildContext {
    /// A new directory in `below`.
    pub fn empty(below: &Path) -> Result<Self> {
        let make = || {
            let mut private = tempfile::Builder::new();
            let private =
                private.prefix("context-").permissions(Permissions::from_mode(0o700)).tempdir_in(below)?;
            let root = private.path().join("root");
            fs::create_dir(&root)?;
            fs::set_permissions(&root, Permissions::from_mode(0o755))?;
            Ok(Self { tree: Tree::new(&root)?, root, _private: private })
        };
        make().map_err(ImageError::io("create a directory in", below))
    }

    /// Unpacks a tar, compressed or not. As with BuildKit, all files belong to root and have no capabilities.
    pub fn open(archive: impl Read, below: &Path) -> Result<Self> {
        let context = Self::empty(below)?;
        let options = ExtractOptions { owner: Some((0, 0)), keep_kinds: false, without_xattrs: true };
        let extracted = context.tree.extract(Path::new("/"), archive, options);
        extracted.map_err(|error| ImageError::BadArchive(error.to_string()))?;
        Ok(context)
    }

    /// A context of one downloaded file, which only its owner may read, as in Docker.
    pub fn of_file(mut file: File, name: &str, below: &Path) -> Result<Self> {
        let context = Self::empty(below)?;
        let path = context.root.join(name);
        let mut write = || {
            let mut copy = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
            io::copy(&mut file, &mut copy)?;
            copy.set_modified(file.metadata()?.modified()?)
        };
        write().map_err(ImageError::io("write", &path))?;
        Ok(context)
    }

    /// A context of one file with this content.
    pub fn of_text(content: impl AsRef<[u8]>, name: &str, mode: u32, below: &Path) -> Result<Self> {
        let context = Self::empty(below)?;
        let path = context.root.join(Path::new(name).file_name().unwrap_or("file".as_ref()));
        let write = |mut file: File| {
            file.write_all(content.as_ref())?;
            file.set_permissions(Permissions::from_mode(mode))
        };
        File::create_new(&path).and_then(write).map_err(ImageError::io("write", &path))?;
        Ok(context)
    }

    /// A downloaded context: a tar or, if it is none, the Dockerfile.
    pub fn of_download(mut file: File, dockerfile: &str, below: &Path) -> Result<Self> {
        let is_tar = decompressed_tar(&file).is_ok();
        file.rewind().map_err(ImageError::io("read a file in", below))?;
        if is_tar { Self::open(file, below) } else { Self::of_file(file, dockerfile, below) }
    }

    /// Only the files below a directory of it.
    pub fn narrowed(self, dir: &str) -> Result<Self> {
        let missing = || ImageError::Invalid(format!("the build context has no directory {dir:?}"));
        let root = self.root.join(dir.trim_start_matches('/')).canonicalize().map_err(|_| missing())?;
        if !root.is_dir() || !self.root.canonicalize().is_ok_and(|whole| root.starts_with(whole)) {
            return Err(missing());
        }
        Ok(Self { tree: Tree::new(&root).map_err(ImageError::io("open", &root))?, root, ..self })
    }

    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Where a file of it is on this machine, with links followed within the context.
    pub fn path_of(&self, path: &Path) -> io::Result<PathBuf> {
        let mut resolved = self.root.clone();
        resolved.extend(self.tree.resolve(path)?.iter().skip(1));
        Ok(resolved)
    }

    /// Reads a text file. What is no UTF-8 in it, as in a comment of an old editor, is replaced.
    pub fn text(&self, path: &str) -> io::Result<String> {
        let mut bytes = Vec::new();
        self.tree.open_file(&TreePath::of(path).path)?.take(MAX_TEXT_BYTES + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > MAX_TEXT_BYTES {
            return Err(io::Error::other(format!("it is longer than {MAX_TEXT_BYTES} bytes")));
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Removes a file.
    pub fn remove(&self, path: &str) {
        if let Ok(place) = self.tree.place(&TreePath::of(path).path) {
            let _ = fs::remove_file(place.path());
        }
    }
}
