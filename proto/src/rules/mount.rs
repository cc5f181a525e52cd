//! Validation of mounts.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Component, Path, PathBuf},
};

use crate::{
    error::ApiError,
    model::{Mount, MountKind},
    parse::size,
};

/// The built-in volume driver, which every node has.
pub const LOCAL_DRIVER: &str = "local";

/// Whether a bind mount includes mounts below its source (`bind-recursive`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Recursion {
    /// They are included, and read-only if the mount is.
    #[default]
    Enabled,
    /// They are not included.
    Disabled,
    /// They are included, and stay writable even if the mount is read-only.
    Writable,
    /// They are included and read-only.
    ReadOnly,
}

/// Whether later mounts below the source propagate to the container, and back (`bind-propagation`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Propagation {
    /// Not set: private.
    #[default]
    Unset,
    /// No propagation.
    Private,
    /// From the host to the container.
    Slave,
    /// In both directions.
    Shared,
}

/// Checks all mounts of a container.
///
/// # Errors
/// A mount is invalid, or two have the same target.
pub fn all(object: &str, mounts: &[Mount]) -> Result<(), ApiError> {
    let mut targets = BTreeSet::new();
    for mount in mounts {
        one(mount).map_err(|mut e| {
            e.message = format!("{object}: mount at {:?}: {}", mount.target, e.message);
            e
        })?;
        if !targets.insert(clean(&mount.target)) {
            return Err(ApiError::invalid(format!("{object}: duplicate mount point: {}", mount.target)));
        }
    }
    Ok(())
}

/// Checks a single mount.
///
/// # Errors
/// The source, the target or an option is invalid, or they contradict each other.
pub fn one(mount: &Mount) -> Result<(), ApiError> {
    let invalid = |message: String| ApiError::invalid(message);
    if mount.target.is_empty() {
        return Err(invalid("target is required".into()).help("add target=/PATH"));
    }
    let target = clean(&mount.target);
    if !target.is_absolute() {
        return Err(invalid("the target must be an absolute path".into()).help("add target=/PATH"));
    }
    if target == Path::new("/") {
        return Err(invalid("the target cannot be the root directory".into()));
    }
    if target.components().any(|part| part == Component::ParentDir) {
        return Err(invalid("the target must not contain \"..\"".into()));
    }
    let source = mount.source.as_str();
    match mount.kind {
        MountKind::Bind if source.is_empty() => Err(invalid("source is required for a bind mount".into())),
        MountKind::Bind if !source.starts_with('/') => {
            Err(invalid(format!("invalid bind mount source {source:?}: it must be an absolute path"))
                .help("to mount a volume, use type=volume"))
        }
        MountKind::Tmpfs if !source.is_empty() => Err(invalid("a tmpfs cannot have a source".into())),
        // Plugins have names of their own, such as `server/share`.
        MountKind::Volume if mount.plugin().is_some() && !source.starts_with('/') => Ok(()),
        MountKind::Volume if !source.is_empty() && !is_volume_name(source) => {
            Err(invalid(format!("{source:?} is not a volume name ([a-zA-Z0-9][a-zA-Z0-9_.-]*)"))
                .help("to mount a directory of the host, use type=bind"))
        }
        _ => Ok(()),
    }?;
    if mount.kind != MountKind::Volume
        && !(mount.driver.is_empty() && mount.driver_options.is_empty() && mount.labels.is_empty())
    {
        return Err(invalid(format!("cannot mix 'volume-*' options with mount type '{}'", mount.kind)));
    }
    for (key, value) in &mount.options {
        option(mount, key, value)?;
    }
    volume(mount)
}

fn option(mount: &Mount, key: &str, value: &str) -> Result<(), ApiError> {
    let kind = mount.kind;
    if key == "consistency" {
        // For Docker Desktop; on Linux the value makes no difference.
        return match value {
            "default" | "consistent" | "cached" | "delegated" => Ok(()),
            _ => Err(ApiError::invalid(format!("invalid consistency {value:?}"))
                .help("leave it out: it has no effect on Linux")),
        };
    }
    match key.split_once('-') {
        Some((prefix, _)) if prefix.parse::<MountKind>().is_ok_and(|of| of != kind) => {
            return Err(ApiError::invalid(format!("cannot mix '{key}' with mount type '{kind}'")));
        }
        _ => {}
    }
    match key {
        "volume-subpath" => subpath(mount).map(drop),
        "bind-propagation" => propagation(mount).map(drop),
        "bind-recursive" | "bind-nonrecursive" => recursion(mount).map(drop),
        "volume-nocopy" | "bind-create-src" | "tmpfs-exec" => boolean(key, value).map(drop),
        // For the kernel to judge.
        "tmpfs-options" => Ok(()),
        "tmpfs-size" => tmpfs_size(mount).map(drop),
        "tmpfs-mode" => tmpfs_mode(mount).map(drop),
        "tmpfs-uid" | "tmpfs-gid" => tmpfs_owner(mount, key).map(drop),
        _ => Err(ApiError::unsupported(format!("mount option '{key}' is not supported"))
            .help("leave it out; docs/reference/differences.md lists the differences from Docker")),
    }
}

