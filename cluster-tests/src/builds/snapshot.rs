//! All that counts of an image: its configuration, and its files with their metadata. Layers and history do not.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use serde_json::Value;
use tar::{Archive, EntryType};

/// Files of later times were made by the build.
const LATEST_FIXED_TIME: u64 = 1_500_000_000;
/// Docker's builders describe themselves in these, or they concern Windows.
const UNCOMPARED: [&str; 3] = ["Image", "Hostname", "ArgsEscaped"];

/// Descriptions, by path or by the name of a setting.
pub struct Snapshot(BTreeMap<String, String>);

#[derive(Clone)]
struct Inode {
    /// The layer and the name with which it came, which its hard links share.
    origin: (usize, PathBuf),
    is_dir: bool,
    description: String,
}

impl Snapshot {
    /// Reads the output of `save`.
    pub fn of_archive(archive: &[u8]) -> Result<Self> {
        let mut members = BTreeMap::new();
        for entry in Archive::new(archive).entries()? {
            let (mut entry, mut content) = (entry?, Vec::new());
            entry.read_to_end(&mut content)?;
            members.insert(entry.path()?.display().to_string(), content);
        }
        let member = |name: Option<&str>| name.and_then(|name| members.get(name)).context("a missing member");
        let manifest: Value = serde_json::from_slice(member(Some("manifest.json"))?)?;
        let mut files = BTreeMap::new();
        for (number, layer) in manifest[0]["Layers"].as_array().into_iter().flatten().enumerate() {
            apply(&mut files, number, member(layer.as_str())?)?;
        }
        let mut facts = settings(&serde_json::from_slice(member(manifest[0]["Config"].as_str())?)?);
        let mut first_names = BTreeMap::new();
        for (path, inode) in &files {
            let first = first_names.entry(&inode.origin).or_insert(path);
            let link =
                if *first == path { String::new() } else { format!(", linked to {}", first.display()) };
            facts.insert(path.display().to_string(), format!("{}{link}", inode.description));
        }
        Ok(Self(facts))
    }

    pub fn differences(&self, other: &Self) -> Vec<String> {
        let names: BTreeSet<_> = self.0.keys().chain(other.0.keys()).collect();
        let mut lines = Vec::new();
        for name in names.into_iter().filter(|name| self.0.get(*name) != other.0.get(*name)) {
            lines.extend(self.0.get(name).map(|fact| format!("- {name}: {fact}")));
            lines.extend(other.0.get(name).map(|fact| format!("+ {name}: {fact}")));
        }
        lines
    }
}

fn settings(document: &Value) -> BTreeMap<String, String> {
    let config = document["config"].as_object().into_iter().flatten();
    let config = config.map(|(name, value)| (name.as_str(), value));
    let others = ["author", "os", "architecture"].map(|name| (name, &document[name]));
    let is_default = |text: &str| matches!(text, "null" | "false" | "\"\"" | "[]" | "{}");
    config
        .chain(others)
        .map(|(name, value)| (name.to_owned(), sorted(value).to_string()))
        // BuildKit keeps a slash at its end, and the classic builder does not.
        .map(
            |(name, text)| {
                if name == "WorkingDir" { (name, text.replace("/\"", "\"")) } else { (name, text) }
            },
        )
        .filter(|(name, text)| !UNCOMPARED.contains(&name.as_str()) && !is_default(text))
        .collect()
}

fn sorted(value: &Value) -> Value {
    let mut value = value.clone();
    value.sort_all_objects();
    value
}

/// Lays a layer over the files.
fn apply(files: &mut BTreeMap<PathBuf, Inode>, number: usize, layer: &[u8]) -> Result<()> {
    for entry in Archive::new(layer).entries()? {
        let mut entry = entry?;
        let path = absolute(&entry.path()?);
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { continue };
        let is_lower = |inode: &Inode| inode.origin.0 < number;
        match name.to_string_lossy().strip_prefix(".wh.") {
            Some(".wh..opq") => {
                files.retain(|old, inode| !(old.starts_with(parent) && old != parent && is_lower(inode)));
            }
            Some(hidden) => files.retain(|old, _| !old.starts_with(parent.join(hidden))),
            None => {
                let kind = entry.header().entry_type();
                let inode = if kind == EntryType::Link {
                    let target = absolute(&entry.link_name()?.context("a link without a target")?);
                    files.get(&target).context("a hard link to nothing")?.clone()
                } else {
                    let description = describe(&mut entry)?;
                    Inode { origin: (number, path.clone()), is_dir: kind.is_dir(), description }
                };
                if !inode.is_dir && files.get(&path).is_some_and(|old| old.is_dir) {
                    files.retain(|old, _| !old.starts_with(&path));
                }
                files.insert(path, inode);
            }
        }
    }
    Ok(())
}

fn absolute(path: &Path) -> PathBuf {
    Path::new("/").join(path).components().collect()
}

fn describe(entry: &mut tar::Entry<'_, &[u8]>) -> Result<String> {
    let header = entry.header().clone();
    let kind = header.entry_type();
    let mut text = format!("{kind:?} {}:{}", header.uid()?, header.gid()?);
    if let Some(target) = entry.link_name()? {
        return Ok(format!("{text} to {}", target.display()));
    }
    text += &format!(" {:o}", header.mode()? & 0o7777);
    // A directory's time tells when a builder has last made a mount point or a temporary file in it.
    if (1..LATEST_FIXED_TIME).contains(&header.mtime()?) && !kind.is_dir() {
        text += &format!(" of {}", header.mtime()?);
    }
    for extension in entry.pax_extensions()?.into_iter().flatten().flatten() {
        if extension.key_bytes().starts_with(b"SCHILY.xattr.") {
            text += &format!(" {}={:?}", extension.key()?, extension.value_bytes());
        }
    }
    let mut content = Vec::new();
    entry.read_to_end(&mut content)?;
    Ok(match content.len() {
        0 => text,
        1..400 => format!("{text} {:?}", String::from_utf8_lossy(&content)),
        size => format!("{text} {size} bytes {:.24?}", ring::digest::digest(&ring::digest::SHA256, &content)),
    })
}
