//! Conditions: why an object is not as requested.
//!
//! Only kind, message and time are stored. The rest follows from the [`ConditionCode`] when a condition is
//! shown, so a release can improve it while managers of different releases keep the same state.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Port, Protocol, Timestamp};

/// A reason why an object is not as requested. An object stores at most one of each kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// What is wrong.
    pub kind: ConditionKind,
    /// The evidence, for the user; names the holder if something is already taken.
    pub message: String,
    /// Since when it holds.
    pub since: Timestamp,
}

/// How much a condition matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// It passes by itself, or is probably intended.
    Info,
    /// It may be intended, or do no harm yet.
    Warning,
    /// Something does not work.
    Error,
}

impl Severity {
    /// Its name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

/// The kinds of objects that have conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectKind {
    Node,
    Network,
    Service,
    Task,
}

impl ObjectKind {
    /// Its name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Network => "network",
            Self::Service => "service",
            Self::Task => "task",
        }
    }
}

macro_rules! codes {
    ($($code:ident: $name:literal, $stored:literal, $severity:ident, $help:literal;)*) => {
        /// What a condition is about. `docs/troubleshooting.md` explains each.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ConditionCode {
            $(#[doc = $name] $code,)*
        }

        impl ConditionCode {
            const ALL: &[Self] = &[$(Self::$code),*];

            /// Its name in the API.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$code => $name,)* }
            }

            const fn stored(self) -> &'static str {
                match self { $(Self::$code => $stored,)* }
            }

            /// How much it matters.
            pub const fn severity(self) -> Severity {
                match self { $(Self::$code => Severity::$severity,)* }
            }

            /// What the user can do.
            pub const fn help(self) -> &'static str {
                match self { $(Self::$code => $help,)* }
            }
        }
    };
}

