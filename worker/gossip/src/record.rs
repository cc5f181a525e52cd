//! The records that nodes exchange, and their serialisation.
//!
//! chitchat stores strings, so a record is JSON with the names below. Unknown fields are ignored and missing ones get
//! defaults, so that versions can be mixed. Records contain neither secrets nor decisions: all ids were issued by the
//! managers, and a node ignores networks that it has no tasks on.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use proto::model::{AddressClaims, NetworkId, NodeId, ServiceId, TaskId, WireguardEnd};
use serde::{Deserialize, Serialize};

use super::roster::Fence;

/// Number of a daemon's start: higher with each start of the same node (milliseconds since the epoch, or a little more than
/// the last if the clock was set back).
pub type Generation = u64;

/// Sequence number of a change that a node makes to its fact or its endpoints. Increases across all networks and, because each
/// generation begins at [`first_seq`], across restarts. Of two records of one task by the same node, the higher one wins.
pub type Seq = u64;

/// Bits for the changes of one generation. 2^20 changes fit before the range of a generation that starts 1 ms later.
const SEQ_BITS: u32 = 20;

/// Generations from here on leave no room for sequence numbers: it is in the 23rd century.
pub(super) const GENERATION_LIMIT: Generation = 1 << (Seq::BITS - SEQ_BITS - 1);

/// The number before the first change of a generation.
pub const fn first_seq(generation: Generation) -> Seq {
    generation << SEQ_BITS
}

/// State of an endpoint, as known by its node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EndpointState {
    /// It has an address that can be resolved, but gets no traffic of its service yet.
    #[default]
    Starting,
    /// It accepts connections and is in DNS.
    Ready,
    /// It keeps existing connections but gets no new ones, and is no longer in DNS.
    Draining,
}

/// A task's endpoint on one network. On `ingress`, with its addresses for the routing mesh. Ordered by network and task.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EndpointRecord {
    /// The network.
    #[serde(rename = "net")]
    pub network: NetworkId,
    /// The task.
    pub task: TaskId,
    /// Its node, which is the record's only writer.
    pub node: NodeId,
    /// Its service.
    #[serde(rename = "svc")]
    pub service: ServiceId,
    /// Its service's name.
    #[serde(rename = "svc_name", default)]
    pub service_name: String,
    /// `service.slot.id`: [`proto::model::Task::name`].
    #[serde(rename = "name", default)]
    pub task_name: String,
    /// Slot in a replicated service, 0 in a global one.
    #[serde(default)]
    pub slot: u64,
    /// Addresses on the network, at most one per family.
    #[serde(default)]
    pub addrs: Vec<IpAddr>,
    /// Aliases of the service on this network.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// Names of this task only: short container id, host name.
    #[serde(default)]
    pub task_aliases: Vec<String>,
    /// Where it stands.
    #[serde(default)]
    pub state: EndpointState,
    /// Number of the change that last wrote this record. Set when it is published.
    #[serde(default)]
    pub seq: Seq,
    /// Age of a roster in which its node has seen the task with these addresses. Set when it is published; zero if there is none.
    #[serde(default)]
    pub as_of: Fence,
    /// The task listens on IPv4 only, so its IPv6 address is neither a backend nor in DNS answers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ipv4_only: bool,
    /// The task listens nowhere yet. Programs that look for their peers begin so, and most will listen on IPv4 only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_silent: bool,
}

/// What a node tells all others about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFact {
    /// The node.
    pub node: NodeId,
    /// Its host name.
    #[serde(default)]
    pub hostname: String,
    /// Its data-path address, to which VXLAN is sent.
    pub vtep: IpAddr,
    /// Address of its gossip.
    pub gossip_addr: SocketAddr,
    /// Its addresses on `ingress`, at most one per family.
    #[serde(default)]
    pub ingress_addrs: Vec<IpAddr>,
    /// All addresses of the machine, since its connections to other nodes may come from any of them.
    #[serde(default)]
    pub host_addrs: Vec<IpAddr>,
    /// Key and port of its WireGuard device; none = it has none, or has not checked since its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wireguard: Option<WireguardEnd>,
    /// Its part in the floating addresses.
    #[serde(default, skip_serializing_if = "AddressClaims::is_empty")]
    pub claims: AddressClaims,
    /// The value of its label for the zone; empty if it has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub zone: String,
    /// Networks on which it has, or is about to have, endpoints.
    #[serde(default)]
    pub networks: BTreeSet<NetworkId>,
    /// Number of the daemon's start that reports this.
    #[serde(rename = "gen", default)]
    pub generation: Generation,
    /// Version of the fact within one generation; the highest one counts.
    #[serde(default)]
    pub version: u64,
    /// Everything that still runs has been published again after a restart, so records of earlier generations are invalid.
    #[serde(default)]
    pub settled: bool,
    /// It sends probes of the data path on request. Earlier releases do not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub probes: bool,
    /// It answers pings, and needs no background gossip to find nodes and to repair its view. Earlier releases do neither.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pings: bool,
    /// In a large swarm it expects the probes of encrypted overlays less often. Releases up to 1.0 do not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paces_probes: bool,
    /// The epoch of its roster; none without one, and from earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// Its managers have answered after it had heard of a later epoch.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub superseded: bool,
    /// It is leaving the cluster for good.
    #[serde(default)]
    pub left: bool,
    /// Whether it counts as alive. Determined by the receiver, never sent.
    #[serde(skip, default = "yes")]
    pub alive: bool,
    /// It has not followed a restore, and the new managers call it down. Determined by the receiver, never sent.
    #[serde(skip)]
    pub orphaned: bool,
}

