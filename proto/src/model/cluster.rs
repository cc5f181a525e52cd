//! The cluster object, of which there is exactly one.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::{IpNet, Ipv6Net};

use super::{ClusterId, Level, LogDriver, Meta, Millis, NodeId, Port};

/// Label of a swarm whose level must not rise by itself; any value but `false` holds it. It is a label so that managers of
/// all releases keep it.
pub const HOLD_LEVEL: &str = "rn.hold-level";

/// Label of a swarm whose overlays get IPv6 only if they ask for it, as Docker's do: the value `false`.
pub const OVERLAY_IPV6: &str = "rn.overlay-ipv6";

/// What a user sets with `swarm init` and `swarm update`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSpec {
    /// Always `default`.
    pub name: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Tasks kept per slot, including the running one; negative = all. Default 5.
    pub task_history_limit: i64,
    /// Raft entries between snapshots. Default 10,000.
    pub snapshot_interval: u64,
    /// Old snapshots kept. Default 0.
    pub keep_old_snapshots: u64,
    /// Entries kept for slow followers after a snapshot. Default 500.
    pub log_entries_for_slow_followers: u64,
    /// Raft heartbeat as the user wrote it: see [`RaftTicks`]. Default 150 ms, so that the loss of a leader is noticed in
    /// about a second.
    pub heartbeat_tick: u64,
    /// Smallest raft election timeout as the user wrote it. Default 900 ms.
    pub election_tick: u64,
    /// Interval of a worker's heartbeats to the dispatcher. Default 5 s; after three missed ones the node is down.
    pub dispatcher_heartbeat: Millis,
    /// Lifetime of a node's certificate. Default 2160 h, at least 1 h.
    pub cert_expiry: Millis,
    /// Managers must be unlocked after a restart.
    pub autolock: bool,
    /// Log driver of services that do not choose one; none = each node's default.
    pub log_driver: Option<LogDriver>,
    /// External CAs that sign the nodes' certificates instead of the managers.
    pub external_cas: Vec<ExternalCa>,
    /// A number that Docker's clients change to ask for a new root CA.
    pub force_rotate: u64,
}

impl ClusterSpec {
    /// Whether the level must not rise by itself.
    pub fn holds_level(&self) -> bool {
        self.labels.get(HOLD_LEVEL).is_some_and(|value| value != "false")
    }

    /// Whether a new overlay has IPv6 if its creator says nothing.
    pub fn gives_overlays_ipv6(&self) -> bool {
        self.labels.get(OVERLAY_IPV6).is_none_or(|value| value != "false")
    }

    /// Raft's timing.
    pub const fn ticks(&self) -> RaftTicks {
        RaftTicks { heartbeat: self.heartbeat_tick, election: self.election_tick }
    }
}

/// Raft's timing as users write it: in milliseconds, or in Docker's ticks of a second if it makes no sense as milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftTicks {
    /// `HeartbeatTick`.
    pub heartbeat: u64,
    /// `ElectionTick`.
    pub election: u64,
}

impl RaftTicks {
    /// Whether the heartbeat counts seconds.
    pub const fn heartbeat_in_seconds(self) -> bool {
        self.heartbeat < 10
    }

    /// Whether the election timeout counts seconds.
    pub const fn election_in_seconds(self) -> bool {
        self.election < 100 && (self.heartbeat_in_seconds() || self.election / 2 < self.heartbeat)
    }

    /// The interval between heartbeats. Docker's ticks only set an upper bound: each manager reads the timing when it starts,
    /// so others may still have an election timeout below a second.
    pub fn heartbeat_interval(self) -> Millis {
        Millis(if self.heartbeat_in_seconds() {
            ClusterSpec::default().heartbeat_tick
        } else {
            self.heartbeat
        })
    }

    /// The smallest election timeout.
    pub const fn election_timeout(self) -> Millis {
        if self.election_in_seconds() { Millis::secs(self.election) } else { Millis(self.election) }
    }
}

/// An external certificate authority that speaks the CFSSL protocol.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExternalCa {
    /// URL that takes signing requests: `https://ca.example/api/v1/cfssl/sign`.
    pub url: String,
    /// Additional fields of each request: `profile`, `label`.
    pub options: BTreeMap<String, String>,
    /// PEM: the root that this CA issues from, and any other root that its own server certificate may chain to. Empty: the
    /// swarm's root.
    pub ca_cert: String,
}

impl Default for ClusterSpec {
    fn default() -> Self {
        Self {
            name: "default".into(),
            labels: BTreeMap::new(),
            task_history_limit: 5,
            snapshot_interval: 10_000,
            keep_old_snapshots: 0,
            log_entries_for_slow_followers: 500,
            heartbeat_tick: 150,
            election_tick: 900,
            dispatcher_heartbeat: Millis::secs(5),
            cert_expiry: Millis::secs(2160 * 3600),
            autolock: false,
            log_driver: None,
            external_cas: Vec::new(),
            force_rotate: 0,
        }
    }
}

/// The root CA and the join tokens.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct RootCa {
    /// The root certificate.
    pub cert_pem: String,
    /// Its private key; empty if only external CAs have it. Never sent to a client.
    pub key_pem: String,
    /// The complete join token for workers (`SWMTKN-1-…`).
    pub worker_token: String,
    /// The complete join token for managers.
    pub manager_token: String,
    /// The rotation in progress, if any.
    pub rotation: Option<Box<RootRotation>>,
}

