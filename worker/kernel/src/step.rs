//! Every change that can be made to Linux networking, as a value.
//!
//! A [`Step`] is complete: executing it needs no look-up and no decision. It prints as the equivalent `ip`, `bridge`,
//! `sysctl`, `nft` or `conntrack` command line, which is what logs, errors and dry runs show.
//!
//! Steps are idempotent: creating what exists with the same parameters succeeds, and so does deleting what is gone.

use std::{
    fmt,
    net::IpAddr,
    path::{Path, PathBuf},
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use proto::model::{
    IpvlanFlag, IpvlanMode, Mac, MacvlanMode, Port, SubnetAddr, Vni, WireguardKey, policy::Clients,
};

use super::{
    esp::{EspId, EspPolicy, EspState},
    forward::{ForwardChain, Opening},
    probe::VxlanProbe,
    ruleset::{ElementChange, Family, Ruleset},
    wireguard::WireguardPeer,
};

/// `rtm_protocol` and `FRA_PROTOCOL` of our routes and rules: a number below 0x80 that nobody has claimed
/// (`/etc/iproute2/rt_protos`).
pub const ROUTE_PROTOCOL: u8 = 0x72;

/// The numbers of our routing tables on the host, or their upper halves. The first spells "rn".
pub const HOST_TABLES: [u32; 3] = [0x726e, 0x726f, 0x7270];

/// A network namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Ns {
    /// The daemon's own.
    Host,
    /// The namespace mounted at this path.
    Path(PathBuf),
}

impl Ns {
    /// The namespace's file; `None` for the daemon's own.
    pub fn path(&self) -> Option<&Path> {
        match self {
            Ns::Host => None,
            Ns::Path(path) => Some(path),
        }
    }
}

impl From<PathBuf> for Ns {
    fn from(path: PathBuf) -> Self {
        Ns::Path(path)
    }
}

impl fmt::Display for Ns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Ns::Host => f.write_str("host"),
            Ns::Path(path) => path.display().fmt(f),
        }
    }
}

/// One end of a veth pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VethEnd {
    /// Its namespace.
    pub ns: Ns,
    /// Its name there, at most 15 characters.
    pub name: String,
    /// Its MAC; the kernel chooses one if `None`.
    pub mac: Option<Mac>,
    /// Marks its owner, see [`alias`](super::alias).
    pub alias: Option<String>,
}

/// A VXLAN device that only sends to the VTEPs in its forwarding entries (`nolearning`, no multicast group).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vxlan {
    /// The VNI.
    pub vni: Vni,
    /// UDP port, here and on the peers.
    pub port: u16,
    /// Source address of the outer packets; the underlay has the same family. If it is unspecified, the routes choose one, as
    /// they always choose the device.
    pub local: IpAddr,
    /// Answer neighbour requests (ARP, ND) for known peers locally instead of flooding them.
    pub proxy: bool,
    /// The outer packets have UDP checksums. Over IPv6 they always do.
    pub checksums: bool,
}

impl Vxlan {
    /// The settings as the kernel reports them: an unspecified address has no family there.
    pub fn as_observed(&self) -> Self {
        let local = if self.local.is_unspecified() { [0; 4].into() } else { self.local };
        Self { local, ..self.clone() }
    }
}

/// A device on top of another one, its parent, in the same segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubInterface {
    /// Macvlan: has its own MAC.
    Macvlan(MacvlanMode),
    /// Ipvlan: shares the parent's MAC.
    Ipvlan(IpvlanMode, IpvlanFlag),
    /// A VLAN: frames with this 802.1Q tag.
    Vlan(u16),
}

/// The device below a sub-interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parent {
    /// Its namespace.
    pub ns: Ns,
    /// Its name there.
    pub link: String,
}

