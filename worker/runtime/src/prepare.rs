//! Writes a container's directory before its shim starts, and removes it afterwards.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use concurrency::blocking;
use image::{Image, ImageStore};
use oci_spec::runtime::Spec;
use proto::model::{ContainerId, MachineNamespace, Timestamp};
use serde::Serialize;
use shim_wire::{CopyUp, MemoryFile, Rootfs, SPEC_FILE, ShimSpec, cgroup};

use crate::{
    ContainerFile, ContainerRecord, Logging, NewContainer, Result, RuntimeError, ShimConfig, apparmor,
    bundle, cdi, devices, health,
    logging::Subject,
    overlay,
    resolution::{self, Machine},
    volumes::{Leased, staging, with_address},
};

pub const RECORD_FILE: &str = "record.json";
const OCI_FILE: &str = "bundle/config.json";
/// Where Docker's packages and distributions install a static init program.
const INITS: [&str; 9] = [
    "/usr/libexec/rn/rn-init",
    "/usr/local/libexec/docker/docker-init",
    "/usr/libexec/docker/docker-init",
    "/usr/local/lib/docker/docker-init",
    "/usr/lib/docker/docker-init",
    "/usr/local/bin/docker-init",
    "/usr/bin/docker-init",
    "/usr/bin/tini-static",
    "/sbin/docker-init",
];

/// Writes all files that the shim needs. `joined` are the processes whose namespaces the container joins. On an error the
/// caller must remove the directory. Blocks.
pub fn prepare(
    shim_config: &ShimConfig,
    images: &ImageStore,
    image: &Image,
    config: &NewContainer,
    leased: &Leased,
    joined: &BTreeMap<MachineNamespace, i32>,
) -> Result<ContainerRecord> {
    let id = config.id.as_str();
    let dir = shim_config.dir(id);
    if dir.exists() {
        clear(shim_config, id)?;
    }
    let bundle = compose(shim_config, images, image, config, joined)?;
    let mut mounts = bundle.mounts;
    make_bind_sources(&mounts.binds)?;
    fs::create_dir_all(dir.join("bundle")).map_err(RuntimeError::io("create", &dir.join("bundle")))?;
    let lower = make_layers(images, image, &dir)?;
    let write = |name: &str, text: &[u8]| {
        // Need not be durable: they are written anew for each run, and after a reboot only a shim that cleans up reads them.
        durable::save_unsynced(&dir.join(name), text, durable::PUBLIC)
            .map_err(RuntimeError::io("write", &dir.join(name)))
    };
    for (name, text) in &bundle.files {
        // Overwrite in place: containers that share its network may still have these files mounted.
        resolution::write_over(&dir.join(name), text).map_err(RuntimeError::io("write", &dir.join(name)))?;
    }
    write(OCI_FILE, &serde_json::to_vec(&bundle.config).unwrap_or_default())?;
    let mut staged_volumes = Vec::new();
    for (n, point) in mounts.points.iter_mut().enumerate().filter(|(_, point)| !point.volume.is_empty()) {
        staged_volumes.extend(mounts.staged.contains(&n).then(|| staging::of(&dir, n, point, leased)));
        match leased.get(&point.volume).filter(|_| point.plugin.is_some()) {
            Some(mountpoint) => point.source.clone_from(mountpoint),
            None => fs::create_dir_all(&point.source).map_err(RuntimeError::io("create", &point.source))?,
        }
    }
    let subject = Subject {
        id,
        name: &config.name,
        image: &config.spec.image,
        image_id: &image.id,
        labels: &bundle.labels,
        env: &bundle.env,
        command: &bundle.command,
    };
    let driver = config.spec.log_driver.as_ref();
    let default_driver = shim_config.log_driver.lock().clone();
    let (logging, log) = Logging::of(driver, &default_driver, &shim_config.log, &subject)?;
    let spec = ShimSpec {
        id: id.to_owned(),
        bundle: dir.join("bundle"),
        run_dir: shim_config.run_dir(id),
        cgroup: shim_config.cgroup(id),
        rootfs: Rootfs {
            layers_dir: dir.join("lower"),
            lower,
            upper: overlay::upper(&dir),
            work: dir.join("work"),
            target: overlay::mount_point(&dir),
            volatile: config.auto_remove,
        },
        directories: bundle.directories,
        copy_up: mounts
            .volumes
            .into_iter()
            .filter(|CopyUp { from, .. }| !from.as_os_str().is_empty())
            .collect(),
        log,
        log_form: logging.form,
        log_attrs: logging.attributes.clone(),
        terminal: config.spec.tty,
        stdin: config.spec.open_stdin,
        stdin_once: config.spec.stdin_once,
        volume_mounts: mounts.file_systems.into_iter().map(with_address).collect::<Result<_>>()?,
        staged_volumes,
        sees_later_mounts: mounts.sees_later_mounts,
        shared_mounts: mounts.shared,
        shared_tmpfs: mounts.shared_tmpfs,
        files: config.files.iter().map(memory_file).collect(),
        devices: bundle.devices,
        needs_group: shim_config.needs_group,
        has_dev: mounts.has_dev,
        shm_of: joined.get(&MachineNamespace::Ipc).copied(),
    };
    write(SPEC_FILE, &serde_json::to_vec(&spec).unwrap_or_default())?;
    Ok(ContainerRecord {
        id: config.id.clone(),
        name: config.name.clone(),
        task: config.task.clone(),
        image: config.spec.image.clone(),
        image_id: image.id.clone(),
        command: bundle.command,
        env: bundle.env,
        mounts: mounts.points,
        hostname: bundle.hostname,
        domainname: config.spec.domainname.clone(),
        labels: bundle.labels,
        created_at: Timestamp::now().0,
        netns: config.netns.clone(),
        shares_with: config.shared.as_ref().map(|shared| shared.container.clone()),
        resolver: config.resolver_settings(),
        stop_signal: bundle.stop_signal,
        stop_grace_ms: config
            .spec
            .stop_grace_period
            .unwrap_or(proto::model::ContainerSpec::DEFAULT_GRACE_PERIOD)
            .0,
        apparmor_profile: bundle
            .config
            .process()
            .as_ref()
            .and_then(|p| p.apparmor_profile().clone())
            .unwrap_or_default(),
        tty: config.spec.tty,
        health: health::effective(config.spec.healthcheck.as_ref(), &image.document.config),
        logging,
    })
}

