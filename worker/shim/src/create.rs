//! Creates a container: mounts its root file system, then lets libcontainer do the rest.
//!
//! This runs in a child process of the shim that has its own mount namespace. So the overlay is visible only in the
//! container and vanishes with it, and there is no mount to clean up, whatever is killed first.

use std::{
    ffi::CString,
    fs, io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Component, Path, PathBuf},
    rc::Rc,
};

use anyhow::{Context, Result, anyhow, bail};
use libcontainer::{container::builder::ContainerBuilder, syscall::syscall::SyscallType};
use nix::{
    fcntl::{OFlag, ResolveFlag},
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
};
use shim_wire::{
    CopyUp, DEV_ASIDE, Directory, FILES_DIR, Rootfs, STATE_DIR, SharedMount, ShimSpec, lookup, volume,
};

use crate::{
    bundle,
    error_log::{self, ErrorLog},
    etc, files, hook, mounts,
    program::Program,
};

/// Path of the shared memory in a container.
const SHM: &str = "/dev/shm";
/// Socket that receives the container's terminal, in the run directory.
pub const CONSOLE_FILE: &str = "console.sock";

/// Creates the container and returns its first process, which waits to be started. That process is a child of our *parent*.
/// Without `stdin`, its standard input is empty. `contents` are those of its files in memory. `filling` is called before its
/// new volumes are filled, and again after that.
pub fn create(
    spec: &ShimSpec,
    contents: &[Vec<u8>],
    stdin: Option<OwnedFd>,
    [stdout, stderr]: [OwnedFd; 2],
    answer: &Rc<fs::File>,
    filling: impl Fn() -> io::Result<()>,
) -> Result<i32> {
    unshare(CloneFlags::CLONE_NEWNS).context("unshare the mount namespace")?;
    // Copy these mounts before propagation from the host is changed below.
    let originals: Vec<OwnedFd> =
        spec.shared_mounts.iter().map(|shared| mounts::copy(&shared.source)).collect::<Result<_>>()?;
    // libcontainer's bind mounts inherit the propagation of their sources.
    let propagation = if spec.sees_later_mounts { MsFlags::MS_SLAVE } else { MsFlags::MS_PRIVATE };
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | propagation, None::<&str>)
        .context("make mounts private")?;
    spec.volume_mounts.iter().try_for_each(volume::mount_file_system)?;
    spec.staged_volumes.iter().try_for_each(volume::stage)?;
    files::place(&spec.run_dir.join(FILES_DIR), &spec.files, contents)?;
    mount_rootfs(&spec.rootfs)?;
    let root = open_directory(&spec.rootfs.target)?;
    for directory in &spec.directories {
        make_directory(&root, directory).with_context(|| format!("create {}", directory.path.display()))?;
    }
    filling().context("tell the shim")?;
    for copy in &spec.copy_up {
        copy_up(&root, copy).with_context(|| format!("fill the volume at {}", copy.from.display()))?;
    }
    filling().context("tell the shim")?;
    drop(root);

    // libcontainer uses socket names relative to the working directory.
    std::env::set_current_dir("/").context("chdir /")?;
    let state = spec.run_dir.join(STATE_DIR);
    fs::create_dir_all(&state).with_context(|| format!("create {}", state.display()))?;
    let (bundle, restrictions) = bundle::split(spec)?;
    let program = Program { answer: Rc::clone(answer), restrictions: Rc::new(restrictions) };
    let causes = ErrorLog::keep();
    let mut builder = ContainerBuilder::new(spec.id.clone(), SyscallType::default())
        .with_executor(program)
        .with_root_path(state)
        .and_then(ContainerBuilder::validate_id)?;
    if spec.terminal {
        builder = builder.with_console_socket(Some(spec.run_dir.join(CONSOLE_FILE)));
    } else {
        let stdin = match stdin {
            Some(stdin) => stdin,
            None => fs::File::open("/dev/null").context("open /dev/null")?.into(),
        };
        builder = builder.with_stdin(stdin).with_stdout(stdout).with_stderr(stderr);
    }
    let (container, _) =
        builder.as_init(&bundle).with_systemd(false).with_detach(true).as_sibling(true).build().map_err(
            |error| {
                let message = error_log::readable(&error, causes);
                // Of an error in another of its processes, libcontainer passes on only a text.
                let culprit =
                    if message.contains("hook") { hook::last(&spec.run_dir) } else { mismatched_mount(spec) };
                match culprit {
                    Some(culprit) => anyhow!("{message}: {culprit}"),
                    None => anyhow!(message),
                }
            },
        )?;
    let _ = fs::remove_dir_all(bundle);
    let pid = container.pid().ok_or_else(|| anyhow!("the container has no process"))?.as_raw();
    if spec.has_dev || spec.shm_of.is_some() || !originals.is_empty() || !spec.shared_tmpfs.is_empty() {
        finish_mounts(spec, pid, &originals)?;
    }
    Ok(pid)
}

