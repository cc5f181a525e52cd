//! Volumes that plugins keep.
//!
//! A plugin knows which volumes it has. A file in `<data root>/plugin-volumes` adds what it cannot tell: labels and options,
//! and, while the plugin is down, that the name is taken. Without that a container would get an empty local volume instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use chrono::DateTime;
use concurrency::blocking;
use futures::future::join_all;
use plugin::{PluginError, PluginVolume, Plugins, VolumeDriver};
use proto::{
    error::ApiError,
    model::{Volume, plugin_name},
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{digest, read_all};
use crate::{Result, RuntimeError, prepare::save_json};

/// How long a plugin that has volumes here may take to appear: after a reboot it starts together with the daemon.
const ARRIVAL: Duration = Duration::from_secs(15);
const ARRIVAL_CHECK: Duration = Duration::from_millis(250);

/// What this machine knows of a plugin's volume.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub name: String,
    /// As the user wrote it.
    pub plugin: String,
    pub labels: BTreeMap<String, String>,
    pub options: BTreeMap<String, String>,
}

impl Record {
    fn bare(name: &str, plugin: &str) -> Self {
        Self { name: name.to_owned(), plugin: plugin.to_owned(), ..Self::default() }
    }

    pub fn is_of(&self, driver: &str) -> bool {
        plugin_name(&self.plugin) == plugin_name(driver)
    }

    fn volume(self, said: PluginVolume, is_global: bool) -> Volume {
        let created_at = said.created_at.and_then(|text| DateTime::parse_from_rfc3339(&text).ok());
        Volume {
            name: self.name,
            path: said.mountpoint.unwrap_or_default(),
            created_at: created_at.and_then(|at| at.timestamp_millis().try_into().ok()).unwrap_or_default(),
            labels: self.labels,
            options: self.options,
            users: BTreeSet::new(),
            plugin: Some(self.plugin),
            is_global,
            status: said.status.unwrap_or_default(),
        }
    }
}

/// For `map_err`: the error of `verb` for a volume, with Docker's status and words.
pub(super) fn failed(verb: &str, volume: &str) -> impl Fn(PluginError) -> RuntimeError + use<> {
    let object = format!("{verb} {volume}");
    move |error| {
        let usual = error.of(&object);
        RuntimeError::VolumeDriver(match error {
            PluginError::NotFound { plugin, .. } => ApiError {
                message: format!(
                    "{object}: error looking up volume plugin {plugin}: plugin {plugin:?} not found"
                ),
                ..usual
            },
            _ => ApiError { help: usual.help, ..ApiError::internal(usual.message) },
        })
    }
}

#[derive(Debug)]
pub(super) struct OfPlugins {
    pub dir: PathBuf,
    pub plugins: Plugins,
}