// The name and the stored kind never change. A stored kind that ends in a space is followed by a subject.
codes! {
    NotAllocated: "not-allocated", "allocation", Error,
        "free or create what is missing, or ask for another address, subnet or port";
    NoSuitableNode: "no-suitable-node", "placement", Error,
        "change the service's placement or reservations, or make a node fit: rnctl node ls";
    IneffectiveOption: "ineffective-option", "reach", Warning,
        "correct the option, or add the node label or the service that it names";
    PortInUse: "port-in-use", "port ", Error,
        "stop the program that holds the port, or publish another one";
    FirewallDrops: "firewall-drops", "firewall", Warning,
        "allow rn's bridges and rn-ingress in that firewall, or set firewall-compat to true";
    NetworkFailed: "network-failed", "network", Error,
        "remove what the message names as the cause; rnctl info on that node lists missing kernel features";
    DiskPressure: "disk-pressure", "disk", Warning,
        "free space in the node's data root: rnctl system df, rnctl system prune";
    KeyWorn: "key-worn", "worn key", Info,
        "nothing to do: the managers replace the key";
    CertificateNotIssued: "certificate-not-issued", "certificate", Error,
        "check the external CA if there is one; a node that is refused needs an upgrade, or to join again";
    StateDiverged: "state-diverged", "diverged state", Error,
        "give the manager a new copy: rnctl node demote NODE, then rnctl node promote NODE";
    NodeCloned: "node-cloned", "node-cloned", Error,
        "let the copy join as a node of its own: on that machine, rnctl swarm leave, then rnctl swarm join";
    BehindNat: "behind-nat", "behind-nat", Error,
        "run rnctl swarm update --wireguard on a manager; or connect the nodes by another VPN, and let this one join with its address there as --advertise-addr";
    VxlanBlocked: "vxlan-blocked", "vxlan-blocked", Error,
        "open the VXLAN port for UDP between the nodes, in both directions";
    VxlanIntercepted: "vxlan-intercepted", "vxlan-intercepted", Error,
        "something on the way claims the port, as VMware NSX does: create the swarm with another --data-path-port";
    AddressTranslated: "address-translated", "address-translated", Error,
        "exempt traffic between the nodes from NAT, or set vxlan-members-only to false";
    MtuTooSmall: "mtu-too-small", "mtu-too-small", Error,
        "raise the MTU between the nodes, or create ingress and the overlays with a lower com.docker.network.driver.mtu";
    TcpBlocked: "tcp-blocked", "tcp-blocked", Error,
        "switch off the sender's checksum offload, or what inspects VXLAN on the way";
    PacketLoss: "packet-loss", "packet-loss", Warning,
        "look for a faulty or full link, or a provider's limit on packets: ip -s link";
    GossipBlocked: "gossip-blocked", "gossip-blocked", Error,
        "open the gossip port for UDP between the nodes, in both directions";
    EncryptionBlocked: "encryption-blocked", "encryption-blocked", Error,
        "allow IP protocol 50 (ESP), or WireGuard's UDP port, between the nodes";
    ForwardingOff: "forwarding-off", "forwarding-off", Warning,
        "switch it on, and remove the line that switches it off from /etc/sysctl.d or the network's configuration";
    NameServerSilent: "name-server-silent", "name-server-silent", Warning,
        "repair the server or the way to it, or name another in /etc/resolv.conf or with --dns";
    TableFull: "table-full", "table-full", Warning,
        "raise the limit, and keep it in /etc/sysctl.d";
    RepairsRecur: "repairs-recur", "repairs-recur", Warning,
        "find what runs at these times, such as a firewall's reload or a configuration manager, and exempt rn's objects";
    AddressUnreachable: "address-unreachable", "address-unreachable", Error,
        "make that address reachable, or let the node leave and join with another --advertise-addr";
    ManagerUnreachable: "manager-unreachable", "manager-unreachable", Error,
        "check that the manager runs at this address, and open its port for TCP";
    NodeDown: "node-down", "node-down", Error,
        "start the machine and its rnd; if it is gone for good: rnctl node rm";
    StaleEpoch: "stale-epoch", "stale-epoch", Error,
        "on that node: rnctl swarm follow MANAGER; if the restored swarm does not have it: rnctl swarm leave --force, and join again";
    NoLeader: "no-leader", "no-leader", Error,
        "bring back most of the managers; docs/guides/recovery.md says what to do if they are lost";
    MembershipFailed: "membership-failed", "membership-failed", Error,
        "do what the message says; the daemon's log has more";
    ClockSkew: "clock-skew", "clock-skew", Warning,
        "synchronise the machines' clocks: timedatectl set-ntp true";
    FeatureMissing: "feature-missing", "feature-missing", Error,
        "install the kernel's modules and nftables, or boot the distribution's kernel; then restart rnd";
    SubnetOverlap: "subnet-overlap", "subnet-overlap", Warning,
        "create the network again with another --subnet";
    RuleNotFollowed: "rule-not-followed", "rule-not-followed", Warning,
        "let the rule select by source address alone, or add one like it for the containers' subnet and ports";
    NoCommonNetwork: "no-common-network", "no-common-network", Warning,
        "attach both to one network, or correct the name that the caller uses";
    AmbiguousName: "ambiguous-name", "ambiguous-name", Warning,
        "call them by their full names, or give them different aliases or networks";
    NotListening: "not-listening", "not-listening", Warning,
        "let the program listen on all addresses, or publish the port that it uses";
    TasksFailing: "tasks-failing", "tasks-failing", Error,
        "see rnctl service ps --no-trunc and rnctl service logs";
    VolumeLeftBehind: "volume-left-behind", "volume-left-behind", Warning,
        "go back to the data: rnctl service update --follow-volumes --force SERVICE; to go on without it: --follow-volumes=false";
    UpdateStalled: "update-stalled", "update-stalled", Warning,
        "correct the service, or go back: rnctl service rollback SERVICE";
    LongWait: "long-wait", "long-wait", Warning,
        "repair what the message names: a file server, a plugin or a log server";
    TasksMissing: "tasks-missing", "tasks-missing", Warning,
        "see rnctl service ps --no-trunc and rnctl service logs";
    TasksStarting: "tasks-starting", "tasks-starting", Info,
        "wait: rnctl wait --converged";
    TasksCompleted: "tasks-completed", "tasks-completed", Info,
        "nothing to do if it is meant to run once or now and then; otherwise keep its program in the foreground";
    UpdatePaused: "update-paused", "update-paused", Warning,
        "update the service again with the cause removed, or go back: rnctl service rollback SERVICE";
    ContainerFailing: "container-failing", "container-failing", Warning,
        "see rnctl logs and rnctl inspect on that node";
    CallsFailing: "calls-failing", "calls-failing", Warning,
        "follow a call with rnctl trace, and count them with rnctl flows";
    NameNotFound: "name-not-found", "name-not-found", Warning,
        "correct the name that the caller uses, or give the service that alias";
    PortUnreachable: "port-unreachable", "port-unreachable", Warning,
        "follow a connection: rnctl trace NODE:PORT";
    EgressAddressMissing: "egress-address-missing", "egress-address-missing", Error,
        "see why no node holds it: rnctl address inspect ADDRESS";
    TooManyAddresses: "too-many-addresses", "too-many-addresses", Warning,
        "nothing to do if the program looks the name up for each connection; otherwise allow the name's subnets too";
    DuplicateHostname: "duplicate-hostname", "duplicate-hostname", Warning,
        "give each machine a name of its own: hostnamectl hostname NAME";
    NoWireguardPath: "no-wireguard-path", "no-wireguard-path", Error,
        "open WireGuard's UDP port on a node that both can reach, and let them send UDP to it";
    AddressNotHeld: "address-not-held", "address-not-held", Error,
        "make a node able to hold it, or remove it: rnctl address inspect ADDRESS";
    AddressConflict: "address-conflict", "address-conflict", Error,
        "take the address from that machine, and out of the DHCP server's range; in a cloud, set address-hook";
    HookFailing: "hook-failing", "hook-failing", Error,
        "repair the program that address-hook names on that node; to try it again: rnctl address move ADDRESS NODE";
    StartedInDocker: "started-in-docker", "started-in-docker", Error,
        "stop it there with rnctl swarm takeover, and send whatever has deployed it to rn's socket";
    OutOfMemory: "out-of-memory", "out-of-memory", Warning,
        "raise the memory limit, or let the program use less";
    CpuThrottled: "cpu-throttled", "cpu-throttled", Warning,
        "raise the CPU limit, or add replicas";
    CpuLimited: "cpu-limited", "cpu-limited", Info,
        "nothing to do if it may be slow; otherwise raise the CPU limit";
    ProcessLimit: "process-limit", "process-limit", Warning,
        "raise the limit, or let the program start fewer processes and threads";
    DescriptorLimit: "descriptor-limit", "descriptor-limit", Warning,
        "raise the ulimit nofile, or let the program close what it opens";
    PortsExhausted: "ports-exhausted", "ports-exhausted", Warning,
        "let the program reuse its connections, or widen the sysctl net.ipv4.ip_local_port_range";
    QueueFull: "queue-full", "queue-full", Warning,
        "find what holds the program up, add replicas, or give it a longer queue";
    QueueOverflowed: "queue-overflowed", "queue-overflowed", Info,
        "nothing to do if it was a single burst; otherwise add replicas, or give the program a longer queue";
    FileSystemFull: "file-system-full", "file-system-full", Warning,
        "free space there, or enlarge it";
    ConnectionsStall: "connections-stall", "connections-stall", Warning,
        "look at the peer, and for loss or a firewall on the way there";
    AccessDenied: "access-denied", "access-denied", Warning,
        "give the program's user the file, or the container the capability";
    MountStale: "mount-stale", "mount-stale", Warning,
        "repair the mount's source, and replace the container";
    DataNotKept: "data-not-kept", "data-not-kept", Warning,
        "copy the data out with rnctl cp, and mount a named volume at that path";
    DataEphemeral: "data-ephemeral", "data-ephemeral", Info,
        "nothing to do if the data is a cache; otherwise copy it out with rnctl cp, and mount a named volume at that path";
    VolumeSplit: "volume-split", "volume-split", Warning,
        "keep these tasks on one node by a constraint, or use a volume of a file server";
    RequestRefused: "request-refused", "request-refused", Warning,
        "run it where its requests are answered";
    UpdateRolledBack: "update-rolled-back", "update-rolled-back", Info,
        "remove the cause, and update the service again";
    PortUnused: "port-unused", "port-unused", Info,
        "nothing to do if the program opens it on demand; otherwise see its log, or do not publish the port";
    PortRestricted: "port-restricted", "port-restricted", Info,
        "nothing to do if the port is meant for some clients only";
    RefusedByRule: "refused-by-rule", "refused-by-rule", Info,
        "nothing to do if that is what the rule is for; rnctl flows lists all";
    NoMatchingNode: "no-matching-node", "no-matching-node", Info,
        "nothing to do if the nodes get that label later; otherwise correct the constraint";
    NotChecked: "not-checked", "not-checked", Warning,
        "repair what the message names, or run the command on that node itself";
    Unknown: "unknown", "", Warning,
        "a later release has set this condition; ask a manager that runs it";
}

