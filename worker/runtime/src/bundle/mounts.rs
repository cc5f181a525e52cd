//! The mounts of a container. Pure.

use std::path::{Path, PathBuf};

use image::ImageConfig;
use oci_spec::runtime as oci;
use proto::{
    error::ApiError,
    model::{ContainerId, ContainerSpec, MachineNamespace, Mount, MountKind, MountPoint},
    rules::mount::{self, Propagation, Recursion, clean},
};
use shim_wire::{CopyUp, DEV_ASIDE, ETC_FILES, FILES_DIR, SharedMount, VolumeMount};

use super::{INIT_INSIDE, Inputs};
use crate::{
    Result, RuntimeError,
    volumes::{self, file_system, is_leased, staging},
};

/// What the daemon and the shim have to do for a container's mounts.
#[derive(Debug, Default)]
pub struct Mounts {
    /// Those that its user or its image asked for.
    pub points: Vec<MountPoint>,
    /// Sources of bind mounts, and whether a missing one is created as a directory.
    pub binds: Vec<(PathBuf, bool)>,
    /// The numbers of the points whose volumes are staged.
    pub staged: Vec<usize>,
    /// The directories that volumes are bound from, and the image's directories from which they are filled.
    pub volumes: Vec<CopyUp>,
    /// Volumes that a file system must be mounted on first.
    pub file_systems: Vec<VolumeMount>,
    /// Whether bind mounts show file systems that the host mounts later.
    pub sees_later_mounts: bool,
    /// Bind mounts with shared propagation.
    pub shared: Vec<SharedMount>,
    /// The targets of tmpfs mounts with shared propagation.
    pub shared_tmpfs: Vec<String>,
    /// Whether something is mounted at `/dev`; it is first mounted at [`DEV_ASIDE`].
    pub has_dev: bool,
}

/// The name of a volume that was not named when its container was defined, as earlier versions did not.
fn anonymous_volume(id: &ContainerId, n: usize) -> String {
    format!("{id}-{n}")
}

/// The directory with a volume's files.
fn volume_dir(volumes: &Path, name: &str) -> PathBuf {
    volumes.join(name).join("_data")
}

/// The mounts that a container's user and its image ask for, sorted so that a mount comes after its parent.
fn wanted(spec: &ContainerSpec, image: &ImageConfig) -> Vec<Mount> {
    let mut all = volumes::of_image(&spec.mounts, image);
    all.extend_from_slice(&spec.mounts);
    all.sort_by_key(|mount| clean(&mount.target).components().count());
    all
}

/// As in Docker, a bind mount that overlaps with the data root, such as one of `/`, is a slave unless its user says otherwise.
fn is_slave_by_default(volumes: &Path, mount: &Mount) -> bool {
    let source = clean(&mount.source);
    let overlaps = volumes.parent().is_some_and(|root| root.starts_with(&source) || source.starts_with(root));
    // A later mount would be writable.
    let must_stay_read_only = mount::recursion(mount) == Ok(Recursion::ReadOnly);
    mount.kind == MountKind::Bind && overlaps && !must_stay_read_only
}

/// Where the `n`th of these mounts is on this host.
fn point(volumes: &Path, id: &ContainerId, n: usize, mount: &Mount) -> MountPoint {
    let is = |propagation| mount::propagation(mount) == Ok(propagation);
    let volume = match (mount.kind, mount.source.as_str()) {
        (MountKind::Bind | MountKind::Tmpfs, _) => String::new(),
        (_, "") => anonymous_volume(id, n),
        (_, name) => name.to_owned(),
    };
    MountPoint {
        source: match mount.plugin() {
            Some(_) => PathBuf::new(),
            None if volume.is_empty() => PathBuf::from(&mount.source),
            None => volume_dir(volumes, &volume),
        },
        kind: mount.kind,
        volume,
        target: mount.target.clone(),
        read_only: mount.read_only,
        sees_later_mounts: is(Propagation::Slave)
            || is(Propagation::Unset) && is_slave_by_default(volumes, mount),
        is_shared: is(Propagation::Shared),
        plugin: mount.plugin().map(str::to_owned),
        subpath: mount::subpath(mount).unwrap_or_default(),
        is_anonymous: mount.is_anonymous(),
    }
}

