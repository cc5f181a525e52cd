//! The options of the driver `local`, as arguments of `mount(2)`.

use std::{
    net::{IpAddr, ToSocketAddrs},
    path::Path,
};

use proto::model::Mount;
use shim_wire::VolumeMount;

use crate::{Result, RuntimeError};

/// Mount options (`mount(8)`) that are flags: the flags (`mount(2)`) that each one sets, and those that it clears.
const FLAGS: [(&str, u64, u64); 22] = [
    ("defaults", 0, 0),
    ("ro", libc::MS_RDONLY, 0),
    ("rw", 0, libc::MS_RDONLY),
    ("nosuid", libc::MS_NOSUID, 0),
    ("suid", 0, libc::MS_NOSUID),
    ("nodev", libc::MS_NODEV, 0),
    ("dev", 0, libc::MS_NODEV),
    ("noexec", libc::MS_NOEXEC, 0),
    ("exec", 0, libc::MS_NOEXEC),
    ("sync", libc::MS_SYNCHRONOUS, 0),
    ("async", 0, libc::MS_SYNCHRONOUS),
    ("dirsync", libc::MS_DIRSYNC, 0),
    ("noatime", libc::MS_NOATIME, 0),
    ("atime", 0, libc::MS_NOATIME),
    ("nodiratime", libc::MS_NODIRATIME, 0),
    ("diratime", 0, libc::MS_NODIRATIME),
    ("relatime", libc::MS_RELATIME, 0),
    ("norelatime", 0, libc::MS_RELATIME),
    ("strictatime", libc::MS_STRICTATIME, 0),
    ("nostrictatime", 0, libc::MS_STRICTATIME),
    ("bind", libc::MS_BIND, 0),
    ("rbind", libc::MS_BIND | libc::MS_REC, 0),
];

/// The file system to mount as a volume, as Docker's local driver does; `None` for a plain directory.
pub fn file_system(mount: &Mount, dir: &Path) -> Option<VolumeMount> {
    let option = |key: &str| mount.driver_options.get(key).cloned().unwrap_or_default();
    if !mount.driver_options.contains_key("device") || mount.plugin().is_some() {
        return None;
    }
    let (mut flags, mut data) = (0, Vec::new());
    let given = option("o");
    for word in given.split(',').filter(|word| !word.is_empty()) {
        match FLAGS.iter().find(|(name, _, _)| *name == word) {
            Some((_, set, clear)) => flags = (flags | set) & !clear,
            None => data.push(word),
        }
    }
    Some(VolumeMount {
        kind: option("type"),
        device: option("device"),
        target: dir.to_owned(),
        flags,
        data: data.join(","),
    })
}

/// Replaces a file server's name by its address, which the kernel needs; Docker's local driver does the same. Blocks.
pub fn with_address(mut volume: VolumeMount) -> Result<VolumeMount> {
    if !["nfs", "nfs4", "cifs", "smb3"].contains(&volume.kind.as_str()) {
        return Ok(volume);
    }
    let mut words: Vec<String> = volume.data.split_terminator(',').map(str::to_owned).collect();
    // A share's server may be named only in its device, `//server/share`.
    if let Some((server, _)) = volume.device.strip_prefix("//").and_then(|rest| rest.split_once('/'))
        && server.parse::<IpAddr>().is_err()
        && !words.iter().any(|word| word.starts_with("addr=") || word.starts_with("ip="))
    {
        words.push(format!("addr={server}"));
    }
    for word in &mut words {
        let Some(name) = word.strip_prefix("addr=").filter(|a| a.parse::<IpAddr>().is_err()) else {
            continue;
        };
        let found = (name, 0).to_socket_addrs().ok().and_then(|mut all| all.next());
        let addr = found.ok_or_else(|| {
            RuntimeError::Invalid(format!("failed to mount local volume: cannot resolve its server {name}"))
        })?;
        *word = format!("addr={}", addr.ip());
    }
    volume.data = words.join(",");
    Ok(volume)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_volume_is_mounted_as_mount_would() {
        let mut mount = Mount::default();
        assert_eq!(file_system(&mount, Path::new("/v")), None);
        let options =
            [("type", "nfs"), ("o", "addr=10.0.0.1,ro,nolock,noatime,rw,vers=4"), ("device", ":/srv")];
        mount.driver_options = options.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let made = file_system(&mount, Path::new("/v")).unwrap();
        assert_eq!(
            (made.kind.as_str(), made.device.as_str(), made.target.as_path()),
            ("nfs", ":/srv", Path::new("/v"))
        );
        assert_eq!((made.flags, made.data.as_str()), (libc::MS_NOATIME, "addr=10.0.0.1,nolock,vers=4"));
    }

    #[test]
    fn server_of_a_share_is_resolved() {
        let data = |device: &str, data: &str| {
            let (kind, device, data) = ("cifs".into(), device.into(), data.into());
            with_address(VolumeMount { kind, device, target: "/v".into(), flags: 0, data }).unwrap().data
        };
        let resolved = data("//localhost/share", "guest");
        assert!(resolved.strip_prefix("guest,addr=").unwrap().parse::<IpAddr>().unwrap().is_loopback());
        assert_eq!(data("//localhost/share", "addr=192.0.2.1"), "addr=192.0.2.1");
        assert_eq!(data("//192.0.2.1/share", "guest"), "guest");
    }
}
