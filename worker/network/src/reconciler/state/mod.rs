//! The reconciler's state between passes. Blocks, so it runs on a blocking thread.

mod check;
mod pass;

pub(super) use check::CHECK_INTERVAL;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

use ebpf::sockets::MAX_NETWORKS;
use gossip::PeerView;
use kernel::{
    Changes, Family, IpFamily, Kernel, Ns, Observed, Scope,
    copies::TableCopies,
    facts::{bridge_netfilter, has_legacy_iptables, ipv6},
    features,
    guard::TranslationGuard,
};
use proto::model::{
    HandoverStep, Network, NetworkId, OverlayEncryption, Owner, Port, PortConfig, Protocol, WireguardEnd,
    Workload, WorkloadId,
};

use super::{
    Config, RecentRepairs, SandboxInfo, SandboxRequest, Status, chosen_gateway,
    fast_path::FastPath,
    gateway::GatewayStore,
    needs_swarm,
    pairs::Pairs,
    policies::{self, Policies},
    ports::Ports,
    table::TableCache,
    translation::AtSockets,
    warm_up::WarmUp,
};
use crate::{
    desired::{
        DnsPorts, DriverState, GatewaySettings, GatewaySubnets, LocalFacts, LocalSandbox, Member,
        NodeDesired, Senders, Translation, Underlay, needs_gateway_bridge, netns_file,
    },
    egress::Egress,
    error::{NetworkError, UnitError, UnitFailure},
    flows::{BorderCollector, Collector, Flows},
    keys::DataKeys,
    plan::{
        self, Known, Obstacle, Surplus, UnitKey, firewall::DroppingChain, names::Names, overlay,
        rulesets::SANDBOX_TABLE, underlay::FormerMembers,
    },
    services::{Published, ServiceTable},
};

/// How much a pass observes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// Only what has changed in the desired state.
    Changes,
    /// Also the host's tables and devices, those of all networks, and wherever the kernel reports a change.
    Light,
    /// The same, and all in the namespaces whose turn it is in the round with this number.
    Round(u64),
    /// All units, with the elements of their tables.
    All,
}

/// The result of a pass.
#[derive(Default)]
pub(super) struct Outcome {
    pub table: Arc<ServiceTable>,
    pub failed_networks: BTreeSet<NetworkId>,
    /// How other nodes reach this node's WireGuard device.
    pub wireguard: Option<WireguardEnd>,
    pub is_warming_up: bool,
}

pub(super) struct State {
    kernel: Arc<dyn Kernel>,
    config: Config,
    local: LocalFacts,
    /// This machine's membership, while it is in a swarm.
    member: Option<Member>,
    /// The kernel may contain objects that were wanted since this start but no longer are.
    needs_cleanup: bool,
    /// Opened on first use, when it is clearer which subnets are free.
    store: Option<GatewayStore>,
    ports: Ports,
    /// Ports of new sandboxes, which are reserved but lead nowhere yet.
    unopened: BTreeMap<WorkloadId, Vec<PortConfig>>,
    /// The mesh's ports that were reserved last.
    reserved: Arc<Published>,
    /// The interfaces at which some of them are published.
    publishing_interfaces: BTreeSet<String>,
    at_sockets: AtSockets,
    fast_path: FastPath,
    policies: Policies,
    egress: Arc<Egress>,
    collector: Collector,
    border_collector: BorderCollector,
    known: Known,
    surplus: Surplus,
    /// What the kernel has reported, and the next check is to look at.
    noticed: Option<BTreeMap<Ns, Changes>>,
    /// The last desired state, and the gossip view from which it was computed.
    last: Option<(NodeDesired, Arc<PeerView>)>,
    table: TableCache,
    failed: BTreeMap<UnitKey, UnitError>,
    /// Networks whose devices were created or failed. Interfaces on them may be affected, and are checked next time.
    networks_to_recheck: BTreeSet<NetworkId>,
    dropping: Vec<DroppingChain>,
    /// A routing rule that takes the mesh's packets.
    overruled: Option<(UnitKey, Obstacle)>,
    members: FormerMembers,
    /// Kinds of encryption that the kernel is known to support.
    encrypts: BTreeSet<OverlayEncryption>,
    /// What other nodes are told about this node's WireGuard device; none = its key has to be read.
    wireguard: Option<WireguardEnd>,
    pairs: Pairs,
    /// While there is one, nothing is removed.
    warm_up: Option<WarmUp>,
    /// Set while there may be translated connections. The inner value is none if the kernel does not support the guard.
    guard: Option<Option<TranslationGuard>>,
    /// It is not known yet whether the node is in a swarm, so nothing of a swarm is removed.
    undecided: bool,
    /// The swarm's tables as they were found meanwhile.
    copies: Option<TableCopies>,
    /// After the last pass, tables may contain more than desired.
    removals_deferred: bool,
    /// Legacy iptables is loaded, of whose changes the kernel says nothing.
    has_legacy_iptables: bool,
    passes: u64,
    full_passes: u64,
    elements_written: u64,
    repairs: u64,
    recent_repairs: RecentRepairs,
    /// The first step of this pass in a unit that had worked before.
    first_step: Option<String>,
}