/// Describes a mount whose target cannot take it. libcontainer's error names neither.
fn mismatched_mount(spec: &ShimSpec) -> Option<String> {
    let (config, root) = (bundle::load(&spec.bundle).ok()?, open_directory(&spec.rootfs.target).ok()?);
    config.mounts().iter().flatten().find_map(|mount| {
        let source = mount.source().as_deref().filter(|_| mount.typ().as_deref() == Some("bind"))?;
        let target = mount.destination();
        let found = open_in_root(&root, target, OFlag::O_PATH).and_then(|fd| fs::File::from(fd).metadata());
        let why = match (fs::metadata(source).ok()?.is_dir(), found) {
            (true, Ok(found)) if !found.is_dir() => {
                "a directory cannot replace the image's file; note that -v creates one if the source is missing"
            }
            (false, Ok(found)) if found.is_dir() => "a file cannot replace the image's directory; name a file in that as the target",
            (_, Err(error)) if error.raw_os_error() == Some(libc::ENOTDIR) => "a part of that path is a file in the image",
            _ => return None,
        };
        Some(format!("cannot mount {} on {}: {why}", source.display(), target.display()))
    })
}

/// Does what libcontainer cannot do in the container's mount namespace. Afterwards this process stays in that namespace.
fn finish_mounts(spec: &ShimSpec, pid: i32, originals: &[OwnedFd]) -> Result<()> {
    let inside = mount_namespace(pid)?;
    let shm = spec.shm_of.map(copy_shm).transpose()?;
    setns(inside, CloneFlags::CLONE_NEWNS).context("enter the container's mount namespace")?;
    if spec.has_dev {
        place_dev().context("mount on /dev")?;
    }
    if let Some(shm) = shm {
        mounts::replace(SHM, &shm)?;
    }
    for target in &spec.shared_tmpfs {
        mount(None::<&str>, target.as_str(), None::<&str>, MsFlags::MS_SHARED, None::<&str>)
            .with_context(|| format!("share the tmpfs at {target}"))?;
    }
    for (SharedMount { source, target }, original) in spec.shared_mounts.iter().zip(originals) {
        mounts::share(target, original).with_context(|| {
            format!(
                "path {source} is not on a shared mount of the machine (mount --make-shared makes it one)"
            )
        })?;
    }
    Ok(())
}

fn mount_namespace(pid: i32) -> Result<fs::File> {
    let path = format!("/proc/{pid}/ns/mnt");
    fs::File::open(&path).with_context(|| format!("open {path}"))
}

/// Copies the mount of another container's shared memory. Afterwards this process is in that container's mount namespace.
fn copy_shm(pid: i32) -> Result<OwnedFd> {
    setns(mount_namespace(pid)?, CloneFlags::CLONE_NEWNS).context("enter the other container")?;
    mounts::copy(SHM)
}