impl ConditionCode {
    /// The code that has this name in the API.
    pub fn named(name: &str) -> Option<Self> {
        Self::names().zip(Self::ALL).find(|(own, _)| *own == name).map(|(_, code)| *code)
    }

    /// The names of all codes.
    pub fn names() -> impl Iterator<Item = &'static str> {
        Self::ALL.iter().map(|code| code.as_str())
    }

    /// Whether a node has it for as long as its own heartbeats say so, or what other machines tell the leader.
    pub const fn is_reported(self) -> bool {
        use ConditionCode::*;
        matches!(self, PortInUse | FirewallDrops | NetworkFailed | DiskPressure | KeyWorn | GossipBlocked)
            || matches!(self, NodeCloned)
            || self.is_self_diagnosed()
    }

    /// Whether a node finds it in its own facts, without being asked.
    pub const fn is_self_diagnosed(self) -> bool {
        use ConditionCode::*;
        matches!(self, VxlanBlocked | VxlanIntercepted | AddressTranslated | MtuTooSmall | TcpBlocked)
            || matches!(self, PacketLoss | EncryptionBlocked | BehindNat)
            || matches!(self, ForwardingOff | NameServerSilent | TableFull | RepairsRecur | LongWait)
    }

    /// The conditions of related objects that can cause this one on `object`. Following them always ends.
    pub const fn explained_by(self, object: ObjectKind) -> &'static [(ObjectKind, Self)] {
        use ObjectKind::{Network, Node, Service, Task};
        match (object, self) {
            (Task, Self::NotAllocated) => &[(Service, Self::NotAllocated), (Network, Self::NotAllocated)],
            (Service, Self::NotAllocated) => &[(Network, Self::NotAllocated)],
            (Service, Self::PortInUse) => &[(Node, Self::PortInUse)],
            (Node, Self::NetworkFailed) => &[(Node, Self::FeatureMissing), (Node, Self::MtuTooSmall)],
            (Node, Self::VxlanBlocked) => &[
                (Node, Self::NetworkFailed),
                (Node, Self::AddressUnreachable),
                (Node, Self::BehindNat),
                (Node, Self::NoWireguardPath),
            ],
            (Node, Self::AddressTranslated | Self::AddressUnreachable) => &[(Node, Self::BehindNat)],
            (Node, Self::NoWireguardPath) => &[(Node, Self::NetworkFailed)],
            (Node, Self::GossipBlocked) => {
                &[(Node, Self::NoWireguardPath), (Node, Self::AddressUnreachable), (Node, Self::BehindNat)]
            }
            (Node, Self::EncryptionBlocked) => &[(Node, Self::VxlanBlocked), (Node, Self::GossipBlocked)],
            (Node, Self::ManagerUnreachable) => {
                &[(Node, Self::NoWireguardPath), (Node, Self::NoLeader), (Node, Self::AddressUnreachable)]
            }
            (Service, Self::TasksFailing) => &[(Node, Self::FeatureMissing), (Node, Self::NetworkFailed)],
            (Service, Self::UpdatePaused) => &[(Service, Self::TasksFailing)],
            _ => &[],
        }
    }
}

