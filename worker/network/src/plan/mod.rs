//! Planners: compute the steps from the observed state to the desired one. Pure.
//!
//! [`plan`] compares [`NodeDesired`] with what was observed and returns the necessary steps, grouped in [`Unit`]s that
//! succeed or fail independently. After a plan was carried out, the next one is empty.
//!
//! * [`names`]: names of our kernel objects, and the packet marks of the mesh.
//! * [`rulesets`]: the nftables tables. [`elements`]: their changing elements, in `layer`s. `content`: those that follow the
//!   swarm's changes. `balance`: distributes slots over backends.
//! * `gateway`, `mesh`, `underlay`, `encryption`, `tunnel`, [`vpn`], [`wireguard`], `balancer`, `sandbox`, `resolver`, `callers`, `firewall`: one
//!   planner per kind of object. [`sockets`]: the maps of the eBPF programs that translate virtual IPs at sockets. `fast_path`: the same for
//!   those of the mesh.
//! * The border: `clients` of published ports, containers' way out (`egress`), and the holder's part of an `egress_address`. Their rules
//!   are elements of a `classifier`.
//! * `mesh_rules`: the mesh's routing rules among those of others. `neighbours`: the size of the kernel's neighbour tables.
//! * `removals`: what a node leaves in the kernel while it does not know the swarm yet.
//! * `driver`: the table of network drivers. `bridge`, `lan`, `overlay`: the drivers. `plugin`: interfaces from plugins.
//!
//! The elements of tables and the forwarding entries of devices are compared with what was last written ([`Known`]). They
//! are read back from the kernel only if that is unknown, or for the periodic check.

use std::{collections::BTreeSet, fmt, net::IpAddr, path::Path, sync::Arc};

use kernel::{Family, Links, NamespaceScope, Ns, Observed, Scope, Step, facts::Ipv6};
use proto::model::{NetworkId, WorkloadId};

use crate::desired::{Callers, InterfaceLink, NodeDesired, Translation};

mod balance;
pub(crate) mod balancer;
mod bridge;
mod callers;
mod classifier;
mod clients;
mod content;
mod diff;
pub(crate) mod driver;
pub(crate) mod egress;
pub(crate) mod egress_address;
pub mod elements;
mod encryption;
pub(crate) mod fast_path;
pub mod firewall;
pub(crate) mod gateway;
mod known;
mod lan;
mod layer;
mod mesh;
mod mesh_replies;
pub(crate) mod mesh_rules;
pub mod names;
mod neighbours;
mod obstacle;
pub(crate) mod overlay;
mod plugin;
pub(crate) mod policy;
mod removals;
mod resolver;
pub mod rulesets;
mod sandbox;
pub mod sockets;
pub mod succession;
mod transit;
pub(crate) mod tunnel;
pub mod underlay;
pub mod vpn;
pub mod wireguard;

use content::Content;
pub use known::{DeviceKey, Forwarding, Known, TableKey};
pub use layer::{Layer, Layers};
pub use obstacle::Obstacle;
pub use removals::Surplus;

/// Identifies a unit: objects that are planned, changed and reported together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum UnitKey {
    /// Objects of this daemon that are no longer needed.
    Leftovers,
    /// The gateway bridge with masquerading and host-mode ports.
    Gateway,
    /// The routing mesh.
    Mesh,
    /// The eBPF programs of its fast path.
    FastPath,
    /// The table for local bridges and their published ports.
    Bridges,
    /// The host's forwarding, and the table that limits it to containers.
    Transit,
    /// The routing rules that make other programs' rules hold for containers.
    Policy,
    /// The table that restricts who may send VXLAN here.
    Underlay,
    /// The table that drops unencrypted frames of encrypted overlays.
    ClearText,
    /// ESP with the node at this data-path address.
    Pair(IpAddr),
    /// This node's WireGuard device and its peers.
    Tunnel,
    /// A network's devices.
    Network(NetworkId),
    /// An overlay's load balancer. It is looked at with its network.
    Balancer(NetworkId),
    /// A workload's sandbox.
    Sandbox(WorkloadId),
    /// Virtual IPs and resolvers of all sandboxes that translate at their sockets.
    Sockets,
    /// The tables with containers' rules for their way out.
    Egress,
    /// The administrator's table (`rn-user`).
    User,
    /// Our rules in other firewalls' forward chains.
    Firewall,
}

