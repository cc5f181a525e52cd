//! The answer to `GET /rn/wireguard`.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Wireguard {
    /// Whether the nodes are inside it, or are going there.
    pub enabled: bool,
    /// Not all of them have changed over yet.
    pub switching: bool,
    /// What that waits for, a sentence for each node.
    pub waiting: Vec<String>,
    /// From the answering node to each of the others.
    pub paths: Vec<WireguardPath>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct WireguardPath {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// Empty while there is no path.
    pub endpoint: String,
    /// A host name; empty if the path is direct.
    pub relay: String,
    pub round_trip_millis: f64,
}

impl std::fmt::Display for WireguardPath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.endpoint.as_str(), self.relay.as_str()) {
            ("", _) => f.write_str("none"),
            (_, "") => write!(f, "direct, {:.1} ms", self.round_trip_millis),
            (_, relay) => write!(f, "via {relay}, {:.1} ms", self.round_trip_millis),
        }
    }
}
