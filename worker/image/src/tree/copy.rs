//! Copies files from one tree to another, by the rules of BuildKit's `COPY` and `ADD`.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ffi::OsString,
    fs::{self, File, Metadata},
    io::{self, Write},
    os::unix::fs::{MetadataExt, symlink},
    path::{Path, PathBuf},
};

use dockerignore::Patterns;
use nix::sys::stat::{Mode, SFlag, mknod};
use tar_reader::Time;

use super::{Place, Tree, TreePath, extract::ExtractOptions};
use crate::{
    ModeChange,
    stream::{Digesting, begins_with_tar_entry},
    tar_entry::{set_mode, set_owner, set_time},
    users::Owner,
    xattr,
};

/// What differs between the sources and their copies.
#[derive(Debug, Clone, Copy, Default)]
pub struct CopyOptions {
    /// Also of the directories that are created on the way.
    pub owner: Option<Owner>,
    pub mode: Option<ModeChange>,
    /// A new destination is a copy of the directory itself, not only the place for its content.
    pub with_directory: bool,
}

/// A file, or a directory with what is to be copied of its content.
pub struct Selection<'a> {
    tree: &'a Tree,
    /// Its name before links were followed.
    name: OsString,
    top: Item,
    /// Each directory comes before its content.
    below: Vec<Item>,
}

struct Item {
    path: PathBuf,
    metadata: Metadata,
}

impl Tree {
    /// Selects what is at a path, whose links are followed. The patterns are relative to it.
    pub fn select(&self, path: &Path, excluded: &Patterns) -> io::Result<Selection<'_>> {
        let name = path.file_name().unwrap_or_default().to_owned();
        let top = self.item(self.resolve(path)?)?;
        let mut below: Vec<Item> = Vec::new();
        // Excluded directories on the way to the current item, which are copied only if something in them is.
        let mut excluded_dirs: Vec<Item> = Vec::new();
        let mut left = self.children(&top)?;
        while let Some(path) = left.pop() {
            let relative = relative(&path, &top.path).to_string_lossy().into_owned();
            let item = self.item(path)?;
            excluded_dirs.retain(|dir| item.path.starts_with(&dir.path));
            if !excluded.excludes(&relative) {
                left.extend(self.children(&item)?);
                below.append(&mut excluded_dirs);
                below.push(item);
            } else if item.metadata.is_dir() && excluded.may_include_below(&relative) {
                left.extend(self.children(&item)?);
                excluded_dirs.push(item);
            }
        }
        Ok(Selection { tree: self, name, top, below })
    }

    /// Creates a directory and its parents, also where a link leads to nothing yet. Returns whether any was missing.
    pub fn make_dirs_for(&self, path: &Path, owner: Option<Owner>) -> io::Result<bool> {
        let path = self.resolve(path)?;
        let missing = Vec::from_iter(path.ancestors().take_while(|dir| !self.is_dir(dir)));
        for dir in missing.iter().rev() {
            let place = self.place(dir)?;
            if place.metadata().is_ok() {
                return Err(io::Error::other(format!("cannot copy to non-directory: {}", dir.display())));
            }
            fs::create_dir(place.path())?;
            // The daemon's umask does not count, but what the parent passes on does.
            set_mode(&place.path(), 0o755 | (place.metadata()?.mode() & libc::S_ISGID))?;
            set_owner(&place.path(), owner.map(|owner| owner.uid), owner.map(|owner| owner.gid))?;
        }
        Ok(!missing.is_empty())
    }

    fn item(&self, path: PathBuf) -> io::Result<Item> {
        Ok(Item { metadata: self.place(&path)?.metadata()?, path })
    }

    /// The last first.
    fn children(&self, item: &Item) -> io::Result<Vec<PathBuf>> {
        let names = if item.metadata.is_dir() { self.names(&item.path)? } else { Vec::new() };
        Ok(names.into_iter().rev().map(|name| item.path.join(name)).collect())
    }
}