/// The mount points of a container with this spec, created or not.
pub fn points(
    volumes: &Path,
    id: &ContainerId,
    spec: &ContainerSpec,
    image: &ImageConfig,
) -> Vec<MountPoint> {
    wanted(spec, image).iter().enumerate().map(|(n, mount)| point(volumes, id, n, mount)).collect()
}

/// All mounts of a container: the system's, the image's volumes, the user's, the files in `/etc`.
pub fn mounts(inputs: &Inputs<'_>) -> Result<(Vec<oci::Mount>, Mounts)> {
    let spec = &inputs.config.spec;
    let (mut list, mut mounts) = (system(inputs), Mounts::default());
    let devices = inputs.devices.iter().filter(|device| inputs.is_mounted(device));
    list.extend(devices.map(|device| bind(&device.source, &device.path, &["bind", "rw"])));
    if spec.init == Some(true) {
        let init = inputs.init.ok_or_else(|| {
            RuntimeError::Invalid(
                "--init was requested, but this node has no init program (install docker-init or tini-static)"
                    .to_owned(),
            )
        })?;
        list.push(bind(init, INIT_INSIDE, &["bind", "ro"]));
    }
    for (n, mount) in wanted(spec, inputs.image).iter().enumerate() {
        let point = point(inputs.volumes, &inputs.config.id, n, mount);
        list.push(add(inputs.dir, n, &point, mount, &mut mounts)?);
        mounts.points.push(point);
    }
    // Last, so that no other mount hides them.
    for name in ETC_FILES {
        let target = format!("/etc/{name}");
        if mounts.points.iter().all(|point| clean(&point.target) != Path::new(&target)) {
            list.push(bind(
                &inputs.etc.join(name),
                &target,
                &["rbind", if spec.read_only { "ro" } else { "rw" }],
            ));
        }
    }
    let dir = inputs.run_dir.join(FILES_DIR);
    let files = inputs.config.files.iter().enumerate();
    let options = ["bind", "ro", "nosuid", "nodev"];
    list.extend(files.map(|(n, file)| bind(&dir.join(n.to_string()), &file.target, &options)));
    mounts.has_dev = put_dev_aside(&mut list);
    Ok((list, mounts))
}

/// libcontainer creates device nodes in whatever is mounted at `/dev`, and fails if they exist, as they do in the host's
/// `/dev`. So mounts at and below `/dev` are first made elsewhere, and the shim moves them. Returns whether there are any.
fn put_dev_aside(oci: &mut [oci::Mount]) -> bool {
    let dev = Path::new("/dev");
    let is_dev = |mount: &oci::Mount| bind_source(mount).is_some() && mount.destination() == dev;
    let Some(first) = oci.iter().position(is_dev) else { return false };
    let (own, users) = oci.split_at_mut(first);
    // The container's terminal must then have the same name in the host's `/dev/pts`.
    if users.first().and_then(bind_source) == Some(dev)
        && let Some(terminals) = own.iter_mut().find(|mount| mount.destination() == Path::new("/dev/pts"))
    {
        *terminals = bind(Path::new("/dev/pts"), "/dev/pts", &["rbind", "rw"]);
    }
    for mount in users {
        if let Ok(below) = mount.destination().strip_prefix(dev) {
            let aside: PathBuf = Path::new(DEV_ASIDE).join(below).components().collect();
            mount.set_destination(aside);
        }
    }
    true
}

