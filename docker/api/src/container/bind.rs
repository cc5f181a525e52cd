//! Mounts in text form: `Binds` and `Tmpfs`.

use proto::{
    error::ApiError,
    model::{self, MountKind},
};

/// Parses `source:target[:options]`, or only a target.
///
/// # Errors
/// The form or an option is not valid.
pub fn bind(text: &str) -> Result<model::Mount, ApiError> {
    let bad = |why: String| ApiError::invalid(format!("invalid volume specification: '{text}': {why}"));
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, options) = match parts.as_slice() {
        [target] => ("", *target, ""),
        [source, target] => (*source, *target, ""),
        [source, target, options] => (*source, *target, *options),
        _ => return Err(bad("write source:target[:options]".into())),
    };
    if !target.starts_with('/') {
        return Err(bad("mount path must be absolute".into()));
    }
    let kind = if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume };
    let mut mount =
        model::Mount { kind, source: source.into(), target: target.into(), ..model::Mount::default() };
    if kind == MountKind::Bind {
        // Docker creates missing sources only for mounts in this form.
        mount.options.insert("bind-create-src".into(), "true".into());
    }
    for option in options.split(',').filter(|o| !o.is_empty()) {
        match option {
            // Accepted but without effect: we do not use SELinux labels.
            "rw" | "z" | "Z" => {}
            // For Docker Desktop.
            "consistent" | "cached" | "delegated" => {}
            "ro" => mount.read_only = true,
            "nocopy" => _ = mount.options.insert("volume-nocopy".into(), "true".into()),
            "rprivate" | "private" | "rshared" | "shared" | "rslave" | "slave" => {
                mount.options.insert("bind-propagation".into(), option.into());
            }
            _ => return Err(bad(format!("invalid mode: {option}"))),
        }
    }
    Ok(mount)
}

/// Options of a tmpfs that go to the kernel as they are.
const TMPFS_FLAGS: [&str; 14] = [
    "defaults",
    "suid",
    "dev",
    "sync",
    "async",
    "dirsync",
    "atime",
    "noatime",
    "diratime",
    "nodiratime",
    "relatime",
    "norelatime",
    "strictatime",
    "nostrictatime",
];

/// Options that Docker takes and that change nothing, since Linux has dropped mandatory locks.
const TMPFS_IDLE: [&str; 2] = ["mand", "nomand"];

/// A new tmpfs has no peers from which mounts could propagate, so all of these leave it private.
const TMPFS_UNSHARED: [&str; 6] = ["private", "rprivate", "slave", "rslave", "unbindable", "runbindable"];

/// Parses an entry of `Tmpfs`: a path, and options as for `mount(8)`. Of two that contradict each other, the later counts.
///
/// # Errors
/// An option is not valid.
pub fn tmpfs(target: &str, options: &str) -> Result<model::Mount, ApiError> {
    let mut mount =
        model::Mount { kind: MountKind::Tmpfs, target: target.to_owned(), ..model::Mount::default() };
    let mut others: Vec<&str> = Vec::new();
    for option in options.split(',').filter(|o| !o.is_empty()) {
        match option.split_once('=') {
            None if TMPFS_IDLE.contains(&option) => {}
            None if TMPFS_UNSHARED.contains(&option) => others.retain(|other| *other != "shared"),
            None if matches!(option, "shared" | "rshared") => others.push("shared"),
            None if matches!(option, "nosuid" | "nodev") => others.retain(|other| *other != &option[2..]),
            None if matches!(option, "ro" | "rw") => mount.read_only = option == "ro",
            None if matches!(option, "exec" | "noexec") => {
                mount.options.insert("tmpfs-exec".into(), (option == "exec").to_string());
            }
            Some(("size", size)) if !size.ends_with('%') => {
                let bytes = proto::parse::size::bytes(size)
                    .map_err(|e| ApiError::invalid(format!("HostConfig.Tmpfs {target}: size: {e}")))?;
                mount.options.insert("tmpfs-size".into(), bytes.to_string());
            }
            Some((key @ ("mode" | "uid" | "gid"), value)) => {
                mount.options.insert(format!("tmpfs-{key}"), value.to_owned());
            }
            None if TMPFS_FLAGS.contains(&option) => others.push(option),
            Some(("size" | "nr_inodes" | "nr_blocks" | "mpol", _)) => others.push(option),
            _ => {
                return Err(ApiError::invalid(format!(
                    "HostConfig.Tmpfs {target}: Invalid tmpfs option {option:?}"
                ))
                .help("the options are those of tmpfs(5) and mount(8), such as size=64m and noatime"));
            }
        }
    }
    if !others.is_empty() {
        mount.options.insert("tmpfs-options".into(), others.join(","));
    }
    Ok(mount)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_options_of_a_tmpfs_override_earlier_ones() {
        let same = |a, b| assert_eq!(tmpfs("/t", a), tmpfs("/t", b), "{a}");
        same("suid,dev,ro,nosuid,nodev,rw", "");
        same("nosuid,rw,suid,ro", "ro,suid");
        same("rshared,nomand,private,size=1k", "size=1024");
        assert_ne!(tmpfs("/t", "suid"), tmpfs("/t", ""));
        assert!(tmpfs("/t", "rbind").is_err());
    }
}
