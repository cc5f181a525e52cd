//! The images that generated stages begin with.

use std::{fs, path::Path, process::Command};

use anyhow::Result;
use tar::{Builder, EntryType, Header};

use crate::lan::run;

/// Names, with the instructions that `import` applies. All have the same files.
pub const IMAGES: [(&str, &[&str]); 2] = [
    ("plain", &[]),
    (
        "configured",
        &[
            "ENV A=of-base PATH=/bin Z=last",
            "WORKDIR /opt",
            r#"ENTRYPOINT ["/bin/env"]"#,
            r#"CMD ["sh"]"#,
            "VOLUME /data",
            "EXPOSE 8080",
            "LABEL origin=base",
            "HEALTHCHECK --interval=5s CMD true",
            "STOPSIGNAL SIGQUIT",
        ],
    ),
];

const PASSWD: &str =
    "root:x:0:0::/root:/bin/sh\nwww:x:33:33::/www:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\n";
/// The group that is named `app` is not that user's.
const GROUP: &str = "root:x:0:\nwww:x:33:\nstaff:x:50:app\nusers:x:1001:\napp:x:1002:\n";

/// Writes the root file system as a tar.
pub fn write(path: &Path) -> Result<()> {
    let mut tar = Builder::new(fs::File::create(path)?);
    for dir in ["bin", "data", "dev", "etc", "proc", "root", "run", "srv", "sys", "usr", "usr/lib", "var"] {
        tar.append_data(&mut header(EntryType::Directory, 0o755, 0), dir, &[][..])?;
    }
    tar.append_data(&mut header(EntryType::Directory, 0o1777, 0), "tmp", &[][..])?;
    tar.append_data(&mut header(EntryType::Directory, 0o775, 1000), "opt", &[][..])?;
    tar.append_data(&mut header(EntryType::Directory, 0o2775, 33), "www", &[][..])?;
    let busybox = fs::read("/bin/busybox")?;
    for (name, content) in
        [("bin/busybox", &busybox[..]), ("etc/passwd", PASSWD.as_bytes()), ("etc/group", GROUP.as_bytes())]
    {
        let mut header = header(EntryType::Regular, 0o755, 0);
        header.set_size(content.len() as u64);
        tar.append_data(&mut header, name, content)?;
    }
    let applets = String::from_utf8(run(Command::new("/bin/busybox").arg("--list"))?.stdout)?;
    for applet in applets.lines().filter(|applet| *applet != "busybox") {
        tar.append_link(&mut header(EntryType::Symlink, 0o777, 0), format!("bin/{applet}"), "busybox")?;
    }
    for (name, target) in
        [("lib", "usr/lib"), ("var/run", "/run"), ("var/app", "../run/app/v1"), ("etc/linked", "/srv/real")]
    {
        tar.append_link(&mut header(EntryType::Symlink, 0o777, 0), name, target)?;
    }
    Ok(tar.finish()?)
}

/// The header of an entry without content. `owner` is its user and its group.
pub fn header(kind: EntryType, mode: u32, owner: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(owner);
    header.set_gid(owner);
    header.set_size(0);
    header.set_mtime(900_000_000);
    header
}
