//! An image's configuration (OCI image specification, `config.md`): the fields that we use.

use std::collections::BTreeMap;

use chrono::{DateTime, SecondsFormat, Utc};
use proto::model::{Healthcheck, Millis};
use serde::{Deserialize, Serialize};

use crate::Platform;

/// The `PATH` of an image that sets none, as in Docker.
pub const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Default settings for containers of an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    /// `user[:group]`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// `port/protocol`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub exposed_ports: BTreeMap<String, Empty>,
    /// `NAME=value`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<String>,
    /// Program and first arguments; `cmd` is appended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub entrypoint: Vec<String>,
    /// Further arguments, or the program if there is no entrypoint.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cmd: Vec<String>,
    /// Paths at which to mount a volume.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, Empty>,
    /// Working directory.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub working_dir: String,
    /// Labels.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The signal that asks a container to stop.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stop_signal: String,
    /// The health check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<ImageHealthcheck>,
    /// `ONBUILD` instructions, for images that are built from this one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub on_build: Vec<String>,
    /// The shell for commands in text form; empty means `/bin/sh -c`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shell: Vec<String>,
}

/// `{}`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Empty {}

/// The layers of an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RootfsDigests {
    /// Always `layers`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Digests of the uncompressed tars, lowest first.
    pub diff_ids: Vec<String>,
}

/// How a layer was made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// Time, RFC 3339.
    pub created: String,
    /// A comment.
    pub comment: String,
    /// The command that made it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub created_by: String,
    /// The command did not make a layer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub empty_layer: bool,
    /// Identifies a step of rn's builder, with all earlier ones and their inputs. It is here so that it travels with the image.
    #[serde(rename = "rn.cache-key", skip_serializing_if = "String::is_empty")]
    pub cache_key: String,
}

/// An image's configuration document.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageDocument {
    /// RFC 3339.
    pub created: String,
    /// `amd64`, …
    pub architecture: String,
    /// `v7`, …
    #[serde(skip_serializing_if = "String::is_empty")]
    pub variant: String,
    /// `linux`.
    pub os: String,
    /// Default settings for containers.
    pub config: ImageConfig,
    /// The layers.
    pub rootfs: RootfsDigests,
    /// How each layer was made.
    pub history: Vec<History>,
    /// The author.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub author: String,
    /// The id of the image that this one was built from.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub parent: String,
    /// The container from which it was committed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub container: String,
    /// The settings of that container; Docker's place for the name of its image.
    #[serde(skip_serializing_if = "ImageContainer::is_empty")]
    pub container_config: ImageContainer,
}

/// The health check in an image's configuration; times in ns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageHealthcheck {
    /// `["NONE"]`, `["CMD", …]` or `["CMD-SHELL", "…"]`.
    pub test: Option<Vec<String>>,
    /// Time between checks.
    #[serde(skip_serializing_if = "is_zero")]
    pub interval: u64,
    /// Time limit of one check.
    #[serde(skip_serializing_if = "is_zero")]
    pub timeout: u64,
    /// Time after the start during which failures do not count.
    #[serde(skip_serializing_if = "is_zero")]
    pub start_period: u64,
    /// Time between checks during the start period.
    #[serde(skip_serializing_if = "is_zero")]
    pub start_interval: u64,
    /// Failures in a row after which the container is unhealthy.
    #[serde(skip_serializing_if = "is_zero")]
    pub retries: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde's signature
fn is_zero(n: &u64) -> bool {
    *n == 0
}

impl From<&ImageHealthcheck> for Healthcheck {
    fn from(check: &ImageHealthcheck) -> Self {
        let millis = |nanos: u64| Millis(nanos.div_ceil(1_000_000));
        Self {
            test: check.test.clone().unwrap_or_default(),
            interval: millis(check.interval),
            timeout: millis(check.timeout),
            retries: u32::try_from(check.retries).unwrap_or(u32::MAX),
            start_period: millis(check.start_period),
            start_interval: millis(check.start_interval),
        }
    }
}

