//! The desired state of this node's network: [`NodeDesired::compute`], a pure function of local facts and, in a swarm, of
//! the assignments and the gossip view. What grows with the swarm is in persistent maps, which
//! [follow](NodeDesired::following) those of an earlier state, so a change costs what it touches.
//!
//! Workloads come from [`LocalFacts::sandboxes`], not from the assignments. Their supervisors decide when a sandbox is
//! created and removed; a task that is being stopped keeps its network even if it is no longer assigned.

mod bridge_settings;
mod callers;
mod clients;
mod encryption;
mod gateway_settings;
mod interfaces;
mod links;
mod mesh;
mod mesh_ports;
mod peers;
mod ports;
mod senders;
mod sources;
mod underlay;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use gossip::PeerView;
use ipnet::IpNet;
use kernel::{
    Ns, Parent, SubInterface,
    facts::{BridgeNetfilter, Ipv6},
    features::{EgressHook, HeaderWrites},
};
use proto::model::{
    Mac, Network, NetworkId, NodeId, OverlayEncryption, Owner, Port, PortConfig, PortHandover, SubnetAddr,
    Vni, Workload, WorkloadId,
    policy::{Clients, Policy},
};

use crate::{
    assigned::Assigned,
    keys::DataKeys,
    plan::{
        driver,
        names::{Marks, Names},
    },
    services::ServiceTable,
};

pub use bridge_settings::BridgeSettings;
pub use callers::{Admission, CallerRules, Callers, KnownCallers, admission};
pub use clients::{RestrictedPort, RestrictedPorts, effective_clients};
pub use encryption::{Encryption, Pair, PairKey, TUNNEL_NETNS, Tunnel, TunnelPeer};
pub use gateway_settings::{GatewaySettings, GatewaySubnets};
pub use interfaces::{needs_gateway_bridge, way_out};
pub use mesh::{Mesh, MeshPeer, MeshPeers};
pub use mesh_ports::{MeshBackend, MeshPort, MeshPorts, MeshTargets};
pub use peers::{Peer, Peers};
pub use ports::{HostPort, PortTargets, PublishedPorts, Relayed, RelayedClients};
pub use senders::Senders;
use sources::Sources;
pub use underlay::{Underlay, UnderlayVpn, is_behind_nat, vxlan_sources};

/// This machine as a member of a swarm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// This node.
    pub me: NodeId,
    /// Address and device for VXLAN.
    pub underlay: Underlay,
    /// Packet marks of the mesh.
    pub marks: Marks,
    /// Keys of encrypted overlays.
    pub keys: DataKeys,
}

/// The inputs from a swarm.
#[derive(Debug, Clone, Copy)]
pub struct Swarm<'a> {
    /// This machine's membership.
    pub member: &'a Member,
    /// Its assignments.
    pub assigned: &'a Assigned,
    /// The endpoints and nodes known by gossip.
    pub view: &'a PeerView,
}

/// The ports on which a sandbox's resolver listens at 127.0.0.11; port 53 is redirected to them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DnsPorts {
    /// UDP.
    pub udp: Port,
    /// TCP.
    pub tcp: Port,
}

/// How a sandbox's virtual IPs, and port 53 of its resolver, are translated. Never changes during a sandbox's life, because
/// connections that one way has translated are unknown to the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Translation {
    /// When a program connects or sends, by eBPF programs on the daemon's cgroup.
    Sockets,
    /// By an nftables table in its network namespace.
    Table,
}

/// A sandbox that exists or should exist.
#[derive(Debug, Clone, PartialEq)]
pub struct LocalSandbox {
    /// The workload.
    pub workload: Arc<Workload>,
    /// Its networks.
    pub networks: Vec<Arc<Network>>,
    /// Its host number on the gateway bridge ([`GatewaySubnets::host`]); none = not connected to it.
    pub gateway_host: Option<u32>,
    /// Host-mode ports that are bound on this node.
    pub host_ports: Vec<PortConfig>,
    /// How its virtual IPs are translated.
    pub translation: Translation,
    /// Its resolver, once it listens.
    pub dns: Option<DnsPorts>,
    /// An earlier daemon has set it up, and this one does not know the resolver's ports yet.
    pub is_inherited: bool,
    /// A process in the namespace of the workload's previous run, which belongs to a container that shares its network.
    pub guest: Option<i32>,
}