/// Composes the container's configuration from its settings, the image and the machine.
fn compose(
    shim_config: &ShimConfig,
    images: &ImageStore,
    image: &Image,
    config: &NewContainer,
    joined: &BTreeMap<MachineNamespace, i32>,
) -> Result<bundle::Bundle> {
    let id = config.id.as_str();
    let (dir, volumes, cgroup) = (shim_config.dir(id), shim_config.volumes(), shim_config.cgroup(id));
    let image_config = &image.document.config;
    let who = if config.spec.user.is_empty() { &image_config.user } else { &config.spec.user };
    let user = images.user_in(image, who, &config.spec.groups)?;
    let init = INITS.iter().map(Path::new).find(|path| path.exists());
    let etc = config
        .shared
        .as_ref()
        .map_or_else(|| dir.clone(), |shared| shim_config.dir(shared.container.as_str()));
    if !etc.join("hosts").exists() && config.shared.is_some() {
        return Err(RuntimeError::Invalid(
            "the container whose network it shares has been removed".to_owned(),
        ));
    }
    let machine = Machine::detect();
    let env: Vec<&str> = image_config.env.iter().chain(&config.spec.env).map(String::as_str).collect();
    let edits = cdi::Edits::of(&shim_config.cdi, &config.spec.machine.devices, &env)?;
    let by_path = config.spec.machine.devices.iter().filter(|device| device.cdi_name().is_none()).cloned();
    let mut devices = devices::nodes(config.spec.machine.privileged, &Vec::from_iter(by_path))?;
    for node in edits.nodes(&user)? {
        devices.retain(|other| other.path != node.path);
        devices.push(node);
    }
    let mut bundle = bundle::compose(&bundle::Inputs {
        config,
        image: image_config,
        user: &user,
        dir: &dir,
        etc: &etc,
        run_dir: &shim_config.run_dir(id),
        volumes: &volumes,
        cgroup: &cgroup,
        unified_cgroups: unified_cgroups(),
        init,
        machine: &machine,
        devices: &devices,
        joined,
        capabilities: bounding_set(),
        user_namespace: userns::current(),
        kernel: kernel_version(),
        apparmor: apparmor::profile_for(&config.spec.machine)?.as_deref(),
        throttle_counters: &throttle_counters(),
    })?;
    edits.apply(&mut bundle)?;
    Ok(bundle)
}

