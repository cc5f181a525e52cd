//! Third-party network, IPAM, volume and log plugins, by Docker's plugin protocol: JSON over HTTP on a socket.
//!
//! * [`Plugins`]: this machine's plugins by name. `discovery`: finds them.
//! * [`NetworkDriver`], [`IpamDriver`], [`VolumeDriver`]: the calls to each kind of plugin.
//! * [`managed`]: the description of a plugin that the daemon installs and runs; pure.
//! * `transport`: a single call, with limits for time and size. [`PluginError`]: errors, each of which names the plugin.
//!
//! The only state is which plugins have been activated. The caller has to remember what plugins have created.

// Tests write files directly.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod discovery;
mod error;
mod ipam;
mod log;
pub mod managed;
mod network;
mod transport;
mod volume;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use proto::model::plugin_name;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub use discovery::{Address, Directories, ManagedAddress, SOCKETS};
pub use error::{CallError, PluginError};
pub use ipam::{IpamDriver, PluginPool};
pub use log::{LinePart, LogEntry, LogStream};
pub use network::{EndpointRequest, JoinInfo, NetworkDriver, NetworkRequest, PluginRoute, PortBinding};
pub use volume::{PluginVolume, VolumeDriver};

/// Kinds of plugins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A network driver.
    Network,
    /// An IPAM driver.
    Ipam,
    /// A volume driver.
    Volume,
    Log,
}

impl Kind {
    /// Its name in the protocol.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Network => "NetworkDriver",
            Self::Ipam => "IpamDriver",
            Self::Volume => "VolumeDriver",
            Self::Log => "LogDriver",
        }
    }
}

/// An activated plugin. Cheap to clone.
#[derive(Debug, Clone)]
struct Plugin {
    name: Arc<str>,
    address: Address,
    kinds: Arc<[String]>,
    /// The time limit of its calls.
    patience: Duration,
}

/// The error field that any answer may contain.
#[derive(Deserialize)]
struct Refusal {
    #[serde(default, rename = "Err")]
    err: Option<String>,
}

impl Refusal {
    fn message(self) -> Option<String> {
        self.err.filter(|text| !text.is_empty())
    }
}

#[derive(Deserialize)]
struct ActivateResponse {
    #[serde(default, rename = "Implements")]
    implements: Vec<String>,
}

/// An empty request.
#[derive(Serialize)]
struct Empty {}

impl Plugin {
    fn failed(&self, method: &str, trouble: CallError) -> PluginError {
        PluginError::Call { plugin: self.name.to_string(), method: method.to_owned(), trouble }
    }

    /// Calls a method, such as `NetworkDriver.Join`.
    async fn call<T: DeserializeOwned>(
        &self,
        method: &str,
        request: &impl Serialize,
    ) -> Result<T, PluginError> {
        let failed = |trouble| self.failed(method, trouble);
        let garbled = |error: go_json::Error| failed(CallError::Garbled(error.to_string()));
        let body = serde_json::to_vec(request).map_err(|error| garbled(error.into()))?;
        let answer = transport::post(&self.address, method, body, self.patience).await.map_err(failed)?;
        // Some plugins answer nothing instead of an empty object.
        let is_nothing = matches!(answer.trim_ascii(), b"" | b"null");
        let answer = if is_nothing { b"{}".to_vec() } else { answer };
        let refusal: Refusal = go_json::from_slice(&answer).map_err(garbled)?;
        if let Some(message) = refusal.message() {
            return Err(failed(CallError::Refused(message)));
        }
        go_json::from_slice(&answer).map_err(garbled)
    }

    /// Calls a method without a result.
    async fn notify(&self, method: &str, request: &impl Serialize) -> Result<(), PluginError> {
        self.call::<serde_json::Value>(method, request).await.map(drop)
    }

    /// Calls a method without a result, which the plugin may not know.
    async fn notify_if_supported(&self, method: &str, request: &impl Serialize) -> Result<(), PluginError> {
        match self.notify(method, request).await {
            Err(PluginError::Call { trouble: CallError::UnknownMethod, .. }) => Ok(()),
            told => told,
        }
    }
}