/// Facts that only this machine knows.
#[derive(Debug, Clone)]
pub struct LocalFacts {
    /// Names of the kernel objects that this daemon creates.
    pub names: Names,
    /// Directory of the network namespaces' files: `<exec-root>/netns`.
    pub netns_dir: PathBuf,
    /// The gateway bridge; by default there is none.
    pub gateway: GatewaySubnets,
    /// The user's settings for the gateway bridge.
    pub gateway_settings: GatewaySettings,
    /// The machine's local networks, used or not.
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    /// Sandboxes that exist or should exist.
    pub sandboxes: BTreeMap<WorkloadId, LocalSandbox>,
    /// Workloads with published ports whose programs listen on IPv4 only.
    pub ipv4_only: BTreeSet<WorkloadId>,
    /// Published ports that another program uses on this node; we leave them alone.
    pub port_conflicts: BTreeSet<HostPort>,
    pub handover: PortHandover,
    /// Addresses of interfaces at which ports are published by name.
    pub interfaces: BTreeMap<String, BTreeSet<IpAddr>>,
    /// Whether the machine's firewall sees bridged frames (`br_netfilter`). If so, a connection from one task to a published
    /// port of another task here is translated while still on the bridge, and goes directly from port to port. Port
    /// isolation would block that, so the forward chain, which sees those frames too, separates the tasks instead.
    pub bridge_netfilter: BridgeNetfilter,
    /// Where the administrator has switched IPv6 off, the gateway bridge and the mesh do without it. Networks keep theirs.
    pub ipv6: Ipv6,
    /// Where they are refused, tables use NAT and `fwd` instead.
    pub header_writes: HeaderWrites,
    /// Without it, the mesh and encrypted overlays use other hooks.
    pub egress_hook: EgressHook,
    /// The supervisor has reported which sandboxes to keep. Until then, nothing is removed after a start.
    pub settled: bool,
    /// Add rules to other firewalls' forward chains that would drop our traffic.
    pub firewall_compat: bool,
    /// Settings for all bridges on this machine.
    pub bridge_settings: BridgeSettings,
    /// Accept VXLAN only from members.
    pub vxlan_members_only: bool,
    /// The mesh has its fast path.
    pub fast_path: bool,
    /// Addresses that members had until recently.
    pub former_members: BTreeSet<IpAddr>,
    /// The sandboxes' rules. A task whose service is gone keeps them, and has none here if that was so at the daemon's start.
    pub policies: BTreeMap<WorkloadId, Arc<Policy>>,
    /// The swarm's default for published ports.
    pub default_clients: Option<Clients>,
}

/// A network in use on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredNetwork {
    /// The network.
    pub id: NetworkId,
    /// MTU of its endpoints; 0 = that of the parent device.
    pub mtu: u32,
    /// Namespace of its devices: its own, or the host's.
    pub ns: Ns,
    /// The node's own addresses on it, which are the gateways of its subnets.
    pub gateways: Vec<SubnetAddr>,
    /// State that depends on the driver.
    pub state: DriverState,
}

impl DesiredNetwork {
    /// Whether two states differ only in where endpoints are and which virtual IPs there are.
    pub(crate) fn same_shape(&self, other: &Self) -> bool {
        let same_state = match (&self.state, &other.state) {
            (
                DriverState::Overlay { vni, encryption, .. },
                DriverState::Overlay { vni: other_vni, encryption: other, .. },
            ) => (vni, encryption) == (other_vni, other),
            (state, other) => state == other,
        };
        same_state && (self.mtu, &self.ns, &self.gateways) == (other.mtu, &other.ns, &other.gateways)
    }
}

/// Driver-specific state of a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DriverState {
    /// Spans the nodes by VXLAN.
    Overlay {
        /// VNI.
        vni: Vni,
        /// Endpoints on other nodes, by address.
        peers: Peers,
        /// Virtual IPs that are addresses of the bridge. It answers pings, and its load balancer gets the other packets.
        answered: Arc<BTreeSet<IpAddr>>,
        /// Encryption, if any. Frames never leave the node in the clear then.
        encryption: Option<OverlayEncryption>,
    },
    /// A bridge on this machine.
    Bridge(Bridge),
    /// A parent device, whose sub-interfaces are the endpoints.
    Lan(Parent),
}

