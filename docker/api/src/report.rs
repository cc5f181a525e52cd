//! What only bug reports ask for.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The answer to `GET /rn/kernel`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KernelDump {
    /// For each network namespace, a transcript of the commands that list its objects.
    pub namespaces: BTreeMap<String, String>,
    /// What is not in there, and why.
    pub missing: Vec<String>,
}