impl OfPlugins {
    /// Plugins' names for volumes may contain anything.
    fn file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{}.json", digest(name)))
    }

    /// Blocks.
    pub fn record(&self, name: &str) -> Result<Option<Record>> {
        let record = durable::load_as(&self.file(name), |text| serde_json::from_slice(text));
        record.map_err(|error| {
            RuntimeError::failed(format!("get {name}"), format!("{error}; delete that file"))
        })
    }

    /// Blocks.
    pub fn records(&self) -> Vec<Record> {
        read_all(&self.dir)
    }

    pub fn save(&self, record: &Record) -> Result<()> {
        blocking(|| durable::create_private_dir(&self.dir)).map_err(RuntimeError::io("create", &self.dir))?;
        save_json(&self.file(&record.name), record)
    }

    pub fn forget(&self, name: &str) -> Result<()> {
        let file = self.file(name);
        blocking(|| durable::remove(&file)).map_err(RuntimeError::io("remove", &file))
    }

    /// Asks a volume's plugin about it; none if the plugin does not have it.
    pub async fn get(&self, record: &Record) -> std::result::Result<Option<Volume>, PluginError> {
        let driver = self.plugins.volume(&record.plugin).await?;
        let Some(said) = driver.get(&record.name).await? else { return Ok(None) };
        Ok(Some(record.clone().volume(said, driver.is_global().await)))
    }

    /// Like [`Self::get`], but waits for a plugin that is not there yet.
    pub async fn get_patiently(&self, record: &Record) -> std::result::Result<Option<Volume>, PluginError> {
        let deadline = Instant::now() + ARRIVAL;
        loop {
            match self.get(record).await {
                Err(error) if error.is_absent() && Instant::now() < deadline => sleep(ARRIVAL_CHECK).await,
                answer => return answer,
            }
        }
    }

    /// Asks all plugins for a volume of which this machine knows nothing: it may have been created on another.
    pub async fn search(&self, name: &str) -> Option<(Record, Volume)> {
        let ask = async |plugin: String| {
            let record = Record::bare(name, &plugin);
            let volume = self.get(&record).await.ok()??;
            Some((record, volume))
        };
        join_all(self.plugins.names().into_iter().map(ask)).await.into_iter().flatten().next()
    }

    /// Lets the plugin create a volume, unless it has it already. Returns it, and whether it is new.
    pub async fn create(&self, record: Record) -> Result<(Volume, bool)> {
        let failed = failed("create", &record.name);
        if let Some(there) = self.get(&record).await.map_err(&failed)? {
            return self.save(&record).map(|()| (there, false));
        }
        let driver = self.plugins.volume(&record.plugin).await.map_err(&failed)?;
        driver.create(&record.name, &record.options).await.map_err(&failed)?;
        self.save(&record)?;
        let made = self.get(&record).await.ok().flatten();
        Ok((made.unwrap_or_else(|| record.volume(PluginVolume::default(), false)), true))
    }

    /// The volumes of all plugins, and warnings. For a plugin that does not answer, those that are known here.
    pub async fn list(&self) -> (Vec<Volume>, Vec<String>) {
        let records = blocking(|| self.records());
        let mut plugins = self.plugins.names();
        plugins.extend(records.iter().map(|record| plugin_name(&record.plugin).to_owned()));
        let answers = join_all(plugins.iter().map(|plugin| self.list_of(plugin))).await;
        let (mut volumes, mut warnings) = (Vec::new(), Vec::new());
        for (plugin, answer) in plugins.iter().zip(answers) {
            let own = records.iter().filter(|record| record.is_of(plugin));
            let mut known: BTreeMap<_, _> = own.map(|record| (record.name.clone(), record.clone())).collect();
            match answer {
                Ok((listed, is_global)) => volumes.extend(listed.into_iter().map(|said| {
                    let record = known.remove(&said.name).unwrap_or_else(|| Record::bare(&said.name, plugin));
                    record.volume(said, is_global)
                })),
                // Most likely a plugin of another kind.
                Err(_) if known.is_empty() => {}
                Err(error) => {
                    warnings.push(format!("list {plugin}: {error}"));
                    volumes.extend(
                        known.into_values().map(|record| record.volume(PluginVolume::default(), false)),
                    );
                }
            }
        }
        (volumes, warnings)
    }

    async fn list_of(&self, plugin: &str) -> std::result::Result<(Vec<PluginVolume>, bool), PluginError> {
        let driver: VolumeDriver = self.plugins.volume(plugin).await?;
        Ok((driver.list().await?, driver.is_global().await))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use plugin::Directories;

    use super::*;

    #[test]
    fn frozen_record_is_found_by_its_name() {
        let nowhere = std::path::Path::new("/nonexistent");
        let plugins = Plugins::new(Directories::of(nowhere, nowhere));
        let all = OfPlugins { dir: "tests/frozen/plugin-volumes".into(), plugins };
        let record = all.record("server/share").unwrap().unwrap();
        assert!(record.name == "server/share" && record.is_of("far"));
        assert_eq!((record.labels["team"].as_str(), record.options["size"].as_str()), ("a", "1"));
        assert_eq!(all.records().len(), 1);
    }
}
