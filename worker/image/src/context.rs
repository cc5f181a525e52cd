//! The build context: the files that a client sends for a build. They are not trusted: the kernel resolves all paths within
//! the context's directory, and links cannot lead out of it.

use std::{
    fs::File,
    io::{self, Read, Seek, Write},
    os::{
        fd::AsRawFd,
        unix::{
            ffi::OsStrExt,
            fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
        },
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use tempfile::TempDir;

use crate::{
    Chunks, ImageError, Result,
    digest::hex,
    stream::{PieceWriter, decompressed_tar, streamed},
    tree::{Tree, TreePath, extract::ExtractOptions, pack::Packer},
};

/// The files of a build. Cheap to clone; deleted with the last clone.
#[derive(Clone)]
pub struct BuildContext(Arc<Inner>);

struct Inner {
    tree: Tree,
    /// The directory, deleted with this value.
    _dir: TempDir,
}

/// A file or directory of the context that is to be copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// Its path in the context.
    pub path: PathBuf,
    /// Whether it is a directory: then its content is copied, not the directory itself.
    pub is_dir: bool,
}

impl Found {
    /// The last part of its path.
    pub fn name(&self) -> String {
        self.path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }
}

impl BuildContext {
    /// Unpacks a tar, compressed or not, into a new directory in `below`. Blocks.
    pub fn open(archive: impl Read, below: &Path) -> Result<Self> {
        let context = Self::of_dir(Self::new_dir(below)?, "")?;
        let extracted = context.0.tree.extract(Path::new("/"), archive, ExtractOptions::default());
        extracted.map_err(|error| ImageError::BadArchive(error.to_string()))?;
        Ok(context)
    }

    /// A context of one downloaded file, which only its owner may read, as in Docker. Blocks.
    pub fn of_file(mut file: File, name: &str, below: &Path) -> Result<Self> {
        let dir = Self::new_dir(below)?;
        let path = dir.path().join(name);
        let mut write = || {
            let mut copy = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
            io::copy(&mut file, &mut copy)?;
            copy.set_modified(file.metadata()?.modified()?)
        };
        write().map_err(ImageError::io("write", &path))?;
        Self::of_dir(dir, "")
    }

    /// A context of one file with this content. Blocks.
    pub fn of_text(content: impl AsRef<[u8]>, name: &str, mode: u32, below: &Path) -> Result<Self> {
        let dir = Self::new_dir(below)?;
        let path = dir.path().join(Path::new(name).file_name().unwrap_or("file".as_ref()));
        let write = |mut file: File| {
            file.write_all(content.as_ref())?;
            file.set_permissions(std::fs::Permissions::from_mode(mode))
        };
        File::create_new(&path).and_then(write).map_err(ImageError::io("write", &path))?;
        Self::of_dir(dir, "")
    }

    /// Where the found item is on this machine, with links followed within the context. Blocks.
    pub fn path_of(&self, found: &Found) -> io::Result<PathBuf> {
        let file = self.0.tree.open(&found.path, libc::O_PATH)?;
        std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))
    }

    /// A downloaded context: a tar or, if it is none, the Dockerfile. Blocks.
    pub fn of_download(mut file: File, below: &Path) -> Result<Self> {
        let is_tar = decompressed_tar(&file).is_ok();
        file.rewind().map_err(ImageError::io("read a file in", below))?;
        if is_tar { Self::open(file, below) } else { Self::of_file(file, "Dockerfile", below) }
    }

    /// A directory to fill for [`BuildContext::of_dir`].
    pub fn new_dir(below: &Path) -> Result<TempDir> {
        let dir = tempfile::Builder::new().prefix("context-").tempdir_in(below);
        dir.map_err(ImageError::io("create a directory in", below))
    }

    /// The files below `subdir`, which must not lead out of `dir`.
    pub fn of_dir(dir: TempDir, subdir: &str) -> Result<Self> {
        let real = |path: &Path| path.canonicalize().ok();
        let root = real(&dir.path().join(subdir.trim_start_matches('/')))
            .filter(|root| root.is_dir() && real(dir.path()).is_some_and(|dir| root.starts_with(dir)))
            .ok_or_else(|| ImageError::Invalid(format!("the build context has no directory {subdir:?}")))?;
        let tree = Tree::new(&root).map_err(ImageError::io("open", &root))?;
        Ok(Self(Arc::new(Inner { tree, _dir: dir })))
    }

    /// Reads a text file of up to one megabyte.
    pub fn text(&self, path: &str) -> io::Result<String> {
        let mut text = String::new();
        self.0.tree.open_file(&TreePath::of(path).path)?.take(1 << 20).read_to_string(&mut text)?;
        Ok(text)
    }

    /// Removes a file.
    pub fn remove(&self, path: &str) {
        if let Ok(place) = self.0.tree.place(&TreePath::of(path).path) {
            let _ = std::fs::remove_file(place.path());
        }
    }

    /// The files that match a path or a pattern with `*`, `?` and `[…]`, in order.
    pub fn find(&self, pattern: &str) -> Vec<Found> {
        self.matching(pattern).into_iter().filter_map(|path| self.follow(path)).collect()
    }

    /// Whether a link matches whose target is not in the context.
    pub fn has_broken_link(&self, pattern: &str) -> bool {
        let exists = |path: &PathBuf| self.0.tree.place(path).and_then(|place| place.metadata()).is_ok();
        self.matching(pattern).into_iter().filter(exists).any(|path| self.follow(path).is_none())
    }

    fn follow(&self, path: PathBuf) -> Option<Found> {
        let there = self.0.tree.open(&path, libc::O_PATH).and_then(|file| file.metadata()).ok()?;
        Some(Found { path, is_dir: there.is_dir() })
    }

    fn matching(&self, pattern: &str) -> Vec<PathBuf> {
        let mut found = vec![PathBuf::from("/")];
        for word in TreePath::of(pattern).path.iter().skip(1) {
            let word = word.to_string_lossy().into_owned();
            found = found.iter().flat_map(|dir| self.below(dir, &word)).collect();
        }
        found
    }

    fn below(&self, dir: &Path, word: &str) -> Vec<PathBuf> {
        if !word.contains(['*', '?', '[']) {
            return vec![dir.join(word)];
        }
        let mut names = self.names(dir);
        names.retain(|name| fits(word.as_bytes(), name.as_bytes()));
        names.into_iter().map(|name| dir.join(name)).collect()
    }

    fn names(&self, dir: &Path) -> Vec<String> {
        let Ok(dir) = self.0.tree.open(dir, libc::O_RDONLY | libc::O_DIRECTORY) else { return Vec::new() };
        let entries =
            std::fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd())).into_iter().flatten().flatten();
        let mut names: Vec<String> =
            entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort();
        names
    }

    /// A digest of these files: of their names, permissions and contents, not of times and owners.
    pub fn digest(&self, found: &[Found]) -> io::Result<String> {
        let mut digest = ring::digest::Context::new(&ring::digest::SHA256);
        let mut left: Vec<(PathBuf, String)> =
            found.iter().rev().map(|found| (found.path.clone(), found.name())).collect();
        while let Some((path, name)) = left.pop() {
            let place = self.0.tree.place(&path)?;
            // A link that is named itself is followed when it is copied.
            let is_named = !name.contains('/');
            let there =
                if is_named { self.0.tree.open(&path, libc::O_PATH)?.metadata() } else { place.metadata() }?;
            let kind = there.mode() & !0o7777;
            digest.update(format!("{name}\0{kind:o} {:o}\0", there.permissions().mode() & 0o7777).as_bytes());
            if there.is_symlink() {
                digest.update(std::fs::read_link(place.path())?.as_os_str().as_bytes());
            } else if there.is_dir() {
                let names = self.names(&path).into_iter().rev();
                left.extend(names.map(|file| (path.join(&file), format!("{name}/{file}"))));
            } else if there.is_file() {
                digest.update(&there.len().to_le_bytes());
                let (mut file, mut buffer) = (self.0.tree.open_file(&path)?, vec![0; 64 << 10]);
                while let n @ 1.. = file.read(&mut buffer)? {
                    digest.update(buffer.get(..n).unwrap_or_default());
                }
            }
        }
        Ok(hex(digest.finish().as_ref()))
    }

    /// A tar of the found item under this name: a directory's content, or the file.
    pub fn pack(&self, found: &Found, name: &str) -> Result<Chunks> {
        let (context, found, name) = (self.clone(), found.clone(), name.to_owned());
        Ok(streamed(move |out| context.write(&found, &name, out))?.into())
    }

    fn write(&self, found: &Found, name: &str, out: PieceWriter) -> io::Result<()> {
        if found.is_dir {
            let wanted = TreePath { path: found.path.clone(), follows: true, name: ".".into() };
            return Packer::new(&self.0.tree, out, false).pack(&wanted).map(drop);
        }
        // Links are followed: the file is copied, not the link.
        let file = self.0.tree.open_file(&found.path)?;
        let mut header = tar::Header::new_gnu();
        header.set_metadata(&file.metadata()?);
        let mut archive = tar::Builder::new(out);
        archive.append_data(&mut header, name, file)?;
        archive.into_inner()?.flush()
    }

    /// The file, if it is a tar: `ADD` unpacks it.
    pub fn archive(&self, found: &Found) -> Option<File> {
        let is_tar = !found.is_dir && decompressed_tar(self.0.tree.open_file(&found.path).ok()?).is_ok();
        is_tar.then(|| self.0.tree.open_file(&found.path).ok()).flatten()
    }
}

