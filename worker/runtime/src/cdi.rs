//! The Container Device Interface: files in which a vendor's tool says what a container needs for a device, such as a GPU. They are
//! read at each start, since a driver's upgrade changes them.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use image::User;
use oci_spec::runtime::{Hook, Mount};
use proto::model::{CdiName, DeviceMapping, NVIDIA_VISIBLE_DEVICES};
use serde::Deserialize;

use crate::{
    Result, RuntimeError,
    bundle::{self, Bundle},
    devices,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CdiConfig {
    /// A later one's devices replace an earlier one's.
    pub dirs: Vec<PathBuf>,
    /// Each container gets the cards that NVIDIA's variable lists, as with its runtime as Docker's default.
    pub is_nvidia_default: bool,
}

impl Default for CdiConfig {
    fn default() -> Self {
        Self { dirs: vec!["/etc/cdi".into(), "/var/run/cdi".into()], is_nvidia_default: false }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    kind: String,
    devices: Vec<Device>,
    container_edits: Edits,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Device {
    name: String,
    container_edits: Edits,
}

/// What is added to a container.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Edits {
    env: Vec<String>,
    device_nodes: Vec<DeviceNode>,
    mounts: Vec<MountEdit>,
    hooks: Vec<HookEdit>,
    additional_gids: Vec<u32>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DeviceNode {
    path: String,
    host_path: Option<String>,
    permissions: Option<String>,
    #[serde(rename = "type")]
    kind: String,
    major: u32,
    minor: u32,
    file_mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
}

impl DeviceNode {
    /// What it leaves out is the container's user's or the host's. Blocks.
    fn complete(&self, user: &User) -> Result<Vec<bundle::DeviceNode>> {
        let or = |text: &Option<String>, usual: &str| {
            text.clone().filter(|text| !text.is_empty()).unwrap_or(usual.into())
        };
        let (source, path) = (or(&self.host_path, &self.path), self.path.clone());
        let access = or(&self.permissions, "rwm").replace("none", "");
        let on_host = devices::nodes(
            false,
            &[DeviceMapping { path: source.clone(), inside: path.clone(), access: access.clone() }],
        );
        let mut nodes = match (self.kind.as_str(), self.major) {
            (kind @ ("b" | "c" | "u"), 1..) => {
                let usual = bundle::DeviceNode {
                    source: source.into(),
                    path,
                    access,
                    mode: 0o666,
                    ..Default::default()
                };
                let node = on_host.ok().and_then(|mut nodes| nodes.pop()).unwrap_or(usual);
                vec![bundle::DeviceNode {
                    kind: if kind == "b" { 'b' } else { 'c' },
                    major: self.major,
                    minor: self.minor,
                    ..node
                }]
            }
            _ => on_host?,
        };
        let unless_root = |id: u32| Some(id).filter(|id| *id != 0);
        for node in &mut nodes {
            node.mode = self.file_mode.map_or(node.mode, |mode| mode & 0o7777);
            node.uid = self.uid.or(unless_root(user.uid)).unwrap_or(node.uid);
            node.gid = self.gid.or(unless_root(user.gid)).unwrap_or(node.gid);
        }
        Ok(nodes)
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct MountEdit {
    host_path: PathBuf,
    container_path: PathBuf,
    #[serde(rename = "type")]
    kind: Option<String>,
    options: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct HookEdit {
    hook_name: String,
    path: PathBuf,
    args: Option<Vec<String>>,
    env: Option<Vec<String>>,
    timeout: Option<i64>,
}

/// The devices of this machine.
#[derive(Debug, Default)]
pub struct Registry {
    specs: Vec<Spec>,
    /// Files that cannot be read. They hide only their own devices.
    errors: Vec<String>,
}

impl Registry {
    /// Blocks.
    pub fn read(dirs: &[PathBuf]) -> Self {
        let mut registry = Self::default();
        for dir in dirs {
            let mut paths: Vec<PathBuf> =
                fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
            paths.retain(|path| path.extension().is_some_and(|end| end == "json" || end == "yaml"));
            paths.sort();
            for path in paths {
                match read_spec(&path) {
                    Ok(spec) => registry.specs.push(spec),
                    Err(why) => registry.errors.push(format!("{}: {why}", path.display())),
                }
            }
        }
        registry
    }

    /// The full names of all devices, sorted.
    pub fn device_names(&self) -> Vec<String> {
        let mut names: Vec<String> = self
            .specs
            .iter()
            .flat_map(|spec| spec.devices.iter().map(|device| format!("{}={}", spec.kind, device.name)))
            .collect();
        names.sort();
        names.dedup();
        names
    }

    pub fn has_kind(&self, kind: &str) -> bool {
        self.specs.iter().any(|spec| spec.kind == kind)
    }

    /// The index of the file that has a device, and the device.
    fn find(&self, wanted: CdiName<'_>) -> Option<(usize, &Device)> {
        let is_generic = wanted.vendor == CdiName::GENERIC_RESOURCE;
        let is_of_kind = |spec: &Spec| {
            let (vendor, class) = spec.kind.split_once('/').unwrap_or_default();
            match is_generic {
                // `gpu`, `GPU` and `NVIDIA-GPU` are all in use.
                true => !class.is_empty() && wanted.class.to_ascii_lowercase().contains(class),
                false => class == wanted.class && [vendor, CdiName::ANY_VENDOR].contains(&wanted.vendor),
            }
        };
        // Guides to Swarm declare a card by the beginning of its UUID.
        let is_named = |device: &&Device| {
            device.name == wanted.name
                || (wanted.name.starts_with("GPU-") && device.name.starts_with(wanted.name))
        };
        let mut specs = self.specs.iter().enumerate().rev().filter(|(_, spec)| is_of_kind(spec));
        specs.find_map(|(index, spec)| Some((index, spec.devices.iter().find(is_named)?)))
    }

    /// Pure. `env` is the container's, with the image's first.
    fn edits(&self, wanted: &[CdiName<'_>], env: &[&str], is_nvidia_default: bool) -> Result<Edits> {
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        let mut look_for = |name: CdiName<'_>, found: &mut Vec<_>| match self.find(name) {
            Some(device) => found.push(device),
            None if name.vendor == CdiName::GENERIC_RESOURCE => {}
            None => missing.push(name.to_string()),
        };
        wanted
            .iter()
            .filter(|name| **name != NVIDIA_VISIBLE_DEVICES)
            .for_each(|name| look_for(*name, &mut found));
        // CUDA's images ask for all cards that way, but a task that has been given one gets only that.
        if found.is_empty() && (is_nvidia_default || wanted.contains(&NVIDIA_VISIBLE_DEVICES)) {
            let listed = env.iter().rev().find_map(|entry| entry.strip_prefix("NVIDIA_VISIBLE_DEVICES="));
            for name in
                listed.unwrap_or_default().split(',').filter(|name| !["", "void", "none"].contains(name))
            {
                look_for(
                    CdiName::parse(name).unwrap_or(CdiName { name, ..NVIDIA_VISIBLE_DEVICES }),
                    &mut found,
                );
            }
        }
        if !missing.is_empty() {
            return Err(RuntimeError::Invalid(self.unresolvable(&missing)));
        }
        let common: BTreeMap<usize, &Edits> = found
            .iter()
            .filter_map(|(index, _)| Some((*index, &self.specs.get(*index)?.container_edits)))
            .collect();
        let mut all = Edits::default();
        for edits in
            common.into_values().chain(found.iter().map(|(_, device)| &device.container_edits)).cloned()
        {
            all.env.extend(edits.env);
            all.device_nodes.extend(edits.device_nodes);
            all.mounts.extend(edits.mounts);
            all.hooks.extend(edits.hooks);
            all.additional_gids.extend(edits.additional_gids);
        }
        Ok(all)
    }

    fn unresolvable(&self, missing: &[String]) -> String {
        let known = self
            .specs
            .iter()
            .flat_map(|spec| spec.devices.iter().map(|device| format!("{}={}", spec.kind, device.name)));
        let hint = match known.collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => "no CDI file describes any; for NVIDIA's: nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml".into(),
            known => format!("this machine has {known}"),
        };
        let errors: String = self.errors.iter().map(|error| format!("; cannot read {error}")).collect();
        format!("unresolvable CDI devices {}: {hint}{errors}", missing.join(", "))
    }
}

fn read_spec(path: &Path) -> std::result::Result<Spec, String> {
    let text = fs::read_to_string(path).map_err(|error| error.to_string())?;
    match path.extension().is_some_and(|end| end == "json") {
        true => go_json::from_slice(text).map_err(|error| error.to_string()),
        false => serde_saphyr::from_str(&text)
            .map_err(|error| error.to_string().lines().next().unwrap_or_default().to_owned()),
    }
}

impl Edits {
    /// Those for the devices that a container asks for by name. Blocks.
    pub fn of(config: &CdiConfig, devices: &[DeviceMapping], env: &[&str]) -> Result<Self> {
        let wanted: Vec<CdiName<'_>> = devices.iter().filter_map(DeviceMapping::cdi_name).collect();
        if wanted.is_empty() && !config.is_nvidia_default {
            return Ok(Self::default());
        }
        Registry::read(&config.dirs).edits(&wanted, env, config.is_nvidia_default)
    }

    /// Blocks.
    pub fn nodes(&self, user: &User) -> Result<Vec<bundle::DeviceNode>> {
        Ok(self.device_nodes.iter().map(|node| node.complete(user)).collect::<Result<Vec<_>>>()?.concat())
    }

    /// All but the device nodes. Pure.
    pub fn apply(self, bundle: &mut Bundle) -> Result<()> {
        for entry in self.env {
            let name = entry.split('=').next();
            bundle.env.retain(|old| old.split('=').next() != name);
            bundle.env.push(entry);
        }
        if let Some(process) = bundle.config.process_mut() {
            process.set_env(Some(bundle.env.clone()));
            let groups = process.user_mut().additional_gids_mut().get_or_insert_default();
            groups.extend(self.additional_gids.into_iter().filter(|gid| *gid != 0));
        }
        let mounts = bundle.config.mounts_mut().get_or_insert_default();
        for MountEdit { host_path, container_path, kind, options } in self.mounts {
            mounts.retain(|old| *old.destination() != container_path);
            let mut mount = Mount::default();
            mount.set_destination(container_path).set_source(Some(host_path)).set_options(Some(options));
            mount.set_typ(Some(kind.filter(|kind| !kind.is_empty()).unwrap_or_else(|| "bind".into())));
            mounts.push(mount);
        }
        for HookEdit { hook_name, path, args, env, timeout } in self.hooks {
            let hooks = bundle.config.hooks_mut().get_or_insert_default();
            let list = match hook_name.as_str() {
                "prestart" | "createRuntime" => hooks.create_runtime_mut(),
                "createContainer" => hooks.create_container_mut(),
                "startContainer" => hooks.start_container_mut(),
                other => {
                    let path = path.display();
                    return Err(RuntimeError::Invalid(format!(
                        "the CDI hook {path} is for {other}, where rn runs none"
                    )));
                }
            };
            let mut hook = Hook::default();
            hook.set_path(path).set_args(args).set_env(env).set_timeout(timeout);
            list.get_or_insert_default().push(hook);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "
kind: nvidia.com/gpu
containerEdits: {env: [COMMON=1]}
devices:
- {name: '0', containerEdits: {env: [CARD=0]}}
- {name: GPU-45cbf7b3-f919, containerEdits: {env: [CARD=1]}}
- {name: all, containerEdits: {env: [CARD=all]}}
";

    #[test]
    fn device_nodes_take_their_attributes_from_the_file_then_from_the_user() {
        let edits = "deviceNodes: [{path: /dev/null}, {path: /dev/card, type: c, major: 226, minor: 128, fileMode: 432, gid: 44}]";
        let user = User { uid: 1000, gid: 1001, groups: Vec::new(), home: String::new() };
        let nodes = serde_saphyr::from_str::<Edits>(edits).unwrap().nodes(&user).unwrap();
        let shown = nodes.iter().map(|n| format!("{}:{} {:o} {}:{}", n.major, n.minor, n.mode, n.uid, n.gid));
        assert_eq!(Vec::from_iter(shown), ["1:3 666 1000:1001", "226:128 660 1000:44"]);
    }

    fn env(wanted: &[&str], is_nvidia_default: bool) -> Result<String> {
        let registry = Registry { specs: vec![serde_saphyr::from_str(FILE).unwrap()], errors: Vec::new() };
        let wanted: Vec<_> = wanted.iter().map(|text| CdiName::parse(text).unwrap()).collect();
        Ok(registry.edits(&wanted, &["NVIDIA_VISIBLE_DEVICES=all"], is_nvidia_default)?.env.join(" "))
    }

    #[test]
    fn container_gets_the_cards_that_it_asks_for_or_is_given() {
        assert_eq!(env(&["nvidia.com/gpu=0", "any/gpu=GPU-45cb"], false).unwrap(), "COMMON=1 CARD=0 CARD=1");
        assert_eq!(env(&["generic-resource/NVIDIA-GPU=GPU-45cbf7b3"], true).unwrap(), "COMMON=1 CARD=1");
        assert_eq!(env(&["generic-resource/ssd=0"], false).unwrap(), "");
        assert_eq!(env(&[], true).unwrap(), "COMMON=1 CARD=all");
        assert!(
            env(&["amd.com/gpu=0"], false)
                .unwrap_err()
                .to_string()
                .contains("this machine has nvidia.com/gpu=0")
        );
    }
}
