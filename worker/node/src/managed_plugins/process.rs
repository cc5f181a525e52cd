//! The container of a managed plugin.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use concurrency::{Backoff, blocking};
use futures::StreamExt;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use plugin::{ManagedAddress, SOCKETS, managed};
use proto::{
    error::ApiError,
    model::{
        Confinement, ContainerSpec, DeviceMapping, DeviceRule, MachineAccess, MachineNamespace, Mount,
        MountKind, SeccompProfile, UNCONFINED,
    },
};
use runtime::{ContainerState, LogOptions, NameServers, NewContainer, Runtime};
use tokio::{net::UnixStream, time::Instant};
use tokio_util::task::AbortOnDropHandle;

use super::{ManagedPlugin, ManagedPlugins};
use crate::internal;

const DOCKERS_STATE_DIR: &str = "/var/lib/docker/plugins";
const STATE_DIR: &str = "state";
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MIN_RESTART_DELAY: Duration = Duration::from_millis(250);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(30);
/// How much of its log explains a failure.
const LAST_LINES: usize = 3;

impl ManagedPlugins {
    pub(super) fn address(&self, plugin: &ManagedPlugin) -> ManagedAddress {
        // The path of a socket has 107 bytes at most.
        let socket =
            self.0.config.lock().exec_root.join(plugin.id.short()).join(&plugin.config.interface.socket);
        let inside = Some(&plugin.config.propagated_mount).filter(|path| !path.is_empty());
        ManagedAddress {
            socket,
            propagated_mount: inside.map(|inside| (inside.into(), self.mounts_dir(plugin))),
        }
    }

    fn mounts_dir(&self, plugin: &ManagedPlugin) -> PathBuf {
        self.dir(plugin).join("propagated-mount")
    }

    /// Keeps it running. One that fails is tried again for ever, since what it needs may come later than the daemon.
    pub(super) fn supervise(&self, plugin: ManagedPlugin) {
        let (this, id) = (self.clone(), plugin.id.clone());
        let supervisor = tokio::spawn(async move {
            let mut backoff = Backoff::new(MIN_RESTART_DELAY, MAX_RESTART_DELAY);
            loop {
                let begun = Instant::now();
                let why = match this.start(&plugin).await {
                    Ok(()) => this.ended(&plugin).await,
                    Err(error) => error.to_string(),
                };
                tracing::warn!(plugin = plugin.name, "{why}; starting it again");
                if begun.elapsed() > MAX_RESTART_DELAY {
                    backoff.reset();
                }
                backoff.wait().await;
            }
        });
        self.0.supervisors.lock().insert(id, AbortOnDropHandle::new(supervisor));
    }

    pub(super) async fn start_and_wait(
        &self,
        plugin: &ManagedPlugin,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        let failed =
            |why: String| ApiError::unavailable(format!("plugin {} does not start: {why}", plugin.name));
        self.start(plugin).await.map_err(|error| failed(error.message))?;
        let socket = self.address(plugin).socket;
        let listens = async {
            while UnixStream::connect(&socket).await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            listening = tokio::time::timeout(timeout, listens) => {
                listening.map_err(|_| failed(format!("it does not listen on its socket within {timeout:?}")))
            }
            why = self.ended(plugin) => Err(failed(why)),
        }
    }

    /// Does nothing if it runs.
    async fn start(&self, plugin: &ManagedPlugin) -> Result<(), ApiError> {
        let (runtime, address) = (self.runtime().await?, self.address(plugin));
        match runtime.watch(&plugin.id).map(|state| state.borrow().clone()) {
            Ok(ContainerState::Running { .. }) => return Ok(()),
            Ok(ContainerState::Created { .. }) => {}
            Ok(ContainerState::Exited(_)) | Err(_) => {
                blocking(|| prepare(&address)).map_err(internal)?;
                let mut container = container(plugin, &address);
                blocking(|| self.redirect(&mut container.spec.mounts)).map_err(internal)?;
                runtime.create(container).await?;
            }
        }
        Ok(runtime.start(&plugin.id).await.map(drop)?)
    }

    /// Plugins mean this daemon by Docker's paths, and keep their state in a directory that dockerd always has. Blocks.
    fn redirect(&self, mounts: &mut [Mount]) -> io::Result<()> {
        let own = self.0.config.lock().data_root.join(STATE_DIR);
        for mount in mounts.iter_mut() {
            let Ok(below) = Path::new(&mount.source).strip_prefix(DOCKERS_STATE_DIR) else { continue };
            let ours = own.join(below);
            // What plugins have stored at Docker's path is used until somebody moves it.
            if Path::new(&mount.source).exists() && !ours.exists() {
                continue;
            }
            if !ours.exists() {
                fs::create_dir_all(&ours)?;
            }
            mount.source = ours.display().to_string();
        }
        if let Some(paths) = &self.0.defaults.borrow().docker_paths {
            paths.redirect(mounts);
        }
        Ok(())
    }