/// Go's `filepath.Match`, for one path element.
fn fits(pattern: &[u8], name: &[u8]) -> bool {
    match (pattern, name) {
        ([], []) => true,
        ([b'*', rest @ ..], _) => (0..=name.len()).any(|n| fits(rest, name.get(n..).unwrap_or_default())),
        ([b'?', rest @ ..], [_, more @ ..]) => fits(rest, more),
        ([b'\\', literal, rest @ ..], [first, more @ ..]) => literal == first && fits(rest, more),
        ([b'[', rest @ ..], [first, more @ ..]) => {
            let Some(end) = rest.iter().skip(1).position(|byte| *byte == b']').map(|end| end + 1) else {
                return false;
            };
            let (class, after) = rest.split_at(end);
            let (negated, class) = match class {
                [b'^', class @ ..] => (true, class),
                class => (false, class),
            };
            is_in(class, *first) != negated && fits(after.get(1..).unwrap_or_default(), more)
        }
        ([a, rest @ ..], [b, more @ ..]) => a == b && fits(rest, more),
        _ => false,
    }
}

/// Whether a character is in a class such as `a-z0`.
fn is_in(mut class: &[u8], byte: u8) -> bool {
    loop {
        class = match class {
            [from, b'-', to, ..] if (*from..=*to).contains(&byte) => return true,
            [_, b'-', _, rest @ ..] => rest,
            [one, ..] if *one == byte => return true,
            [_, rest @ ..] => rest,
            [] => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn context(files: &[(&str, &str)]) -> (TempDir, BuildContext) {
        let mut tar = tar::Builder::new(Vec::new());
        for (name, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(0o644);
            tar.append_data(&mut header, name, content.as_bytes()).unwrap();
        }
        let below = tempfile::tempdir().unwrap();
        let context = BuildContext::open(tar.into_inner().unwrap().as_slice(), below.path()).unwrap();
        (below, context)
    }

    #[test]
    fn patterns_find_what_is_there() {
        let (_below, context) = context(&[("a.txt", "1"), ("b.txt", "2"), ("dir/c.txt", "3"), ("[x]", "4")]);
        let names = |pattern: &str| {
            context.find(pattern).iter().map(|found| found.path.display().to_string()).collect::<Vec<_>>()
        };
        assert_eq!(names("*.txt"), ["/a.txt", "/b.txt"]);
        assert_eq!(names("d*/?.txt"), ["/dir/c.txt"]);
        assert_eq!(names("[ab].txt"), ["/a.txt", "/b.txt"]);
        assert_eq!(names("[^a].txt"), ["/b.txt"]);
        assert_eq!(names("../../a.txt"), ["/a.txt"], "there is nothing above it");
        assert!(names("nosuch").is_empty() && names("*.md").is_empty());
        assert_eq!(context.find("."), [Found { path: "/".into(), is_dir: true }]);
        assert_eq!(context.text("dir/c.txt").unwrap(), "3");
    }

    #[test]
    fn a_digest_is_of_names_and_content() {
        let of = |files: &[(&str, &str)]| {
            let (_below, context) = context(files);
            context.digest(&context.find(".")).unwrap()
        };
        let first = of(&[("a", "1"), ("b", "2")]);
        assert_eq!(first, of(&[("b", "2"), ("a", "1")]));
        assert!(first != of(&[("a", "1"), ("b", "3")]) && first != of(&[("a", "1"), ("c", "2")]));
    }
}