impl RootCa {
    /// All root certificates that nodes trust now. The last one is the one that their own certificates should chain to.
    pub fn trusted_pem(&self) -> String {
        match &self.rotation {
            Some(rotation) => format!("{}\n{}", self.cert_pem.trim_end(), rotation.cert_pem),
            None => self.cert_pem.clone(),
        }
    }
}

/// A root CA rotation. Both roots are trusted while it lasts, and nodes get new certificates one after the other.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct RootRotation {
    /// The new root.
    pub cert_pem: String,
    /// Its private key; empty if only external CAs have it.
    pub key_pem: String,
    /// The new root's name and key, cross-signed by the old root.
    pub cross_pem: String,
    /// Nodes that already have a certificate from the new root.
    pub moved: BTreeSet<NodeId>,
}

impl RootRotation {
    /// Whether it leads to the current root, which needs no cross-signature. It takes effect at once: the managers get the
    /// root's key or give it up, and a rotation in progress is called off.
    pub fn stays(&self) -> bool {
        self.cross_pem.is_empty()
    }
}

impl RootCa {
    /// Begins a rotation, instead of one in progress.
    pub fn begin_rotation(&mut self, rotation: &RootRotation) {
        match rotation.stays() {
            true => (self.key_pem, self.rotation) = (rotation.key_pem.clone(), None),
            false => self.rotation = Some(Box::new(rotation.clone())),
        }
    }
}

impl std::fmt::Debug for RootRotation {
    // Keys must not appear in logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RootRotation").field("moved", &self.moved).finish_non_exhaustive()
    }
}

/// A root CA that a user supplies.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct GivenRoot {
    /// Its certificate.
    pub cert_pem: String,
    /// Its private key; empty if only external CAs have it.
    pub key_pem: String,
}

impl std::fmt::Debug for GivenRoot {
    // Keys must not appear in logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GivenRoot(…)")
    }
}

/// The key that unlocks the managers' disks, as text (`SWMKEY-1-…`); empty while autolock is off.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct UnlockKey(pub String);

impl std::fmt::Debug for UnlockKey {
    // The key must not appear in logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_empty() { "UnlockKey(none)" } else { "UnlockKey(…)" })
    }
}

impl std::fmt::Debug for RootCa {
    // Keys and tokens must not appear in logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RootCa").field("cert_pem", &self.cert_pem.len()).finish_non_exhaustive()
    }
}

/// What a network key encrypts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeySubsystem {
    /// Gossip datagrams.
    Gossip,
    /// Encrypted overlays.
    Data,
}

/// A symmetric key that all nodes share. Nodes encrypt with the second newest key (by Lamport time) of a subsystem, so that
/// every node already has a key before anyone uses it (swarmkit `manager/keymanager`).
#[derive(Clone, PartialEq, Eq)]
pub struct NetworkKey {
    /// What it encrypts.
    pub subsystem: KeySubsystem,
    /// Lamport time of its creation.
    pub lamport: u64,
    /// 16 bytes: AES-128.
    pub key: Vec<u8>,
}

impl std::fmt::Debug for NetworkKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NetworkKey({:?}, {})", self.subsystem, self.lamport)
    }
}

/// The cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// Its id: the organisation in every certificate.
    pub id: ClusterId,
    /// Creation and last change.
    pub meta: Meta,
    /// What the user set.
    pub spec: ClusterSpec,
    /// The root of trust.
    pub root_ca: RootCa,
    /// Pools for the IPv4 subnets of overlays. Fixed at `swarm init`.
    pub default_addr_pools: Vec<IpNet>,
    /// Prefix length of those subnets. Default 24.
    pub subnet_size: u8,
    /// The random unique local /48 (RFC 4193) from which overlays get their IPv6 /64 subnets.
    pub ula_prefix: Ipv6Net,
    /// UDP port of VXLAN. Default 4789.
    pub data_path_port: Port,
    /// The current keys of all subsystems.
    pub network_keys: Vec<NetworkKey>,
    /// Lamport clock of the key rotation.
    pub key_clock: u64,
    /// Removed nodes, whose certificates are refused.
    pub removed_nodes: Vec<NodeId>,
    /// Incremented by each `swarm init --force-new-cluster`. The new raft log continues from what one manager knew, so its
    /// indices may be lower than those that nodes have already seen.
    pub epoch: u64,
    /// Unlocks the managers' disks.
    pub unlock_key: UnlockKey,
    /// The level, once it is [`Level::NODE_KEYS`] or higher. Lower ones are not recorded; the managers tell them from the
    /// rest of their state.
    pub level: Level,
    pub floating_addresses: BTreeMap<std::net::IpAddr, super::FloatingAddress>,
    pub vpn: Option<super::Vpn>,
    pub key_renewal: Option<super::KeyRenewal>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_seconds_only_where_milliseconds_make_no_sense() {
        let table = [
            // Docker's defaults, now and formerly, and each of them beside our default for the other.
            ((1, 10), (150, 10_000)),
            ((1, 3), (150, 3_000)),
            ((150, 10), (150, 10_000)),
            ((1, 900), (150, 900)),
            ((150, 900), (150, 900)),
            ((10, 60), (10, 60)),
            ((1_000, 10_000), (1_000, 10_000)),
        ];
        for ((heartbeat, election), meant) in table {
            let ticks = RaftTicks { heartbeat, election };
            assert_eq!((ticks.heartbeat_interval().0, ticks.election_timeout().0), meant, "{ticks:?}");
        }
    }
}