impl State {
    /// Changes nothing until [`State::enter`] or [`State::stand_alone`] is called.
    pub fn new(config: Config, kernel: Arc<dyn Kernel>) -> Self {
        let ports = Ports::open(&config.state_dir);
        let policies = Policies::open(&config.state_dir);
        let egress = Arc::new(Egress::open(Arc::clone(&kernel), names(&config), &config.netns_dir));
        let collector = Collector::new(&config);
        let local = LocalFacts {
            names: names(&config),
            netns_dir: config.netns_dir.clone(),
            gateway: GatewaySubnets::default(),
            gateway_settings: GatewaySettings::default(),
            networks: config.networks.clone(),
            sandboxes: BTreeMap::new(),
            ipv4_only: BTreeSet::new(),
            port_conflicts: BTreeSet::new(),
            handover: ports.handover().clone(),
            interfaces: BTreeMap::new(),
            bridge_netfilter: bridge_netfilter(),
            ipv6: ipv6(),
            header_writes: features::header_writes(),
            egress_hook: features::egress_hook(),
            settled: false,
            firewall_compat: config.firewall_compat,
            bridge_settings: config.bridge_settings.clone(),
            vxlan_members_only: config.vxlan_members_only,
            fast_path: config.fast_path.is_some(),
            former_members: BTreeSet::new(),
            policies: BTreeMap::new(),
            default_clients: policies.stored_default(),
        };
        Self {
            kernel,
            at_sockets: AtSockets::new(config.translator.clone()),
            fast_path: FastPath::new(config.fast_path.clone()),
            border_collector: BorderCollector::new(Arc::clone(&collector.flows), Arc::clone(&egress)),
            collector,
            policies,
            egress,
            ports,
            config,
            local,
            member: None,
            needs_cleanup: false,
            store: None,
            unopened: BTreeMap::new(),
            reserved: Arc::default(),
            publishing_interfaces: BTreeSet::new(),
            known: Known::new(),
            surplus: Surplus::default(),
            noticed: None,
            last: None,
            table: TableCache::default(),
            failed: BTreeMap::new(),
            networks_to_recheck: BTreeSet::new(),
            dropping: Vec::new(),
            overruled: None,
            members: FormerMembers::default(),
            encrypts: BTreeSet::new(),
            wireguard: None,
            pairs: Pairs::default(),
            warm_up: None,
            guard: None,
            undecided: false,
            copies: None,
            removals_deferred: false,
            has_legacy_iptables: has_legacy_iptables(),
            passes: 0,
            full_passes: 0,
            elements_written: 0,
            repairs: 0,
            recent_repairs: RecentRepairs::default(),
            first_step: None,
        }
    }

