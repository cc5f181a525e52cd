//! Parent directories that a layer contains without listing them.
//!
//! If a layer lists only `tmp/file`, then `tmp` keeps the owner and mode that it has in the layer below. But overlayfs takes
//! both from the topmost layer that has the directory. Layers are unpacked once for all images, so at that time the layer
//! below is not known. Therefore the names of such directories are stored ([`save`]), and each container's own layer, which
//! is on top, gets these directories with the right owner and mode ([`on_top`]).

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use crate::{ImageError, Result, overlay, unpack::Layer};

/// Stores the implied directories of a layer in `dir`: absolute paths, each followed by a NUL.
pub fn save(dir: &Path, layer: &Layer) -> Result<()> {
    let path = dir.join(layer.hex());
    let names: Vec<u8> =
        layer.implied.iter().flat_map(|p| p.as_os_str().as_bytes().iter().copied().chain([0])).collect();
    let saved = match names.as_slice() {
        [] => durable::remove(&path),
        names => durable::save(&path, names, durable::PRIVATE),
    };
    saved.map_err(ImageError::io("write", &path))
}

fn load(dir: &Path, layer: &Path) -> Result<BTreeSet<PathBuf>> {
    let path = dir.join(layer);
    let parse = |bytes: &[u8]| -> std::result::Result<_, &'static str> {
        let names = bytes.split(|b| *b == 0).filter(|name| !name.is_empty());
        let names = names.map(|name| match name.starts_with(b"/") {
            true => Ok(PathBuf::from(OsStr::from_bytes(name))),
            false => Err("it does not hold paths"),
        });
        names.collect()
    };
    let kept = durable::load_or_set_aside(&path, parse)
        .map_err(|e| ImageError::Io { what: "open a layer".to_owned(), cause: e.to_string() })?;
    let told = kept.or_tell(|aside| {
        tracing::warn!("{aside}; directories that the layer does not list may have other permissions");
    });
    Ok(told.unwrap_or_default())
}

/// What a layer has at a path.
enum PathKind {
    /// Nothing; lower layers are visible.
    Nothing,
    /// No directory, and lower layers are hidden.
    End,
    /// A directory; `merged` if the content of lower layers is visible in it.
    Directory { merged: bool },
}

/// Does not follow links, since layers are not trusted.
fn look(layer: &Path, path: &Path) -> io::Result<PathKind> {
    let (mut here, mut merged) = (layer.to_owned(), true);
    for part in path.strip_prefix("/").unwrap_or(path) {
        here.push(part);
        let there = match here.symlink_metadata() {
            Ok(there) => there,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(if merged { PathKind::Nothing } else { PathKind::End });
            }
            Err(error) => return Err(error),
        };
        if !there.is_dir() {
            return Ok(PathKind::End);
        }
        merged &= !overlay::is_opaque(&here);
    }
    Ok(PathKind::Directory { merged })
}

/// The directories that a container's own layer must have from the start, parents first, each with the directory from which
/// it takes owner, mode and times. These are the root, and the directories that the topmost layer has without listing them.
/// `layers`: topmost first.
pub fn on_top(dir: &Path, layers_dir: &Path, layers: &[PathBuf]) -> Result<Vec<(PathBuf, PathBuf)>> {
    let implied = layers.iter().map(|layer| load(dir, layer)).collect::<Result<Vec<_>>>()?;
    // The topmost layer that lists the directory, or else the topmost that has it; and whether the two differ.
    let looks = |path: &Path| -> Result<Option<(PathBuf, bool)>> {
        let mut first = None;
        for (layer, implied) in layers.iter().zip(&implied) {
            let layer = layers_dir.join(layer);
            let there = look(&layer, path).map_err(ImageError::io("look into", &layer))?;
            let own = layer.join(path.strip_prefix("/").unwrap_or(path));
            match there {
                PathKind::Nothing => {}
                PathKind::End => break,
                PathKind::Directory { .. } if !implied.contains(path) => {
                    let differs = first.is_some();
                    return Ok(Some((own, differs)));
                }
                PathKind::Directory { merged } => {
                    first.get_or_insert(own);
                    if !merged {
                        break;
                    }
                }
            }
        }
        Ok(first.map(|own| (own, false)))
    };
    let mut wanted = BTreeSet::from([PathBuf::from("/")]);
    for path in implied.iter().flatten() {
        if looks(path)?.is_some_and(|(_, differs)| differs) {
            wanted.extend(path.ancestors().map(Path::to_owned));
        }
    }
    // The set is sorted, so parents come first.
    let mut found = Vec::new();
    for path in wanted {
        if let Some((like, _)) = looks(&path)? {
            found.push((path, like));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn implied_directories_follow_the_layer_below() {
        let root = tempfile::tempdir().unwrap();
        let (dir, layers_dir) = (root.path().join("implied"), root.path().join("layers"));
        fs::create_dir_all(&dir).unwrap();
        let layer = |name: &str, listed: &[&str], implied: &[&str]| {
            for path in listed.iter().chain(implied) {
                fs::create_dir_all(layers_dir.join(name).join(path)).unwrap();
            }
            let layer = Layer {
                diff_id: format!("sha256:{name}"),
                size: 0,
                implied: implied.iter().map(|path| Path::new("/").join(path)).collect(),
            };
            save(&dir, &layer).unwrap();
        };
        layer("base", &["", "tmp", "var", "var/lib", "home"], &["srv"]);
        layer("middle", &["var"], &["", "var/lib", "srv"]);
        layer("top", &[], &["", "tmp", "var", "home/x", "home", "new"]);
        // A symbolic link in a layer is not followed. It hides what is below.
        fs::remove_dir_all(layers_dir.join("middle/var/lib")).unwrap();
        symlink("/", layers_dir.join("middle/home")).unwrap();
        fs::create_dir_all(layers_dir.join("middle/var/lib")).unwrap();
        let layers = ["top", "middle", "base"].map(PathBuf::from);
        let found = on_top(&dir, &layers_dir, &layers).unwrap();
        let want = [("/", "base"), ("/tmp", "base"), ("/var", "middle"), ("/var/lib", "base")];
        let want = want.map(|(path, layer)| {
            (PathBuf::from(path), layers_dir.join(layer).join(path.trim_start_matches('/')))
        });
        assert_eq!(found, want);
        // If nothing is implied, only the root is looked up. The same holds without names.
        fs::write(dir.join("top"), [0; 9]).unwrap();
        let found = on_top(&dir, &layers_dir, &layers[..1]).unwrap();
        assert_eq!(found, [(PathBuf::from("/"), layers_dir.join("top"))]);
    }
}
