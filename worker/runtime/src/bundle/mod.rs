//! Turns a container's settings into an OCI runtime configuration and the files that it needs. Pure.
//!
//! The defaults of `Spec`, `Process`, `Linux`, `Root` and `LinuxCapabilities` are an example container, not empty.
//! So what must be absent is set to `None`, which their builders cannot do.

use std::{
    collections::{BTreeMap, HashMap},
    path::{Path, PathBuf},
};

use image::{DEFAULT_PATH, ImageConfig, User};
use oci_spec::runtime::{
    Capabilities, LinuxCapabilitiesBuilder, PosixRlimit, PosixRlimitBuilder, PosixRlimitType, Process,
    ProcessBuilder, RootBuilder, Spec, SpecBuilder, UserBuilder,
};
use proto::{
    model::{MachineNamespace, Ulimit},
    parse::signal,
    rules,
};
use shim_wire::{DeviceAccess, Directory};
use userns::UserNamespace;

use super::{
    NewContainer, Result, RuntimeError,
    resolution::{Machine, hosts, resolv_conf},
};

mod capabilities;
mod custom_seccomp;
mod devices;
mod linux;
mod mounts;
mod seccomp;

pub use custom_seccomp::{KernelVersion, kernel_version};
pub use devices::DeviceNode;
pub use mounts::{bind_source, points as mount_points};

/// Path in the container of the init program that reaps orphans.
const INIT_INSIDE: &str = "/sbin/docker-init";

/// Everything that determines a container's configuration.
#[derive(Debug)]
pub struct Inputs<'a> {
    pub config: &'a NewContainer,
    pub image: &'a ImageConfig,
    pub user: &'a User,
    pub dir: &'a Path,
    /// The directory with its `hosts`, `resolv.conf` and so on: its own, or that of the container whose network it shares.
    pub etc: &'a Path,
    pub run_dir: &'a Path,
    /// The directory of all volumes.
    pub volumes: &'a Path,
    pub cgroup: &'a str,
    /// The host has only cgroup v2.
    pub unified_cgroups: bool,
    /// A statically linked init program on this host, if there is one.
    pub init: Option<&'a Path>,
    /// The host, as containers see it.
    pub machine: &'a Machine,
    /// Host devices for the container.
    pub devices: &'a [DeviceNode],
    /// Namespaces to join, each with the first process of the container that has it.
    pub joined: &'a BTreeMap<MachineNamespace, i32>,
    /// The capabilities that the daemon itself has, as a bit mask.
    pub capabilities: u64,
    /// The daemon's, unless it is the machine's first.
    pub user_namespace: Option<&'a UserNamespace>,
    pub kernel: KernelVersion,
    /// The container's AppArmor profile.
    pub apparmor: Option<&'a str>,
    /// Paths that tell how hot the processors are, and so something about what others compute.
    pub throttle_counters: &'a [String],
}

impl Inputs<'_> {
    /// Whether a device needs a mount of its own. In a user namespace none can be created, and libcontainer mounts the host's from
    /// the path that it has in the container.
    fn is_mounted(&self, device: &DeviceNode) -> bool {
        self.user_namespace.is_some() && device.is_renamed()
    }
}