/// A bridge on this machine, and what may pass it. Arrays are for IPv4 and IPv6.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bridge {
    /// Name of the device.
    pub device: String,
    /// Created by the administrator, who also chooses its addresses.
    pub existing: bool,
    /// Containers on it can reach each other.
    pub icc: bool,
    /// No traffic to or from anything beyond the bridge.
    pub internal: bool,
    /// The machine must not be reachable over it, not even at a link-local address.
    pub is_isolated: bool,
    /// The machine's firewall sees bridged frames (`br_netfilter`).
    pub frames_are_filtered: bool,
    /// Outgoing traffic is masqueraded.
    pub masquerade: [bool; 2],
    /// The source address that it gets then; none = that of the interface by which it leaves.
    pub sources: [Option<IpAddr>; 2],
    /// Some of the machine's interfaces reach published ports at the containers' own addresses.
    pub has_trusted: bool,
    /// All ports are reachable at the containers' own addresses, for hosts with a route to them.
    pub open: [bool; 2],
    /// Such hosts reach published ports there, and get answers to pings.
    pub routed: [bool; 2],
}

/// An interface of a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// The network; none = the gateway bridge.
    pub network: Option<NetworkId>,
    /// Its name in the sandbox.
    pub ifname: String,
    /// Its MAC, derived from its addresses; none = that of the parent device.
    pub mac: Option<Mac>,
    /// Its MTU; none = that of the parent device.
    pub mtu: Option<u32>,
    /// Its addresses.
    pub addrs: Vec<SubnetAddr>,
    /// Further on-link subnets: one segment carries all subnets of a network.
    pub routes: Vec<IpNet>,
    /// Further subnets, each with its next hop.
    pub routed: Vec<(IpNet, IpAddr)>,
    /// Next hops of its default routes.
    pub default_via: Vec<IpAddr>,
    /// Sysctls set when it is created: keys, separated by `/`, and values.
    pub sysctls: Vec<(String, String)>,
    /// Next hops for packets with a source address of this interface, if another interface has the default route. So answers
    /// leave by the interface on which the request arrived.
    pub answers_via: Vec<IpAddr>,
    /// The kind of device, and its other end.
    pub link: InterfaceLink,
}

/// The kind of device that an interface is. Determined by the network's driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InterfaceLink {
    /// One end of a veth pair, whose other end is a port of a bridge.
    Veth(BridgePort),
    /// A sub-interface of a parent device (macvlan, ipvlan).
    SubInterface(Parent, SubInterface),
    /// A device that a plugin has created, by its name in the host's namespace.
    Plugin(String),
}

impl InterfaceLink {
    /// Its other end, its parent, or the plugin's device before it is moved: namespace and name.
    pub fn peer(&self) -> (&Ns, &str) {
        match self {
            Self::Veth(port) => (&port.ns, &port.name),
            Self::SubInterface(parent, _) => (&parent.ns, &parent.link),
            Self::Plugin(device) => (&Ns::Host, device),
        }
    }
}

/// A port of a bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgePort {
    /// Namespace of the bridge.
    pub ns: Ns,
    /// The port's name.
    pub name: String,
    /// The part of its alias after the daemon's id.
    pub object: String,
    /// The bridge.
    pub bridge: String,
    /// Whether the port is isolated from other isolated ports; none = the kernel's default.
    pub isolated: Option<bool>,
}