/// Moves the user's mount at `/dev` over that of libcontainer.
fn place_dev() -> Result<()> {
    let shift = |from: &str, to: &str| mount(Some(from), to, None::<&str>, MsFlags::MS_MOVE, None::<&str>);
    // The container's terminal, if it has one.
    let _ = shift("/dev/console", &format!("{DEV_ASIDE}/console"));
    Ok(shift(DEV_ASIDE, "/dev")?)
}

fn mount_rootfs(rootfs: &Rootfs) -> Result<()> {
    std::env::set_current_dir(&rootfs.layers_dir)
        .with_context(|| format!("chdir {}", rootfs.layers_dir.display()))?;
    let mut options = b"index=off,lowerdir=".to_vec();
    for (n, layer) in rootfs.lower.iter().enumerate() {
        if n > 0 {
            options.push(b':');
        }
        options.extend(escaped(layer));
    }
    options.extend(b",upperdir=");
    options.extend(escaped(&rootfs.upper));
    options.extend(b",workdir=");
    options.extend(escaped(&rootfs.work));
    if rootfs.volatile {
        options.extend(b",volatile");
    }
    if userns::current().is_some() {
        options.extend(b",userxattr");
    }
    if options.len() >= 4096 {
        bail!(
            "the image has too many layers ({}): their names do not fit into one mount",
            rootfs.lower.len()
        );
    }
    let options = CString::new(options).context("a path contains a NUL")?;
    mount(Some("overlay"), &rootfs.target, Some("overlay"), MsFlags::empty(), Some(options.as_c_str()))
        .with_context(|| format!("mount the root file system on {}", rootfs.target.display()))
}

/// Escapes a path for the options of overlayfs.
fn escaped(path: &Path) -> Vec<u8> {
    let mut out = Vec::new();
    for byte in path.as_os_str().as_bytes() {
        if matches!(byte, b':' | b',' | b'\\') {
            out.push(b'\\');
        }
        out.push(*byte);
    }
    out
}

fn open_directory(path: &Path) -> Result<OwnedFd> {
    fs::File::open(path).map(OwnedFd::from).with_context(|| format!("open {}", path.display()))
}

/// Opens a path as the container would; links cannot lead out of `root`.
fn open_in_root(root: &OwnedFd, path: &Path, flags: OFlag) -> io::Result<OwnedFd> {
    lookup::open(root, path, flags, ResolveFlag::RESOLVE_IN_ROOT)
}

/// `mkdir -p` inside the container.
fn make_directory(root: &OwnedFd, directory: &Directory) -> Result<()> {
    let mut prefix = PathBuf::new();
    for component in directory.path.components() {
        let Component::Normal(name) = component else { continue };
        let parent = prefix.clone();
        prefix.push(name);
        match open_in_root(root, &prefix, OFlag::O_PATH) {
            Ok(_) => continue,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }
        let parent = open_in_root(root, &parent, OFlag::O_PATH | OFlag::O_DIRECTORY)?;
        let path = Path::new("/proc/self/fd").join(parent.as_raw_fd().to_string()).join(name);
        fs::create_dir(&path)?;
        std::os::unix::fs::lchown(&path, Some(directory.uid), Some(directory.gid))?;
    }
    Ok(())
}

/// Copies the image's content at a volume's path into the volume, if the volume is empty.
fn copy_up(root: &OwnedFd, copy: &CopyUp) -> Result<()> {
    let from = match open_in_root(root, &copy.from, OFlag::O_RDONLY | OFlag::O_DIRECTORY) {
        Ok(from) => from,
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error.into()),
        // The image has no directory there.
        Err(_) => return Ok(()),
    };
    if copy.from == Path::new(etc::DIR) {
        etc::make_places(&from);
    }
    Ok(volume::fill(&from, &copy.to)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlay_options_are_escaped() {
        assert_eq!(escaped(Path::new("/a:b,c\\d")), b"/a\\:b\\,c\\\\d");
    }
}
