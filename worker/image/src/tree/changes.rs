//! Which files a container has changed: compares its own layer with the layers below.

use std::{
    fs::{self, Metadata},
    io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use proto::model::{Change, ChangeKind};

use super::Tree;
use crate::overlay::is_opaque;

/// Files and directories that are created in every container as mount points.
pub(super) const MADE_FOR_ALL: [&str; 6] =
    ["/dev", "/proc", "/sys", "/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];

/// The changes that the layer `upper` makes to the lower ones (topmost first), sorted by path.
pub fn changes(upper: &Path, lower: &[PathBuf]) -> io::Result<Vec<Change>> {
    let mut all = Vec::new();
    let lower: Vec<PathBuf> = lower.to_vec();
    walk(upper, &lower, Path::new("/"), &mut all)?;
    all.sort();
    Ok(all)
}

/// Removes from the layer `upper` the empty files and directories that were only created to mount something, at these paths
/// or at those of every container. Their parents go too, unless anything else has changed in them.
pub fn remove_mount_points(upper: &Path, lower: &[PathBuf], targets: &[PathBuf]) -> io::Result<()> {
    let tree = Tree::new(upper)?;
    let targets = targets.iter().map(PathBuf::as_path).chain(MADE_FOR_ALL.iter().map(Path::new));
    for path in targets.flat_map(Path::ancestors).filter(|path| path.parent().is_some()) {
        let Ok(place) = tree.place(path) else { continue };
        let Ok(there) = place.metadata() else { continue };
        let attributes = |of: &Metadata| (of.mode(), of.uid(), of.gid());
        let before = in_layers(lower, path);
        if there.is_file() && there.len() == 0 && before.is_none() {
            fs::remove_file(place.path())?;
        } else if before.is_none_or(|old| attributes(&old) == attributes(&there) && !is_opaque(&place.path()))
        {
            // This fails if the step has put something into it.
            let _ = fs::remove_dir(place.path());
        }
    }
    Ok(())
}

/// What the layers have at an absolute path without links.
fn in_layers(layers: &[PathBuf], path: &Path) -> Option<Metadata> {
    let (mut dirs, mut topmost) = (layers.to_vec(), None);
    for name in path.iter().skip(1) {
        let found = below(&dirs, name);
        topmost = found.first().map(|(_, there)| there.clone());
        dirs = found.into_iter().filter(|(_, there)| there.is_dir()).map(|(dir, _)| dir).collect();
    }
    topmost
}

fn is_whiteout(there: &Metadata) -> bool {
    there.file_type().is_char_device() && there.rdev() == 0
}

/// What the lower layers have under a name: one file, or the directories that are merged.
fn below(lower: &[PathBuf], name: &std::ffi::OsStr) -> Vec<(PathBuf, Metadata)> {
    let mut found = Vec::new();
    for dir in lower {
        let path = dir.join(name);
        let Ok(there) = path.symlink_metadata() else { continue };
        if is_whiteout(&there) {
            break;
        }
        let directory = there.is_dir();
        if !directory && !found.is_empty() {
            break;
        }
        let last = !directory || is_opaque(&path);
        found.push((path, there));
        if last {
            break;
        }
    }
    found
}

/// What a directory contains.
#[derive(Default)]
struct Found {
    /// Anything that the user has changed.
    changes: bool,
    /// Any mount point that the runtime has created.
    mount_points: bool,
}

/// `lower` are the directories that are merged at this path.
fn walk(upper: &Path, lower: &[PathBuf], at: &Path, all: &mut Vec<Change>) -> io::Result<Found> {
    let mut found = Found::default();
    let mut names: Vec<_> = fs::read_dir(upper)?.flatten().map(|entry| entry.file_name()).collect();
    names.sort();
    let hidden = is_opaque(upper);
    if hidden {
        // An opaque directory hides everything below; names that exist here again are not deleted.
        for dir in lower {
            for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
                let (name, path) = (entry.file_name(), at.join(entry.file_name()));
                let gone = Change { path, kind: ChangeKind::Deleted };
                if !below(lower, &name).is_empty() && !names.contains(&name) && !all.contains(&gone) {
                    all.push(gone);
                    found.changes = true;
                }
            }
        }
    }
    for name in names {
        let (own, path) = (upper.join(&name), at.join(&name));
        let there = own.symlink_metadata()?;
        let before = below(lower, &name);
        if MADE_FOR_ALL.iter().any(|made| path == Path::new(made)) && before.is_empty() {
            found.mount_points = true;
            continue;
        }
        if is_whiteout(&there) {
            if !before.is_empty() {
                all.push(Change { path, kind: ChangeKind::Deleted });
                found.changes = true;
            }
            continue;
        }
        let mut inside = Found::default();
        if there.is_dir() {
            let merged: Vec<PathBuf> =
                before.iter().filter(|(_, meta)| meta.is_dir()).map(|(path, _)| path.clone()).collect();
            inside = walk(&own, &merged, &path, all)?;
        }
        let kind = match before.first() {
            None => ChangeKind::Added,
            Some((_, old)) if there.is_dir() && old.is_dir() => {
                let same_mode =
                    |m: &Metadata| (m.mode(), m.uid(), m.gid()) == (there.mode(), there.uid(), there.gid());
                let same_time =
                    |m: &Metadata| (m.mtime(), m.mtime_nsec()) == (there.mtime(), there.mtime_nsec());
                // A layer need not list the parent directories of its files. Then their attributes are those of a layer
                // further below.
                let (mode, time) =
                    (before.iter().any(|(_, m)| same_mode(m)), before.iter().any(|(_, m)| same_time(m)));
                // Creating a mount point changes the directory's time; that does not count.
                if mode && !inside.changes && (time || inside.mount_points) {
                    continue;
                }
                ChangeKind::Modified
            }
            Some(_) => ChangeKind::Modified,
        };
        all.push(Change { path, kind });
        found.changes = true;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    fn changes_list_every_difference() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path);
        for path in [
            "low/etc",
            "low/var/log",
            "low/same",
            "top/etc",
            "upper/etc",
            "upper/var",
            "upper/same",
            "upper/dev/pts",
            "upper/new/deep",
        ] {
            fs::create_dir_all(at(path)).unwrap();
        }
        for path in
            ["low/etc/passwd", "top/etc/group", "upper/etc/passwd", "upper/etc/hosts", "upper/new/deep/file"]
        {
            fs::write(at(path), path).unwrap();
        }
        let same = fs::metadata(at("low/same")).unwrap().modified().unwrap();
        let times = fs::FileTimes::new().set_modified(same);
        fs::File::open(at("upper/same")).unwrap().set_times(times).unwrap();
        let later = fs::FileTimes::new().set_modified(same + std::time::Duration::from_secs(9));
        fs::File::open(at("upper/var")).unwrap().set_times(later).unwrap();
        let found = changes(&at("upper"), &[at("top"), at("low")]).unwrap();
        let found: Vec<_> = found.iter().map(|c| (c.path.to_str().unwrap(), c.kind)).collect();
        use ChangeKind::{Added, Modified};
        assert_eq!(
            found,
            [
                ("/etc", Modified),
                ("/etc/passwd", Modified),
                ("/new", Added),
                ("/new/deep", Added),
                ("/new/deep/file", Added),
                ("/var", Modified),
            ]
        );
    }
}