    /// Enters a swarm. Removes sandboxes of tasks, and on its networks, that are not in `keep`. On a node that has served before, removals
    /// wait for a while, because gossip does not know all other nodes yet.
    pub fn enter(&mut self, member: Member, keep: &[WorkloadId]) -> Result<(), NetworkError> {
        self.store()?;
        self.forget(keep);
        (self.member, self.needs_cleanup) = (Some(member), true);
        self.encrypts.clear();
        let serving = |o: Observed| o.link(&Ns::Host, &self.local.names.mesh_device).is_some();
        let is_restart = !keep.is_empty() || self.kernel.observe(&Scope::host()).is_ok_and(serving);
        self.warm_up = is_restart.then(|| WarmUp::since(Instant::now()));
        Ok(())
    }

    /// Leaves the swarm, and removes everything that was there for it.
    pub fn stand_alone(&mut self) {
        self.forget(&[]);
        self.member = None;
        self.members = FormerMembers::default();
        self.policies.set_default(&mut self.local, None);
        self.warm_up = None;
    }

    /// Resets the state that belongs to another membership, or to none.
    fn forget(&mut self, keep: &[WorkloadId]) {
        let gone = self.local.sandboxes.values().filter(|s| needs_swarm(&s.workload, &s.networks));
        let gone = gone.map(|s| s.workload.id.clone()).filter(|id| !keep.contains(id));
        for id in gone.collect::<Vec<_>>() {
            self.dismiss(&id);
        }
        self.last = None;
        self.table = TableCache::default();
        self.known = Known::new();
        self.failed.clear();
        self.local.settled = true;
    }

    /// Whether nothing here needs a network, now or before. The kernel is left alone then: another daemon in the same
    /// namespace may use the same names.
    pub fn is_idle(&self) -> bool {
        let local = &self.local;
        let needs_none = local.sandboxes.is_empty() && local.networks.is_empty();
        self.member.is_none() && needs_none && self.config.gateway.is_none() && !self.needs_cleanup
    }

    /// Replaces the local networks.
    pub fn set_networks(&mut self, networks: BTreeMap<NetworkId, Arc<Network>>) {
        // If there were none before and after, nothing can be left behind.
        self.needs_cleanup |= !(self.local.networks.is_empty() && networks.is_empty());
        self.local.networks = networks;
        self.table.local_changed();
    }

    pub fn set_undecided(&mut self, undecided: bool) {
        self.undecided = undecided;
        if !undecided {
            self.copies = None;
        }
    }

    pub fn set_underlay(&mut self, underlay: Underlay) {
        if let Some(member) = &mut self.member {
            member.underlay = underlay;
        }
    }

    pub fn set_data_keys(&mut self, keys: DataKeys) {
        if let Some(member) = &mut self.member {
            member.keys = keys;
        }
    }

    /// Its subnets and the workloads' host numbers.
    fn store(&mut self) -> Result<&mut GatewayStore, NetworkError> {
        if self.store.is_none() {
            let opened =
                GatewayStore::open(&self.config, &self.local.names.gateway_bridge, self.kernel.as_ref())?;
            (self.local.gateway, self.local.gateway_settings) = (opened.subnets(), opened.settings());
            self.store = Some(opened);
        }
        self.store.as_mut().ok_or(NetworkError::Stopping)
    }

