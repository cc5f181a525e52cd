//! How busy the machines of a swarm are: `GET /rn/load`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The load of one machine, with everything that runs on it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Load {
    /// The kernel's load average over the last minute.
    pub average: f64,
    /// Bytes of memory that are not available to new programs.
    pub memory_used: u64,
}

/// The load of all nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SwarmLoad {
    /// The nodes that have answered, by id.
    pub nodes: BTreeMap<String, Load>,
    /// Why the others have not, by id.
    pub unanswered: BTreeMap<String, String>,
}