impl UnitKey {
    /// Whether the host as a whole needs this unit to carry traffic, not just a network or a workload.
    pub fn is_of_host(&self) -> bool {
        matches!(
            self,
            Self::Gateway
                | Self::Mesh
                | Self::Bridges
                | Self::Transit
                | Self::Policy
                | Self::Underlay
                | Self::ClearText
                | Self::Firewall
        )
    }
}

impl fmt::Display for UnitKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UnitKey::Leftovers => f.write_str("leftovers"),
            UnitKey::Gateway => f.write_str("gateway bridge"),
            UnitKey::Mesh => f.write_str("routing mesh"),
            UnitKey::FastPath => f.write_str("fast path of the routing mesh"),
            UnitKey::Bridges => f.write_str("bridges' firewall"),
            UnitKey::Transit => f.write_str("forwarding"),
            UnitKey::Policy => f.write_str("routing rules"),
            UnitKey::Underlay => f.write_str("senders of VXLAN"),
            UnitKey::ClearText => f.write_str("clear text of encrypted networks"),
            UnitKey::Pair(addr) => write!(f, "encryption with {addr}"),
            UnitKey::Tunnel => f.write_str("WireGuard"),
            UnitKey::Network(id) => write!(f, "network {id}"),
            UnitKey::Balancer(id) => write!(f, "load balancer of network {id}"),
            UnitKey::Sandbox(id) => write!(f, "sandbox of {} {id}", id.kind()),
            UnitKey::Sockets => f.write_str("virtual addresses at sockets"),
            UnitKey::Egress => f.write_str("rules for containers' way out"),
            UnitKey::User => f.write_str("administrator's table"),
            UnitKey::Firewall => f.write_str("other firewalls"),
        }
    }
}

/// Steps that are executed in order, until one fails.
#[derive(Debug, Clone, PartialEq)]
pub struct Unit {
    /// Identifies the unit.
    pub key: UnitKey,
    /// The steps; empty if nothing has to be done.
    pub steps: Vec<Step>,
    /// The content of tables and devices after these steps.
    pub known: Known,
    /// An object of somebody else that is in the way. There are no steps then.
    pub obstacle: Option<Obstacle>,
    /// This unit waits until that one is as desired.
    pub after: Option<UnitKey>,
}

impl Unit {
    fn new(key: UnitKey) -> Self {
        Self { key, steps: Vec::new(), known: Known::new(), obstacle: None, after: None }
    }
}

/// A plan for the whole node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// All planned units in order, including those without steps.
    pub units: Vec<Unit>,
}

impl Plan {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.units.iter().all(|u| u.steps.is_empty())
    }

    /// All steps, in order.
    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.units.iter().flat_map(|u| &u.steps)
    }
}

/// How much of the kernel's state a pass observes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Focus {
    /// Everything, with the elements of all tables.
    All,
    /// Only these units. For the others, table elements and forwarding entries are updated without looking at the kernel.
    Units(BTreeSet<UnitKey>),
}

impl Focus {
    /// Whether this unit is looked at.
    pub fn includes(&self, key: &UnitKey) -> bool {
        match self {
            Focus::All => true,
            Focus::Units(keys) => keys.contains(key),
        }
    }

    pub fn is_empty(&self) -> bool {
        matches!(self, Focus::Units(keys) if keys.is_empty())
    }