/// The part of a container's settings that we keep.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageContainer {
    /// The image's name.
    pub image: String,
}

impl ImageContainer {
    fn is_empty(&self) -> bool {
        self.image.is_empty()
    }
}

impl ImageDocument {
    /// The configuration of a new image with one layer.
    pub fn of_layer(config: ImageConfig, diff_id: &str, message: &str) -> Self {
        let created = now_rfc3339();
        let comment = if message.is_empty() { "Imported from -" } else { message };
        Self {
            created: created.clone(),
            architecture: architecture().to_owned(),
            os: "linux".to_owned(),
            config,
            rootfs: RootfsDigests { kind: "layers".to_owned(), diff_ids: vec![diff_id.to_owned()] },
            history: vec![History { created, comment: comment.to_owned(), ..History::default() }],
            ..Self::default()
        }
    }

    /// An image without layers: `FROM scratch`.
    pub fn scratch() -> Self {
        Self {
            architecture: architecture().to_owned(),
            os: "linux".to_owned(),
            rootfs: RootfsDigests { kind: "layers".to_owned(), diff_ids: Vec::new() },
            ..Self::default()
        }
    }

    /// Sets what its programs are for.
    pub fn set_platform(&mut self, platform: &Platform) {
        Platform { architecture: self.architecture, os: self.os, variant: self.variant } = platform.clone();
    }

    /// A digest of what it runs. Unlike its id, that is the same wherever the same files are imported.
    pub fn content(&self) -> String {
        crate::digest_of(&serde_json::to_vec(&(&self.rootfs, &self.config)).unwrap_or_default())
    }

    /// Whether its programs are for this platform, of any variant.
    pub fn is_for(&self, platform: &Platform) -> bool {
        self.os == platform.os && self.architecture == platform.architecture
    }

    /// Adds a build step to the history, and its layer if it made one.
    pub fn add_step(&mut self, created_by: &str, comment: &str, layer: Option<String>) {
        self.created = now_rfc3339();
        self.history.push(History {
            created: self.created.clone(),
            comment: comment.to_owned(),
            created_by: created_by.to_owned(),
            empty_layer: layer.is_none(),
            cache_key: String::new(),
        });
        self.rootfs.diff_ids.extend(layer);
    }

    /// When it was made, in ms since the epoch; `None` if unknown.
    pub fn created_at(&self) -> Option<u64> {
        let at = DateTime::parse_from_rfc3339(&self.created).ok()?;
        u64::try_from(at.timestamp_millis()).ok().filter(|at| *at > 0)
    }

    /// The JSON text. The digest of this text is the image's id.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

/// The architecture of this machine, as Go names it.
pub fn architecture() -> &'static str {
    proto::model::go_arch(std::env::consts::ARCH)
}

/// The current time in UTC, RFC 3339. With fractions, since images are compared by it.
fn now_rfc3339() -> String {
    Utc::now().to_rfc3339_opts(SecondsFormat::AutoSi, true)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    #[test]
    fn a_document_of_docker_is_read() {
        let text = r#"{"architecture":"amd64","os":"linux","created":"2024-01-01T00:00:00Z","config":{"Hostname":"","User":"app",
            "Env":["PATH=/bin"],"Cmd":["sh"],"Entrypoint":null,"WorkingDir":"/srv","ExposedPorts":{"80/tcp":{}},"Labels":null},
            "rootfs":{"type":"layers","diff_ids":["sha256:aa","sha256:bb"]},"history":[{"created_by":"x"}]}"#;
        let document: ImageDocument = go_json::from_slice(text).unwrap();
        assert_eq!(document.config.user, "app");
        assert!(
            document.config.entrypoint.is_empty() && document.config.exposed_ports.contains_key("80/tcp")
        );
        assert_eq!(document.rootfs.diff_ids.len(), 2);
        assert_eq!(document.created_at(), Some(1_704_067_200_000));
    }
}