impl Selection<'_> {
    /// A digest of all that a copy has, but its times.
    pub fn digest(&self) -> io::Result<String> {
        let mut listing = Vec::new();
        let mut first_names = BTreeMap::new();
        if !self.top.metadata.is_dir() {
            write!(listing, "{:?}", self.name)?;
        }
        for Item { path, metadata } in [&self.top].into_iter().chain(&self.below) {
            let place = self.tree.place(path)?;
            let name = relative(path, &self.top.path);
            let first_name = first_names.entry((metadata.dev(), metadata.ino())).or_insert(name);
            let attributes = [metadata.mode(), metadata.uid(), metadata.gid()];
            let content = if metadata.is_file() {
                let mut file = Digesting::new(place.open_file()?);
                io::copy(&mut file, &mut io::sink())?;
                file.finish().into()
            } else if metadata.is_symlink() {
                fs::read_link(place.path())?
            } else {
                PathBuf::new()
            };
            let xattrs = xattr::kept(&place.path(), false);
            writeln!(
                listing,
                "{name:?} {first_name:?} {attributes:?} {} {content:?} {xattrs:?}",
                metadata.rdev()
            )?;
        }
        Ok(crate::digest_of(&listing))
    }

    /// Whether it is a tar with at least one entry, compressed or not.
    pub fn is_archive(&self) -> bool {
        self.tree.open_file(&self.top.path).is_ok_and(begins_with_tar_entry)
    }

    /// Unpacks an archive into a directory. Its entries keep their owners, and `owner` gets the directories on the way.
    pub fn unpack_into(&self, to: &Tree, dir: &str, owner: Option<Owner>) -> io::Result<()> {
        let dir = to.resolve(&TreePath::of(dir).path)?;
        to.make_dirs_for(&dir, owner)?;
        let archive = self.tree.open_file(&self.top.path)?;
        to.extract(&dir, archive, ExtractOptions::default()).map_err(io::Error::other)
    }

    /// Copies a directory's content into the destination. A file goes into it if it is a directory or ends with a slash,
    /// and becomes it otherwise.
    pub fn copy_to(&self, to: &Tree, destination: &str, options: CopyOptions) -> io::Result<()> {
        let destination = TreePath::of(destination);
        let mut target = to.resolve(&destination.path)?;
        let is_dir = self.top.metadata.is_dir();
        let has_top = !is_dir || (options.with_directory && !destination.follows && !to.is_dir(&target));
        if is_dir || destination.follows || to.is_dir(&target) {
            to.make_dirs_for(&target, options.owner)?;
            target.extend((!is_dir).then_some(&self.name));
        } else if let Some(parent) = target.parent() {
            to.make_dirs_for(parent, options.owner)?;
        }
        let top = has_top.then_some(&self.top);
        self.copy_items(top.into_iter().chain(&self.below), to, &target, options)
    }

    /// Copies it to a path as it is, with the attributes of the directory itself.
    pub fn replicate(&self, to: &Tree, path: &Path) -> io::Result<()> {
        self.copy_items([&self.top].into_iter().chain(&self.below), to, path, CopyOptions::default())
    }

    fn copy_items<'a>(
        &self,
        items: impl Iterator<Item = &'a Item>,
        to: &Tree,
        target: &Path,
        options: CopyOptions,
    ) -> io::Result<()> {
        let mut copier = Copier { from: self.tree, to, options, first_names: BTreeMap::new() };
        let mut dirs = Vec::new();
        for item in items {
            let path: PathBuf = target.join(relative(&item.path, &self.top.path)).components().collect();
            let about =
                |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
            copier.copy(item, &path).map_err(about)?;
            if item.metadata.is_dir() {
                dirs.push((path, item.modified()));
            }
        }
        // Last, since creating entries in a directory changes its time.
        dirs.into_iter().try_for_each(|(path, modified)| set_time(&to.place(&path)?.path(), modified))
    }
}

impl Item {
    fn modified(&self) -> Time {
        Time { secs: self.metadata.mtime(), nanos: self.metadata.mtime_nsec().try_into().unwrap_or_default() }
    }
}

fn relative<'a>(path: &'a Path, top: &Path) -> &'a Path {
    path.strip_prefix(top).unwrap_or(path)
}

struct Copier<'a> {
    from: &'a Tree,
    to: &'a Tree,
    options: CopyOptions,
    /// The copies of files with several names, by device and inode.
    first_names: BTreeMap<(u64, u64), PathBuf>,
}