    /// The units that differ between two desired states in more than their elements.
    pub fn between(old: &NodeDesired, new: &NodeDesired) -> Self {
        if old.underlay != new.underlay || old.ipv6 != new.ipv6 || old.shares_ports != new.shares_ports {
            return Focus::All;
        }
        let mut keys = BTreeSet::new();
        if (old.gateway, old.gateway_settings) != (new.gateway, new.gateway_settings)
            || old.names != new.names
            || old.ports.restricted_gateway != new.ports.restricted_gateway
        {
            keys.insert(UnitKey::Gateway);
        }
        if !mesh::same_shape(old, new) {
            keys.extend([UnitKey::Mesh, UnitKey::Policy]);
        }
        let (had, has) = (old.bridges().next().is_some(), new.bridges().next().is_some());
        if had != has
            || old.names != new.names
            || bridge::has_exceptions(old) != bridge::has_exceptions(new)
            || old.ports.restricted_bridges != new.ports.restricted_bridges
        {
            keys.insert(UnitKey::Bridges);
        }
        if old.senders.is_some() != new.senders.is_some() || old.names != new.names {
            keys.insert(UnitKey::Underlay);
        }
        let gone_pair = encryption::between(old, new, &mut keys) | tunnel::between(old, new, &mut keys);
        for (id, network) in &new.networks {
            if !old.networks.get(id).is_some_and(|old| old.same_shape(network)) {
                keys.insert(UnitKey::Network(id.clone()));
            }
        }
        for (id, sandbox) in &new.sandboxes {
            if !old.sandboxes.get(id).is_some_and(|s| s.same_shape(sandbox)) {
                keys.insert(UnitKey::Sandbox(id.clone()));
            }
        }
        let gone = old.sandboxes.keys().any(|id| !new.sandboxes.contains_key(id))
            || old.networks.keys().any(|id| !new.networks.contains_key(id));
        let other_bridges =
            old.bridges().map(|bridge| &bridge.device).ne(new.bridges().map(|bridge| &bridge.device));
        if old.mesh.is_some() != new.mesh.is_some()
            || old.sandboxes.is_empty() != new.sandboxes.is_empty()
            || other_bridges
            || old.names != new.names
        {
            keys.insert(UnitKey::Firewall);
        }
        if other_bridges || old.routed_subnets().ne(new.routed_subnets()) || old.names != new.names {
            keys.extend([UnitKey::Transit, UnitKey::Policy]);
        }
        if gone || gone_pair || old.settled != new.settled {
            keys.insert(UnitKey::Leftovers);
        }
        Focus::Units(keys)
    }
}

