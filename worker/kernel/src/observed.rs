//! What exists in Linux, as plain data.
//!
//! Routes are reported only if they have our protocol number. Tables and links are all reported, since we must not
//! use a name that is taken: [`Link::owned_by`] and [`Table::digest`] tell which are ours.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::PathBuf,
};

use ipnet::IpNet;
use proto::model::{Mac, SubnetAddr};

use super::{
    esp::EspObserved,
    firewalld::Zones,
    ruleset::{Element, Family},
    step::{FdbEntry, IpFamily, Neigh, Ns, PortFlags, Route, Rule, SubInterface, Vxlan},
    wireguard::WireguardObserved,
};

/// What to look at.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope {
    /// The namespaces, and what to read in each.
    pub namespaces: BTreeMap<Ns, NamespaceScope>,
    /// Directory whose namespace files are listed.
    pub netns_dir: Option<PathBuf>,
    /// Also look into the namespaces in `netns_dir`.
    pub descend: bool,
}

impl Scope {
    /// Only the daemon's own namespace.
    pub fn host() -> Self {
        Self::of([Ns::Host])
    }

    /// Only these links of the daemon's own namespace.
    pub fn links(names: impl IntoIterator<Item = String>) -> Self {
        let links = Links::Named(names.into_iter().collect());
        let wanted = NamespaceScope { links, without_tables: true, ..NamespaceScope::default() };
        Self { namespaces: [(Ns::Host, wanted)].into(), ..Self::default() }
    }

    /// Only these namespaces.
    pub fn of(namespaces: impl IntoIterator<Item = Ns>) -> Self {
        Self {
            namespaces: namespaces.into_iter().map(|ns| (ns, NamespaceScope::default())).collect(),
            ..Self::default()
        }
    }
}

/// What to read in a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NamespaceScope {
    /// Which links.
    pub links: Links,
    /// Values of these sysctls (keys as in [`Step::SetSysctl`](super::Step::SetSysctl)). With [`Links::All`], a `*` stands for
    /// `all`, `default` and each link that is neither rn's nor a bridge's port.
    pub sysctls: BTreeSet<String>,
    /// Leave out the tables. A firewall may have thousands of chains, and reading them takes milliseconds.
    pub without_tables: bool,
    /// With the tables, also what other firewalls have outside of nftables. That may need programs to be run.
    pub firewalls: bool,
    /// Elements of these tables, and whether their rules were altered. Needs a dump of each set, so only for repair and after a restart.
    pub elements: BTreeSet<(Family, String)>,
    /// ESP states and policies with this `reqid`.
    pub esp: Option<u32>,
    /// The peers of the WireGuard device of this name.
    pub wireguard: Option<String>,
    /// With [`Links::All`], the routes that packets to these subnets would take if the subnets had none of their own.
    pub hidden_routes: BTreeSet<IpNet>,
}

/// Which links to read. A machine may have hundreds, and reading all takes milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Links {
    /// All, with addresses, neighbours, forwarding entries, routes and rules.
    #[default]
    All,
    /// Only links with these names, and only their addresses and masters.
    Named(BTreeSet<String>),
}

impl Links {
    /// None.
    pub const NONE: Self = Self::Named(BTreeSet::new());

    /// Whether this link is among them.
    pub fn contains(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Named(names) => names.contains(name),
        }
    }

    /// Adds the links of `others`.
    pub fn add(&mut self, others: Self) {
        *self = match (std::mem::take(self), others) {
            (Self::Named(mut names), Self::Named(others)) => {
                names.extend(others);
                Self::Named(names)
            }
            (Self::All, _) | (_, Self::All) => Self::All,
        };
    }
}

/// What was found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    /// By namespace. If one that was asked for is missing here, it does not exist.
    pub namespaces: BTreeMap<Ns, NsObserved>,
    /// Files in the scope's `netns_dir` on which a namespace is mounted.
    pub netns: BTreeSet<PathBuf>,
    /// Other files there, left by a failed creation or a reboot. `DeleteNetns` removes them.
    pub stale: BTreeSet<PathBuf>,
}

impl Observed {
    /// What was found in a namespace.
    pub fn ns(&self, ns: &Ns) -> Option<&NsObserved> {
        self.namespaces.get(ns)
    }