/// The desired state of a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    /// The workload.
    pub workload: WorkloadId,
    /// Its namespace.
    pub netns: PathBuf,
    /// Set if the namespace belongs to another runtime, at this path. We only touch what carries our mark in it.
    pub borrowed: Option<PathBuf>,
    /// Its interfaces, one per network in the spec's order: `eth0`, `eth1`, …
    pub interfaces: Vec<Interface>,
    /// Its interface on the gateway bridge, numbered after the others.
    pub gateway: Option<Interface>,
    /// IPv6 addresses that nobody has asked for. They work, but are deprecated, so that programs choose IPv4 if they can
    /// (RFC 6724, section 6, rule 3).
    pub deprecated: Vec<IpAddr>,
    /// Its container may change its own network, as routers and VPNs do. Addresses that it adds, and its default routes, stay.
    pub administers: bool,
    /// Those of its ingress addresses to which the mesh's fast path leads.
    pub fast_path: Vec<IpAddr>,
    /// If it has published ports: the subnets to which its replies would not go through the gateway bridge's own address.
    /// Clients there get that address.
    pub shadowed: Vec<IpNet>,
    /// How its virtual IPs are translated.
    pub translation: Translation,
    /// Its resolver.
    pub dns: Option<DnsPorts>,
    /// See [`LocalSandbox::is_inherited`].
    pub is_inherited: bool,
    /// See [`LocalSandbox::guest`].
    pub guest: Option<i32>,
    /// Who may open connections to it over its overlays.
    pub callers: Callers,
    /// It has rules for its way out, and gets no interface unless those hold.
    pub is_confined: bool,
}

impl Sandbox {
    /// Its networks, in order.
    pub fn networks(&self) -> impl Iterator<Item = &NetworkId> + Clone {
        self.interfaces.iter().filter_map(|interface| interface.network.as_ref())
    }
}

/// The complete desired state, from which the planners work.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeDesired {
    /// Names of the kernel objects that this daemon creates.
    pub names: Names,
    /// Directory of the network namespaces' files.
    pub netns_dir: PathBuf,
    /// Unwanted objects of ours may be removed.
    pub settled: bool,
    /// Add rules to other firewalls' forward chains.
    pub firewall_compat: bool,
    /// Settings for all bridges on this machine.
    pub bridge_settings: BridgeSettings,
    /// The only addresses from which VXLAN is accepted; none = from anywhere, or this node uses none.
    pub senders: Option<Senders>,
    /// State for ESP-encrypted overlays; none if there are none here.
    pub encryption: Option<Encryption>,
    /// State for WireGuard-encrypted overlays; none if there are none here.
    pub tunnel: Option<Tunnel>,
    /// `br_netfilter` is loaded, which is enabled by default in new namespaces.
    pub bridge_netfilter: bool,
    /// See [`LocalFacts::ipv6`].
    pub ipv6: Ipv6,
    /// See [`LocalFacts::header_writes`].
    pub header_writes: HeaderWrites,
    /// See [`LocalFacts::egress_hook`].
    pub egress_hook: EgressHook,
    /// Address and device for VXLAN.
    pub underlay: Underlay,
    /// Subnets of the gateway bridge; the default if nobody here needs it.
    pub gateway: GatewaySubnets,
    /// The user's settings for the gateway bridge.
    pub gateway_settings: GatewaySettings,
    /// Packet marks of the mesh.
    pub marks: Marks,
    /// Networks with an endpoint here, and all local ones.
    pub networks: BTreeMap<NetworkId, DesiredNetwork>,
    /// Sandboxes here.
    pub sandboxes: BTreeMap<WorkloadId, Sandbox>,
    /// The routing mesh, once `ingress` exists and this node has addresses there.
    pub mesh: Option<Mesh>,
    /// Published ports of workloads here.
    pub ports: PublishedPorts,
    /// Some are also dockerd's, whose rules must not get them first.
    pub shares_ports: bool,
    /// The service table.
    pub table: Arc<ServiceTable>,
    callers: callers::Lists,
    sources: Sources,
}

impl NodeDesired {
    /// Computes the desired state. `swarm` is none outside a swarm. `table` must be [`ServiceTable::compute`] of the same
    /// inputs.
    pub fn compute(swarm: Option<Swarm<'_>>, local: &LocalFacts, table: Arc<ServiceTable>) -> Self {
        Self::following(None, swarm, local, table)
    }