/// Settings of a bridge port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortFlags {
    /// An isolated port can only reach ports that are not isolated.
    pub isolated: bool,
    /// Frames may leave through the port by which they came.
    pub hairpin: bool,
    /// The bridge learns source MACs on this port.
    pub learning: bool,
    /// The bridge sends frames for unknown MACs to this port.
    pub flood: bool,
    /// The bridge answers ARP and ND requests for neighbours that it knows.
    pub neigh_suppress: bool,
}

impl Default for PortFlags {
    /// The kernel's defaults for a new port.
    fn default() -> Self {
        Self { isolated: false, hairpin: false, learning: true, flood: true, neigh_suppress: false }
    }
}

/// The kernel's main routing table.
pub const MAIN_TABLE: u32 = 254;

/// The table of the routes by which a namespace receives packets itself.
pub const LOCAL_TABLE: u32 = 255;

/// A unicast route or, in [`LOCAL_TABLE`], one of type `local`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// Destination; `/0` is the default route.
    pub dst: IpNet,
    /// Gateway; `None` if the destination is on the link.
    pub via: Option<IpAddr>,
    /// Outgoing link.
    pub dev: String,
    /// Preferred source address.
    pub src: Option<IpAddr>,
    /// Routing table; normally [`MAIN_TABLE`].
    pub table: u32,
    /// Treat the gateway as being on the link, even if no address of the link says so.
    pub onlink: bool,
    /// Metric; 0 is the kernel's default.
    pub metric: u32,
}

impl Route {
    /// A route in the main table to a subnet that is on the link.
    pub fn on_link(dst: IpNet, dev: impl Into<String>) -> Self {
        Self { dst, via: None, dev: dev.into(), src: None, table: MAIN_TABLE, onlink: false, metric: 0 }
    }

    /// A route by which the namespace receives at all addresses of a subnet, although no link has them.
    pub fn local(dst: IpNet, dev: impl Into<String>) -> Self {
        Self { table: LOCAL_TABLE, ..Self::on_link(dst, dev) }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.table == LOCAL_TABLE {
            f.write_str("local ")?;
        }
        write!(f, "{}", self.dst)?;
        if let Some(via) = self.via {
            write!(f, " via {via}")?;
        }
        write!(f, " dev {}", self.dev)?;
        if let Some(src) = self.src {
            write!(f, " src {src}")?;
        }
        if self.table != MAIN_TABLE {
            write!(f, " table {}", self.table)?;
        }
        if self.onlink {
            f.write_str(" onlink")?;
        }
        if self.metric != 0 {
            write!(f, " metric {}", self.metric)?;
        }
        Ok(())
    }
}

/// IPv4 or IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IpFamily {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl IpFamily {
    pub const BOTH: [Self; 2] = [Self::V4, Self::V6];

    /// The family of an address.
    pub fn of(addr: IpAddr) -> Self {
        if addr.is_ipv4() { IpFamily::V4 } else { IpFamily::V6 }
    }

    /// The prefix that covers all its addresses.
    pub fn all(self) -> IpNet {
        match self {
            IpFamily::V4 => Ipv4Net::default().into(),
            IpFamily::V6 => Ipv6Net::default().into(),
        }
    }
}

/// A routing policy rule: which packets use which table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    /// The family.
    pub family: IpFamily,
    /// Priority; lower comes first.
    pub pref: u32,
    /// Packets with this mark under this mask; `None` for all.
    pub fwmark: Option<(u32, u32)>,
    /// Source prefix; `None` for all.
    pub from: Option<IpNet>,
    /// Destination prefix; `None` for all.
    pub to: Option<IpNet>,
    /// The routing table to use.
    pub table: u32,
    /// The table's default route does not count: for such packets the next rule follows.
    pub skips_default: bool,
    /// It has the kernel's protocol number instead of ours, because systemd-networkd deletes all other rules when it starts.
    /// Only its table then tells that it is ours ([`HOST_TABLES`]).
    pub protected: bool,
}