    /// Replaces the gateway bridge by the one that a user has created, or by an automatic one once it is needed.
    pub fn set_gateway(&mut self, made: Option<Arc<Network>>) -> Result<(), NetworkError> {
        let on_it = self.local.sandboxes.values().find(|s| s.gateway_host.is_some());
        let holder = match (&self.member, on_it) {
            // It is not known yet which sandboxes from before this start are still in use.
            _ if !self.local.settled => Some("a container from before the daemon's start".to_owned()),
            (Some(_), _) => Some("this machine's swarm".to_owned()),
            (None, Some(s)) => Some(s.workload.described()),
            (None, None) => None,
        };
        if let Some(holder) = holder {
            return Err(NetworkError::GatewayInUse(holder));
        }
        let seen = self.kernel.observe(&Scope::host()).map_err(|e| NetworkError::Host(e.into()))?;
        for step in seen.ns(&Ns::Host).iter().flat_map(|host| plan::gateway::removal(&self.local.names, host))
        {
            self.kernel.execute(&step).map_err(|e| NetworkError::Host(e.into()))?;
        }
        GatewayStore::forget_all(&self.config)?;
        (self.config.gateway, self.store) = (made, None);
        self.local.names = names(&self.config);
        (self.local.gateway, self.local.gateway_settings) = Default::default();
        // Nothing that is known about the kernel's state is valid any more.
        self.last = None;
        self.known = Known::new();
        self.failed.remove(&UnitKey::Gateway);
        if self.config.gateway.is_some() {
            self.store()?;
        }
        Ok(())
    }

    /// Adds a sandbox to the desired state; an existing one gets the new workload.
    pub fn admit(&mut self, request: SandboxRequest) -> Result<(), NetworkError> {
        // Whoever has asked was stopped with the membership, so nobody would remove this sandbox.
        if self.member.is_none() && needs_swarm(&request.workload, &request.networks) {
            return Err(NetworkError::NoSwarm(request.workload.name.clone()));
        }
        policies::check(&request, &self.local).map_err(NetworkError::Policy)?;
        self.add(request, false)
    }

    /// The same for a container that has run since before the daemon started.
    pub fn readmit(&mut self, request: SandboxRequest) -> Result<(), NetworkError> {
        self.add(request, true)
    }

    fn add(&mut self, request: SandboxRequest, runs: bool) -> Result<(), NetworkError> {
        let SandboxRequest { workload, networks, guest } = request;
        for network in &networks {
            self.must_encrypt(network)?;
        }
        let gateway_host = match needs_gateway_bridge(&workload, &networks) {
            true => Some(self.store()?.number(&workload.id)?),
            false => None,
        };
        let before = self.local.sandboxes.get(&workload.id);
        let dns = before.and_then(|s| s.dns);
        let is_inherited = before.map_or(runs, |s| s.is_inherited);
        let mut host_ports = before.map(|s| s.host_ports.clone()).unwrap_or_default();
        if host_ports.is_empty() && !self.unopened.contains_key(&workload.id) {
            // The supervisor of a running container may ask before the daemon has listed what to keep.
            let runs = runs || (guest.is_some() && self.ports.has_chosen_for(&workload.id));
            host_ports = self.ports.publish(&workload, &networks, gateway_host.is_some(), runs)?;
            // A new container's ports open after its interfaces; a running one's stay open.
            if !(runs || guest.is_some() || host_ports.is_empty()) {
                self.unopened.insert(workload.id.clone(), std::mem::take(&mut host_ports));
            }
        }
        let (id, translation) = (workload.id.clone(), self.translation(&workload));
        let sandbox = LocalSandbox {
            workload,
            networks,
            gateway_host,
            host_ports,
            translation,
            dns,
            is_inherited,
            guest,
        };
        self.local.sandboxes.insert(id, sandbox);
        self.table.local_changed();
        Ok(())
    }

    /// Refuses encrypted networks if the kernel does not support their encryption.
    fn must_encrypt(&mut self, network: &Network) -> Result<(), NetworkError> {
        let (Some(by), Some(member)) = (overlay::encryption(network), &self.member) else { return Ok(()) };
        if self.encrypts.contains(&by) || network.spec.ingress {
            return Ok(());
        }
        let tried = match by {
            OverlayEncryption::Esp => features::esp(IpFamily::of(member.underlay.addr)),
            OverlayEncryption::Wireguard => features::wireguard(),
        };
        tried.map_err(|error| NetworkError::Encrypted {
            network: network.spec.name.clone(),
            cause: error.cause.to_string(),
        })?;
        self.encrypts.insert(by);
        Ok(())
    }

