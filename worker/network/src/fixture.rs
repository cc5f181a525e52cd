//! A small cluster for tests: networks, services, tasks and gossip records.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use gossip::{EndpointRecord, EndpointState, NodeFact, PeerView};
use kernel::facts::BridgeNetfilter;
use proto::model::{Endpoint, Owner, Workload, WorkloadId, *};

use crate::{
    assigned::Assigned,
    desired::{GatewaySubnets, LocalFacts, LocalSandbox, Member, Swarm, Translation, Underlay},
    keys::DataKeys,
    plan::names::{Marks, Names},
};

/// A subnet with its first host as gateway.
fn subnet(text: &str) -> Subnet {
    let subnet: ipnet::IpNet = text.parse().unwrap();
    // For IPv6, `hosts()` includes the network's own address.
    let gateway = subnet.hosts().nth(usize::from(!subnet.addr().is_ipv4())).unwrap();
    Subnet { subnet, gateway, ip_range: None }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

pub fn id<T: std::str::FromStr<Err = InvalidId>>(text: &str) -> T {
    text.parse().unwrap()
}

/// Keys for encrypted overlays with these Lamport times.
pub fn data_keys(lamports: &[u64]) -> DataKeys {
    let key = |lamport: &u64| NetworkKey {
        subsystem: KeySubsystem::Data,
        lamport: *lamport,
        key: vec![*lamport as u8; 16],
    };
    DataKeys::new(&lamports.iter().map(key).collect::<Vec<_>>())
}

/// The inputs of one node.
#[derive(Debug, Clone)]
pub struct World {
    pub assigned: Assigned,
    pub view: PeerView,
    pub member: Member,
    pub local: LocalFacts,
}

impl Default for World {
    fn default() -> Self {
        Self::new()
    }
}

impl World {
    /// Node `a` (10.77.0.1) in a cluster with `ingress` and the overlay `app`.
    pub fn new() -> Self {
        Self::seen_by("a")
    }

    /// The same cluster, seen by another node.
    pub fn seen_by(me: &str) -> Self {
        let mut world = Self {
            assigned: Assigned { generation: 1, ..Assigned::default() },
            view: PeerView::default(),
            member: Member {
                me: id(me),
                underlay: Underlay::at(ip("10.77.0.1"), 4789, 51820),
                marks: Marks::default(),
                keys: data_keys(&[1, 2, 3]),
            },
            local: LocalFacts {
                names: Names::well_known(&format!("daemon-{me}")),
                netns_dir: "/run/rn-test/netns".into(),
                gateway: GatewaySubnets {
                    v4: "172.18.0.0/16".parse().unwrap(),
                    v6: "fd18::/64".parse().unwrap(),
                },
                gateway_settings: Default::default(),
                networks: BTreeMap::new(),
                sandboxes: BTreeMap::new(),
                ipv4_only: Default::default(),
                port_conflicts: Default::default(),
                handover: Default::default(),
                interfaces: Default::default(),
                bridge_netfilter: BridgeNetfilter::Off,
                ipv6: Default::default(),
                header_writes: kernel::features::HeaderWrites::Allowed,
                egress_hook: kernel::features::EgressHook::Present,
                settled: true,
                firewall_compat: true,
                bridge_settings: Default::default(),
                vxlan_members_only: true,
                fast_path: true,
                former_members: Default::default(),
                policies: Default::default(),
                default_clients: None,
            },
        };
        world.network("ingress", 4096, &["10.0.0.0/24", "fd00:1::/64"], true);
        world.network("app", 4097, &["10.0.1.0/24", "fd00:2::/64"], false);
        for (n, node) in ["a", "b", "c"].into_iter().enumerate() {
            let n = n + 1;
            world.node(node, &format!("10.77.0.{n}"), &[&format!("10.0.0.{n}"), &format!("fd00:1::{n}")]);
        }
        world
    }

    pub fn network(&mut self, name: &str, vni: u32, subnets: &[&str], ingress: bool) {
        let subnets = subnets.iter().map(|text| subnet(text));
        let network = Network {
            id: id(name),
            meta: Meta::default(),
            spec: NetworkSpec { name: name.into(), ingress, ..NetworkSpec::default() },
            allocation: Some(NetworkAllocation {
                vni: Vni(vni),
                mtu: 1450,
                subnets: subnets.collect(),
                driver_options: BTreeMap::new(),
            }),
            conditions: vec![],
        };
        self.assigned.networks.insert(id(name), Arc::new(network));
    }

    /// Makes an overlay encrypted, as if it had been created so.
    pub fn encrypt(&mut self, name: &str, by: OverlayEncryption) {
        let network = self.assigned.networks.get_mut(&id::<NetworkId>(name)).unwrap();
        let options = OverlayOptions { encryption: Some(by), ..OverlayOptions::default() };
        let made = Arc::make_mut(network);
        made.spec.driver = NetworkDriver::Overlay(options);
        // An MTU of 1500 minus VXLAN and this encryption over IPv4.
        made.allocation.as_mut().unwrap().mtu = match by {
            OverlayEncryption::Esp => 1424,
            OverlayEncryption::Wireguard => 1390,
        };
        let network = Arc::clone(network);
        for sandbox in self.local.sandboxes.values_mut() {
            let on = sandbox.networks.iter_mut().filter(|n| n.id == network.id);
            on.for_each(|n| *n = Arc::clone(&network));
        }
    }

    /// Adds a local bridge network.
    pub fn bridge(&mut self, name: &str, subnets: &[&str], options: BridgeOptions, internal: bool) {
        self.of_machine(name, subnets, NetworkDriver::Bridge(options), internal);
    }

    /// Adds a local network with any driver, whose gateways the user has chosen.
    pub fn of_machine(&mut self, name: &str, subnets: &[&str], driver: NetworkDriver, internal: bool) {
        let subnets: Vec<Subnet> = subnets.iter().map(|text| subnet(text)).collect();
        let asked = |s: &Subnet| IpamConfig {
            subnet: Some(s.subnet),
            gateway: Some(s.gateway),
            ..IpamConfig::default()
        };
        let mtu = if driver.parent().is_some() { 0 } else { 1500 };
        let spec = NetworkSpec {
            name: name.into(),
            driver,
            internal,
            ipam: subnets.iter().map(asked).collect(),
            ..NetworkSpec::default()
        };
        let network = Network {
            id: id(name),
            meta: Meta::default(),
            spec,
            allocation: Some(NetworkAllocation {
                vni: Vni(0),
                mtu,
                subnets,
                driver_options: BTreeMap::new(),
            }),
            conditions: vec![],
        };
        self.local.networks.insert(id(name), Arc::new(network));
    }

    /// Adds a container with host number `host` on each of these local networks. Unless `published` is 0, that port of the
    /// machine leads to its port 80.
    pub fn container(&mut self, name: &str, networks: &[&str], host: u32, published: Port) -> WorkloadId {
        // The namespace has the same name; ids have 64 characters.
        let container: ContainerId = id(&format!("{name:0<64}"));
        let networks: Vec<Arc<Network>> =
            networks.iter().map(|n| Arc::clone(&self.local.networks[&id::<NetworkId>(n)])).collect();
        let endpoint = |(number, network): (u32, &Arc<Network>)| {
            let subnets = &network.allocation.as_ref().unwrap().subnets;
            let addr = |s: &Subnet| SubnetAddr {
                // For IPv6, `hosts()` starts with the network's own address.
                addr: s.subnet.hosts().nth(host as usize - usize::from(s.subnet.addr().is_ipv4())).unwrap(),
                prefix: s.subnet.prefix_len(),
            };
            let addrs = subnets.iter().map(addr).collect();
            Endpoint {
                aliases: vec![format!("{name}-alias")],
                ..Endpoint::new(network.id.clone(), number, addrs)
            }
        };
        let port = PortConfig { target: 80, published, mode: PublishMode::Host, ..PortConfig::default() };
        let ports = if published == 0 { vec![] } else { vec![port] };
        let workload = Workload {
            id: WorkloadId::from(&container),
            name: name.into(),
            spec: ContainerSpec::default(),
            limits: Resources::default(),
            host_network: false,
            endpoints: (0..).zip(&networks).map(endpoint).collect(),
            ingress_addrs: vec![],
            ports: ports.clone(),
            desired: TaskState::Running,
            status: TaskStatus::default(),
            owner: Owner::User { container, attachment: None, auto_remove: false },
        };
        let workload = Arc::new(workload);
        let id = workload.id.clone();
        let sandbox = LocalSandbox {
            workload,
            networks,
            gateway_host: None,
            host_ports: ports,
            translation: Translation::Table,
            dns: None,
            is_inherited: false,
            guest: None,
        };
        self.local.sandboxes.insert(id.clone(), sandbox);
        id
    }

    /// The inputs from the swarm.
    pub fn swarm(&self) -> Swarm<'_> {
        Swarm { member: &self.member, assigned: &self.assigned, view: &self.view }
    }

    pub fn node(&mut self, name: &str, vtep: &str, ingress: &[&str]) {
        let ingress_addrs: Vec<IpAddr> = ingress.iter().map(|a| ip(a)).collect();
        if self.member.me == id(name) {
            let node = Node::new(id(name), NodeSpec::default());
            self.assigned.node = Some(Arc::new(Node { ingress_addrs: ingress_addrs.clone(), ..node }));
        }
        let fact = NodeFact {
            node: id(name),
            hostname: name.into(),
            vtep: ip(vtep),
            gossip_addr: std::net::SocketAddr::new(ip(vtep), 7946),
            ingress_addrs,
            host_addrs: vec![ip(vtep)],
            wireguard: Some(WireguardEnd { key: WireguardKey([name.as_bytes()[0]; 32]), port: 51820 }),
            networks: Default::default(),
            generation: 1,
            version: 1,
            settled: true,
            probes: false,
            pings: true,
            paces_probes: true,
            epoch: None,
            superseded: false,
            zone: String::new(),
            claims: Default::default(),
            left: false,
            alive: true,
            orphaned: false,
        };
        self.view.nodes.insert(id(name), Arc::new(fact));
    }

    pub fn set_alive(&mut self, node: &str, alive: bool) {
        Arc::make_mut(self.view.nodes.get_mut(&id::<NodeId>(node)).unwrap()).alive = alive;
    }

    /// Changes all records.
    pub fn edit_endpoints(&mut self, edit: impl Fn(&mut EndpointRecord)) {
        for before in self.view.endpoints.clone().iter() {
            let mut record = EndpointRecord::clone(before);
            edit(&mut record);
            self.view.endpoints.insert(Arc::new(record));
        }
    }

    /// Adds a service on `app`, with a mesh port unless `published` is 0.
    pub fn service(&mut self, name: &str, vips: &[&str], published: Port, aliases: &[&str]) {
        let mode = if vips.is_empty() { EndpointMode::DnsRr } else { EndpointMode::Vip };
        let port = PortConfig { target: 80, published, ..PortConfig::default() };
        let ports = if published == 0 {
            vec![]
        } else {
            vec![port.clone(), PortConfig { protocol: Protocol::Udp, ..port }]
        };
        let attachment = NetworkAttachmentConfig {
            target: "app".into(),
            aliases: aliases.iter().map(|a| (*a).into()).collect(),
            driver_opts: BTreeMap::new(),
        };
        let vip = Vip { network: id("app"), addrs: vips.iter().map(|a| ip(a)).collect() };
        let service = ServiceOutline {
            id: id(name),
            name: name.into(),
            labels: BTreeMap::new(),
            networks: vec![attachment],
            endpoint: EndpointSpec { mode, ports: ports.clone(), callers: None },
            ports,
            vips: if vips.is_empty() { vec![] } else { vec![vip] },
        };
        Arc::make_mut(&mut self.assigned.services).insert(id(name), Arc::new(service));
    }

    /// An existing service, to be modified.
    pub fn service_mut(&mut self, name: &str) -> &mut ServiceOutline {
        Arc::make_mut(Arc::make_mut(&mut self.assigned.services).get_mut(&id::<ServiceId>(name)).unwrap())
    }

    /// Names the service's first port.
    pub fn name_port(&mut self, service: &str, name: &str) {
        self.service_mut(service).endpoint.ports[0].name = name.into();
    }

    /// Adds task `service.slot` on `node`, with host number `host` on `app` and on `ingress`.
    pub fn task(&mut self, service: &str, slot: u64, node: &str, host: u32, state: EndpointState) -> TaskId {
        let task: TaskId = id(&format!("{service}{slot}"));
        let on = |v4: &str, v6: &str| vec![ip(&format!("{v4}.{host}")), ip(&format!("{v6}::{host:x}"))];
        for (network, addrs) in [("app", on("10.0.1", "fd00:2")), ("ingress", on("10.0.0", "fd00:1"))] {
            let record = EndpointRecord {
                network: id(network),
                task: task.clone(),
                node: id(node),
                service: id(service),
                service_name: service.into(),
                task_name: format!("{service}.{slot}.{task}"),
                slot,
                addrs,
                aliases: vec![],
                task_aliases: vec![format!("short{task}")],
                state,
                seq: 1,
                as_of: Default::default(),
                ipv4_only: false,
                is_silent: false,
            };
            self.view.endpoints.insert(Arc::new(record));
        }
        if self.member.me == id(node) {
            let prefixed = |addr: IpAddr| SubnetAddr { addr, prefix: if addr.is_ipv4() { 24 } else { 64 } };
            let made = Task {
                slot,
                spec_version: Revision(1),
                allocation: Some(TaskAllocation {
                    attachments: vec![Attachment {
                        network: id("app"),
                        addrs: on("10.0.1", "fd00:2").into_iter().map(prefixed).collect(),
                        aliases: vec![],
                    }],
                    ingress_addrs: on("10.0.0", "fd00:1"),
                    ports: vec![],
                }),
                node_id: Some(id(node)),
                ..Task::new(task.clone(), id(service), service.into())
            };
            let app: &str = "app";
            self.local.sandboxes.insert(
                WorkloadId::from(&task),
                LocalSandbox {
                    workload: Arc::new(Workload::of_task(&Arc::new(made))),
                    networks: self.assigned.networks.get(app).cloned().into_iter().collect(),
                    gateway_host: Some(host),
                    host_ports: vec![],
                    translation: Translation::Table,
                    dns: None,
                    is_inherited: false,
                    guest: None,
                },
            );
        }
        task
    }
}