/// What has to be observed for a plan.
pub fn scope(desired: &NodeDesired, known: &Known, focus: &Focus) -> Scope {
    let mut scope = Scope::default();
    let deep = *focus == Focus::All;
    let mut look = |ns: &Ns, links: Links, sysctls: Vec<String>, tables: &[(Family, &str)]| {
        let wanted = scope.namespaces.entry(ns.clone());
        let wanted =
            wanted.or_insert_with(|| NamespaceScope { links: Links::NONE, ..NamespaceScope::default() });
        wanted.links.add(links);
        wanted.sysctls.extend(sysctls);
        let unknown =
            |family: Family, table: &str| !known.tables.contains_key(&(ns.clone(), family, table.to_owned()));
        let tables = tables.iter().filter(|(family, table)| deep || unknown(*family, table));
        wanted.elements.extend(tables.map(|(family, table)| (*family, (*table).to_owned())));
    };
    if focus.includes(&UnitKey::Gateway) && desired.has_gateway_bridge() {
        let tables = [(Family::Inet, desired.names.gateway_table.as_str())];
        look(&Ns::Host, Links::All, gateway::sysctls(desired), &tables);
    }
    if focus.includes(&UnitKey::Mesh) {
        let table = desired.names.mesh_table.as_str();
        let tables = [(Family::Inet, table), (Family::Netdev, table)];
        look(&Ns::Host, Links::All, mesh::sysctls(desired), &tables);
    }
    if focus.includes(&UnitKey::Bridges) {
        look(&Ns::Host, Links::NONE, vec![], &[(Family::Inet, &desired.names.bridge_table)]);
    }
    if focus.includes(&UnitKey::Transit) {
        look(&Ns::Host, Links::All, transit::sysctls(), &[(Family::Inet, &desired.names.transit_table)]);
    }
    if focus.includes(&UnitKey::Policy) {
        look(&Ns::Host, Links::All, policy::sysctls(), &[(Family::Inet, &desired.names.policy_table)]);
    }
    if focus.includes(&UnitKey::Underlay) {
        look(&Ns::Host, Links::NONE, vec![], &[(Family::Inet, &desired.names.vxlan_table)]);
    }
    if focus.includes(&UnitKey::ClearText) {
        look(&Ns::Host, Links::NONE, vec![], &[(Family::Inet, &desired.names.clear_table)]);
    }
    for (key, links) in
        [(UnitKey::User, Links::NONE), (UnitKey::Firewall, Links::NONE), (UnitKey::Leftovers, Links::All)]
    {
        if focus.includes(&key) {
            look(&Ns::Host, links, vec![], &[]);
        }
    }
    for (id, network) in &desired.networks {
        if focus.includes(&UnitKey::Network(id.clone())) {
            let (links, sysctls) = (driver::of_state(&network.state).scope)(network);
            look(&network.ns, links, sysctls, &[]);
            if balancer::exists(network) {
                look(&network.ns, Links::NONE, balancer::sysctls(network), &balancer::TABLES);
                let marking =
                    [(Family::Netdev, rulesets::OVERLAY_TABLE), (Family::Bridge, rulesets::MARKING_TABLE)];
                look(&network.ns, Links::NONE, vec![], &marking);
            }
        }
    }
    for (id, sandbox) in &desired.sandboxes {
        if focus.includes(&UnitKey::Sandbox(id.clone())) {
            let mut tables = vec![match sandbox.translation {
                Translation::Table => (Family::Inet, rulesets::SANDBOX_TABLE),
                Translation::Sockets => resolver::TABLE,
            }];
            if matches!(sandbox.callers, Callers::Known(..)) {
                tables.push((Family::Inet, rulesets::CALLERS_TABLE));
            }
            look(&sandbox.netns.clone().into(), Links::All, vec![], &tables);
        }
    }
    // Of a sandbox's interfaces, the other ends alone, since there may be hundreds of other sandboxes.
    let sandboxes =
        desired.sandboxes.iter().filter(|(id, _)| focus.includes(&UnitKey::Sandbox((*id).clone())));
    let interfaces = sandboxes.flat_map(|(_, sandbox)| sandbox.interfaces.iter().chain(&sandbox.gateway));
    for (ns, link) in interfaces.map(|interface| interface.link.peer()) {
        let wanted = scope.namespaces.entry(ns.clone());
        let only_links =
            || NamespaceScope { links: Links::NONE, without_tables: true, ..NamespaceScope::default() };
        wanted.or_insert_with(only_links).links.add(Links::Named([link.to_owned()].into()));
    }
    if focus.includes(&UnitKey::Firewall) {
        firewall::add_scope(desired, scope.namespaces.entry(Ns::Host).or_default());
    }
    if focus.includes(&UnitKey::Mesh) && desired.mesh.is_some() {
        scope.namespaces.entry(Ns::Host).or_default().hidden_routes.extend(desired.bridged_subnets());
    }
    tunnel::add_scope(desired, focus, &mut scope);
    if encryption::is_looked_at(desired, focus) {
        scope.namespaces.entry(Ns::Host).or_default().esp = Some(desired.names.esp);
    }
    // The list of namespace files is needed wherever they are created or removed.
    let has_file = scope.namespaces.keys().any(|ns| ns.path().is_some());
    let is_listed = has_file || focus.includes(&UnitKey::Leftovers);
    scope.netns_dir = is_listed.then(|| desired.netns_dir.clone());
    scope
}