    /// A link by namespace and name.
    pub fn link(&self, ns: &Ns, name: &str) -> Option<&Link> {
        self.ns(ns)?.links.get(name)
    }
}

/// What was found in one namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NsObserved {
    /// Links by name.
    pub links: BTreeMap<String, Link>,
    /// Our routes.
    pub routes: BTreeSet<Route>,
    /// The requested hidden routes, as far as there are any, each with its subnet as destination.
    pub hidden_routes: Vec<Route>,
    /// Our routing rules.
    pub rules: BTreeSet<Rule>,
    /// Other programs' routing rules, without those that lead to the namespace itself.
    pub foreign_rules: Vec<ForeignRule>,
    /// All nftables tables.
    pub tables: BTreeMap<(Family, String), Table>,
    /// The tables `filter` of iptables-legacy, if firewalls were requested.
    pub legacy: BTreeMap<IpFamily, Table>,
    /// Likewise the zones of firewalld, or why it does not tell them, if its table drops forwarded packets.
    pub zones: Option<Result<Zones, String>>,
    /// Values of the requested sysctls, as far as they exist.
    pub sysctls: BTreeMap<String, String>,
    /// ESP states and policies, if requested.
    pub esp: Option<EspObserved>,
    /// The requested WireGuard device, if it exists.
    pub wireguard: Option<WireguardObserved>,
}

impl NsObserved {
    /// The values of a sysctl with a `*`, by what that stands for.
    pub fn of_interfaces<'a>(&'a self, pattern: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let (before, after) = pattern.split_once('*').unwrap_or_default();
        let named = move |key: &'a str| key.strip_prefix(before)?.strip_suffix(after);
        self.sysctls.iter().filter_map(move |(key, value)| Some((named(key)?, value.as_str())))
    }

    /// The keys that those of a scope stand for.
    pub(crate) fn sysctl_keys(&self, wanted: &BTreeSet<String>) -> Vec<String> {
        let is_bridge =
            |name: &String| self.links.get(name).is_some_and(|link| link.kind == LinkKind::Bridge);
        let routed = self
            .links
            .iter()
            .filter(|(_, link)| !link.is_rns() && !link.master.as_ref().is_some_and(is_bridge));
        let names = Vec::from_iter(routed.map(|(name, _)| name.as_str()).chain(["all", "default"]));
        let (patterns, mut keys): (Vec<_>, Vec<_>) =
            wanted.iter().cloned().partition(|key| key.contains('*'));
        // A key cannot have a part that begins with a dot.
        for name in names.into_iter().filter(|name| !name.starts_with('.')) {
            keys.extend(patterns.iter().map(|pattern| pattern.replace('*', name)));
        }
        keys
    }
}

/// Another program's routing rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ForeignRule {
    /// The family.
    pub family: IpFamily,
    /// Priority; lower comes first.
    pub pref: u32,
    /// It only takes packets with this mark under this mask.
    pub fwmark: Option<(u32, u32)>,
    /// It has other conditions, such as an address or a device, or skips routes.
    pub is_narrow: bool,
    /// It only takes what the namespace itself sends (`iif lo`).
    pub is_for_host_only: bool,
    /// What it does, if it only leads to a table by addresses.
    pub lookup: Option<Rule>,
    /// What it selects, if that is a protocol or ports, with nothing but addresses besides.
    pub by_transport: Option<TransportSelector>,
}

/// The sources that a rule for a protocol or for ports takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransportSelector {
    /// `None` for all.
    pub from: Option<IpNet>,
    /// The lowest source port.
    pub first_port: u16,
    /// The highest.
    pub last_port: u16,
}

/// A network device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// Interface index, unique in its namespace.
    pub index: u32,
    /// What kind of device it is.
    pub kind: LinkKind,
    /// MTU in bytes.
    pub mtu: u32,
    /// MAC address; `None` for devices without one, such as tunnels.
    pub mac: Option<Mac>,
    /// The bridge to which it belongs.
    pub master: Option<String>,
    /// Its settings as a bridge port.
    pub port: Option<PortFlags>,
    /// Administratively up.
    pub up: bool,
    /// See [`alias`](super::alias).
    pub alias: Option<String>,
    /// Addresses, without link-local IPv6 ones.
    pub addrs: BTreeSet<SubnetAddr>,
    /// Those of its addresses that are deprecated: they work, but programs prefer others.
    pub deprecated: BTreeSet<SubnetAddr>,
    /// Those of its addresses whose subnet has lost the route that the kernel adds with them. Only with [`Links::All`].
    pub unrouted: BTreeSet<SubnetAddr>,
    /// Forwarding entries with a VTEP.
    pub fdb: BTreeSet<FdbEntry>,
    /// Permanent neighbours.
    pub neigh: BTreeMap<IpAddr, Mac>,
}