    /// How a sandbox's virtual IPs are translated. Existing ones keep their way, whatever the current setting is.
    fn translation(&self, workload: &Workload) -> Translation {
        // Containers of other runtimes are in other cgroups, to which our programs are not attached.
        let is_ours = !matches!(workload.owner, Owner::Runtime { .. });
        if !(self.at_sockets.is_on() && is_ours && workload.endpoints.len() <= MAX_NETWORKS) {
            return Translation::Table;
        }
        if let Some(before) = self.local.sandboxes.get(&workload.id) {
            return before.translation;
        }
        let ns = Ns::Path(self.local.netns_dir.join(netns_file(workload)));
        let table = (Family::Inet, SANDBOX_TABLE.to_owned());
        let has_table = |seen: Observed| seen.ns(&ns).is_some_and(|there| there.tables.contains_key(&table));
        match self.kernel.observe(&Scope::of([ns.clone()])).is_ok_and(has_table) {
            true => Translation::Table,
            false => Translation::Sockets,
        }
    }

    pub fn set_dns(&mut self, workload: &WorkloadId, ports: DnsPorts) {
        if let Some(sandbox) = self.local.sandboxes.get_mut(workload) {
            (sandbox.dns, sandbox.is_inherited) = (Some(ports), false);
            // The namespace is restored. The process id is no longer needed, and may be reused soon.
            sandbox.guest = None;
        }
    }

    pub fn set_host_ports(&mut self, workload: &WorkloadId, ports: Vec<PortConfig>) {
        if let Some(sandbox) = self.local.sandboxes.get_mut(workload) {
            sandbox.host_ports = ports;
        }
    }

    pub fn set_ipv4_only(&mut self, workload: WorkloadId, ipv4_only: bool) {
        match ipv4_only && self.local.sandboxes.contains_key(&workload) {
            true => self.local.ipv4_only.insert(workload),
            false => self.local.ipv4_only.remove(&workload),
        };
    }

    pub fn hand_over(&mut self, step: HandoverStep, ports: &[(Protocol, Port)]) -> Result<(), NetworkError> {
        self.ports.hand_over(step, ports)?;
        self.local.handover = self.ports.handover().clone();
        self.reserved = Arc::default();
        Ok(())
    }

    pub fn dismiss(&mut self, workload: &WorkloadId) {
        self.local.sandboxes.remove(workload);
        self.table.local_changed();
        if let Some(store) = &mut self.store {
            store.forget(workload);
        }
        self.unopened.remove(workload);
        self.local.ipv4_only.remove(workload);
        self.ports.unbind(workload);
    }

    /// The sandbox's data if it works, else the problem.
    pub fn info(&self, workload: &WorkloadId) -> Result<SandboxInfo, NetworkError> {
        if let Some(fault) = self.fault(workload) {
            return Err(fault);
        }
        let sandbox = self.last.as_ref().and_then(|(desired, _)| desired.sandboxes.get(workload));
        let sandbox = sandbox.ok_or(NetworkError::Stopping)?;
        let wanted = self.local.sandboxes.get(workload);
        let networks = wanted.map(|s| s.networks.as_slice()).unwrap_or_default();
        Ok(SandboxInfo {
            netns: sandbox.netns.clone(),
            networks: sandbox.networks().cloned().collect(),
            addrs: wanted
                .iter()
                .flat_map(|s| &s.workload.endpoints)
                .flat_map(|e| &e.addrs)
                .filter(|a| a.addr.is_ipv4() || sandbox.interfaces.iter().any(|i| i.addrs.contains(a)))
                .map(|a| a.addr)
                .collect(),
            gateway_addrs: sandbox.gateway.iter().flat_map(|l| &l.addrs).map(|a| a.addr).collect(),
            host_ports: wanted.map(|s| s.host_ports.clone()).unwrap_or_default(),
            is_internal: match networks.is_empty() {
                true => sandbox.gateway.is_none(),
                false => networks.iter().all(|n| n.spec.internal),
            },
            interfaces: sandbox.interfaces.iter().chain(&sandbox.gateway).cloned().collect(),
        })
    }