/// Computes the steps from `observed`, which contains what [`scope`] asked for, to `desired`.
pub fn plan(desired: &NodeDesired, observed: &Observed, known: &Known, focus: &Focus) -> Plan {
    let content = Arc::new(known.content.clone().unwrap_or_default().following(desired, observed));
    let planner = Planner { desired, observed, known, content: &content };
    let mut units = Vec::new();
    // Published ports go before their sandboxes. In between, a client would get no answer at all, and wait for seconds.
    units.extend((!focus.includes(&UnitKey::Gateway)).then(|| gateway::update(&planner)));
    units.extend((!focus.includes(&UnitKey::Bridges)).then(|| bridge::update_table(&planner)));
    if focus.includes(&UnitKey::Leftovers) {
        units.push(planner.leftovers());
    }
    // Before the devices, so that only members' frames are accepted from the beginning, and those of every member that the
    // devices know.
    units.push(if focus.includes(&UnitKey::Underlay) {
        underlay::plan(&planner)
    } else {
        underlay::update(&planner)
    });
    // Likewise before the devices, and before the keys: until there are keys, frames wait.
    units.push(if focus.includes(&UnitKey::ClearText) {
        encryption::plan(&planner)
    } else {
        encryption::update(&planner)
    });
    units.extend(encryption::pairs(&planner, focus));
    units.extend(tunnel::plan(&planner, focus));
    units.extend(focus.includes(&UnitKey::Transit).then(|| transit::plan(&planner)));
    units.extend(focus.includes(&UnitKey::Policy).then(|| policy::plan(&planner)));
    units.extend(focus.includes(&UnitKey::Gateway).then(|| gateway::plan(&planner)));
    units.push(if focus.includes(&UnitKey::Mesh) { mesh::plan(&planner) } else { mesh::update(&planner) });
    // Also before the devices, so that nothing passes a bridge unfiltered.
    units.extend(focus.includes(&UnitKey::Bridges).then(|| bridge::plan_table(&planner)));
    for (id, network) in &desired.networks {
        let driver = driver::of_state(&network.state);
        let balanced = balancer::exists(network).then_some(network);
        if focus.includes(&UnitKey::Network(id.clone())) {
            units.push((driver.plan)(&planner, network));
            units.extend(balanced.map(|network| balancer::plan(&planner, network)));
        } else {
            units.extend((driver.update)(&planner, network));
            units.extend(balanced.and_then(|network| balancer::update(&planner, network)));
        }
    }
    for (id, sandbox) in &desired.sandboxes {
        units.push(if focus.includes(&UnitKey::Sandbox(id.clone())) {
            sandbox::plan(&planner, sandbox)
        } else {
            sandbox::update(&planner, sandbox)
        });
    }
    if focus.includes(&UnitKey::User) {
        units.push(planner.user_table());
    }
    if focus.includes(&UnitKey::Firewall) {
        units.push(firewall::plan(&planner));
    }
    // Overlays have IPv6 on all nodes or on none, so a node that cannot have it leaves it out.
    if desired.ipv6 == Ipv6::Absent {
        units.iter_mut().for_each(|unit| unit.steps.retain(|step| !step.needs_ipv6()));
    }
    if let Some(first) = units.first_mut() {
        first.known.content = Some(content);
    }
    Plan { units }
}

/// MTU of Ethernet: the default for interfaces.
const ETHERNET: u32 = 1500;

/// Alias prefixes of links that belong to a network or workload.
const LINK_ALIASES: [&str; 4] = [gateway::ALIAS, bridge::DEVICE_ALIAS, bridge::PORT_ALIAS, lan::VLAN_ALIAS];