impl Rule {
    /// A rule for all packets of a family; set more fields to narrow it.
    pub fn lookup(family: IpFamily, pref: u32, table: u32) -> Self {
        Self {
            family,
            pref,
            fwmark: None,
            from: None,
            to: None,
            table,
            skips_default: false,
            protected: false,
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pref {}", self.pref)?;
        if let Some((mark, mask)) = self.fwmark {
            write!(f, " fwmark {mark:#x}/{mask:#x}")?;
        }
        if let Some(from) = self.from {
            write!(f, " from {from}")?;
        }
        if let Some(to) = self.to {
            write!(f, " to {to}")?;
        }
        write!(f, " lookup {}", self.table)?;
        f.write_str(if self.skips_default { " suppress_prefixlength 0" } else { "" })?;
        f.write_str(if self.protected { " protocol kernel" } else { "" })
    }
}

/// A forwarding entry of a VXLAN device: frames for `mac` go to the VTEP `dst`. The all-zero MAC is for frames to unknown
/// MACs; only it may have several entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FdbEntry {
    /// Destination MAC.
    pub mac: Mac,
    /// The VTEP.
    pub dst: IpAddr,
}

/// A permanent neighbour entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Neigh {
    /// The neighbour's address.
    pub addr: IpAddr,
    /// Its MAC.
    pub mac: Mac,
}

/// Which connections to delete from connection tracking. All given fields must match; addresses must be of `family`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConntrackFilter {
    /// The family.
    pub family: IpFamily,
    /// IP protocol number.
    pub proto: Option<u8>,
    /// Source address of the first packet.
    pub orig_src: Option<IpAddr>,
    /// Leaves out connections from these subnets, and from the namespace's own addresses.
    pub except_from: Option<Clients>,
    /// Destination address of the first packet, before translation.
    pub orig_dst: Option<IpAddr>,
    /// Only connections to these ports (first and last) of an address of the namespace itself, before translation.
    pub ports_here: Option<(u16, u16)>,
    /// Source address of the replies: the backend, after translation.
    pub reply_src: Option<IpAddr>,
    /// Only connections without any reply so far.
    pub unanswered: bool,
    /// Only TCP connections to this address, before translation, that have ended.
    pub closed_to: Option<IpAddr>,
}

impl ConntrackFilter {
    /// All connections of a family; set more fields to narrow it.
    pub fn family(family: IpFamily) -> Self {
        Self {
            family,
            proto: None,
            orig_src: None,
            except_from: None,
            orig_dst: None,
            ports_here: None,
            reply_src: None,
            unanswered: false,
            closed_to: None,
        }
    }
}

