//! The reconciler's state between passes. Blocks, so it runs on a blocking thread.

mod damage;
mod gateway;
mod pass;
mod sandboxes;
mod status;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

use gossip::PeerView;
use kernel::{
    Kernel, Ns, Observed, Scope, copies::TableCopies, facts::bridge_netfilter, guard::TranslationGuard,
};
use proto::model::{Network, NetworkId, NetworkScope, OverlayEncryption, Port, WireguardEnd, WorkloadId};

use super::{
    Config, fast_path::FastPath, flowtable::MeshFlowtable, gateway::GatewayStore, pairs::Pairs, ports::Ports,
    table::TableCache, translation::AtSockets, warm_up::WarmUp,
};
use crate::{
    desired::{GatewaySettings, GatewaySubnets, LocalFacts, LocalSandbox, Member, NodeDesired},
    error::{NetworkError, UnitError},
    keys::DataKeys,
    plan::{Known, UnitKey, firewall::DroppingChain, underlay::RecentMembers},
    services::{Published, ServiceTable},
};

/// How much a pass observes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// Only what has changed in the desired state.
    Changes,
    /// Also the host's tables and devices, those of all networks, and wherever the kernel reports a change.
    Light,
    /// Everything except the elements of tables.
    Everything,
    /// Everything.
    Elements,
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

pub(super) struct Engine {
    kernel: Arc<dyn Kernel>,
    config: Config,
    local: LocalFacts,
    /// This machine's membership, while it is in a swarm.
    member: Option<Member>,
    /// The kernel may contain objects that were wanted since this start but no longer are.
    served: bool,
    /// Opened on first use, when it is clearer which subnets are free.
    store: Option<GatewayStore>,
    ports: Ports,
    /// The mesh's ports that were reserved last.
    reserved: Arc<Published>,
    at_sockets: AtSockets,
    fast_path: FastPath,
    flowtable: MeshFlowtable,
    known: Known,
    /// The last desired state, and the gossip view from which it was computed.
    last: Option<(NodeDesired, Arc<PeerView>)>,
    table: TableCache,
    failed: BTreeMap<UnitKey, UnitError>,
    /// Networks whose devices were created or failed. Interfaces on them may be affected, and are checked next time.
    shaken: BTreeSet<NetworkId>,
    dropping: Vec<DroppingChain>,
    members: RecentMembers,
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
    blind: bool,
    passes: u64,
    repairs: u64,
}

impl Engine {
    /// Changes nothing until [`Engine::enter`] or [`Engine::stand_alone`] is called.
    pub fn new(config: Config, kernel: Arc<dyn Kernel>) -> Self {
        let local = LocalFacts {
            names: gateway::names(&config),
            netns_dir: config.netns_dir.clone(),
            gateway: GatewaySubnets::default(),
            gateway_settings: GatewaySettings::default(),
            networks: config.networks.clone(),
            sandboxes: BTreeMap::new(),
            port_conflicts: BTreeSet::new(),
            interfaces: BTreeMap::new(),
            bridge_netfilter: bridge_netfilter(),
            settled: false,
            firewall_compat: config.firewall_compat,
            bridge_settings: config.bridge_settings.clone(),
            vxlan_members_only: config.vxlan_members_only,
            fast_path: config.fast_path.is_some(),
            recent_members: BTreeSet::new(),
        };
        Self {
            kernel,
            at_sockets: AtSockets::new(config.translator.clone()),
            fast_path: FastPath::new(config.fast_path.clone()),
            flowtable: MeshFlowtable::new(config.flowtable),
            ports: Ports::open(&config.state_dir),
            config,
            local,
            member: None,
            served: false,
            store: None,
            reserved: Arc::default(),
            known: Known::new(),
            last: None,
            table: TableCache::default(),
            failed: BTreeMap::new(),
            shaken: BTreeSet::new(),
            dropping: Vec::new(),
            members: RecentMembers::default(),
            encrypts: BTreeSet::new(),
            wireguard: None,
            pairs: Pairs::default(),
            warm_up: None,
            guard: None,
            undecided: false,
            copies: None,
            blind: false,
            passes: 0,
            repairs: 0,
        }
    }

    /// Enters a swarm. Removes sandboxes of tasks, and on its networks, that are not in `keep`. On a node that has served before, removals
    /// wait for a while, because gossip does not know all other nodes yet.
    pub fn enter(&mut self, member: Member, keep: &[WorkloadId]) -> Result<(), NetworkError> {
        self.store()?;
        self.forget(keep);
        (self.member, self.served) = (Some(member), true);
        self.encrypts.clear();
        let serving = |o: Observed| o.link(&Ns::Host, &self.local.names.mesh_device).is_some();
        let served = !keep.is_empty() || self.kernel.observe(&Scope::host()).is_ok_and(serving);
        self.warm_up = served.then(|| WarmUp::since(Instant::now()));
        Ok(())
    }

    /// Leaves the swarm, and removes everything that was there for it.
    pub fn stand_alone(&mut self) {
        self.forget(&[]);
        self.member = None;
        self.members = RecentMembers::default();
        self.warm_up = None;
    }

    /// Resets the state that belongs to another membership, or to none.
    fn forget(&mut self, keep: &[WorkloadId]) {
        let of_swarm = |s: &&LocalSandbox| {
            s.workload.task().is_some() || s.networks.iter().any(|n| n.spec.scope() == NetworkScope::Swarm)
        };
        let gone = self.local.sandboxes.values().filter(of_swarm);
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
        self.member.is_none() && needs_none && self.config.gateway.is_none() && !self.served
    }

    /// Replaces the local networks.
    pub fn set_networks(&mut self, networks: BTreeMap<NetworkId, Arc<Network>>) {
        // If there were none before and after, nothing can be left behind.
        self.served |= !(self.local.networks.is_empty() && networks.is_empty());
        self.local.networks = networks;
        self.table.local_changed();
    }

    pub fn set_undecided(&mut self, undecided: bool) {
        self.undecided = undecided;
        match undecided {
            // Nobody looks for other firewalls' rules then.
            true => self.flowtable.close(),
            false => self.copies = None,
        }
    }

    pub fn set_vxlan_port(&mut self, port: Port) {
        if let Some(member) = &mut self.member {
            member.underlay.port = port;
        }
    }

    pub fn set_data_keys(&mut self, keys: DataKeys) {
        if let Some(member) = &mut self.member {
            member.keys = keys;
        }
    }

    #[cfg(test)]
    pub fn use_kernel(&mut self, kernel: Arc<dyn Kernel>) {
        self.kernel = kernel;
    }
}
