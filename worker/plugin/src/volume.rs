//! Volume plugins (docs.docker.com, "Docker volume plugins").

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{Empty, Plugin, PluginError, error::CallError};

/// dockerd's limit for its longest calls: a plugin may have to create a disk in a cloud, or attach it.
const VOLUME_CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A volume plugin.
#[derive(Debug, Clone)]
pub struct VolumeDriver(Plugin);

/// A volume as its plugin describes it. Plugins leave out all but the name, or send `null`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PluginVolume {
    /// Its name.
    pub name: String,
    /// Where it is mounted on this machine.
    pub mountpoint: Option<PathBuf>,
    /// When it was created, as in RFC 3339.
    pub created_at: Option<String>,
    /// Whatever else the plugin has to say.
    pub status: Option<Map<String, Value>>,
}

/// The fields of all answers.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Answer {
    volume: Option<PluginVolume>,
    volumes: Option<Vec<PluginVolume>>,
    mountpoint: Option<PathBuf>,
    capabilities: Value,
}

impl VolumeDriver {
    pub(crate) fn new(plugin: Plugin) -> Self {
        Self(Plugin { patience: VOLUME_CALL_TIMEOUT, ..plugin })
    }

    /// Creates a volume.
    ///
    /// # Errors
    /// The plugin refuses, or does not answer.
    pub async fn create(&self, name: &str, options: &BTreeMap<String, String>) -> Result<(), PluginError> {
        self.0.notify("VolumeDriver.Create", &json!({"Name": name, "Opts": options})).await
    }

    /// Removes a volume.
    ///
    /// # Errors
    /// The plugin refuses, or does not answer.
    pub async fn remove(&self, name: &str) -> Result<(), PluginError> {
        self.0.notify("VolumeDriver.Remove", &json!({"Name": name})).await
    }

    /// Finds a volume. The protocol has no answer of its own for a missing one, so any refusal means that.
    ///
    /// # Errors
    /// The plugin does not answer.
    pub async fn get(&self, name: &str) -> Result<Option<PluginVolume>, PluginError> {
        match self.0.call::<Answer>("VolumeDriver.Get", &json!({"Name": name})).await {
            Ok(answer) => Ok(answer
                .volume
                .map(|volume| PluginVolume { name: name.to_owned(), ..self.on_machine(volume) })),
            Err(error) if error.is_open() => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// All its volumes.
    ///
    /// # Errors
    /// The plugin refuses, or does not answer.
    pub async fn list(&self) -> Result<Vec<PluginVolume>, PluginError> {
        let volumes = self.0.call::<Answer>("VolumeDriver.List", &Empty {}).await?.volumes;
        Ok(volumes.into_iter().flatten().map(|volume| self.on_machine(volume)).collect())
    }

    fn on_machine(&self, mut volume: PluginVolume) -> PluginVolume {
        volume.mountpoint = volume.mountpoint.and_then(|path| self.0.address.on_machine(path));
        volume
    }

    /// Makes a volume available on this machine until [`Self::unmount`] is called with the same `id`. Returns its directory.
    ///
    /// # Errors
    /// The plugin refuses, does not answer, or names no directory.
    pub async fn mount(&self, name: &str, id: &str) -> Result<PathBuf, PluginError> {
        let method = "VolumeDriver.Mount";
        let answer: Answer = self.0.call(method, &json!({"Name": name, "ID": id})).await?;
        let no_path =
            || self.0.failed(method, CallError::Garbled("Mountpoint is not an absolute path".into()));
        let hidden = || {
            self.0.failed(method, CallError::Garbled("Mountpoint is not below its PropagatedMount".into()))
        };
        self.0
            .address
            .on_machine(answer.mountpoint.filter(|path| path.is_absolute()).ok_or_else(no_path)?)
            .ok_or_else(hidden)
    }

    /// Ends one [`Self::mount`].
    ///
    /// # Errors
    /// The plugin refuses, or does not answer.
    pub async fn unmount(&self, name: &str, id: &str) -> Result<(), PluginError> {
        self.0.notify("VolumeDriver.Unmount", &json!({"Name": name, "ID": id})).await
    }

    /// Whether a name stands for the same volume on all machines. Plugins need not say.
    pub async fn is_global(&self) -> bool {
        let answer = self.0.call::<Answer>("VolumeDriver.Capabilities", &Empty {}).await.unwrap_or_default();
        answer.capabilities["Scope"].as_str().is_some_and(|scope| scope.eq_ignore_ascii_case("global"))
    }
}