/// A container, ready to be created.
#[derive(Debug)]
pub struct Bundle {
    pub config: Spec,
    /// Program and arguments, without an added init.
    pub command: Vec<String>,
    pub env: Vec<String>,
    /// What its mounts need besides their entries in `config`.
    pub mounts: mounts::Mounts,
    pub hostname: String,
    pub labels: BTreeMap<String, String>,
    pub stop_signal: i32,
    /// Files to write into its directory: name and content.
    pub files: Vec<(&'static str, String)>,
    /// Directories to create in its root file system.
    pub directories: Vec<Directory>,
    /// Devices that it may use besides the default ones.
    pub devices: DeviceAccess,
}

pub fn compose(inputs: &Inputs<'_>) -> Result<Bundle> {
    let Inputs { config, image, user, .. } = inputs;
    let spec = &config.spec;
    // The managers have checked this too, but perhaps with the rules of another version.
    rules::container(&format!("container {}", config.name), spec, config.netns.is_none())
        .map_err(|e| RuntimeError::Invalid(e.message))?;
    let shares_name = spec.machine.namespaces.contains(&MachineNamespace::Uts);
    let hostname = match (spec.hostname.as_str(), &config.shared, &config.netns) {
        (_, Some(shared), _) => shared.hostname.clone(),
        ("", None, _) if shares_name => inputs.machine.hostname.clone(),
        ("", None, Some(_)) => config.id.short().to_owned(),
        ("", None, None) => inputs.machine.hostname.clone(),
        (name, None, _) => name.to_owned(),
    };
    inputs.user_namespace.map_or(Ok(()), |namespace| exists_in(namespace, user))?;
    let command = command(inputs)?;
    let cwd = working_dir(inputs)?;
    let caps = match spec.machine.privileged {
        true => capabilities::effective(&["ALL".to_owned()], &[], inputs.capabilities)?,
        false => capabilities::effective(&spec.cap_add, &spec.cap_drop, inputs.capabilities)?,
    };
    let (oci_mounts, mounts) = mounts::mounts(inputs)?;
    let env = environment(inputs, &hostname);

    let mut oci = SpecBuilder::default()
        .version("1.2.0")
        .process(process(inputs, &command, &env, cwd, &caps)?)
        .root(
            RootBuilder::default()
                .path(crate::overlay::mount_point(inputs.dir))
                .readonly(spec.read_only)
                .build()?,
        )
        .mounts(oci_mounts)
        .annotations(spec.annotations.clone().into_iter().collect::<HashMap<_, _>>())
        .linux(linux::linux(inputs, &caps)?)
        .build()?;
    // In the host's namespace the runtime would rename the host.
    oci.set_hostname((!shares_name).then(|| hostname.clone()));
    // In a user namespace, only the system call may set it.
    if let (Some(_), Some(linux)) = (inputs.user_namespace, oci.linux_mut()) {
        let domain = linux.sysctl_mut().as_mut().and_then(|all| all.remove(linux::DOMAINNAME));
        oci.set_domainname(domain);
    }
    let files = resolution(inputs, &hostname);
    let directories = vec![Directory { path: PathBuf::from(cwd), uid: user.uid, gid: user.gid }];
    Ok(Bundle {
        config: oci,
        command,
        env,
        mounts,
        hostname,
        labels: labels(config, image),
        stop_signal: stop_signal(&spec.stop_signal, &image.stop_signal)?,
        files,
        directories,
        devices: devices::access(&spec.machine, inputs.devices),
    })
}

fn exists_in(namespace: &UserNamespace, user: &User) -> Result<()> {
    let groups = std::iter::once(&user.gid).chain(&user.groups).map(|gid| ("group", *gid, &namespace.gids));
    match [("user", user.uid, &namespace.uids)]
        .into_iter()
        .chain(groups)
        .find(|(_, id, map)| !map.contains(*id))
    {
        None => Ok(()),
        Some((kind, id, _)) => Err(RuntimeError::Invalid(format!(
            "{kind} {id} does not exist in the daemon's user namespace: choose another with --user, or map more ids (in LXC, lxc.idmap)"
        ))),
    }
}

fn process(
    inputs: &Inputs<'_>,
    command: &[String],
    env: &[String],
    cwd: &str,
    caps: &Capabilities,
) -> Result<Process> {
    let (spec, user) = (&inputs.config.spec, inputs.user);
    let mut args = command.to_vec();
    if spec.init == Some(true) {
        args.splice(0..0, [INIT_INSIDE.to_owned(), "--".to_owned()]);
    }
    // A non-root user gains capabilities only from the programs that it executes, limited by the bounding set.
    let held = if user.uid == 0 { caps.clone() } else { Capabilities::new() };
    let sets = LinuxCapabilitiesBuilder::default().bounding(caps.clone());
    let mut sets = sets.permitted(held.clone()).effective(held).build()?;
    sets.set_inheritable(None).set_ambient(None);
    let mut process = ProcessBuilder::default()
        .terminal(spec.tty)
        .user(UserBuilder::default().uid(user.uid).gid(user.gid).additional_gids(&*user.groups).build()?)
        .args(args)
        .env(env)
        .cwd(cwd)
        .capabilities(sets)
        .rlimits(spec.ulimits.iter().map(rlimit).collect::<Result<Vec<_>>>()?)
        .oom_score_adj(spec.machine.oom_score_adj)
        .build()?;
    process.set_no_new_privileges(spec.machine.confinement.no_new_privileges.filter(|set| *set));
    process.set_apparmor_profile(inputs.apparmor.map(str::to_owned));
    Ok(process)
}

fn rlimit(Ulimit { name, soft, hard }: &Ulimit) -> Result<PosixRlimit> {
    let kind = format!("RLIMIT_{}", name.to_ascii_uppercase()).parse::<PosixRlimitType>();
    let kind = kind.map_err(|_| RuntimeError::Invalid(format!("invalid ulimit type: {name}")))?;
    let limit = |value: &i64| u64::try_from(*value).unwrap_or(u64::MAX);
    Ok(PosixRlimitBuilder::default().typ(kind).soft(limit(soft)).hard(limit(hard)).build()?)
}

/// The container's `hostname`, `hosts` and `resolv.conf`. Empty if it uses the files of the container whose network it
/// shares.
fn resolution(inputs: &Inputs<'_>, hostname: &str) -> Vec<(&'static str, String)> {
    let Inputs { config, machine, .. } = inputs;
    let spec = &config.spec;
    let Some(settings) = config.resolver_settings() else { return Vec::new() };
    let hosts = if config.netns.is_some() {
        let own_names = hosts::own_names(hostname, &spec.domainname);
        let ipv6 = spec.sysctls.get("net.ipv6.conf.all.disable_ipv6").is_none_or(|value| value.trim() != "1");
        hosts::of_container(&own_names, &config.addrs, &spec.hosts, ipv6)
    } else {
        hosts::on_machine(&machine.hosts, &spec.hosts)
    };
    let versions = resolv_conf::versions(machine, &settings);
    let mut files = vec![("hostname", format!("{hostname}\n")), ("hosts", hosts)];
    files.extend(versions.first().map(|(_, text)| ("resolv.conf", text.clone())));
    files.extend(versions);
    files
}

/// Entrypoint and command. The spec's `command` replaces the image's entrypoint and also its command; an empty one removes
/// them, which leaves only the spec's arguments.
fn command(inputs: &Inputs<'_>) -> Result<Vec<String>> {
    let (spec, image) = (&inputs.config.spec, inputs.image);
    let (mut command, default_args): (_, &[String]) = match spec.command.as_slice() {
        [] => (image.entrypoint.clone(), &image.cmd),
        given if rules::is_without_entrypoint(given) => (Vec::new(), &[]),
        given => (given.to_vec(), &[]),
    };
    command.extend_from_slice(if spec.args.is_empty() { default_args } else { &spec.args });
    match command.first() {
        None => Err(RuntimeError::Invalid("no command specified".to_owned())),
        Some(_) => Ok(command),
    }
}

fn working_dir<'a>(inputs: &Inputs<'a>) -> Result<&'a str> {
    let dir = [inputs.config.spec.dir.as_str(), inputs.image.working_dir.as_str(), "/"]
        .into_iter()
        .find(|dir| !dir.is_empty());
    match dir {
        Some(dir) if dir.starts_with('/') => Ok(dir),
        other => Err(RuntimeError::Invalid(format!(
            "the working directory {:?} is invalid, it needs to be an absolute path",
            other.unwrap_or_default()
        ))),
    }
}