impl Link {
    /// The id of the object to which the link belongs, if this daemon made it or shares it with another.
    pub fn owned_by(&self, daemon: &str) -> Option<&str> {
        let marks = self.alias.as_deref()?.split(' ');
        marks
            .filter_map(|mark| mark.strip_prefix("rn:"))
            .find_map(|mark| mark.strip_prefix(daemon)?.strip_prefix(':'))
    }

    /// Whether any rn daemon has made it.
    pub fn is_rns(&self) -> bool {
        self.alias.as_deref().is_some_and(|alias| alias.starts_with("rn:"))
    }

    /// Whether it belongs to another rn daemon.
    pub fn is_others(&self, daemon: &str) -> bool {
        self.others_marks(daemon).is_some()
    }

    /// The marks of other rn daemons that share the link; `None` if there are none.
    pub fn others_marks(&self, daemon: &str) -> Option<String> {
        let own = super::alias(daemon, "");
        let marks = self.alias.as_deref().unwrap_or_default().split(' ');
        let others: Vec<&str> =
            marks.filter(|mark| mark.starts_with("rn:") && !mark.starts_with(&own)).collect();
        (!others.is_empty()).then(|| others.join(" "))
    }

    /// The permanent neighbours as a list.
    pub fn neighbours(&self) -> impl Iterator<Item = Neigh> {
        self.neigh.iter().map(|(addr, mac)| Neigh { addr: *addr, mac: *mac })
    }
}

/// A link's kind with its parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkKind {
    /// A bridge.
    Bridge,
    /// One end of a veth pair.
    Veth,
    /// A VXLAN device.
    Vxlan(Vxlan),
    /// A sub-interface, and its parent's index in the parent's namespace.
    SubInterface(SubInterface, u32),
    /// Another kind, by the kernel's name; empty for physical devices and `lo`.
    Other(String),
}

/// An nftables table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Table {
    /// Digest of the [`Ruleset`](super::Ruleset) that created it; `None` on tables that are not ours.
    pub digest: Option<String>,
    /// The kernel lets only the program that has created it change it.
    pub is_owned: bool,
    /// What its chain `DOCKER-USER` does.
    pub docker_user: DockerUser,
    /// Names of all chains except the markers.
    pub chains: BTreeSet<String>,
    /// Base chains: those attached to a hook.
    pub base_chains: Vec<BaseChain>,
    /// Its chains or rules are not known to be those with which it was created. Only checked if elements are requested.
    pub altered: bool,
    /// Elements by set, if requested.
    pub elements: Option<BTreeMap<String, BTreeSet<Element>>>,
}

/// The state of a table's chain [`DOCKER_USER`](super::forward::DOCKER_USER).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DockerUser {
    /// It has no rules, or does not exist.
    #[default]
    Empty,
    /// It has rules, and at most a rule of ours leads there.
    Unreached,
    /// It has rules, and somebody else's rule leads all forwarded packets there.
    Reached,
}

/// Number of the prerouting hook (`NF_INET_PRE_ROUTING`).
pub const PREROUTING: u32 = 0;
/// Number of the forward hook (`NF_INET_FORWARD`).
pub const FORWARD: u32 = 2;

/// A base chain: one attached to a hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BaseChain {
    /// Its name.
    pub name: String,
    /// `filter`, `nat` or `route`.
    pub kind: String,
    /// Number of the hook (`NF_INET_*`), such as [`FORWARD`].
    pub hook: u32,
    /// Lower comes first.
    pub priority: i32,
    /// It drops what no rule accepts: by its policy or, on the forward hook, by a rule without conditions.
    pub drops: bool,
    /// On the forward hook: number of our rules in it, by mark.
    pub marks: BTreeMap<String, usize>,
}
