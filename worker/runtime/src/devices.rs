//! Host devices for a container.

use std::{
    fs,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use proto::model::DeviceMapping;

use crate::{Result, RuntimeError, bundle::DeviceNode};

/// Names below `/dev` of which each container has its own.
const OWN: [&str; 7] = ["pts", "shm", "fd", "mqueue", "console", "ptmx", ".lxc"];

/// The device nodes to create in the container. Blocks.
pub fn nodes(privileged: bool, devices: &[DeviceMapping]) -> Result<Vec<DeviceNode>> {
    let mut found = Vec::new();
    if privileged {
        let all = DeviceMapping { path: "/dev".into(), inside: "/dev".into(), access: "rwm".into() };
        below(Path::new("/dev"), &all, &mut found);
    }
    for device in devices {
        let failed = |why: &dyn std::fmt::Display| {
            RuntimeError::Invalid(format!(
                "error gathering device information while adding custom device {:?}: {why}",
                device.path
            ))
        };
        // Links are followed, as in Docker.
        let path = fs::canonicalize(&device.path).map_err(|error| failed(&error))?;
        let before = found.len();
        if path.is_dir() {
            below(&path, device, &mut found);
        } else {
            found.extend(node(&path, &device.inside, &device.access));
        }
        if found.len() == before {
            return Err(failed(&"not a device node"));
        }
    }
    // If a device is given twice, the last one counts.
    let last: Vec<DeviceNode> = found
        .iter()
        .enumerate()
        .filter(|(n, device)| !found[n + 1..].iter().any(|later| later.path == device.path))
        .map(|(_, device)| device.clone())
        .collect();
    Ok(last)
}

fn below(dir: &Path, device: &DeviceMapping, found: &mut Vec<DeviceNode>) {
    let mut left: Vec<PathBuf> = vec![dir.to_owned()];
    while let Some(next) = left.pop() {
        for entry in fs::read_dir(&next).into_iter().flatten().flatten() {
            let (path, name) = (entry.path(), entry.file_name());
            if next == Path::new("/dev") && name.to_str().is_some_and(|name| OWN.contains(&name)) {
                continue;
            }
            let inside = Path::new(&device.inside).join(path.strip_prefix(dir).unwrap_or(&path));
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => left.push(path),
                Ok(kind) if kind.is_char_device() || kind.is_block_device() => {
                    found.extend(node(&path, &inside.display().to_string(), &device.access));
                }
                _ => {}
            }
        }
    }
}

fn node(path: &Path, inside: &str, access: &str) -> Option<DeviceNode> {
    let meta = fs::metadata(path).ok()?;
    let kind = match meta.file_type() {
        kind if kind.is_char_device() => 'c',
        kind if kind.is_block_device() => 'b',
        _ => return None,
    };
    let number = |n: u64| u32::try_from(n).ok();
    Some(DeviceNode {
        source: path.to_owned(),
        path: inside.to_owned(),
        kind,
        major: number(libc::major(meta.rdev()).into())?,
        minor: number(libc::minor(meta.rdev()).into())?,
        mode: meta.mode() & 0o7777,
        uid: meta.uid(),
        gid: meta.gid(),
        access: access.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn wanted(path: &str, inside: &str) -> [DeviceMapping; 1] {
        [DeviceMapping { path: path.into(), inside: inside.into(), access: "rw".into() }]
    }

    #[test]
    fn a_device_is_found_by_its_path_and_named_if_it_is_none() {
        let found = nodes(false, &wanted("/dev/null", "/dev/nothing")).unwrap();
        assert_eq!((found.len(), found[0].path.as_str(), found[0].kind), (1, "/dev/nothing", 'c'));
        assert_eq!((found[0].major, found[0].minor), (1, 3));
        for path in ["/dev/nosuch", "/etc/passwd"] {
            let error = nodes(false, &wanted(path, path)).unwrap_err();
            assert!(error.to_string().contains(path), "{error}");
        }
        let all = nodes(true, &[]).unwrap();
        assert!(
            all.iter().any(|d| d.path == "/dev/null") && !all.iter().any(|d| d.path.starts_with("/dev/pts"))
        );
    }
}
