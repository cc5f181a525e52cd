//! A managed plugin as Docker describes it: what its maker has packaged, what its user has set, and what it may do. Pure.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The configuration in a plugin's package.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Config {
    pub description: String,
    pub documentation: String,
    pub interface: Interface,
    pub entrypoint: Vec<String>,
    pub work_dir: String,
    pub user: Map<String, Value>,
    pub network: Network,
    pub linux: Linux,
    pub propagated_mount: String,
    pub ipc_host: bool,
    pub pid_host: bool,
    pub mounts: Vec<Mount>,
    pub env: Vec<Variable>,
    pub args: Arguments,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Interface {
    /// `docker.volumedriver/1.0`.
    pub types: Vec<String>,
    pub socket: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Network {
    pub r#type: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Linux {
    pub capabilities: Vec<String>,
    pub allow_all_devices: bool,
    pub devices: Vec<Device>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Mount {
    pub name: String,
    pub description: String,
    pub settable: Vec<String>,
    pub source: Option<String>,
    pub destination: String,
    pub r#type: String,
    pub options: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Device {
    pub name: String,
    pub description: String,
    pub settable: Vec<String>,
    pub path: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Variable {
    pub name: String,
    pub description: String,
    pub settable: Vec<String>,
    pub value: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Arguments {
    pub name: String,
    pub description: String,
    pub settable: Vec<String>,
    pub value: Vec<String>,
}

/// What `plugin set` changes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Settings {
    pub mounts: Vec<Mount>,
    pub env: Vec<String>,
    pub args: Vec<String>,
    pub devices: Vec<Device>,
}

/// Something that the user has to agree to.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Privilege {
    pub name: String,
    pub description: String,
    pub value: Vec<String>,
}

impl Config {
    /// Whether it is a `volumedriver`, `networkdriver`, `ipamdriver` or `logdriver`.
    pub fn implements(&self, capability: &str) -> bool {
        let prefix = format!("docker.{}/", capability.to_ascii_lowercase());
        self.interface.types.iter().any(|kind| kind.starts_with(&prefix))
    }

    pub fn privileges(&self) -> Vec<Privilege> {
        let yes = |is_so: bool| Vec::from_iter(is_so.then(|| "true".to_owned()));
        let mut all = vec![
            ("network", "the network that it uses", vec!["host".to_owned()]),
            ("host ipc namespace", "it shares the machine's IPC namespace", yes(self.ipc_host)),
            ("host pid namespace", "it sees the machine's processes", yes(self.pid_host)),
        ];
        all.extend(
            self.mounts
                .iter()
                .map(|mount| ("mount", "a path that it gets", Vec::from_iter(mount.source.clone()))),
        );
        all.extend(
            self.linux
                .devices
                .iter()
                .map(|device| ("device", "a device that it gets", Vec::from_iter(device.path.clone()))),
        );
        all.push(("allow-all-devices", "it may use every device", yes(self.linux.allow_all_devices)));
        all.push(("capabilities", "its additional capabilities", self.linux.capabilities.clone()));
        let needed = all.into_iter().filter(|(.., value)| !value.is_empty());
        needed
            .map(|(name, description, value)| Privilege {
                name: name.into(),
                description: description.into(),
                value,
            })
            .collect()
    }

    /// Whether the user has agreed to all that it needs.
    pub fn is_granted(&self, granted: &[Privilege]) -> bool {
        let covers = |given: &Privilege, needed: &Privilege| {
            given.name == needed.name && needed.value.iter().all(|value| given.value.contains(value))
        };
        self.privileges().iter().all(|needed| granted.iter().any(|given| covers(given, needed)))
    }

    pub fn default_settings(&self) -> Settings {
        let env = self
            .env
            .iter()
            .filter_map(|variable| Some(format!("{}={}", variable.name, variable.value.as_ref()?)));
        Settings {
            mounts: self.mounts.clone(),
            env: env.collect(),
            args: self.args.value.clone(),
            devices: self.linux.devices.clone(),
        }
    }

    /// Applies `NAME[.FIELD]=VALUE`.
    ///
    /// # Errors
    /// The plugin has no such setting, or does not let it be changed.
    pub fn set(&self, settings: &mut Settings, assignment: &str) -> Result<(), String> {
        let (key, value) = assignment.split_once('=').unwrap_or((assignment, ""));
        let (name, field) = key.rsplit_once('.').unwrap_or((key, ""));
        let check = |settable: &[String], only: &str| match settable.iter().any(|field| field == only)
            && ["", only].contains(&field)
        {
            true => Ok(value.to_owned()),
            false => Err(format!("{key:?} is not settable")),
        };
        if let Some(variable) = self.env.iter().find(|variable| variable.name == name) {
            let entry = format!("{name}={}", check(&variable.settable, "value")?);
            match settings.env.iter_mut().find(|old| old.split('=').next() == Some(name)) {
                Some(old) => *old = entry,
                None => settings.env.push(entry),
            }
        } else if let Some(mount) = settings.mounts.iter_mut().find(|mount| mount.name == name) {
            mount.source = Some(check(&mount.settable, "source")?);
        } else if let Some(device) = settings.devices.iter_mut().find(|device| device.name == name) {
            device.path = Some(check(&device.settable, "path")?);
        } else if self.args.name == name {
            settings.args =
                check(&self.args.settable, "value")?.split_whitespace().map(String::from).collect();
        } else {
            return Err(format!("setting {name:?} not found in the plugin configuration"));
        }
        Ok(())
    }
}