/// The plugins of this machine. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Plugins(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    directories: Directories,
    /// Activated plugins by name.
    known: Mutex<HashMap<String, Plugin>>,
}

impl Plugins {
    /// Finds plugins in these directories, now or later.
    pub fn new(directories: Directories) -> Self {
        Self(Arc::new(Shared { directories, known: Mutex::default() }))
    }

    fn known(&self) -> MutexGuard<'_, HashMap<String, Plugin>> {
        self.0.known.lock()
    }

    /// Whether a plugin with that name exists, of whatever kind.
    pub fn exists(&self, name: &str) -> bool {
        !matches!(self.0.directories.find(plugin_name(name)), Ok(None))
    }

    /// The names of all plugins, of whatever kind.
    pub fn names(&self) -> BTreeSet<String> {
        self.0.directories.names()
    }

    /// The plugins of a kind that have been activated and are still there, sorted by name.
    pub fn activated(&self, kind: Kind) -> Vec<String> {
        let is_of_kind = |plugin: &&Plugin| plugin.kinds.iter().any(|k| k == kind.as_str());
        let names: BTreeSet<_> =
            self.known().values().filter(is_of_kind).map(|p| p.name.to_string()).collect();
        names.into_iter().filter(|name| self.exists(name)).collect()
    }

    /// Finds a plugin and checks its kind. Activates it on first use, and again if its address has changed.
    async fn find(&self, name: &str, kind: Kind) -> Result<Plugin, PluginError> {
        let found = self.0.directories.find(name)?;
        let address = found.ok_or_else(|| PluginError::NotFound {
            plugin: name.to_owned(),
            looked_in: self.0.directories.to_string(),
        })?;
        let known = self.known().get(name).filter(|known| known.address == address).cloned();
        let plugin = match known {
            Some(plugin) => plugin,
            None => {
                let mut plugin = Plugin {
                    name: name.into(),
                    address,
                    kinds: Arc::default(),
                    patience: transport::PATIENCE,
                };
                let response: ActivateResponse = plugin.call("Plugin.Activate", &Empty {}).await?;
                plugin.kinds = response.implements.into();
                self.known().insert(name.to_owned(), plugin.clone());
                plugin
            }
        };
        match plugin.kinds.iter().any(|known| known == kind.as_str()) {
            true => Ok(plugin),
            false => {
                Err(PluginError::OtherKind { plugin: name.to_owned(), kind, is: plugin.kinds.join(", ") })
            }
        }
    }

    /// A network driver.
    ///
    /// # Errors
    /// There is none with that name, it does not answer, or it is another kind of plugin.
    pub async fn network(&self, name: &str) -> Result<NetworkDriver, PluginError> {
        self.find(plugin_name(name), Kind::Network).await.map(NetworkDriver)
    }

    /// An IPAM driver.
    ///
    /// # Errors
    /// There is none with that name, it does not answer, or it is another kind of plugin.
    pub async fn ipam(&self, name: &str) -> Result<IpamDriver, PluginError> {
        self.find(plugin_name(name), Kind::Ipam).await.map(IpamDriver)
    }

    /// A volume driver, by its [`plugin_name`].
    ///
    /// # Errors
    /// There is none with that name, it does not answer, or it is another kind of plugin.
    pub async fn volume(&self, driver: &str) -> Result<VolumeDriver, PluginError> {
        self.find(plugin_name(driver), Kind::Volume).await.map(VolumeDriver::new)
    }

    /// Opens a stream for one container's lines. `container` describes it as Docker's `logger.Info` does.
    ///
    /// # Errors
    /// There is no log plugin with that name, or it does not answer.
    pub async fn log(&self, driver: &str, container: &serde_json::Value) -> Result<LogStream, PluginError> {
        LogStream::open(self.find(plugin_name(driver), Kind::Log).await?, container).await
    }
}

#[cfg(test)]
mod tests;