/// Creates missing sources of bind mounts where Docker does, and refuses the others.
fn make_bind_sources(binds: &[(PathBuf, bool)]) -> Result<()> {
    for (source, is_made) in binds.iter().filter(|(source, _)| !source.exists()) {
        let shown = source.display();
        if !is_made {
            // What programs are given that ask Docker: most swarms have one.
            let help = match source.to_str() {
                Some("/var/run/docker.sock" | "/run/docker.sock") => {
                    " (with \"docker-paths\": true in rnd's daemon.json, this mount leads to rnd)"
                }
                _ => "",
            };
            return Err(RuntimeError::Invalid(format!(
                "invalid mount config for type \"bind\": bind source path does not exist: {shown}{help}"
            )));
        }
        fs::create_dir_all(source).map_err(|error| {
            RuntimeError::failed(format!("error while creating mount source path '{shown}'"), error)
        })?;
    }
    Ok(())
}

/// Creates the directories of the container's overlay. Returns the links to the image's layers.
fn make_layers(images: &ImageStore, image: &Image, dir: &Path) -> Result<Vec<PathBuf>> {
    let is_new = !dir.join("upper").exists();
    fs::create_dir_all(dir.join("lower")).map_err(RuntimeError::io("create", dir))?;
    overlay::create(dir).map_err(RuntimeError::io("create the layer of", dir))?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o710)).map_err(RuntimeError::io("chmod", dir))?;
    if is_new {
        like_image(images, image, &overlay::upper(dir))?;
    }
    short_names(&images.layers_dir(), image, &dir.join("lower"))
}

/// File with the image's id, in the directory of a container that was never started but whose files were accessed.
const FILES_FILE: &str = "files.json";

/// Creates the writable layer of a container that is not started yet. Blocks.
pub fn prepare_files(shim_config: &ShimConfig, images: &ImageStore, image: &Image, id: &str) -> Result<()> {
    let dir = shim_config.dir(id);
    let make = || {
        make_layers(images, image, &dir)?;
        save_json(&dir.join(FILES_FILE), &image.id)
    };
    make().inspect_err(|_| discard(shim_config, id))
}

/// If this is the directory of such a container: its id, and its image's.
pub fn prepared(dir: &Path) -> Option<(ContainerId, String)> {
    let image = durable::load_as(&dir.join(FILES_FILE), |text| serde_json::from_slice(text)).ok()??;
    Some((dir.file_name()?.to_str()?.parse().ok()?, image))
}

fn memory_file(file: &ContainerFile) -> MemoryFile {
    let size = u64::try_from(file.data.0.len()).unwrap_or(u64::MAX);
    MemoryFile { size, uid: file.uid, gid: file.gid, mode: file.mode }
}

/// The capabilities that this process can pass on (`CapBnd` in `proc(5)`).
fn bounding_set() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let set = status.lines().find_map(|line| line.strip_prefix("CapBnd:"));
    set.and_then(|set| u64::from_str_radix(set.trim(), 16).ok()).unwrap_or(u64::MAX)
}

/// Creates links to the layers with short names in `dir`, because the paths of up to a hundred layers must fit into the
/// options of one mount.
fn short_names(layers_dir: &Path, image: &Image, dir: &Path) -> Result<Vec<PathBuf>> {
    let link = |(n, layer): (usize, &PathBuf)| {
        let name = PathBuf::from(n.to_string());
        let path = dir.join(&name);
        symlink(layers_dir.join(layer), &path).map_err(RuntimeError::io("create", &path))?;
        Ok(name)
    };
    image.layers.iter().enumerate().map(link).collect()
}

/// Copies owner, mode and times of the root directory, and of directories that layers contain without listing them. In an
/// overlay, the upper layer determines these.
fn like_image(images: &ImageStore, image: &Image, upper: &Path) -> Result<()> {
    let directories = images.directories_on_top(&image.layers)?;
    for (path, like) in &directories {
        let there = fs::metadata(like).map_err(RuntimeError::io("stat", like))?;
        let own = upper.join(path.strip_prefix("/").unwrap_or(path));
        if own != *upper && !own.is_dir() {
            fs::create_dir(&own).map_err(RuntimeError::io("create", &own))?;
        }
        chown(&own, Some(there.uid()), Some(there.gid())).map_err(RuntimeError::io("chown", &own))?;
        fs::set_permissions(&own, there.permissions()).map_err(RuntimeError::io("chmod", &own))?;
    }
    // Last, since creating a directory changes the times of its parent.
    for (path, like) in directories.iter().rev() {
        let own = upper.join(path.strip_prefix("/").unwrap_or(path));
        let times = fs::metadata(like).and_then(|there| {
            let times = fs::FileTimes::new().set_accessed(there.accessed()?).set_modified(there.modified()?);
            fs::File::open(&own)?.set_times(times)
        });
        times.map_err(RuntimeError::io("set the times of", &own))?;
    }
    Ok(())
}