    /// The problem of a workload's sandbox, or of something that it depends on.
    pub fn fault(&self, workload: &WorkloadId) -> Option<NetworkError> {
        let sandbox = self.last.as_ref().and_then(|(desired, _)| desired.sandboxes.get(workload));
        let networks = sandbox.iter().flat_map(|s| s.networks()).map(|id| UnitKey::Network(id.clone()));
        // An overlay's failure explains that of the sandbox, so it comes first.
        let gateway = sandbox.filter(|s| s.gateway.is_some()).map(|_| UnitKey::Gateway);
        let at_sockets = sandbox.filter(|s| s.translation == Translation::Sockets).map(|_| UnitKey::Sockets);
        let own = [UnitKey::Bridges, UnitKey::Sandbox(workload.clone())];
        let bases = networks.chain(gateway).chain(own).chain(at_sockets);
        let failure = |key: UnitKey| Some(UnitFailure { error: self.failed.get(&key)?.clone(), key });
        bases.into_iter().find_map(failure).map(NetworkError::Unit)
    }

    /// The problem of a local network.
    pub fn network_fault(&self, network: &NetworkId) -> Option<UnitFailure> {
        let key = UnitKey::Network(network.clone());
        self.failed.get(&key).map(|error| UnitFailure { error: error.clone(), key })
    }

    /// A live node for which frames are encrypted, but from which nothing encrypted arrives.
    pub fn unheard(&self, view: &PeerView) -> Option<UnitFailure> {
        let (now, (desired, _)) = (Instant::now(), self.last.as_ref()?);
        let pairs = desired.encrypted_pairs().map(|(pair, _)| pair);
        let mut silent = pairs.filter(|pair| !self.pairs.is_heard(pair, now));
        silent.find_map(|(by, other)| {
            let node = view.nodes.values().find(|node| node.alive && node.vtep == other)?;
            let error = UnitError::Unheard(node.hostname.clone(), by);
            Some(UnitFailure { key: UnitKey::Pair(other), error })
        })
    }

    /// The problem of the gateway bridge.
    pub fn gateway_fault(&self) -> Option<NetworkError> {
        let error = self.failed.get(&UnitKey::Gateway)?.clone();
        Some(NetworkError::Unit(UnitFailure { key: UnitKey::Gateway, error }))
    }

    /// The problem of a table that has published ports.
    pub fn ports_fault(&self) -> Option<NetworkError> {
        let has_ports = |key: &UnitKey| matches!(key, UnitKey::Gateway | UnitKey::Mesh | UnitKey::Bridges);
        let (key, error) = self.failed.iter().find(|(key, _)| has_ports(key))?;
        Some(NetworkError::Unit(UnitFailure { key: key.clone(), error: error.clone() }))
    }

    pub fn flows(&self) -> Arc<Flows> {
        Arc::clone(&self.collector.flows)
    }

    pub fn egress(&self) -> Arc<Egress> {
        Arc::clone(&self.egress)
    }