    /// The same, by the changes since an earlier state.
    pub fn following(
        earlier: Option<&Self>,
        swarm: Option<Swarm<'_>>,
        local: &LocalFacts,
        table: Arc<ServiceTable>,
    ) -> Self {
        let sources = Sources::of(swarm, local);
        let earlier = earlier.filter(|earlier| earlier.sources.host == sources.host);
        let make = |network: &Network| {
            let mut made = (driver::of(&network.spec.driver).network)(network, swarm, local, &table)?;
            if let (DriverState::Overlay { peers, .. }, Some(swarm)) = (&mut made.state, swarm) {
                *peers = peers::following(earlier, network, &swarm.member.me, &sources);
            }
            Some(made)
        };
        let mut networks = BTreeMap::new();
        let mut sandboxes = BTreeMap::new();
        for (id, network) in &local.networks {
            networks.extend(make(network).map(|made| (id.clone(), made)));
        }
        let mut callers = callers::CallerLists::new(earlier, swarm, &sources);
        let underlay = swarm.map_or(Underlay::NONE, |swarm| swarm.member.underlay.clone());
        for (id, s) in &local.sandboxes {
            let s = &*interfaces::with_all_subnets(s, swarm);
            for network in s.networks.iter().filter(|n| !n.spec.ingress) {
                if networks.contains_key(&network.id) {
                    continue;
                }
                // The latest version of the network, if the managers know it.
                let newest = swarm.and_then(|swarm| swarm.assigned.networks.get(&network.id));
                if let Some(made) = make(newest.unwrap_or(network)) {
                    networks.insert(network.id.clone(), made);
                }
            }
            let sandbox = interfaces::sandbox(s, local, underlay.gateway_mtu());
            sandboxes.insert(id.clone(), Sandbox { callers: callers.of(s, local), ..sandbox });
        }
        let links = links::open(local);
        for (workload, own, route) in links.iter().flat_map(links::OpenLink::routes) {
            let interfaces = sandboxes.get_mut(workload).into_iter().flat_map(|s| &mut s.interfaces);
            interfaces.filter(|i| i.addrs.iter().any(|a| a.addr == own)).for_each(|i| i.routed.push(route));
        }
        let mesh = swarm.and_then(|swarm| mesh::following(earlier, swarm, local, &table, &sources));
        let tunnels =
            mesh.is_some() || networks.values().any(|n| matches!(n.state, DriverState::Overlay { .. }));
        let from_members = swarm.filter(|_| local.vxlan_members_only && tunnels);
        Self {
            names: local.names.clone(),
            senders: from_members.map(|swarm| senders::following(earlier, &swarm.member.underlay, &sources)),
            encryption: swarm.and_then(|swarm| encryption::encryption(swarm, &local.names, &networks)),
            tunnel: swarm.and_then(|swarm| encryption::tunnel(swarm, local, &networks)),
            netns_dir: local.netns_dir.clone(),
            // Before the managers have sent anything, it is unknown what can be removed.
            settled: local.settled && swarm.is_none_or(|swarm| swarm.assigned.generation != 0),
            underlay,
            gateway: local.gateway,
            gateway_settings: local.gateway_settings,
            marks: swarm.map(|swarm| swarm.member.marks).unwrap_or_default(),
            firewall_compat: local.firewall_compat,
            bridge_settings: local.bridge_settings.clone(),
            bridge_netfilter: local.bridge_netfilter != BridgeNetfilter::Absent,
            ipv6: local.ipv6,
            header_writes: local.header_writes,
            egress_hook: local.egress_hook,
            mesh,
            networks,
            sandboxes,
            ports: PublishedPorts::of(local, &links),
            shares_ports: !local.handover.is_empty(),
            table,
            callers: callers.into_lists(),
            sources,
        }
    }

    /// The number of addresses that tasks have on this node's networks, wherever they run.
    pub fn endpoint_addr_count(&self) -> usize {
        self.sources.view.endpoints.addr_count()
    }

    /// Whether the gateway bridge is needed here, or has been since this start.
    pub fn has_gateway_bridge(&self) -> bool {
        self.gateway != GatewaySubnets::default()
    }

    /// The files of all namespaces: those of networks, of WireGuard, and of sandboxes.
    pub fn netns_files(&self) -> impl Iterator<Item = &Path> {
        let shared = self.networks.values().map(|n| &n.ns).chain(self.tunnel.iter().map(|tunnel| &tunnel.ns));
        shared.filter_map(Ns::path).chain(self.sandboxes.values().map(|s| s.netns.as_path()))
    }