/// The planners' common input.
pub(crate) struct Planner<'a> {
    desired: &'a NodeDesired,
    observed: &'a Observed,
    known: &'a Known,
    content: &'a Content,
}

impl Planner<'_> {
    /// Removes objects with this daemon's mark that are no longer needed: namespaces, and links in the host's namespace. The
    /// gateway bridge stays.
    fn leftovers(&self) -> Unit {
        let mut unit = Unit::new(UnitKey::Leftovers);
        let (desired, observed) = (self.desired, self.observed);
        if !desired.settled {
            return unit;
        }
        // The swarm's VPN comes before the membership, which needs it.
        let has_vpn = desired.underlay.vpn.is_some()
            || observed
                .link(&Ns::Host, vpn::LINK)
                .is_some_and(|link| link.owned_by(&desired.names.daemon).is_some());
        let of_vpn = has_vpn.then(|| desired.netns_dir.join(crate::desired::TUNNEL_NETNS));
        let wanted: BTreeSet<&Path> = desired.netns_files().chain(of_vpn.as_deref()).collect();
        let gone =
            observed.netns.iter().chain(&observed.stale).filter(|path| !wanted.contains(path.as_path()));
        unit.steps.extend(gone.flat_map(|path| sandbox::forget(path)));
        // After everything that could send encrypted frames was removed.
        unit.steps.extend(encryption::leftovers(self));

        let interfaces = desired.sandboxes.values().flat_map(|s| s.interfaces.iter().chain(&s.gateway));
        let ports = interfaces.filter_map(|interface| match &interface.link {
            InterfaceLink::Veth(port) => Some(port.name.as_str()),
            InterfaceLink::SubInterface(..) | InterfaceLink::Plugin(_) => None,
        });
        let devices = desired.bridges().map(|b| b.device.as_str()).chain(lan::parents(desired));
        let kept: BTreeSet<&str> = ports.chain(devices).collect();
        let host = observed.ns(&Ns::Host);
        for (name, link) in host.iter().flat_map(|h| &h.links) {
            // Other parts of the daemon also create links; the alias tells which ones are ours.
            let object = link.owned_by(&desired.names.daemon).unwrap_or_default();
            let is_ours = LINK_ALIASES.iter().any(|begin| object.starts_with(begin));
            if is_ours && !kept.contains(name.as_str()) {
                unit.steps.push(match link.others_marks(&desired.names.daemon) {
                    Some(alias) => Step::SetAlias { ns: Ns::Host, link: name.clone(), alias },
                    None => Step::DeleteLink { ns: Ns::Host, link: name.clone() },
                });
            }
        }
        unit
    }

    /// The administrator's table, and Docker's chain for the same purpose: created once, then never touched.
    fn user_table(&self) -> Unit {
        let mut unit = Unit::new(UnitKey::User);
        let key = (Family::Inet, rulesets::USER_TABLE.to_owned());
        if !self.desired.bridge_settings.has_rules() && !self.desired.has_gateway_bridge() {
            return unit;
        }
        if self.observed.ns(&Ns::Host).is_some_and(|h| !h.tables.contains_key(&key)) {
            unit.steps.push(Step::RunNft { ns: Ns::Host, script: rulesets::user() });
            unit.steps.extend(self.desired.firewall_compat.then_some(Step::AddDockerUser));
        }
        unit
    }

    /// The virtual IPs of a network.
    fn services(&self, network: &NetworkId) -> Layer {
        self.content.services.get(network).map(|made| made.value.clone()).unwrap_or_default()
    }

    /// Updates a table whose state was not observed.
    fn known_update(&self, unit: &mut Unit, key: TableKey, layers: Layers) {
        if self.known.tables.contains_key(&key) {
            unit.steps.extend(diff::update(&key, &layers, None, self.known));
            unit.known.tables.insert(key, layers);
        }
    }
}

#[cfg(test)]
mod tests;