fn system(inputs: &Inputs<'_>) -> Vec<oci::Mount> {
    let machine = &inputs.config.spec.machine;
    let mut list = vec![
        fs("proc", "proc", "/proc", &["nosuid", "noexec", "nodev"]),
        fs("tmpfs", "tmpfs", "/dev", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        fs(
            "devpts",
            "devpts",
            "/dev/pts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        fs(
            "sysfs",
            "sysfs",
            "/sys",
            &["nosuid", "noexec", "nodev", if machine.privileged { "rw" } else { "ro" }],
        ),
    ];
    let access = if machine.confinement.writable_cgroups.unwrap_or(machine.privileged) { "rw" } else { "ro" };
    list.push(fs("cgroup", "cgroup", "/sys/fs/cgroup", &[access, "nosuid", "noexec", "nodev"]));
    list.push(fs("mqueue", "mqueue", "/dev/mqueue", &["nosuid", "noexec", "nodev"]));
    let size = match machine.shm_bytes {
        0 => "size=65536k".to_owned(),
        bytes => format!("size={bytes}"),
    };
    list.push(match machine.namespaces.contains(&MachineNamespace::Ipc) {
        true => bind(Path::new("/dev/shm"), "/dev/shm", &["rbind", "rw"]),
        false => fs("tmpfs", "shm", "/dev/shm", &["nosuid", "noexec", "nodev", "mode=1777", &size]),
    });
    list
}

fn fs(kind: &str, source: impl Into<PathBuf>, target: &str, options: &[&str]) -> oci::Mount {
    let mut mount = oci::Mount::default();
    mount.set_typ(Some(kind.to_owned())).set_source(Some(source.into())).set_destination(target.into());
    mount.set_options(Some(options.iter().map(|option| (*option).to_owned()).collect()));
    mount
}

fn bind(source: &Path, target: &str, options: &[&str]) -> oci::Mount {
    fs("bind", source, target, options)
}

/// The source of a bind mount; none for other mounts.
pub fn bind_source(mount: &oci::Mount) -> Option<&Path> {
    mount.source().as_deref().filter(|_| mount.typ().as_deref() == Some("bind"))
}

/// Adds the `n`th mount of the container in `dir`.
fn add(dir: &Path, n: usize, point: &MountPoint, mount: &Mount, out: &mut Mounts) -> Result<oci::Mount> {
    // The image's own volumes are checked here too.
    let invalid =
        |e: ApiError| RuntimeError::Invalid(format!("invalid mount at {:?}: {}", mount.target, e.message));
    mount::one(mount).map_err(invalid)?;
    let mut options = vec![if mount.read_only { "ro" } else { "rw" }];
    match mount.kind {
        MountKind::Bind => {
            out.sees_later_mounts |= point.sees_later_mounts;
            if point.is_shared {
                out.shared.push(SharedMount { source: mount.source.clone(), target: mount.target.clone() });
            }
            options.extend(match mount::recursion(mount).map_err(invalid)? {
                Recursion::Disabled => ["bind"].as_slice(),
                Recursion::Writable => &["rbind"],
                // Mounts below a read-only mount are read-only too.
                Recursion::Enabled | Recursion::ReadOnly if mount.read_only => &["rbind", "rro"],
                Recursion::Enabled | Recursion::ReadOnly => &["rbind"],
            });
            out.binds.push((point.source.clone(), mount::creates_source(mount)));
            Ok(bind(&point.source, &mount.target, &options))
        }
        MountKind::Tmpfs => {
            let size = mount::tmpfs_size(mount).map_err(invalid)?.map(|bytes| format!("size={bytes}"));
            let mode = mount::tmpfs_mode(mount).map_err(invalid)?.unwrap_or(0o1777);
            let owner = |key| mount::tmpfs_owner(mount, key).map_err(invalid);
            let uid = owner("tmpfs-uid")?.map(|id| format!("uid={id}"));
            let gid = owner("tmpfs-gid")?.map(|id| format!("gid={id}"));
            options.extend(["nosuid", "nodev", if mount::is_executable(mount) { "exec" } else { "noexec" }]);
            let values = [size, uid, gid, Some(format!("mode={mode:o}"))];
            options.extend(values.iter().flatten().map(String::as_str));
            options.extend(mount.options.get("tmpfs-options").into_iter().flat_map(|all| all.split(',')));
            if options.extract_if(.., |option| *option == "shared").count() > 0 {
                out.shared_tmpfs.push(mount.target.clone());
            }
            Ok(fs("tmpfs", "tmpfs", &mount.target, &options))
        }
        MountKind::Volume => {
            options.push("rbind");
            let own = file_system(mount, &point.source).filter(|_| !is_leased(mount));
            out.file_systems.extend(own.filter(|f| !out.file_systems.contains(f)));
            let is_staged = staging::is_needed(mount);
            out.staged.extend(is_staged.then_some(n));
            let source = if is_staged { staging::place(dir, n) } else { point.source.clone() };
            let from = if mount::is_nocopy(mount) { PathBuf::new() } else { clean(&mount.target) };
            out.volumes.push(CopyUp { from, to: source.clone() });
            Ok(bind(&source, &mount.target, &options))
        }
    }
}
