//! Finds the files that a path with links or wildcards stands for.

use std::{
    ffi::OsString,
    fs, io,
    os::fd::AsRawFd,
    path::{Component, Path, PathBuf},
};

use dockerignore::Glob;
use nix::errno::Errno;

use super::{LIST, Tree, TreePath};

/// As many as the kernel follows.
const MAX_LINKS: usize = 40;

impl Tree {
    /// The path without links. Unlike for the kernel, what they lead to need not exist.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let (mut resolved, mut rest, mut links) = (PathBuf::from("/"), path.to_owned(), 0);
        loop {
            let mut components = rest.components();
            let Some(first) = components.next() else { return Ok(resolved) };
            let mut next = components.as_path().to_owned();
            match first {
                Component::RootDir => resolved = PathBuf::from("/"),
                Component::ParentDir => _ = resolved.pop(),
                Component::CurDir | Component::Prefix(_) => {}
                Component::Normal(name) => {
                    let here = resolved.join(name);
                    match self.place(&here).and_then(|place| fs::read_link(place.path())) {
                        Ok(_) if links == MAX_LINKS => return Err(Errno::ELOOP.into()),
                        Ok(target) => {
                            links += 1;
                            next = target.join(next);
                        }
                        Err(_) => resolved = here,
                    }
                }
            }
            rest = next;
        }
    }

    /// The paths that match a pattern with `*`, `?` and `[…]`, in order. A path without these is returned whether or not it
    /// exists. From the first wildcard on, links are not entered.
    pub fn find(&self, pattern: &str) -> io::Result<Vec<PathBuf>> {
        let pattern = TreePath::of(pattern).path;
        let words = Vec::from_iter(pattern.iter().map(|word| word.to_string_lossy()));
        let Some(fixed) = words.iter().position(|word| Glob::is_in(word)) else { return Ok(vec![pattern]) };
        let mut found = vec![self.resolve(&pattern.iter().take(fixed).collect::<PathBuf>())?];
        for word in words.iter().skip(fixed) {
            let Some(glob) = Glob::parse(word) else { return Ok(Vec::new()) };
            let mut below = Vec::new();
            for dir in found.iter().filter(|dir| self.is_dir(dir)) {
                let names = self.names(dir)?.into_iter().filter(|name| glob.matches(&name.to_string_lossy()));
                below.extend(names.map(|name| dir.join(name)));
            }
            found = below;
        }
        Ok(found)
    }

    /// A link to a directory is none.
    pub fn is_dir(&self, path: &Path) -> bool {
        self.place(path).and_then(|place| place.metadata()).is_ok_and(|there| there.is_dir())
    }

    /// The names in a directory, sorted.
    pub(super) fn names(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        let dir = self.open(dir, LIST)?;
        let entries = fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd()))?;
        let mut names: Vec<_> = entries.map(|entry| Ok(entry?.file_name())).collect::<io::Result<_>>()?;
        names.sort();
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn tree() -> (tempfile::TempDir, Tree) {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("dir")).unwrap();
        for name in ["a.txt", "é.txt", "dir/c.txt"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        for (name, target) in [("door", "/dir"), ("dir/up", "../../../new/one"), ("loop", "loop")] {
            symlink(target, dir.path().join(name)).unwrap();
        }
        let tree = Tree::new(dir.path()).unwrap();
        (dir, tree)
    }

    #[test]
    fn patterns_find_what_is_there() {
        let (_dir, tree) = tree();
        for (pattern, paths) in [
            ("?.txt", &["/a.txt", "/é.txt"][..]),
            ("../[^a].txt", &["/é.txt"]),
            ("d*/*.txt", &["/dir/c.txt"]),
            ("door/*.txt", &["/dir/c.txt"]),
            ("none/*", &[]),
        ] {
            assert_eq!(
                tree.find(pattern).unwrap(),
                Vec::from_iter(paths.iter().map(PathBuf::from)),
                "{pattern}"
            );
        }
    }

    #[test]
    fn links_to_nothing_resolve_within_the_root() {
        let (_dir, tree) = tree();
        assert_eq!(tree.resolve(Path::new("/door/up/x")).unwrap(), Path::new("/new/one/x"));
        assert!(tree.resolve(Path::new("/loop")).is_err());
    }
}
