//! What nodes observe, without judgement. As JSON they pass between releases and into bug reports, so fields are only added,
//! and none holds a secret. The exception is what programs have printed, which has to be asked for.

mod running;

use std::{
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
};

use ipnet::IpNet;
use proto::model::{ConditionKind, ContainerId, Mac, NodeId, Port, Protocol, TaskId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub use self::running::*;
use crate::Subject;
use crate::remedy::{Remedy, RuleKind};
use proto::model::policy::PolicyMode;

/// All that one machine has to say.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeFacts {
    pub name: String,
    /// None outside a swarm.
    pub id: Option<NodeId>,
    pub membership: Membership,
    pub paths: Paths,
    pub host: Host,
    /// How nodes whose packets do not arrive see this one.
    pub mappings: Vec<Mapping>,
    pub workloads: Workloads,
    /// By how many milliseconds its clock is ahead of that of the manager that has asked.
    pub clock_offset: Option<i64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub floating: Vec<Floating>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vpn: Option<VpnFacts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub docker: Option<DockerFacts>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refused_requests: Vec<RefusedRequests>,
}

/// What the containers of one caller have asked of the daemon's API in vain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RefusedRequests {
    pub caller: Subject,
    pub cause: RefusalCause,
    /// The method and the route of the last one.
    pub request: String,
    pub count: u64,
    pub last_seconds_ago: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RefusalCause {
    NotManager,
    ReadOnly,
    Unsupported,
}

/// The dockerd beside a node that has been taken over.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DockerFacts {
    /// The services of which it runs a task or, as a manager, wants one.
    pub services: BTreeSet<String>,
    /// The containers that it runs under a name that one of this node's has.
    pub containers: BTreeSet<String>,
}

/// A node's part in the swarm's WireGuard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct VpnFacts {
    pub port: Port,
    /// Why its device does not work.
    pub error: Option<String>,
    pub paths: Vec<VpnPath>,
    /// Other nodes probe it at an address that the machine does not have.
    pub is_translated: bool,
}

impl VpnFacts {
    pub fn route_to(&self, node: &NodeId) -> Option<&VpnRoute> {
        self.paths.iter().find(|path| path.node == *node)?.route.as_ref()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VpnPath {
    pub node: NodeId,
    pub hostname: String,
    /// None while that node's daemon answers nowhere.
    pub route: Option<VpnRoute>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VpnRoute {
    pub endpoint: SocketAddr,
    /// A host name.
    pub relay: Option<String>,
    /// The node has named this endpoint itself.
    pub is_published: bool,
    pub rtt_micros: u64,
}

impl VpnRoute {
    /// `direct`, or `via` and the relay.
    pub fn way(&self) -> String {
        self.relay.as_ref().map_or_else(|| "direct".to_owned(), |relay| format!("via {relay}"))
    }
}

/// A floating address, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Floating {
    pub addr: IpAddr,
    pub holder: Option<NodeId>,
    /// The node's own.
    pub claim: proto::model::AddressClaim,
}

/// How a node stands with its swarm.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Membership {
    /// Why it, or its manager, has not started.
    pub failure: Option<String>,
    /// That is because another machine runs as its node.
    pub is_clone: bool,
    /// Why it has not joined yet, or has had no session for longer than an election takes.
    pub disconnected: Option<String>,
    /// It is a manager, and knows no leader.
    pub is_leaderless: bool,
    /// Connections that it has just tried.
    pub managers: Vec<ManagerLink>,
    /// Nodes that are down for the managers, but answer its gossip.
    pub hears_down: Vec<NodeId>,
    /// Nodes that gossip in an earlier epoch than its own, with their names.
    pub behind: Vec<(NodeId, String)>,
    /// The names of those in a later one.
    pub ahead: Vec<String>,
    /// Its address, if others can follow it there.
    pub join_addr: Option<SocketAddr>,
}

/// A TCP connection to a manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ManagerLink {
    pub id: Option<NodeId>,
    pub name: String,
    pub addr: SocketAddr,
    pub error: Option<String>,
    /// It answers gossip, so its daemon runs.
    pub is_heard: bool,
}

/// The results of probes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Paths {
    pub underlay: Option<Underlay>,
    /// What this node advertises.
    pub gossip_addr: Option<SocketAddr>,
    pub inbound: Vec<Path>,
    pub silences: Vec<Silence>,
}

/// Where a node sends and receives VXLAN.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Underlay {
    pub addr: IpAddr,
    pub port: Port,
    pub device: Option<String>,
    /// The largest MTU of its overlays.
    pub overlay_mtu: u32,
    /// Bytes that VXLAN adds to that.
    pub overhead: u32,
}