    pub(super) async fn stop(&self, plugin: &ManagedPlugin) -> Result<(), ApiError> {
        let runtime = self.runtime().await?;
        if runtime.is_running(&plugin.id) {
            runtime.stop(&plugin.id, libc::SIGTERM, STOP_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Waits for its end, and says how that came.
    async fn ended(&self, plugin: &ManagedPlugin) -> String {
        let explain = async {
            let runtime = self.runtime().await.ok()?;
            let mut state = runtime.watch(&plugin.id).ok()?;
            let end = state.wait_for(|state| state.pid().is_none()).await.ok()?.clone();
            let ContainerState::Exited(end) = end else { return None };
            let log = runtime
                .logs(&plugin.id, LogOptions { tail: Some(LAST_LINES), ..LogOptions::default() })
                .await
                .ok()?;
            let lines: Vec<_> = log.collect().await;
            let said: String = lines
                .iter()
                .flatten()
                .map(|line| format!("; {}", String::from_utf8_lossy(&line.data)))
                .collect();
            Some(format!("it has ended with code {}{said}", end.code))
        };
        explain.await.unwrap_or_else(|| "it has ended".into())
    }

    /// Deleting stops at what the plugin has left mounted, whose files are somebody's data. Blocks.
    pub(super) fn remove_files(&self, plugin: &ManagedPlugin) -> io::Result<()> {
        let mounts = self.mounts_dir(plugin);
        while umount2(&mounts, MntFlags::MNT_DETACH).is_ok() {}
        if mount_points()?.iter().any(|point| point.starts_with(&mounts)) {
            return Err(io::Error::other(format!("something is still mounted below {}", mounts.display())));
        }
        let _ = self.address(plugin).socket.parent().map(fs::remove_dir_all);
        fs::remove_dir_all(self.dir(plugin))
    }
}

fn mount_points() -> io::Result<Vec<PathBuf>> {
    let table = fs::read_to_string("/proc/thread-self/mounts")?;
    Ok(table
        .lines()
        .filter_map(|line| line.split(' ').nth(1))
        .map(|point| point.replace("\\040", " ").into())
        .collect())
}

/// Makes the directory for its socket, and one from which its mounts propagate to the machine. Blocks.
fn prepare(address: &ManagedAddress) -> io::Result<()> {
    address.socket.parent().map_or(Ok(()), fs::create_dir_all)?;
    let _ = fs::remove_file(&address.socket);
    let Some((_, dir)) = &address.propagated_mount else { return Ok(()) };
    fs::create_dir_all(dir)?;
    let (none, dir) = (None::<&str>, dir.canonicalize()?);
    if !mount_points()?.contains(&dir) {
        mount(Some(&dir), &dir, none, MsFlags::MS_BIND, none)?;
    }
    Ok(mount(none, &dir, none, MsFlags::MS_SHARED | MsFlags::MS_REC, none)?)
}

/// It has the machine's network. As in Docker, it is confined by neither seccomp nor AppArmor. Pure.
fn container(plugin: &ManagedPlugin, address: &ManagedAddress) -> NewContainer {
    let ManagedPlugin { config, settings, .. } = plugin;
    let mut mounts: Vec<Mount> = settings.mounts.iter().filter_map(own_mount).collect();
    mounts.extend(address.socket.parent().map(|dir| bind(dir, SOCKETS, &[])));
    mounts.extend(
        address
            .propagated_mount
            .iter()
            .map(|(inside, dir)| bind(dir, &inside.to_string_lossy(), &["rshared".into()])),
    );

    let paths = settings.devices.iter().filter_map(|device| device.path.clone());
    let every_device = DeviceRule { kind: 'a', major: None, minor: None, access: "rwm".into() };
    let shared = [(config.pid_host, MachineNamespace::Pid), (config.ipc_host, MachineNamespace::Ipc)];
    let machine = MachineAccess {
        namespaces: shared
            .into_iter()
            .filter_map(|(is_shared, namespace)| is_shared.then_some(namespace))
            .collect(),
        devices: paths
            .map(|path| DeviceMapping { inside: path.clone(), path, access: "rwm".into() })
            .collect(),
        device_rules: Vec::from_iter(config.linux.allow_all_devices.then_some(every_device)),
        confinement: Confinement {
            seccomp: Some(SeccompProfile::Unconfined),
            apparmor: Some(UNCONFINED.into()),
            ..Default::default()
        },
        ..MachineAccess::default()
    };
    let spec = ContainerSpec {
        image: plugin.image_id.clone(),
        command: config.entrypoint.clone(),
        args: settings.args.clone(),
        env: settings.env.clone(),
        dir: config.work_dir.clone(),
        cap_add: config.linux.capabilities.clone(),
        mounts,
        machine,
        ..ContainerSpec::default()
    };
    NewContainer {
        id: plugin.id.clone(),
        name: format!("plugin-{}", plugin.id.short()),
        task: None,
        spec,
        limits: Default::default(),
        netns: None,
        shared: None,
        addrs: Vec::new(),
        name_servers: NameServers::Machine { ipv6: true },
        files: Vec::new(),
        auto_remove: false,
    }
}

fn own_mount(mount: &managed::Mount) -> Option<Mount> {
    match mount.r#type.as_str() {
        "tmpfs" => {
            Some(Mount { kind: MountKind::Tmpfs, target: mount.destination.clone(), ..Mount::default() })
        }
        _ => mount
            .source
            .as_ref()
            .filter(|source| !source.is_empty())
            .map(|source| bind(Path::new(source), &mount.destination, &mount.options)),
    }
}

/// `options` are those of mount(8).
fn bind(source: &Path, target: &str, options: &[String]) -> Mount {
    let propagation =
        options.iter().find(|option| ["shared", "slave"].contains(&option.trim_start_matches('r')));
    Mount {
        kind: MountKind::Bind,
        source: source.display().to_string(),
        target: target.to_owned(),
        read_only: options.iter().any(|option| option == "ro"),
        options: propagation.map(|how| ("bind-propagation".to_owned(), how.clone())).into_iter().collect(),
        ..Mount::default()
    }
}