    pub fn status(&self) -> Status {
        // Without a load balancer, sandboxes translate for themselves, and only the log tells.
        let failed = self.failed.iter().filter(|(key, _)| !matches!(key, UnitKey::Balancer(_)));
        let failed = failed.map(|(key, error)| UnitFailure { key: key.clone(), error: error.clone() });
        // These units have done all that they can, but no packet passes.
        let locked = self.dropping.iter().filter_map(|chain| Some((UnitKey::Firewall, chain.obstacle()?)));
        let blocked = locked.chain(self.overruled.clone());
        let failed = failed.chain(blocked.map(|(key, obstacle)| UnitFailure { key, error: obstacle.into() }));
        let is_true = |chain: &&DroppingChain| match chain.is_opened() {
            true => !self.failed.contains_key(&UnitKey::Firewall),
            false => chain.obstacle().is_none(),
        };
        Status {
            passes: self.passes,
            full_passes: self.full_passes,
            elements_written: self.elements_written,
            ipv6: self.local.ipv6,
            repairs: self.repairs,
            recent_repairs: self.recent_repairs.clone(),
            routed_devices: self
                .last
                .as_ref()
                .map(|(desired, _)| routed_devices(desired))
                .unwrap_or_default(),
            overdue_pairs: self.pairs.overdue(Instant::now()),
            failed: failed.collect(),
            port_conflicts: self.ports.conflicts(),
            dropping: self.dropping.iter().filter(is_true).cloned().collect(),
            pairs: self.pairs.verified(),
            worn_key: self.pairs.is_worn(),
            senders: self.last.as_ref().and_then(|(desired, _)| desired.senders.as_ref()).map(Senders::len),
            host_ports: self
                .local
                .sandboxes
                .iter()
                .filter(|(_, sandbox)| !sandbox.host_ports.is_empty())
                .map(|(workload, sandbox)| (workload.clone(), sandbox.host_ports.clone()))
                .collect(),
            restricted_ports: self
                .last
                .iter()
                .flat_map(|(desired, _)| desired.restricted_ports())
                .map(|(_, ports)| Arc::clone(ports))
                .collect(),
            gateway: self.local.gateway,
            last_gateway_host: self.store.as_ref().map_or(0, GatewayStore::last_number),
            gateway_places: self
                .local
                .sandboxes
                .iter()
                .filter_map(|(workload, s)| {
                    Some((workload.clone(), self.local.gateway.host(s.gateway_host?)))
                })
                .collect(),
            ..Status::default()
        }
    }

    /// Networks whose desired state has not been reached on this node.
    fn failed_networks(&self, desired: &NodeDesired) -> BTreeSet<NetworkId> {
        let mut out = BTreeSet::new();
        for key in self.failed.keys() {
            match key {
                UnitKey::Network(id) => _ = out.insert(id.clone()),
                UnitKey::Sandbox(id) => {
                    out.extend(desired.sandboxes.get(id).iter().flat_map(|s| s.networks()).cloned());
                }
                UnitKey::Sockets => {
                    let here = desired.sandboxes.values().filter(|s| s.translation == Translation::Sockets);
                    out.extend(here.flat_map(|s| s.networks()).cloned());
                }
                UnitKey::Mesh => out.extend(desired.mesh.as_ref().map(|m| m.id.clone())),
                UnitKey::Tunnel => {
                    let (by, all) = (Some(OverlayEncryption::Wireguard), desired.networks.values());
                    let behind = all.filter(
                        |n| matches!(&n.state, DriverState::Overlay { encryption, .. } if *encryption == by),
                    );
                    out.extend(behind.map(|n| n.id.clone()));
                }
                UnitKey::Gateway
                | UnitKey::Balancer(_)
                | UnitKey::FastPath
                | UnitKey::Egress
                | UnitKey::Bridges
                | UnitKey::Underlay
                | UnitKey::ClearText
                | UnitKey::Pair(_)
                | UnitKey::Leftovers
                | UnitKey::Transit
                | UnitKey::Policy
                | UnitKey::User
                | UnitKey::Firewall => {}
            }
        }
        out
    }
}

fn routed_devices(desired: &NodeDesired) -> Vec<String> {
    let gateway = desired.has_gateway_bridge().then_some(&desired.names.gateway_bridge);
    let mesh = desired.mesh.as_ref().map(|_| &desired.names.mesh_device);
    let bridges = desired.bridges().map(|bridge| &bridge.device);
    desired.underlay.dev.iter().chain(gateway).chain(mesh).chain(bridges).cloned().collect()
}

/// Names of this daemon's kernel objects. The user may choose that of the gateway bridge.
fn names(config: &Config) -> Names {
    let mut names = config.names.clone();
    if let Some(device) = config.gateway.as_deref().and_then(chosen_gateway::device) {
        names.gateway_bridge.clone_from(device);
    }
    names
}
