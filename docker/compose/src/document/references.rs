//! References to other services and files.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::empty;
use crate::shorthand;

/// `depends_on`: names of services, each with what is expected of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Written", into = "Written")]
pub struct Dependencies(pub Vec<(String, Dependency)>);

/// What a service expects of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Dependency {
    /// What the deployment waits for.
    pub condition: Condition,
    /// Whether the deployment stops if that does not happen.
    pub required: bool,
    /// Whether the service's tasks are replaced when the other's are.
    #[serde(skip_serializing_if = "empty")]
    pub restart: bool,
}

/// What a deployment waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// Nothing: the other service is only deployed first.
    #[serde(rename = "service_started")]
    Started,
    /// All its tasks run, which they only do once they are healthy.
    #[serde(rename = "service_healthy")]
    Healthy,
    /// All its tasks have ended with success.
    #[serde(rename = "service_completed_successfully")]
    Completed,
}

impl Dependency {
    /// Whether the deployment waits for the other service.
    pub fn waits(&self) -> bool {
        self.condition != Condition::Started
    }
}

/// What the short form means.
impl Default for Dependency {
    fn default() -> Self {
        Self { condition: Condition::Started, required: true, restart: false }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Written {
    Short(Vec<String>),
    Long(BTreeMap<String, Dependency>),
}

impl From<Written> for Dependencies {
    fn from(written: Written) -> Self {
        Self(match written {
            Written::Short(names) => names.into_iter().map(|name| (name, Dependency::default())).collect(),
            Written::Long(map) => map.into_iter().collect(),
        })
    }
}

impl From<Dependencies> for Written {
    fn from(Dependencies(all): Dependencies) -> Self {
        if all.iter().all(|(_, dependency)| empty(dependency)) {
            return Self::Short(all.into_iter().map(|(name, _)| name).collect());
        }
        Self::Long(all.into_iter().collect())
    }
}

/// A file with environment variables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum EnvFile {
    /// Its path.
    Short(String),
    /// With options.
    Long {
        /// Its path.
        path: String,
        /// Whether it is an error if there is no such file; `None` for yes.
        required: Option<bool>,
        /// `raw` for Docker's syntax, `None` for that of `.env`.
        format: Option<String>,
    },
}

impl EnvFile {
    pub(crate) fn path_mut(&mut self) -> &mut String {
        let (Self::Short(path) | Self::Long { path, .. }) = self;
        path
    }
}

/// The service that another is based on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Extends {
    /// Its name.
    pub service: String,
    /// Its file; empty for the same one.
    pub file: String,
}

/// Files whose sections are added to a stack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Include {
    /// The files; later ones override earlier ones.
    #[serde(deserialize_with = "shorthand::list")]
    pub path: Vec<String>,
    /// Files with values for their variables; if empty, `.env` in their directory.
    #[serde(deserialize_with = "shorthand::list")]
    pub env_file: Vec<String>,
    /// The base of their relative paths; if empty, the directory of the first.
    pub project_directory: String,
}