/// One change to Linux networking. Links are named within their namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Makes a namespace, sets its `lo` up, and mounts it on a file.
    CreateNetns { path: PathBuf },
    /// Mounts the namespace of a process on a file and sets its `lo` up. Makes a new one if the process has ended.
    AttachNetns { path: PathBuf, pid: i32 },
    /// Deletes a namespace. Its VXLAN and veth links are deleted at once, because the kernel would take its time and their
    /// names and VNIs must be free again; then its file is unmounted and removed.
    DeleteNetns { path: PathBuf },
    /// Mounts another program's namespace, which is at `from`, on a file of ours as well, and sets its `lo` up. It exists as
    /// long as it is mounted.
    BindNetns { from: PathBuf, path: PathBuf },
    /// Unmounts such a namespace. Its content stays: it is not ours.
    ReleaseNetns { path: PathBuf },
    /// Makes a veth pair, each end in its own namespace.
    CreateVeth { a: VethEnd, b: VethEnd, mtu: u32 },
    /// Makes a bridge: no STP, no VLANs, no multicast snooping.
    CreateBridge { ns: Ns, name: String, mac: Option<Mac>, mtu: u32, alias: Option<String> },
    /// Makes a VXLAN device in `ns` whose UDP socket stays in `socket`.
    CreateVxlan {
        ns: Ns,
        name: String,
        socket: Ns,
        vxlan: Vxlan,
        mac: Option<Mac>,
        mtu: u32,
        alias: Option<String>,
    },
    /// Makes a sub-interface in `ns`; its parent may be in another namespace. Without a MAC or MTU, the kernel chooses or
    /// takes the parent's.
    CreateSubInterface {
        ns: Ns,
        name: String,
        parent: Parent,
        kind: SubInterface,
        mac: Option<Mac>,
        mtu: Option<u32>,
        alias: Option<String>,
    },
    /// Deletes a link; this also deletes a veth's peer and a parent's sub-interfaces.
    DeleteLink { ns: Ns, link: String },
    /// Moves a link to another namespace with a new name and alias. There it is down and has no addresses.
    MoveLink { from: Ns, link: String, to: Ns, name: String, alias: Option<String> },
    /// Adds a link to a bridge, or removes it from its bridge.
    SetMaster { ns: Ns, link: String, master: Option<String> },
    /// Sets a link up or down.
    SetUp { ns: Ns, link: String, up: bool },
    /// Sets a link's MTU.
    SetMtu { ns: Ns, link: String, mtu: u32 },
    /// Sets a link's MAC.
    SetMac { ns: Ns, link: String, mac: Mac },
    /// Sets a link's alias.
    SetAlias { ns: Ns, link: String, alias: String },
    /// Sets the bridge settings of a port.
    SetPort { ns: Ns, link: String, flags: PortFlags },
    /// Adds an address, without duplicate address detection.
    AddAddr { ns: Ns, link: String, addr: SubnetAddr },
    /// Deprecates an address (RFC 4862), or adds it so: it goes on working, but programs prefer other addresses.
    DeprecateAddr { ns: Ns, link: String, addr: SubnetAddr },
    /// Removes an address.
    DelAddr { ns: Ns, link: String, addr: SubnetAddr },
    /// Adds a route, or replaces the one with the same destination, table and metric.
    AddRoute { ns: Ns, route: Route },
    /// Removes a route.
    DelRoute { ns: Ns, route: Route },
    /// Adds a routing policy rule.
    AddRule { ns: Ns, rule: Rule },
    /// Removes a routing policy rule.
    DelRule { ns: Ns, rule: Rule },
    /// Sets the VTEP of a MAC; for the all-zero MAC, adds a VTEP.
    ReplaceFdb { ns: Ns, link: String, entry: FdbEntry },
    /// Tells a bridge that a MAC is behind one of its ports, whatever it has learnt. The entry goes with the port.
    AssignMac { ns: Ns, port: String, mac: Mac },
    /// Deletes a forwarding entry.
    DelFdb { ns: Ns, link: String, entry: FdbEntry },
    /// Sets a neighbour's MAC.
    ReplaceNeigh { ns: Ns, link: String, neigh: Neigh },
    /// Deletes a neighbour entry.
    DelNeigh { ns: Ns, link: String, addr: IpAddr },
    /// Sets a sysctl. The key's parts are separated by `/` (`net/ipv4/ip_forward`), as interface names may contain dots.
    SetSysctl { ns: Ns, key: String, value: String },
    /// Lets interfaces that accept IPv6 router advertisements accept them in spite of forwarding. To be done before IPv6 forwarding is enabled, when the kernel deletes the default routes of all others.
    KeepRouterAdvertisements { ns: Ns },
    /// Replaces a whole table in one transaction.
    ApplyRuleset { ns: Ns, ruleset: Ruleset },
    /// Runs an `nft` script: for tables that are created once and then belong to the administrator.
    RunNft { ns: Ns, script: String },
    /// Adds our rules at the head of another program's chain.
    OpenChain { ns: Ns, chain: ForwardChain, opening: Opening },
    /// Deletes the rules with this mark from another program's chain.
    CloseChain { ns: Ns, chain: ForwardChain, mark: String },
    /// Creates the host's empty chain `DOCKER-USER`, unless it exists or the machine has no `iptables`.
    AddDockerUser,
    /// Adds Docker's zone and its policy to firewalld's permanent configuration, and reloads that.
    AddDockerZone,
    /// Adds a link of the host to a zone of firewalld.
    JoinZone { zone: String, link: String },
    /// Removes a link from a zone.
    LeaveZone { zone: String, link: String },
    /// Deletes a table.
    DeleteTable { ns: Ns, family: Family, table: String },
    /// Changes elements of a table's sets and maps in one transaction. Afterwards the elements in `del` are absent, and
    /// those in `add` have exactly the given value.
    UpdateElements { ns: Ns, family: Family, table: String, changes: Vec<ElementChange> },
    /// Deletes connections that match one of these filters from connection tracking.
    FlushConntrack { ns: Ns, filters: Vec<ConntrackFilter> },
    /// Adds an ESP state, which encrypts and decrypts.
    AddEspState { ns: Ns, state: EspState },
    /// Removes an ESP state.
    DelEspState { ns: Ns, id: EspId },
    /// Sets which packets are encrypted; replaces the policy for the same addresses and mark.
    SetEspPolicy { ns: Ns, policy: EspPolicy },
    /// Removes such a policy.
    DelEspPolicy { ns: Ns, policy: EspPolicy },
    /// Makes a WireGuard device in `ns` whose UDP socket stays on the host, with a new private key, and sets it up.
    CreateWireguard { ns: Ns, name: String, port: Port, mtu: u32 },
    /// Gives a WireGuard device a new private key, which ends its sessions.
    RenewWireguardKey { ns: Ns, link: String },
    /// Makes the veth pair from the host into the namespace of the swarm's WireGuard. VXLAN for addresses there leaves by it,
    /// whatever the routes say.
    CreateVpnLink { name: String, alias: String, ns: Ns, peer: String, mtu: u32 },
    /// Changes the source address of a VXLAN device without a pause.
    SetVxlanSource { ns: Ns, link: String, local: std::net::Ipv4Addr },
    /// Adds or updates a peer of a WireGuard device.
    SetWireguardPeer { ns: Ns, link: String, peer: WireguardPeer },
    /// Removes a peer.
    DelWireguardPeer { ns: Ns, link: String, key: WireguardKey },
    /// Sends a packet that the other machine decrypts and drops. Like a new key, it is not idempotent.
    SendProbe { ns: Ns, probe: VxlanProbe },
}