/// Checks a volume's driver and options (moby `volume/local`).
fn volume(mount: &Mount) -> Result<(), ApiError> {
    if mount.labels.keys().any(|key| key.trim().is_empty()) {
        return Err(ApiError::invalid("volume-label without a name").help("write volume-label=KEY=VALUE"));
    }
    match mount.plugin() {
        Some(_) => Ok(()),
        None => local_options(&mount.driver_options),
    }
}

/// Checks options for the driver `local`.
///
/// # Errors
/// One is unknown, missing or invalid.
pub fn local_options(options: &BTreeMap<String, String>) -> Result<(), ApiError> {
    if let Some(key) = options.keys().find(|key| !["type", "o", "device", "size"].contains(&key.as_str())) {
        return Err(ApiError::invalid(format!("invalid option: {key:?}"))
            .help("the local driver supports type, o and device, as in mount(8)"));
    }
    if let Some(text) = options.get("size") {
        size::bytes(text).map_err(|e| ApiError::invalid(e.to_string()))?;
    }
    let is_mounted = options.keys().any(|key| key != "size");
    let is_missing = |key: &&str| is_mounted && !options.contains_key(*key);
    match ["device", "type"].into_iter().find(is_missing) {
        Some(key) => Err(ApiError::invalid(format!("missing required option: {key:?}"))
            .help(format!("add volume-opt={key}=…: the local driver needs type and device, as in mount(8)"))),
        None => Ok(()),
    }
}

/// A warning if a local volume is given a size. Docker enforces one only by the project quotas of XFS.
pub fn warning(mount: &Mount) -> Option<String> {
    let size = mount.driver_options.get("size").filter(|_| mount.plugin().is_none())?;
    size::bytes(size).is_ok_and(|bytes| bytes > 0).then(|| {
        format!(
            "option size={size} of volume {:?} has no effect: local volumes share the space of the data root",
            mount.source
        )
    })
}

/// Warnings about the volumes whose options an update of a service changes, if the volume may keep its old ones.
pub fn update_warnings(before: &[Mount], after: &[Mount]) -> Vec<String> {
    let is_named = |mount: &&Mount| mount.kind == MountKind::Volume && !mount.source.is_empty();
    let warning = |new: &Mount| {
        let old = before.iter().filter(is_named).find(|old| old.source == new.source)?;
        let (name, has_device) = (&new.source, |mount: &Mount| mount.driver_options.contains_key("device"));
        if old.driver_options == new.driver_options {
            None
        } else if new.plugin().is_some() || new.driver_options.is_empty() {
            Some(format!(
                "volume {name} keeps its old options where it exists: remove it there, or give it another name"
            ))
        } else {
            (has_device(new) && !has_device(old)).then(|| {
                format!(
                    "where volume {name} has files, they stay in it, and only this service sees the device in their place: \
                     remove the volume there, or give it another name"
                )
            })
        }
    };
    after.iter().filter(is_named).filter_map(warning).collect()
}

/// The part of a volume that is mounted; empty for all of it.
///
/// # Errors
/// The path leads out of the volume, or the volume is a new anonymous one, which has no parts.
pub fn subpath(mount: &Mount) -> Result<PathBuf, ApiError> {
    let Some(text) = mount.options.get("volume-subpath").filter(|text| !text.is_empty()) else {
        return Ok(PathBuf::new());
    };
    if mount.source.is_empty() {
        return Err(ApiError::invalid("must not set Subpath when using anonymous volumes")
            .help("name the volume with source=NAME"));
    }
    let mut path = PathBuf::new();
    for part in Path::new(text).components() {
        match part {
            Component::Normal(name) => path.push(name),
            Component::CurDir => {}
            Component::ParentDir if path.pop() => {}
            _ => {
                return Err(ApiError::invalid("subpath must be a relative path within the volume")
                    .help("write for instance volume-subpath=logs/web"));
            }
        }
    }
    Ok(path)
}