/// A code, with a subject if an object can have it more than once: `port 8080/tcp`. Every text is a kind and
/// is written back as it came, so those of later releases survive.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct ConditionKind {
    code: ConditionCode,
    subject: String,
}

impl ConditionKind {
    /// [`ConditionCode::PortInUse`] for one port.
    pub fn port(port: Port, protocol: Protocol) -> Self {
        Self { code: ConditionCode::PortInUse, subject: format!("{port}/{protocol}") }
    }

    /// What to decide by.
    pub const fn code(&self) -> ConditionCode {
        self.code
    }
}

impl From<ConditionCode> for ConditionKind {
    fn from(code: ConditionCode) -> Self {
        Self { code, subject: String::new() }
    }
}

impl From<&str> for ConditionKind {
    fn from(text: &str) -> Self {
        let known = ConditionCode::ALL.iter().find_map(|code| {
            let subject = text.strip_prefix(code.stored())?;
            (subject.is_empty() || code.stored().ends_with(' ')).then_some((*code, subject))
        });
        let (code, subject) = known.unwrap_or((ConditionCode::Unknown, text));
        Self { code, subject: subject.to_owned() }
    }
}

impl From<String> for ConditionKind {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl From<ConditionKind> for String {
    fn from(kind: ConditionKind) -> Self {
        kind.to_string()
    }
}

impl fmt::Display for ConditionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.code.stored(), self.subject)
    }
}