impl Step {
    /// Its command line, without rules and elements, of which there may be thousands.
    pub fn summary(&self) -> String {
        match self {
            Step::ApplyRuleset { ruleset, .. } => {
                format!("nft add table {} {}", ruleset.family, ruleset.table)
            }
            Step::UpdateElements { family, table, .. } => format!("nft add element {family} {table} …"),
            Step::RunNft { .. } => "nft -f …".into(),
            other => other.to_string(),
        }
    }

    /// The namespaces that the step changes, or makes, mounts or removes.
    pub fn namespaces(&self) -> Vec<Ns> {
        match self {
            Step::CreateNetns { path }
            | Step::AttachNetns { path, .. }
            | Step::DeleteNetns { path }
            | Step::BindNetns { path, .. }
            | Step::ReleaseNetns { path } => vec![Ns::Path(path.clone())],
            Step::AddDockerUser | Step::AddDockerZone | Step::JoinZone { .. } | Step::LeaveZone { .. } => {
                vec![Ns::Host]
            }
            Step::CreateVeth { a, b, .. } => vec![a.ns.clone(), b.ns.clone()],
            Step::MoveLink { from, to, .. } => vec![from.clone(), to.clone()],
            Step::CreateBridge { ns, .. }
            | Step::CreateVxlan { ns, .. }
            | Step::CreateSubInterface { ns, .. }
            | Step::DeleteLink { ns, .. }
            | Step::SetMaster { ns, .. }
            | Step::SetUp { ns, .. }
            | Step::SetMtu { ns, .. }
            | Step::SetMac { ns, .. }
            | Step::SetAlias { ns, .. }
            | Step::SetPort { ns, .. }
            | Step::AddAddr { ns, .. }
            | Step::DeprecateAddr { ns, .. }
            | Step::DelAddr { ns, .. }
            | Step::AddRoute { ns, .. }
            | Step::DelRoute { ns, .. }
            | Step::AddRule { ns, .. }
            | Step::DelRule { ns, .. }
            | Step::ReplaceFdb { ns, .. }
            | Step::AssignMac { ns, .. }
            | Step::DelFdb { ns, .. }
            | Step::ReplaceNeigh { ns, .. }
            | Step::DelNeigh { ns, .. }
            | Step::SetSysctl { ns, .. }
            | Step::KeepRouterAdvertisements { ns }
            | Step::ApplyRuleset { ns, .. }
            | Step::RunNft { ns, .. }
            | Step::OpenChain { ns, .. }
            | Step::CloseChain { ns, .. }
            | Step::DeleteTable { ns, .. }
            | Step::UpdateElements { ns, .. }
            | Step::FlushConntrack { ns, .. }
            | Step::AddEspState { ns, .. }
            | Step::DelEspState { ns, .. }
            | Step::SetEspPolicy { ns, .. }
            | Step::DelEspPolicy { ns, .. }
            | Step::CreateWireguard { ns, .. }
            | Step::RenewWireguardKey { ns, .. }
            | Step::CreateVpnLink { ns, .. }
            | Step::SetVxlanSource { ns, .. }
            | Step::SetWireguardPeer { ns, .. }
            | Step::DelWireguardPeer { ns, .. }
            | Step::SendProbe { ns, .. } => vec![ns.clone()],
        }
    }