/// The data path from another node to this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Path {
    pub from: String,
    pub from_id: Option<NodeId>,
    pub addr: IpAddr,
    pub verdict: Verdict,
}

/// What arrives on a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all_fields = "PascalCase")]
pub enum Verdict {
    /// Everything.
    Works { rtt_micros: u64 },
    /// The probes could not run.
    Unknown { reason: String },
    /// Nothing. What the two hosts have seen of it, if they could look.
    Blocked { leaving: Option<Passage>, arriving: Option<Passage> },
    /// Only datagrams that are not VXLAN.
    Intercepted,
    /// Datagrams with another source, which are refused.
    Translated { source: IpAddr },
    /// Outer packets of up to `largest` bytes, by the sender's `route`.
    TooLarge { largest: u32, needed: u32, route: Option<Route> },
    /// All but TCP. That too without checksum offload, if the sender's device is named.
    NoTcp { offloaded_to: Option<String> },
    /// Some frames.
    Lossy { lost: usize, sent: usize },
}

impl Verdict {
    pub fn is_fault(&self) -> bool {
        self.code().is_some()
    }
}

/// The next hop towards a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Route {
    pub device: String,
    pub via: Option<IpAddr>,
}

/// What has happened to datagrams at one host's firewalls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all_fields = "PascalCase")]
pub enum Passage {
    Unseen,
    Passed,
    Dropped(Chain),
    /// They went in and did not come out, but nftables has not dropped them.
    Lost {
        has_legacy_iptables: bool,
    },
}

/// A chain of nftables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Chain {
    pub family: String,
    pub table: String,
    pub name: String,
}

/// A node that does not answer this one's gossip.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Silence {
    pub id: Option<NodeId>,
    pub name: String,
    pub addr: SocketAddr,
    /// What it sends back to a datagram's source does arrive, unlike what it sends to the advertised address.
    pub replies: bool,
    /// That source.
    pub source: Option<IpAddr>,
    /// Datagrams to it and from it, if they were followed.
    pub leaving: Option<Passage>,
    pub arriving: Option<Passage>,
}

/// What becomes of this node's address on the way to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Mapping {
    pub peer: String,
    /// The source of datagrams when they leave,
    pub local: Option<IpAddr>,
    /// and when they arrive.
    pub source: IpAddr,
    /// What the peer sends to the advertised address arrives, also if it is no reply.
    pub is_reachable: bool,
}

/// The machine, and what runs on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Host {
    /// What the reconciler and the disk's watch have found by themselves.
    pub conditions: Vec<(ConditionKind, String)>,
    pub missing_features: Vec<String>,
    /// That of the underlay's device, now.
    pub device_mtu: Option<u32>,
    /// Another program that has the VXLAN port.
    pub vxlan_port_holder: Option<String>,
    /// Sysctls for forwarding that are 0.
    pub forwarding_off: Vec<String>,
    pub tables: Vec<Table>,
    /// Repairs that recur: seconds ago, and what was done.
    pub repairs: Vec<(u64, String)>,
    pub unheard: Vec<Unheard>,
    pub name_servers: Vec<IpAddr>,
    pub silent_name_servers: Vec<IpAddr>,
    /// Where the machine's own devices lead.
    pub routes: Vec<IpNet>,
    /// The subnets of the overlays that containers are on, with their networks' names.
    pub subnets: Vec<(String, IpNet)>,
    pub closed_ports: Vec<ClosedPort>,
    /// Services, and names that they have lately asked for in vain.
    pub unresolved: Vec<(String, String)>,
    /// What containers have long been waiting for.
    pub long_waits: Vec<String>,
    /// The gateway bridge's, while containers are on it.
    pub gateway_subnet: Option<IpNet>,
    /// Addresses in it that the machine has looked for in vain, and that no container has had.
    pub sought_on_gateway: Vec<IpAddr>,
    /// That of the underlay's device.
    pub mac: Option<Mac>,
    /// Towards other nodes.
    pub next_hops: Vec<NextHop>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub transport_rules: Vec<TransportRule>,
    /// Checks that could not run, and why.
    pub unchecked: Vec<(String, String)>,
}

/// Another program's routing rule that selects by protocol or port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TransportRule {
    pub is_ipv6: bool,
    pub priority: u32,
    pub source: RuleSource,
    pub source_ports: RangeInclusive<Port>,
}

/// Whose packets a routing rule takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RuleSource {
    Any,
    /// All that the machine itself sends (`iif lo`), while containers send through it.
    Machine,
    /// Those from one of the machine's addresses.
    OwnAddress,
}

/// A kernel table, and the sysctl of its limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Table {
    pub name: String,
    pub used: u64,
    pub limit: u64,
    pub setting: String,
}