    /// The nodes for which ESP encrypts frames, by data-path address.
    pub fn pairs(&self) -> impl Iterator<Item = (&IpAddr, &Pair)> {
        self.encryption.iter().flat_map(|encryption| &encryption.pairs)
    }

    /// All nodes for which frames are encrypted, by data-path address.
    pub fn others(&self) -> impl Iterator<Item = &IpAddr> {
        self.pairs().map(|(other, _)| other)
    }

    /// The tables with ports that not everybody may connect to.
    pub fn restricted_ports(&self) -> impl Iterator<Item = (&String, &RestrictedPorts)> {
        let (names, ports) = (&self.names, &self.ports);
        let own = [
            (&names.gateway_table, &ports.restricted_gateway),
            (&names.bridge_table, &ports.restricted_bridges),
        ];
        let of_mesh = self.mesh.as_ref().map(|mesh| (&names.mesh_table, mesh.restricted()));
        of_mesh.into_iter().chain(own).filter(|(_, ports)| !ports.is_empty())
    }

    /// The bridges of local networks.
    pub fn bridges(&self) -> impl Iterator<Item = &Bridge> {
        self.networks.values().filter_map(|network| match &network.state {
            DriverState::Bridge(bridge) => Some(bridge),
            DriverState::Overlay { .. } | DriverState::Lan(_) => None,
        })
    }

    /// The IPv4 subnets of the bridges that this daemon has created. Machines elsewhere may have the same addresses.
    pub fn bridged_subnets(&self) -> impl Iterator<Item = IpNet> {
        let is_own =
            |n: &&DesiredNetwork| matches!(&n.state, DriverState::Bridge(bridge) if !bridge.existing);
        let local = self.networks.values().filter(is_own).flat_map(|n| &n.gateways).map(|own| own.subnet());
        let gateway = self.has_gateway_bridge().then_some(self.gateway.v4.into());
        local.filter(|subnet| subnet.addr().is_ipv4()).chain(gateway)
    }

    /// The subnets that the host routes to containers.
    pub fn routed_subnets(&self) -> impl Iterator<Item = IpNet> {
        let bridges =
            self.networks.values().filter(|network| matches!(network.state, DriverState::Bridge(_)));
        let local = bridges.flat_map(|network| &network.gateways).map(|own| own.subnet());
        let gateway = self.gateway.nets().into_iter().filter(|_| self.has_gateway_bridge());
        local
            .chain(gateway.filter(|net| net.addr().is_ipv4() || self.ipv6 == Ipv6::On).map(|net| net.trunc()))
    }
}

/// File name of a workload's namespace.
pub fn netns_file(workload: &Workload) -> String {
    match &workload.owner {
        Owner::Task(_) | Owner::User { .. } => workload.id.to_string(),
        Owner::Runtime { .. } => format!("{BORROWED_NETNS}{}", workload.id),
    }
}

impl LocalFacts {
    /// Path of a network's own namespace.
    pub fn network_netns(&self, network: &NetworkId) -> PathBuf {
        self.netns_dir.join(format!("{OVERLAY_NETNS}{network}"))
    }

    fn gateway_addrs(&self, sandbox: &LocalSandbox) -> impl Iterator<Item = SubnetAddr> + use<> {
        let (gateway, has_v6) =
            (self.gateway, self.ipv6 == Ipv6::On && !sandbox.workload.spec.disables_ipv6());
        let both = sandbox.gateway_host.into_iter().flat_map(move |n| gateway.host(n));
        both.filter(move |a| a.addr.is_ipv4() || has_v6)
    }
}

/// Prefix of the files of overlays' namespaces. A workload's file is named after its id alone.
pub const OVERLAY_NETNS: &str = "ov-";
/// Prefix of the files to which other runtimes' namespaces are bound.
pub const BORROWED_NETNS: &str = "cni-";
/// Name of the interface on the gateway bridge in such a namespace, chosen to avoid conflicts.
pub const BORROWED_GATEWAY: &str = "rn-gateway";

#[cfg(test)]
mod tests;
