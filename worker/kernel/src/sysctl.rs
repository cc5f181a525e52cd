//! Sysctls of a namespace. `/proc/sys/net` shows those of the thread that opens it.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use super::{error::Cause, linux::Namespace};

/// The value by which the daemon enables the host's forwarding. To the kernel it means the same as 1.
pub const FOR_CONTAINERS: &str = "2";

fn path(key: &str) -> Result<PathBuf, Cause> {
    let bad = key.split('/').any(|part| part.is_empty() || part.starts_with('.'));
    if bad {
        Err(Cause::Invalid(format!("{key:?} is not a sysctl key")))
    } else {
        Ok(PathBuf::from("/proc/sys").join(key))
    }
}

/// Sets values, but only those that differ: other programs may watch for changes. Changes of the host are logged.
// These are files of the kernel, not on a disk.
#[allow(clippy::disallowed_methods)]
pub(super) fn set(ns: &Namespace, values: &[(&str, &str)]) -> Result<(), Cause> {
    let values =
        values.iter().map(|(key, value)| Ok((path(key)?, *value))).collect::<Result<Vec<_>, Cause>>()?;
    ns.run("enter the namespace", || {
        values.iter().try_for_each(|(path, value)| {
            let old = fs::read_to_string(path)?;
            if old.split_whitespace().eq(value.split_whitespace()) {
                return Ok(());
            }
            fs::write(path, value).map(|()| log_change(ns, path, old.trim(), value))
        })
    })?
    .map_err(Cause::system::<io::Error>("write the sysctl"))
}

fn log_change(ns: &Namespace, path: &Path, old: &str, new: &str) {
    if ns.file.is_none() {
        tracing::info!("changed the host: {} from {old} to {new}", path.display());
    }
}

/// Changes `accept_ra` from 1 (unless the machine forwards) to 2 (always) on all interfaces, also on those that come later.
#[allow(clippy::disallowed_methods)]
pub(super) fn keep_router_advertisements(ns: &Namespace) -> Result<(), Cause> {
    ns.run("enter the namespace", || -> io::Result<()> {
        // Without IPv6, there is no such directory.
        for interface in fs::read_dir("/proc/sys/net/ipv6/conf").into_iter().flatten() {
            let interface = interface?;
            let path = interface.path().join("accept_ra");
            // The kernel does not use the value of `all`. An interface may disappear meanwhile.
            if interface.file_name() != "all" && fs::read_to_string(&path).is_ok_and(|v| v.trim() == "1") {
                match fs::write(&path, "2") {
                    Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                    done => done.map(|()| log_change(ns, &path, "1", "2"))?,
                }
            }
        }
        Ok(())
    })?
    .map_err(Cause::system::<io::Error>("write the sysctl"))
}

/// Makes this thread's new namespace say 1 if it has inherited [`FOR_CONTAINERS`]. Images of VPN servers look for that.
#[allow(clippy::disallowed_methods)]
pub(super) fn inherit_forwarding() -> io::Result<()> {
    let path = "/proc/sys/net/ipv4/ip_forward";
    if fs::read_to_string(path).is_ok_and(|value| value.trim() == FOR_CONTAINERS) {
        fs::write(path, "1")?;
    }
    Ok(())
}

/// Reads values; keys that do not exist are left out.
pub(super) fn get<'a>(
    ns: &Namespace,
    keys: impl Iterator<Item = &'a String>,
) -> Result<BTreeMap<String, String>, Cause> {
    let paths = keys.map(|key| Ok((key.clone(), path(key)?))).collect::<Result<Vec<_>, Cause>>()?;
    if paths.is_empty() {
        return Ok(BTreeMap::new());
    }
    ns.run("enter the namespace", || {
        let read = |path| {
            let text = fs::read_to_string(path).ok()?;
            Some(text.split_whitespace().collect::<Vec<_>>().join(" "))
        };
        paths.into_iter().filter_map(|(key, path)| Some((key, read(path)?))).collect()
    })
}
