//! What nodes find out for a trace. They send it to each other as JSON, so fields are only ever added.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use ipnet::IpNet;
use proto::model::{
    NodeId, Port, WorkloadId,
    policy::{Clients, Destinations, PolicyMode, Ports},
};
use serde::{Deserialize, Serialize};

use crate::{
    Subject,
    facts::{Chain, FailingCall, Passage},
    parties::Party,
    remedy::Remedy,
};

/// The way of a connection according to the node on which it begins.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Route {
    /// The container; none for a published port.
    pub source: Option<Party>,
    /// What the name stands for, or the only address at which the port is published.
    pub addrs: Vec<IpAddr>,
    /// Who has resolved the name.
    pub resolver: Option<String>,
    /// The name with a search domain, if it is that which has the addresses.
    pub expansion: Option<String>,
    /// Why the name has no address, or the port is not published.
    pub dead_end: Option<String>,
    /// The source's network that has the addresses.
    pub network: Option<String>,
    /// They are virtual IPs.
    pub is_virtual: bool,
    /// They are among those that we assign, but nobody has them.
    pub is_vacant: bool,
    /// The source has no network with a way out.
    pub is_confined: bool,
    /// The container that publishes the port has no address, as after its node has left the swarm.
    pub is_disconnected: bool,
    /// The network keeps its containers apart.
    pub is_isolating: bool,
    /// The services behind the addresses or the port.
    pub services: Vec<String>,
    /// Those that do not let the source in at any port.
    pub denied_by: Vec<String>,
    /// Those that restrict their callers.
    pub caller_rules: Vec<CallerRule>,
    /// The source's, if the addresses are beyond its networks.
    pub destination_rule: Option<DestinationRule>,
    /// The source's egress addresses, if the connection leaves the swarm.
    pub exits: Vec<Exit>,
    /// That of the published port.
    pub client_rule: Option<ClientRule>,
    pub backends: Vec<Backend>,
    /// Who has the name or the address, on whatever network.
    pub owners: Vec<Party>,
    /// Other firewalls on this machine that drop our traffic.
    pub firewalls: Vec<String>,
    /// The gateway bridge's subnet, if an address is in it.
    pub hidden_by: Option<IpNet>,
    /// How the machine routes the first address, if that is outside of the source's networks.
    pub exit: Option<crate::facts::Route>,
    /// Where the machine's own programs listen for TCP, if the first address is one of the machine's.
    pub host_listeners: Option<Vec<SocketAddr>>,
    /// The daemon's settings leave the source's packets with its own address.
    pub is_unmasqueraded: bool,
    /// What the source's own program has tried in vain.
    pub failing_calls: Vec<FailingCall>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CallerRule {
    pub server: Subject,
    /// Where the source may connect.
    pub ports: BTreeSet<Ports>,
    pub mode: PolicyMode,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DestinationRule {
    pub destinations: Arc<Destinations>,
    /// The names for which the source has got each address.
    pub names: BTreeMap<IpAddr, Vec<String>>,
    pub mode: PolicyMode,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Exit {
    pub addr: IpAddr,
    pub holder: Option<NodeId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ClientRule {
    pub clients: Clients,
    pub mode: PolicyMode,
    /// What would allow the client that was asked about.
    pub remedy: Option<Remedy>,
}

/// What has become of a connection's first packets at one host's firewalls.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Watched {
    pub request: Passage,
    /// It was dropped in a chain for the user's own rules, which selects by source address.
    #[serde(default)]
    pub is_by_source: bool,
    pub reply: Passage,
    /// The request has reached a socket of the host itself.
    pub is_delivered: bool,
    /// The chain that has changed its destination, and the new one.
    pub translation: Option<(Chain, SocketAddr)>,
}

/// A container at which the connection may end.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Backend {
    pub name: String,
    pub workload: WorkloadId,
    /// None outside a swarm.
    pub node: Option<NodeId>,
    /// None behind a published port.
    pub addr: Option<IpAddr>,
    /// The port to which a published one is translated.
    pub port: Option<Port>,
    pub is_ready: bool,
}

/// A real connection.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Attempt {
    pub to: SocketAddr,
    pub outcome: Outcome,
    pub micros: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Answered,
    Refused,
    Silent,
    Failed(String),
}