fn environment(inputs: &Inputs<'_>, hostname: &str) -> Vec<String> {
    let spec = &inputs.config.spec;
    let mut env = vec![DEFAULT_PATH.to_owned(), format!("HOSTNAME={hostname}")];
    if spec.tty {
        env.push("TERM=xterm".to_owned());
    }
    merge_environment(&mut env, &inputs.image.env);
    merge_environment(&mut env, &spec.env);
    env.retain(|entry| entry != "HOME=");
    if !env.iter().any(|entry| entry.starts_with("HOME=")) {
        env.push(format!("HOME={}", inputs.user.home));
    }
    env
}

/// Sets variables (`NAME=value`) or removes them (`NAME`). One that is set again keeps its place.
pub fn merge_environment(env: &mut Vec<String>, changes: &[String]) {
    let before = std::mem::take(env);
    let mut merged: Vec<Option<&String>> = Vec::new();
    let mut places = BTreeMap::<&str, usize>::new();
    for entry in before.iter().chain(changes) {
        let (name, value) =
            entry.split_once('=').map_or((entry.as_str(), None), |(name, _)| (name, Some(entry)));
        match places.get(name).and_then(|place| merged.get_mut(*place)) {
            Some(known @ Some(_)) => *known = value,
            _ => {
                places.insert(name, merged.len());
                merged.push(value);
            }
        }
    }
    env.extend(merged.into_iter().flatten().cloned());
}

fn labels(config: &NewContainer, image: &ImageConfig) -> BTreeMap<String, String> {
    let mut labels = image.labels.clone();
    labels.extend(config.spec.labels.clone());
    if let Some(task) = &config.task {
        for (key, value) in [
            ("com.docker.swarm.task", String::new()),
            ("com.docker.swarm.task.id", task.task.to_string()),
            ("com.docker.swarm.task.name", config.name.clone()),
            ("com.docker.swarm.service.id", task.service.to_string()),
            ("com.docker.swarm.service.name", task.service_name.clone()),
            ("com.docker.swarm.node.id", task.node.to_string()),
        ] {
            labels.insert(key.to_owned(), value);
        }
    }
    labels
}

fn stop_signal(spec: &str, image: &str) -> Result<i32> {
    match [spec, image].into_iter().find(|name| !name.is_empty()) {
        None => Ok(libc::SIGTERM),
        Some(name) => {
            signal::number(name).ok_or_else(|| RuntimeError::Invalid(format!("invalid stop signal: {name}")))
        }
    }
}

#[cfg(test)]
mod tests;
