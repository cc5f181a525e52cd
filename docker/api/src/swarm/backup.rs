//! Backups of the swarm: the routes `backup`, `verify-backup`, `restore` and `follow` below `/rn/swarm/`.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};

/// The media type of a backup.
pub const MEDIA_TYPE: &str = "application/octet-stream";
/// The header of requests that has the passphrase, [encoded](to_header). Unlike a query, it gets into no log.
pub const PASSPHRASE_HEADER: &str = "rn-passphrase";
/// The header beside a new backup that has its [`BackupSummary`] as JSON, [encoded](to_header).
pub const SUMMARY_HEADER: &str = "rn-backup";

/// Any text as the value of a header: in base64.
pub fn to_header(text: &str) -> String {
    STANDARD.encode(text)
}

/// The text in such a header.
pub fn from_header(value: &[u8]) -> Option<String> {
    String::from_utf8(STANDARD.decode(value).ok()?).ok()
}

/// What a backup has: the answer to `POST /rn/swarm/verify-backup`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct BackupSummary {
    /// The swarm's id.
    #[serde(rename = "SwarmID")]
    pub swarm_id: String,
    /// The swarm's level.
    pub level: u32,
    /// When it was taken.
    pub taken_at: String,
    /// The host name of the manager that took it.
    pub taken_on: String,
    /// The version of rn there.
    pub engine_version: String,
    /// Whether a leader has confirmed that it lacks no change.
    pub current: bool,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of services.
    pub services: usize,
    /// Number of networks.
    pub networks: usize,
    /// Number of secrets.
    pub secrets: usize,
    /// Number of configs.
    pub configs: usize,
}

/// The answer to `POST /rn/swarm/restore`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RestoredSwarm {
    /// The backup.
    pub backup: BackupSummary,
    /// The id of the new manager.
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// Where it listens.
    pub addr: String,
    /// Ids of the workers that it waits for.
    pub workers: Vec<String>,
    /// For how many seconds.
    pub patience: u64,
    /// Ids of the earlier managers, which are workers now.
    pub old_managers: Vec<String>,
}

/// The body of `POST /rn/swarm/follow`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct FollowRequest {
    /// The address of a manager.
    pub remote_addr: String,
}