/// Whether mounts below the source of a bind mount are included.
///
/// # Errors
/// The value is unknown, or contradicts the mount's other options.
pub fn recursion(mount: &Mount) -> Result<Recursion, ApiError> {
    if let Some(value) = mount.options.get("bind-nonrecursive")
        && boolean("bind-nonrecursive", value)?
    {
        return Ok(Recursion::Disabled);
    }
    match mount.options.get("bind-recursive").map(String::as_str) {
        None | Some("enabled") => Ok(Recursion::Enabled),
        Some("disabled") => Ok(Recursion::Disabled),
        Some("writable") if mount.read_only => Ok(Recursion::Writable),
        Some("readonly")
            if mount.read_only
                && matches!(propagation(mount)?, Propagation::Unset | Propagation::Private) =>
        {
            Ok(Recursion::ReadOnly)
        }
        Some("writable") => {
            Err(ApiError::invalid("option 'bind-recursive=writable' requires 'readonly' to be specified too"))
        }
        Some("readonly") => Err(ApiError::invalid(
            "option 'bind-recursive=readonly' requires 'readonly' to be specified too, and a private propagation",
        )),
        Some(value) => Err(ApiError::invalid(format!(
            "invalid value for bind-recursive: {value} (must be \"enabled\", \"disabled\", \"writable\", or \"readonly\")"
        ))),
    }
}

/// Propagation of later mounts.
///
/// # Errors
/// The value is unknown.
pub fn propagation(mount: &Mount) -> Result<Propagation, ApiError> {
    match mount.options.get("bind-propagation").map(String::as_str) {
        None => Ok(Propagation::Unset),
        Some("private" | "rprivate") => Ok(Propagation::Private),
        Some("slave" | "rslave") => Ok(Propagation::Slave),
        Some("shared" | "rshared") => Ok(Propagation::Shared),
        Some(value) => Err(ApiError::invalid(format!("invalid value for bind-propagation: {value:?}"))
            .help("use rprivate, rslave or rshared")),
    }
}

/// Size of a tmpfs in bytes; none = half of the machine's memory.
///
/// # Errors
/// It is not a size.
pub fn tmpfs_size(mount: &Mount) -> Result<Option<u64>, ApiError> {
    let parse = |text: &String| size::bytes(text).map_err(|e| ApiError::invalid(format!("tmpfs-size: {e}")));
    mount.options.get("tmpfs-size").map(parse).transpose()
}

/// Mode of a tmpfs' root directory; none = 1777.
///
/// # Errors
/// It is not a mode.
pub fn tmpfs_mode(mount: &Mount) -> Result<Option<u32>, ApiError> {
    let parse = |text: &String| {
        let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        let mode = digits.then(|| u32::from_str_radix(text, 8).ok()).flatten().filter(|mode| *mode <= 0o7777);
        mode.ok_or_else(|| {
            ApiError::invalid(format!("invalid tmpfs-mode {text:?}"))
                .help("write it in octal, for instance 1777")
        })
    };
    mount.options.get("tmpfs-mode").map(parse).transpose()
}

/// Owner (`tmpfs-uid`) or group (`tmpfs-gid`) of a tmpfs' root directory; none = root.
///
/// # Errors
/// It is not a number.
pub fn tmpfs_owner(mount: &Mount, key: &str) -> Result<Option<u32>, ApiError> {
    let parse = |text: &String| {
        text.parse::<u32>().map_err(|_| {
            ApiError::invalid(format!("invalid {key} {text:?}")).help("write a number, for instance 1000")
        })
    };
    mount.options.get(key).map(parse).transpose()
}

/// Whether programs on a tmpfs can be executed.
pub fn is_executable(mount: &Mount) -> bool {
    is_on(mount, "tmpfs-exec")
}

/// Whether a new volume stays empty instead of being filled from the image.
pub fn is_nocopy(mount: &Mount) -> bool {
    is_on(mount, "volume-nocopy")
}

/// Whether a missing source of a bind mount is created as a directory.
pub fn creates_source(mount: &Mount) -> bool {
    is_on(mount, "bind-create-src")
}

fn is_on(mount: &Mount, key: &str) -> bool {
    mount.options.get(key).is_some_and(|value| boolean(key, value) == Ok(true))
}

/// Whether this is a valid volume name.
pub fn is_volume_name(name: &str) -> bool {
    name.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

/// Parses a boolean like Go's `strconv.ParseBool`.
///
/// # Errors
/// It is not a boolean.
pub fn boolean(key: &str, value: &str) -> Result<bool, ApiError> {
    match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(ApiError::invalid(format!("invalid value for {key}: {value}")).help("write true or false")),
    }
}

/// The path without `.` components and repeated or trailing slashes.
pub fn clean(path: &str) -> PathBuf {
    Path::new(path).components().collect()
}