    /// Whether the step makes a device.
    pub fn makes_link(&self) -> bool {
        matches!(
            self,
            Step::CreateVeth { .. }
                | Step::CreateBridge { .. }
                | Step::CreateVxlan { .. }
                | Step::CreateSubInterface { .. }
                | Step::CreateWireguard { .. }
        )
    }

    /// Whether the step is about IPv6 alone, and fails on a kernel without it.
    pub fn needs_ipv6(&self) -> bool {
        match self {
            Step::AddAddr { addr, .. } | Step::DeprecateAddr { addr, .. } | Step::DelAddr { addr, .. } => {
                addr.addr.is_ipv6()
            }
            Step::AddRoute { route, .. } | Step::DelRoute { route, .. } => route.dst.addr().is_ipv6(),
            Step::AddRule { rule, .. } | Step::DelRule { rule, .. } => rule.family == IpFamily::V6,
            Step::ReplaceNeigh { neigh: Neigh { addr, .. }, .. } | Step::DelNeigh { addr, .. } => {
                addr.is_ipv6()
            }
            Step::SetSysctl { key, .. } => key.starts_with("net/ipv6/"),
            Step::KeepRouterAdvertisements { .. } => true,
            _ => false,
        }
    }

    /// Whether the step changes what the host shares with other programs: their firewalls, or the order of routing rules.
    pub(super) fn concerns_others(&self) -> bool {
        matches!(
            self,
            Step::OpenChain { .. }
                | Step::CloseChain { .. }
                | Step::AddDockerZone
                | Step::JoinZone { .. }
                | Step::LeaveZone { .. }
                | Step::AddRule { ns: Ns::Host, .. }
                | Step::DelRule { ns: Ns::Host, .. }
        )
    }

    /// Whether the step only deletes: if its namespace is gone, there is nothing left to do.
    pub fn removes(&self) -> bool {
        matches!(
            self,
            Step::DeleteNetns { .. }
                | Step::ReleaseNetns { .. }
                | Step::DeleteLink { .. }
                | Step::DelAddr { .. }
                | Step::DelRoute { .. }
                | Step::DelRule { .. }
                | Step::DelFdb { .. }
                | Step::DelNeigh { .. }
                | Step::CloseChain { .. }
                | Step::DeleteTable { .. }
                | Step::FlushConntrack { .. }
                | Step::DelEspState { .. }
                | Step::DelEspPolicy { .. }
                | Step::DelWireguardPeer { .. }
        )
    }
}