impl Copier<'_> {
    fn copy(&mut self, item: &Item, path: &Path) -> io::Result<()> {
        let (source, target) = (self.from.place(&item.path)?, self.to.place(path)?);
        let metadata = &item.metadata;
        match (target.metadata().ok().map(|there| there.is_dir()), metadata.is_dir()) {
            (Some(true), false) => return Err(io::Error::other("cannot replace a directory with a file")),
            (Some(false), true) => return Err(io::Error::other("cannot copy to non-directory")),
            (Some(false), false) => fs::remove_file(target.path())?,
            (None, true) => fs::create_dir(target.path())?,
            (Some(true), true) | (None, false) => {}
        }
        if metadata.is_file() && metadata.nlink() > 1 {
            match self.first_names.entry((metadata.dev(), metadata.ino())) {
                Entry::Occupied(first) => {
                    return fs::hard_link(self.to.place(first.get())?.path(), target.path());
                }
                Entry::Vacant(first) => _ = first.insert(path.to_owned()),
            }
        }
        if metadata.is_file() {
            io::copy(&mut source.open_file()?, &mut File::create_new(target.path())?)?;
        } else if metadata.is_symlink() {
            symlink(fs::read_link(source.path())?, target.path())?;
        } else if !metadata.is_dir() {
            let kind = SFlag::from_bits_truncate(metadata.mode() & libc::S_IFMT);
            mknod(&target.path(), kind, Mode::empty(), metadata.rdev())?;
        }
        self.copy_attributes(item, &source, &target)
    }

    fn copy_attributes(&self, item: &Item, source: &Place, target: &Place) -> io::Result<()> {
        let (metadata, path) = (&item.metadata, target.path());
        // First, since a new owner clears the set-user-id bit and the capabilities.
        let owner = self.options.owner.unwrap_or(Owner { uid: metadata.uid(), gid: metadata.gid() });
        set_owner(&path, Some(owner.uid), Some(owner.gid))?;
        if !metadata.is_symlink() {
            let mode = metadata.mode() & 0o7777;
            set_mode(&path, self.options.mode.map_or(mode, |change| change.apply(mode, metadata.is_dir())))?;
        }
        for (name, value) in xattr::kept(&source.path(), false) {
            xattr::set(&path, &name, &value)?;
        }
        set_time(&path, item.modified())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(files: &[&str]) -> (tempfile::TempDir, Tree) {
        let dir = tempfile::tempdir().unwrap();
        for path in files.iter().map(|name| dir.path().join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "content").unwrap();
        }
        let tree = Tree::new(dir.path()).unwrap();
        (dir, tree)
    }

    #[test]
    fn excluded_directories_are_selected_only_for_their_content() {
        let (_dir, tree) = tree(&["a/keep/x.py", "a/keep/y", "a/other/z", "b/x.py"]);
        let selection = tree.select(Path::new("/"), &"*\n!a/**/*.py".parse().unwrap()).unwrap();
        let paths = Vec::from_iter(selection.below.iter().map(|item| item.path.to_str().unwrap()));
        assert_eq!(paths, ["/a", "/a/keep", "/a/keep/x.py"]);
    }

    #[test]
    fn digest_changes_with_all_but_times() {
        let (dir, tree) = tree(&["a", "b"]);
        let (a, b) = (dir.path().join("a"), dir.path().join("b"));
        let digest = || tree.select(Path::new("/"), &Patterns::default()).unwrap().digest().unwrap();
        let mut seen = vec![digest()];
        set_time(&a, Time { secs: 1, nanos: 0 }).unwrap();
        assert_eq!(digest(), seen[0]);
        let changes: [&dyn Fn() -> io::Result<()>; 4] = [
            &|| fs::remove_file(&b).and_then(|()| fs::hard_link(&a, &b)),
            &|| fs::write(&a, "changed"),
            &|| set_mode(&a, 0o700),
            &|| fs::rename(&b, dir.path().join("c")),
        ];
        for change in changes {
            change().unwrap();
            assert!(!seen.contains(&digest()));
            seen.push(digest());
        }
    }
}