/// A node from which nothing encrypted arrives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Unheard {
    pub from: String,
    pub from_id: Option<NodeId>,
    /// This node's; none for ESP.
    pub wireguard_port: Option<Port>,
}

/// The target of a published port, on which a container accepts nothing from outside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ClosedPort {
    pub container: String,
    pub service: Option<String>,
    pub protocol: Protocol,
    pub port: Port,
    /// Where it does listen.
    pub listeners: Vec<SocketAddr>,
    /// Another protocol for which it has the port open.
    #[serde(default)]
    pub open_for: Option<Protocol>,
    /// The container's ports that are published and do accept.
    #[serde(default)]
    pub served: Vec<Port>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NextHop {
    pub node: NodeId,
    pub addr: IpAddr,
    pub route: Route,
    /// The routing table, if a rule has chosen another than the main one.
    pub table: Option<u32>,
    /// The entry of the node, or of the router.
    pub neighbour: Option<Neighbour>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Neighbour {
    Learnt(Mac),
    Static(Mac),
    Unanswered,
}

/// How the containers of a machine fare.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Workloads {
    pub troubled: Vec<TroubledContainer>,
    pub failing_calls: Vec<FailingCall>,
    pub unknown_names: Vec<UnknownName>,
    /// Services, and the names without ready tasks for which they have just asked.
    pub vacant_names: Vec<(String, String)>,
    /// The services whose tasks ask other name servers than the node's resolver, which alone knows the names of services.
    pub without_resolver: BTreeSet<String>,
    /// Those whose tasks try a name in their search domains before they try it by itself.
    pub searching_first: BTreeSet<String>,
    /// Callers, and the names for which they have got several addresses.
    pub shared_names: Vec<(Subject, String)>,
    /// Services, and the services to which they have opened connections; none for the outside.
    pub callees: BTreeSet<(String, Option<String>)>,
    pub published: Vec<PublishedPort>,
    pub running: Vec<RunningContainer>,
    /// The machine's volumes whose files are elsewhere, as on a file server.
    pub remote_volumes: BTreeSet<String>,
    pub border: Border,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Border {
    /// Those of the last minutes, the latest first.
    pub refusals: Vec<Refusal>,
    /// Containers that have had too many answers, each with the name that has lost addresses.
    pub displaced: BTreeSet<(Subject, String)>,
    /// Containers, and their egress addresses that nobody holds.
    pub without_holder: BTreeSet<(Subject, IpAddr)>,
}

/// What a rule has refused, or would have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Refusal {
    /// Whose rule it is.
    pub owner: Subject,
    pub kind: RuleKind,
    /// The other end and the port, in words.
    pub what: String,
    pub mode: PolicyMode,
    pub count: u64,
    pub remedy: Option<Remedy>,
}

/// One that has ended by itself, is being restarted, or does not pass its health check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TroubledContainer {
    pub name: String,
    pub task: Option<TaskId>,
    /// The number of restarts, if it waits for another or has only just had one.
    pub restarts: u32,
    pub exit_code: Option<i32>,
    /// Why the last attempt to start it has failed. Lines after the first give the way out.
    pub start_error: Option<String>,
    pub is_unhealthy: bool,
    /// Of its last health check, if that has failed. The output and the lines are empty unless they were asked for.
    pub check: Option<(i32, String)>,
    pub last_lines: Vec<String>,
    /// How long its program has run, if it has ended.
    pub run_millis: Option<u64>,
    pub is_out_of_memory: bool,
    /// Those of its labels that acknowledge findings.
    pub acknowledgements: BTreeMap<String, String>,
    /// What its files say about its last error. A task has that in its status.
    pub explanation: Option<String>,
}

/// The TCP connections of one caller to one destination that have failed in the last minutes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FailingCall {
    pub caller: Subject,
    /// The caller, if it was started by hand.
    pub container: Option<ContainerId>,
    /// None if no container on the caller's networks has the address.
    pub callee: Option<Subject>,
    pub destination: SocketAddr,
    pub refused: u64,
    pub unanswered: u64,
    /// Since the last success.
    pub in_a_row: u64,
    pub first_seconds_ago: u64,
    pub last_seconds_ago: u64,
}

/// A name that has resolved neither by itself nor with one of the caller's search domains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct UnknownName {
    pub caller: Subject,
    pub name: String,
    pub queries: u64,
    pub last_seconds_ago: u64,
    /// All of the caller's networks are internal, so no name server outside was asked.
    pub is_confined: bool,
}

/// A TCP port that the machine serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PublishedPort {
    pub owner: Subject,
    pub port: Port,
    /// None for all of the machine's.
    pub addr: Option<IpAddr>,
    /// The container's port, unless the routing mesh is in between.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Port>,
    /// Other nodes may not be among its clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restricted: bool,
}