fn kernel_version() -> bundle::KernelVersion {
    let names = nix::sys::utsname::uname().ok();
    names.and_then(|names| bundle::kernel_version(names.release().to_str()?)).unwrap_or_default()
}

/// The directories in which processors count how often they were too hot.
fn throttle_counters() -> Vec<String> {
    let cpus = fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let counters = cpus.map(|cpu| cpu.path().join("thermal_throttle")).filter(|path| path.exists());
    counters.map(|path| path.display().to_string()).collect()
}

/// Whether the host has cgroup v2 only.
pub fn unified_cgroups() -> bool {
    Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

/// The last step of creating a container: from now on it exists. `is_volatile`: it is removed when it ends, so also after a power failure.
pub fn save_record(dir: &Path, record: &ContainerRecord, is_volatile: bool) -> Result<()> {
    let path = dir.join(RECORD_FILE);
    if !is_volatile {
        return save_json(&path, record);
    }
    let save = || durable::save_volatile(&path, &serde_json::to_vec(record)?, durable::PRIVATE);
    blocking(save).map_err(RuntimeError::io("write", &path))
}

/// Replaces a file atomically and durably: after a power failure it has either the old or the new content.
pub fn save_json(path: &Path, value: &impl Serialize) -> Result<()> {
    let save = || durable::save(path, &serde_json::to_vec(value)?, durable::PRIVATE);
    blocking(save).map_err(RuntimeError::io("write", path))
}

/// The OCI configuration with which the container in `dir` was last created. None if it is damaged: it is not
/// synced, so a power failure can do that. Blocks.
pub fn load_oci(dir: &Path) -> Result<Option<Spec>> {
    let path = dir.join(OCI_FILE);
    let read = fs::read(&path).map(|text| serde_json::from_slice(&text).ok());
    read.map_err(RuntimeError::io("read", &path))
}

/// How long a shim may take to clean up, which is a matter of milliseconds where the machine has time for it.
const SHIM_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until a container's shim has gone, but not for ever: it removes its run directory last of all. Returns whether it has.
/// Blocks.
pub fn await_shim(run_dir: &Path) -> bool {
    let deadline = Instant::now() + SHIM_EXIT_TIMEOUT;
    while run_dir.exists() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_micros(200));
    }
    !run_dir.exists()
}

/// Prepares the directory of an ended container for another run. Its files and log are kept. Blocks.
fn clear(shim_config: &ShimConfig, id: &str) -> Result<()> {
    let dir = shim_config.dir(id);
    let gone = |path: &Path, result: std::io::Result<()>| match result {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(RuntimeError::io("remove", path)(e)),
        _ => Ok(()),
    };
    // The links to the layers, and the kernel's marker of a volatile overlay: as long as it exists, the overlay cannot be
    // mounted again.
    for path in [dir.join("lower"), dir.join("work/work/incompat")] {
        gone(&path, fs::remove_dir_all(&path))?;
    }
    for path in [dir.join(shim_wire::STARTED_FILE), dir.join(shim_wire::EXIT_FILE)] {
        gone(&path, fs::remove_file(&path))?;
    }
    Ok(())
}

/// Removes a container's directory. Blocks.
pub fn discard(shim_config: &ShimConfig, id: &str) {
    let dir = shim_config.dir(id);
    let _ = fs::remove_file(dir.join(RECORD_FILE));
    if let Err(error) = overlay::remove(&dir).and_then(|()| fs::remove_dir_all(&dir))
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(dir = %dir.display(), %error, "cannot remove a container's directory; tried again at the next start");
    }
}

/// Removes the daemon's empty cgroup from all hierarchies, except where eBPF programs are attached to it.
pub fn remove_empty_groups(shim_config: &ShimConfig) {
    let group = cgroup::of_daemon(&shim_config.daemon_id);
    for hierarchy in cgroup::hierarchies() {
        if !((shim_config.needs_group || shim_config.keeps_group) && hierarchy.unified) {
            let _ = fs::remove_dir(hierarchy.group(&group));
        }
    }
}