impl NodeFact {
    /// A live node of which only the addresses are known.
    pub(crate) fn new(node: NodeId, vtep: IpAddr, gossip_addr: SocketAddr) -> Self {
        Self {
            node,
            hostname: String::new(),
            vtep,
            gossip_addr,
            ingress_addrs: Vec::new(),
            host_addrs: Vec::new(),
            wireguard: None,
            claims: AddressClaims::default(),
            zone: String::new(),
            networks: BTreeSet::new(),
            generation: 0,
            version: 0,
            settled: false,
            probes: false,
            pings: false,
            paces_probes: false,
            epoch: None,
            superseded: false,
            left: false,
            alive: true,
            orphaned: false,
        }
    }
}

const fn yes() -> bool {
    true
}

/// Text that is not a valid record. The receiver drops and counts it.
#[derive(Debug, thiserror::Error)]
#[error("malformed gossip record {key:?}: {reason}")]
pub struct MalformedRecord {
    key: String,
    reason: String,
}

/// Key of the node fact in chitchat.
pub(super) const FACT_KEY: &str = "fact";
const ENDPOINT_PREFIX: &str = "ep/";

/// Key of a task's record on its network.
pub(super) fn endpoint_key(task: &TaskId) -> String {
    format!("{ENDPOINT_PREFIX}{task}")
}

/// The task to which an endpoint's key belongs.
pub(super) fn task_of_key(key: &str) -> Option<TaskId> {
    key.strip_prefix(ENDPOINT_PREFIX)?.parse().ok()
}

/// Serialises a record.
pub(super) fn encode<T: Serialize>(record: &T) -> String {
    // Cannot fail for plain structs of strings, numbers and lists.
    serde_json::to_string(record).unwrap_or_default()
}

/// Parses a record.
pub(super) fn decode<'a, T: Deserialize<'a>>(key: &str, text: &'a str) -> Result<T, MalformedRecord> {
    serde_json::from_str(text).map_err(|e| MalformedRecord { key: key.to_owned(), reason: e.to_string() })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    #[test]
    fn a_record_of_a_newer_version_is_still_read() {
        let text = r#"{"net":"n1","task":"t1","node":"a","svc":"s1","state":"ready","seq":7,"weight":3}"#;
        let record: EndpointRecord = decode("ep/t1", text).unwrap();
        assert_eq!(record.state, EndpointState::Ready);
        assert_eq!(record.seq, 7);
        assert_eq!(decode::<EndpointRecord>("ep/t1", &encode(&record)).unwrap(), record);
    }

    /// Nodes of different releases exchange these, and each keeps its own claims in `floating.json`.
    #[test]
    fn frozen_claims_and_zone_are_read_whole() {
        let text = include_str!("../tests/frozen/node_with_claims.json");
        let fact: NodeFact = decode("node", text).unwrap();
        let [frozen, written] =
            [text, &encode(&fact)].map(|text| serde_json::from_str::<serde_json::Value>(text).unwrap());
        assert_eq!((fact.zone.as_str(), &written["claims"]), ("home", &frozen["claims"]));
    }

    #[test]
    fn ids_that_are_not_ids_are_refused() {
        assert_eq!(task_of_key("ep/t1"), Some("t1".parse().unwrap()));
        assert_eq!(task_of_key("ep/../../x"), None);
        assert_eq!(task_of_key("seq"), None);
        assert!(decode::<EndpointRecord>("ep/t1", "{\"task\":5}").is_err());
    }

    #[test]
    fn change_numbers_rise_over_restarts() {
        let first_boot = 1_700_000_000_000;
        assert!(first_seq(first_boot) + 1_000_000 < first_seq(first_boot + 1));
    }
}