#[cfg(test)]
mod tests {
    use super::{ConditionCode::*, ObjectKind::*, *};
    use crate::pb;

    #[test]
    fn stored_kinds_have_their_code_and_are_written_back_unchanged() {
        for (kind, code) in [
            ("allocation", NotAllocated),
            ("placement", NoSuitableNode),
            ("reach", IneffectiveOption),
            ("port 80/tcp", PortInUse),
            ("port 080/quic", PortInUse),
            ("firewall", FirewallDrops),
            ("network", NetworkFailed),
            ("disk", DiskPressure),
            ("worn key", KeyWorn),
            ("certificate", CertificateNotIssued),
            ("diverged state", StateDiverged),
            ("disk slow", Unknown),
            ("", Unknown),
        ] {
            let stored = pb::Condition { kind: kind.into(), message: "why".into(), since: 7 };
            let read = Condition::from(stored.clone());
            assert_eq!((read.kind.code(), pb::Condition::from(read)), (code, stored));
        }
    }

    #[test]
    fn troubleshooting_has_a_section_for_each_code() {
        let page = include_str!("../../../docs/troubleshooting.md");
        for code in ConditionCode::ALL {
            assert!(page.contains(&format!("\n### {}\n", code.as_str())), "{code:?}");
        }
    }

    #[test]
    fn reference_lists_exactly_the_codes_and_their_causes() {
        let (mut codes, mut causes) = (Vec::new(), Vec::new());
        for code in ConditionCode::ALL {
            let name = code.as_str();
            codes
                .push(format!("| [`{name}`](../troubleshooting.md#{name}) | {} |", code.severity().as_str()));
            for object in [Node, Network, Service, Task] {
                for (other, cause) in code.explained_by(object) {
                    let cause = format!("`{}` of a {}", cause.as_str(), other.as_str());
                    causes.push(format!("| `{name}` of a {} | {cause} |", object.as_str()));
                }
            }
        }
        let page = include_str!("../../../docs/reference/conditions.md");
        let mut rows = page.lines().filter(|line| line.starts_with("| `") || line.starts_with("| [`"));
        for beginning in codes.into_iter().chain(causes) {
            let row = rows.next().unwrap_or_default();
            assert!(row.starts_with(&beginning), "{beginning}\n{row}");
        }
        assert_eq!(rows.next(), None);
    }
}
