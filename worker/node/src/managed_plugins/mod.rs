//! Plugins that are installed from a registry, and run in containers.
//!
//! They have a runtime of their own below `<data root>/managed-plugins`, so no list shows their images or containers and no prune
//! removes them. An enabled plugin is found like any other, by a description file. [`process`] runs one.

mod process;

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use concurrency::{KeyedLocks, blocking};
use image::{Credentials, Progress, PruneFilter, RegistryConfig};
use parking_lot::Mutex;
use plugin::{
    Directories,
    managed::{Config, Privilege, Settings},
};
use proto::{
    error::ApiError,
    model::{ContainerId, Event, EventKind, PullProgress, RegistryAuth, plugin_name},
    parse::Reference,
};
use runtime::{Claim, Events, Runtime, ShimConfig, ShimRuntime};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    defaults::CurrentDefaults,
    images::{Transfer, reference, transfer},
    internal,
};

const DIR: &str = "managed-plugins";
const RECORD_FILE: &str = "plugin.json";

/// An installed plugin. Stored as it is.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ManagedPlugin {
    /// Also that of its container.
    pub id: ContainerId,
    /// With a tag.
    pub name: String,
    pub enabled: bool,
    pub settings: Settings,
    /// Where it has come from.
    pub plugin_reference: String,
    pub config: Config,
    pub image_id: String,
}

struct Inner {
    config: Mutex<ShimConfig>,
    /// Opened when there is a plugin.
    runtime: OnceCell<Arc<ShimRuntime>>,
    directories: Directories,
    events: Arc<Events>,
    defaults: CurrentDefaults,
    installed: Mutex<BTreeMap<ContainerId, ManagedPlugin>>,
    supervisors: Mutex<BTreeMap<ContainerId, AbortOnDropHandle<()>>>,
    /// By short name, while a plugin is changed.
    locks: KeyedLocks<String>,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct ManagedPlugins(Arc<Inner>);

impl ManagedPlugins {
    /// Starts the enabled ones in the background. `config` is that of the containers' runtime.
    ///
    /// # Errors
    /// Their directory cannot be read.
    pub async fn open(
        config: ShimConfig,
        events: Arc<Events>,
        defaults: CurrentDefaults,
    ) -> Result<Self, ApiError> {
        let directories = Directories::of(&config.data_root, &config.exec_root);
        let config = ShimConfig {
            data_root: config.data_root.join(DIR),
            exec_root: config.exec_root.join(DIR),
            daemon_id: format!("{}-plugins", config.daemon_id),
            log_driver: Default::default(),
            needs_group: false,
            keeps_group: false,
            ..config
        };
        let (runtime, installed, supervisors, locks) = Default::default();
        let this = Self(Arc::new(Inner {
            config: config.into(),
            runtime,
            directories,
            events,
            defaults,
            installed,
            supervisors,
            locks,
        }));
        let dirs: Vec<_> =
            blocking(|| std::fs::read_dir(this.records_dir()).into_iter().flatten().flatten().collect());
        for dir in dirs {
            match blocking(|| {
                durable::load_as(&dir.path().join(RECORD_FILE), |text| {
                    serde_json::from_slice::<ManagedPlugin>(text)
                })
            }) {
                Ok(plugin) => {
                    this.0.installed.lock().extend(plugin.map(|plugin| (plugin.id.clone(), plugin)))
                }
                Err(error) => tracing::error!("{error}; install that plugin again"),
            }
        }
        for plugin in this.list() {
            this.register(&plugin)
                .unwrap_or_else(|error| tracing::error!(plugin = plugin.name, %error, "cannot be found"));
            if plugin.enabled {
                this.supervise(plugin);
            }
        }
        Ok(this)
    }

    /// Applies new settings to later pulls.
    pub fn configure(&self, registries: RegistryConfig) {
        self.0.config.lock().registries = registries.clone();
        self.0.runtime.get().inspect(|runtime| runtime.images.registries.configure(registries));
    }

    pub fn list(&self) -> Vec<ManagedPlugin> {
        self.0.installed.lock().values().cloned().collect()
    }

    /// By its name, with or without `:latest`, or by the beginning of its id.
    ///
    /// # Errors
    /// There is none.
    pub fn get(&self, key: &str) -> Result<ManagedPlugin, ApiError> {
        let (all, name) = (self.list(), reference(key).map(|name| name.tagged()).ok());
        let by_id = || all.iter().find(|plugin| !key.is_empty() && plugin.id.as_str().starts_with(key));
        let found = all.iter().find(|plugin| Some(&plugin.name) == name.as_ref()).or_else(by_id);
        found.cloned().ok_or_else(|| ApiError::not_found(format!("plugin {key:?} not found")))
    }

    /// What a plugin in a registry needs.
    ///
    /// # Errors
    /// The registry's, or it is no plugin.
    pub async fn privileges(
        &self,
        remote: &str,
        auth: Option<RegistryAuth>,
    ) -> Result<Vec<Privilege>, ApiError> {
        let (runtime, credentials) = (self.runtime().await?, auth.and_then(Credentials::new));
        let text =
            runtime.images.registries.configuration_of(&reference(remote)?, credentials.as_ref()).await?;
        Ok(parse(remote, &text)?.privileges())
    }

    /// Installs a plugin, disabled; or with `upgrades`, replaces the package of the one with that name.
    ///
    /// # Errors
    /// A name is not valid. Later errors are the last message.
    pub fn install(&self, request: Installation) -> Result<Transfer<PullProgress>, ApiError> {
        let (this, remote) = (self.clone(), reference(&request.remote)?);
        let name = reference(if request.name.is_empty() { &request.remote } else { &request.name })?.tagged();
        Ok(transfer(async move |out| {
            let report = |progress| match progress {
                Progress::Started { what, from } => {
                    _ = out.try_send(Ok(PullProgress::Started { what, from }))
                }
                Progress::Layer { id, step } => _ = out.try_send(Ok(PullProgress::Layer { id, step })),
                Progress::Digest(_) | Progress::Copying { .. } => {}
            };
            let digest = this.fetch(name, &remote, request, &report).await?;
            let _ = out.send(Ok(PullProgress::Done { digest, newer: true, name: remote.to_string() })).await;
            Ok(())
        }))
    }

    async fn fetch(
        &self,
        name: String,
        remote: &Reference,
        request: Installation,
        report: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<String, ApiError> {
        let _lock = self.0.locks.lock(&plugin_name(&name).to_owned()).await;
        let before = request.upgrades.then(|| self.disabled(&name, "upgrade")).transpose()?;
        if let Some(other) = self
            .list()
            .iter()
            .find(|other| before.is_none() && plugin_name(&other.name) == plugin_name(&name))
        {
            let error = ApiError::conflict(format!("plugin {} already exists", other.name));
            return Err(error.help("upgrade it, or install this one under another name with --alias"));
        }
        let (runtime, credentials) = (self.runtime().await?, request.auth.and_then(Credentials::new));
        let pulled = runtime
            .images
            .registries
            .pull(remote, credentials.as_ref(), &image::Platform::own(), report)
            .await?;
        let image = runtime.images.store.resolve(&remote.to_string())?;
        let config = parse(&request.remote, image.config_json.as_bytes())?;
        if !config.is_granted(&request.granted) {
            return Err(ApiError::invalid(format!(
                "incorrect privileges: {remote} needs more than was granted"
            )));
        }

        // What the user has set stays, as far as the new package has it.
        let mut settings = config.default_settings();
        for assignment in before.iter().flat_map(assignments) {
            let _ = config.set(&mut settings, &assignment);
        }
        let id = before.map_or_else(ContainerId::random, |before| before.id);
        let _ = runtime.delete(&id, true).await;
        let plugin = ManagedPlugin {
            id,
            name,
            enabled: false,
            settings,
            plugin_reference: remote.to_string(),
            config,
            image_id: image.id,
        };
        self.save(&plugin, "pull")?;
        claim(&runtime, &plugin);
        Ok(pulled.digest)
    }

    /// # Errors
    /// It is enabled, or an assignment is not valid. Nothing is changed then.
    pub async fn set(&self, key: &str, assignments: &[String]) -> Result<(), ApiError> {
        let _lock = self.lock(key).await?;
        let mut plugin = self.disabled(key, "change")?;
        for assignment in assignments {
            plugin.config.set(&mut plugin.settings, assignment).map_err(ApiError::invalid)?;
        }
        self.save(&plugin, "set")
    }

    /// Returns when the plugin listens. Completes even if the caller stops waiting.
    ///
    /// # Errors
    /// It is enabled already, or does not listen in time, and stays disabled then.
    pub async fn enable(&self, key: String, timeout: Duration) -> Result<(), ApiError> {
        let this = self.clone();
        let work = async move {
            let _lock = this.lock(&key).await?;
            let plugin = ManagedPlugin { enabled: true, ..this.get(&key)? };
            if this.get(&key)?.enabled {
                return Err(ApiError::conflict(format!(
                    "plugin already enabled: plugin {} found but enabled",
                    plugin.name
                )));
            }
            let started = async {
                this.start_and_wait(&plugin, timeout).await.and_then(|()| this.save(&plugin, "enable"))
            };
            match started.await {
                Ok(()) => this.supervise(plugin),
                Err(error) => return this.stop(&plugin).await.and(Err(error)),
            }
            Ok(())
        };
        tokio::spawn(work).await.map_err(internal)?
    }

    /// # Errors
    /// It is disabled already.
    pub async fn disable(&self, key: &str) -> Result<(), ApiError> {
        let _lock = self.lock(key).await?;
        let plugin = self.get(key)?;
        if !plugin.enabled {
            return Err(ApiError::conflict(format!(
                "plugin is already disabled: plugin {} found but disabled",
                plugin.name
            )));
        }
        self.0.supervisors.lock().remove(&plugin.id);
        self.stop(&plugin).await?;
        self.save(&ManagedPlugin { enabled: false, ..plugin }, "disable")
    }

    /// # Errors
    /// It is enabled.
    pub async fn remove(&self, key: &str) -> Result<ManagedPlugin, ApiError> {
        let _lock = self.lock(key).await?;
        let (plugin, runtime) = (self.disabled(key, "remove")?, self.runtime().await?);
        let _ = runtime.delete(&plugin.id, true).await;
        blocking(|| self.remove_files(&plugin))
            .map_err(|error| internal(format!("plugin {}: {error}", plugin.name)))?;
        self.0.installed.lock().remove(&plugin.id);
        runtime.claim(&plugin.id, None);
        let _ = runtime.images.prune(PruneFilter { all: true, ..PruneFilter::default() }).await;
        self.publish("remove", &plugin);
        Ok(plugin)
    }

    async fn lock(&self, key: &str) -> Result<impl Send + use<>, ApiError> {
        Ok(self.0.locks.lock(&plugin_name(&self.get(key)?.name).to_owned()).await)
    }

    fn disabled(&self, key: &str, verb: &str) -> Result<ManagedPlugin, ApiError> {
        match self.get(key)? {
            ManagedPlugin { enabled: true, name, .. } => {
                Err(ApiError::conflict(format!("cannot {verb} plugin {name}: it is enabled"))
                    .help(format!("disable it first: rnctl plugin disable {name}")))
            }
            plugin => Ok(plugin),
        }
    }

    async fn runtime(&self) -> Result<Arc<ShimRuntime>, ApiError> {
        let open = || async {
            let config = self.0.config.lock().clone();
            let runtime = ShimRuntime::open(config).await?;
            self.list().iter().for_each(|plugin| claim(&runtime, plugin));
            Ok::<_, ApiError>(Arc::new(runtime))
        };
        self.0.runtime.get_or_try_init(open).await.cloned()
    }

    fn records_dir(&self) -> PathBuf {
        self.0.config.lock().data_root.join("installed")
    }

    fn dir(&self, plugin: &ManagedPlugin) -> PathBuf {
        self.records_dir().join(plugin.id.as_str())
    }

    fn save(&self, plugin: &ManagedPlugin, action: &str) -> Result<(), ApiError> {
        let write = || {
            std::fs::create_dir_all(self.dir(plugin))?;
            durable::save(
                &self.dir(plugin).join(RECORD_FILE),
                &serde_json::to_vec(plugin)?,
                durable::PRIVATE,
            )?;
            self.register(plugin)
        };
        blocking(write).map_err(|error| internal(format!("cannot store plugin {}: {error}", plugin.name)))?;
        self.0.installed.lock().insert(plugin.id.clone(), plugin.clone());
        self.publish(action, plugin);
        Ok(())
    }

    fn register(&self, plugin: &ManagedPlugin) -> std::io::Result<()> {
        self.0
            .directories
            .register(plugin_name(&plugin.name), plugin.enabled.then(|| self.address(plugin)).as_ref())
    }

    fn publish(&self, action: &str, plugin: &ManagedPlugin) {
        self.0
            .events
            .publish(Event::local(EventKind::Plugin, action, plugin.id.as_str()).with("name", &plugin.name));
    }
}

pub struct Installation {
    pub remote: String,
    /// Empty for that of `remote`.
    pub name: String,
    pub upgrades: bool,
    pub granted: Vec<Privilege>,
    pub auth: Option<RegistryAuth>,
}

fn claim(runtime: &ShimRuntime, plugin: &ManagedPlugin) {
    runtime.claim(&plugin.id, Some(Claim { image: Some(plugin.image_id.clone()), ..Claim::default() }));
}

fn parse(remote: &str, text: &[u8]) -> Result<Config, ApiError> {
    let config: Config = go_json::from_slice(text).unwrap_or_default();
    if config.interface.socket.is_empty() || config.interface.socket.contains('/') {
        return Err(ApiError::invalid(format!(
            "{remote} is not a plugin: its configuration names no socket"
        )));
    }
    if !["volumedriver", "networkdriver", "ipamdriver", "logdriver"]
        .iter()
        .any(|kind| config.implements(kind))
    {
        let kinds = config.interface.types.join(", ");
        return Err(ApiError::unsupported(format!(
            "{remote} implements {kinds}; rn uses volume, network, IPAM and log plugins"
        )));
    }
    Ok(config)
}

/// What has been set since the installation, as `plugin set` takes it.
fn assignments(plugin: &ManagedPlugin) -> Vec<String> {
    let all = |settings: &Settings| {
        let mounts = settings
            .mounts
            .iter()
            .filter_map(|mount| Some(format!("{}={}", mount.name, mount.source.as_ref()?)));
        let devices = settings
            .devices
            .iter()
            .filter_map(|device| Some(format!("{}={}", device.name, device.path.as_ref()?)));
        let args = format!("{}={}", plugin.config.args.name, settings.args.join(" "));
        settings.env.iter().cloned().chain(mounts).chain(devices).chain([args]).collect::<Vec<_>>()
    };
    let usual = all(&plugin.config.default_settings());
    all(&plugin.settings).into_iter().filter(|assignment| !usual.contains(assignment)).collect()
}
