//! The networks of this machine and those of the swarm as one set: users name them alike, but neither the
//! engine nor the managers know the other's.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use docker_api::{
    network::{
        self, NetworkCreateRequest, NetworkCreateResponse, NetworkEndpoint, NetworkInspect, ServiceInfo,
    },
    rn::EncryptedPair,
    time,
};
use gossip::{EndpointState, NodeFact, PeerView};
use node::engine::Engine;
use proto::{
    error::{ApiError, Kind, Reason},
    model::{
        BRIDGE_NETWORK, ContainerView, Definition, GATEWAY_NETWORK, HOST_NETWORK, IpamConfig, NO_NETWORK,
        Network, NetworkAttachmentConfig, NetworkDriver, NetworkId, NetworkScope, NetworkSpec, NodeId,
        OverlayOptions, RunState,
    },
    pb,
    rules::{self, network::is_gateway},
};

use crate::{
    managers::Managers,
    swarm::{Member, Swarm},
};

/// Driver of the network `host` in Docker's API.
const HOST: &str = "host";

/// A network that a container is connected to or disconnected from.
pub struct TargetNetwork {
    /// Its usual name.
    pub name: String,
    /// All names by which it may be given.
    pub names: Vec<String>,
    /// Its data, if known.
    network: Option<Network>,
}

impl TargetNetwork {
    /// The name by which a container has it, else its usual one.
    pub fn name_in(self, definition: &Definition) -> String {
        let used = definition.networks.iter().map(|n| &n.network).find(|name| self.names.contains(name));
        used.cloned().unwrap_or(self.name)
    }

    /// Refuses a network of the swarm that is for services only.
    pub fn check_attachable(&self) -> Result<(), ApiError> {
        self.network.as_ref().map_or(Ok(()), rules::network::attachable)
    }

    /// Also refuses predefined networks that are of no use to another runtime.
    pub fn check_for_cni(&self) -> Result<(), ApiError> {
        let name = self.name.as_str();
        if self.network.is_none() && ([HOST_NETWORK, NO_NETWORK].contains(&name) || is_gateway(name)) {
            let why = format!("network {name}: containers of other runtimes cannot use it");
            return Err(ApiError::invalid(why).help("create another network: rnctl network create"));
        }
        self.check_attachable()
    }
}

pub struct Networks {
    engine: Engine,
    managers: Managers,
    swarm: Swarm,
}

impl Networks {
    pub fn new(swarm: &Swarm) -> Self {
        Self { engine: swarm.context.engine.clone(), managers: Managers(swarm.clone()), swarm: swarm.clone() }
    }

    /// All networks, and whether they are in use. For the swarm's that is only found out `with_use`.
    pub async fn list(&self, with_use: bool) -> Result<Vec<(NetworkInspect, bool)>, ApiError> {
        let swarm = self.swarm_networks().await?;
        // A worker only knows networks that are in use.
        let used = match with_use {
            true => self.used().await.unwrap_or_else(|_| swarm.keys().map(ToString::to_string).collect()),
            false => BTreeSet::new(),
        };
        let swarm =
            swarm.values().map(|n| (network::network(n), n.spec.ingress || used.contains(n.id.as_str())));
        let local = self.shown_networks().await.into_iter().map(|n| {
            let local = self
                .engine
                .networks()
                .find(&n.id)
                .filter(|_| with_use && !network::PREDEFINED.contains(&n.name.as_str()));
            let is_used = local.is_none_or(|local| !self.engine.networks().addresses(&local.id).is_empty());
            (n, is_used)
        });
        Ok(swarm.chain(local).collect())
    }

    /// A network with this node's containers on it and, if `verbose`, its services.
    pub async fn inspect(
        &self,
        key: &str,
        scope: Option<NetworkScope>,
        verbose: bool,
    ) -> Result<NetworkInspect, ApiError> {
        let of_machine = if scope == Some(NetworkScope::Swarm) {
            // Whoever asks for a network of the swarm wants to use it for a service, which may use these too.
            rules::network::not_for_services(key).map_or(Ok(()), Err)?;
            [HOST_NETWORK, BRIDGE_NETWORK]
                .map(|name| network::of_machine(name, name, name, "swarm", self.engine.started_at()))
                .into()
        } else {
            self.shown_networks().await
        };
        let of_swarm =
            if scope == Some(NetworkScope::Local) { BTreeMap::new() } else { self.swarm_networks().await? };
        let all = of_swarm.values().map(network::network).chain(of_machine);
        let all = all.filter(|n| scope.is_none_or(|scope| n.scope == scope.as_str())).collect();
        let mut found = pick(all, &self.usual_name(key), |n| &n.id, |n| &n.name)?;
        let gossip = self.swarm.with_member(|m| (m.node_id(), m.worker.gossip().view().borrow().clone()));
        let (Some((id, _)), Some((me, view))) = (of_swarm.get_key_value(found.id.as_str()), gossip) else {
            return Ok(found);
        };
        if let Some((members, peers)) = self.engine.endpoints().on_swarm(id, &me, &view) {
            found = found.with_members(members).with_peers(peers.iter().map(|n| (&*n.hostname, n.vtep)));
        }
        if verbose {
            found.services = Some(self.services_on(&found, &view).await?);
            let encryption = self.encryption(id, &view);
            if !encryption.is_empty() {
                found.rn.get_or_insert_default().encryption = encryption;
            }
        }
        Ok(found)
    }

    /// The addresses that are assigned on a network. None if this node does not know them, as a worker.
    pub async fn assigned_on(&self, found: &NetworkInspect) -> Option<Vec<IpAddr>> {
        let id: NetworkId = found.id.parse().ok()?;
        let of_members = || {
            let members = found.containers.values();
            let texts =
                members.flat_map(|member| ["IPv4Address", "IPv6Address"].map(|key| member[key].as_str()));
            texts.filter_map(|text| text?.split('/').next()?.parse().ok()).collect()
        };
        if found.scope == NetworkScope::Local.as_str() {
            return Some(of_members());
        }
        let networks = if found.ingress { Vec::new() } else { vec![found.id.clone()] };
        let request = pb::ListTasksRequest { attached: true, networks, ..Default::default() };
        let (tasks, services) =
            (self.managers.tasks(request).await.ok()?, self.managers.services().await.ok()?);
        let nodes = if found.ingress { self.managers.nodes().await.ok()? } else { Vec::new() };
        let mut addrs: Vec<IpAddr> = nodes.into_iter().flat_map(|node| node.ingress_addrs).collect();
        let alive = tasks.into_iter().filter(|task| !task.status.state.is_terminal());
        for allocation in alive.filter_map(|task| task.allocation) {
            let here = allocation.attachments.into_iter().filter(|a| a.network == id);
            addrs.extend(here.flat_map(|a| a.addrs).map(|a| a.addr).chain(allocation.ingress_addrs));
        }
        let vips = services.iter().flat_map(|(service, _)| &service.allocation).flat_map(|a| &a.vips);
        addrs.extend(vips.filter(|vip| vip.network == id).flat_map(|vip| &vip.addrs));
        Some(addrs)
    }

    async fn services_on(
        &self,
        found: &NetworkInspect,
        view: &PeerView,
    ) -> Result<BTreeMap<String, ServiceInfo>, ApiError> {
        let Ok(services) = self.managers.services().await else {
            // A worker knows from gossip who is on its own networks.
            let running = view.endpoints.iter().filter(|e| e.network.as_str() == found.id);
            let running = running.filter(|e| e.state == EndpointState::Ready && view.is_alive(&e.node));
            let endpoints = running.map(|endpoint| NetworkEndpoint {
                service: endpoint.service.clone(),
                task: endpoint.task.clone(),
                name: endpoint.task_name.clone(),
                addrs: endpoint.addrs.clone(),
                host: view.nodes.get(&endpoint.node).map(|node| node.gossip_addr.ip()),
            });
            let assigned = self.engine.assigned();
            let services = assigned.services.values().map(|service| &**service);
            return Ok(network::services_on(found, services, endpoints.collect()));
        };
        // No task's spec names the ingress network.
        let networks = if found.ingress { Vec::new() } else { vec![found.id.clone()] };
        let request = pb::ListTasksRequest { attached: true, networks, ..Default::default() };
        let endpoints =
            network::endpoints(found, &self.managers.tasks(request).await?, &self.managers.nodes().await?);
        let services: Vec<_> = services.iter().map(|(service, _)| service.into()).collect();
        Ok(network::services_on(found, &services, endpoints))
    }

    /// Nodes with which this one exchanges encrypted frames of a network, and when that was last verified.
    fn encryption(&self, network: &NetworkId, view: &PeerView) -> Vec<EncryptedPair> {
        let assigned = self.engine.assigned();
        let driver = assigned.networks.get(network).map(|network| &network.spec.driver);
        let Some(NetworkDriver::Overlay(OverlayOptions { encryption: Some(by), .. })) = driver else {
            return Vec::new();
        };
        let status = self.engine.network_status();
        let there: BTreeSet<&NodeId> =
            view.endpoints.on(network).iter().map(|endpoint| &endpoint.node).collect();
        let nodes = there.into_iter().filter_map(|id| view.nodes.get(id));
        let pair = |node: &Arc<NodeFact>| {
            Some(EncryptedPair {
                node: node.hostname.clone(),
                address: node.vtep.to_string(),
                verified_at: status.pairs.get(&(*by, node.vtep))?.map(time::rfc3339),
            })
        };
        nodes.filter_map(pair).collect()
    }

    /// Finds a network. A worker does not know all of the swarm's networks, so unknown ones are accepted there, and checked
    /// by the managers when the container starts.
    pub async fn find(&self, key: String) -> Result<TargetNetwork, ApiError> {
        let own = self.local_networks();
        if let Ok(own) = pick(own, &key, |n| &n.id, |n| &n.name) {
            // A local or predefined network.
            return Ok(TargetNetwork {
                name: own.name.clone(),
                names: vec![own.id, key, own.name],
                network: None,
            });
        }
        let is_worker = self.swarm.with_member(Member::is_manager) == Some(false);
        let all = self.swarm_networks().await?.into_values().collect();
        match pick(all, &key, |n: &Network| n.id.as_str(), |n| &n.spec.name) {
            Ok(n) => {
                let name = n.spec.name.clone();
                let names = vec![n.id.to_string(), key, name.clone()];
                Ok(TargetNetwork { name, names, network: Some(n) })
            }
            Err(_) if is_worker => Ok(TargetNetwork { name: key.clone(), names: vec![key], network: None }),
            Err(error) => Err(error),
        }
    }

    /// Creates a network in the swarm or on this machine, depending on the driver. Names are unique across both.
    pub async fn create(&self, request: NetworkCreateRequest) -> Result<NetworkCreateResponse, ApiError> {
        let spec = self.spec_of(request).await?;
        let own = self.engine.networks();
        let mut warnings = Vec::new();
        let id = match spec.scope() {
            NetworkScope::Local => {
                let made = own.create(spec).await?;
                warnings.extend(network::warnings(&made.spec, &[]));
                made.id.to_string()
            }
            NetworkScope::Swarm => {
                let is_here = |name: &String| own.find(name).is_some_and(|n| n.spec.is_configuration());
                if let Some(from) = spec.config_from.as_ref().filter(|name| !is_here(name)) {
                    warnings.push(format!(
                        "this node has no configuration network {from:?}: create it before containers can \
                         use {} here",
                        spec.name
                    ));
                }
                let request = pb::CreateNetworkRequest { spec: Some((&spec).into()) };
                let made = self.managers.control().create_network(request).await.map_err(ApiError::from);
                // Docker's status, which is 503 for other requests to a node that is no manager.
                let made = made.map_err(|error| match error.is(Reason::Membership) {
                    true => ApiError { kind: Kind::Denied, reason: None, ..error },
                    false => error,
                });
                let id = made?.into_inner().id;
                // The network exists, so problems are only warnings.
                let nodes = self.managers.nodes().await.unwrap_or_default();
                warnings.extend(network::warnings(&spec, &nodes));
                warnings.extend(manager::without_ipv6(&spec, &nodes));
                id
            }
        };
        Ok(NetworkCreateResponse { id, warning: warnings.join("; ") })
    }

    /// The spec of a new network, with this daemon's defaults. Refuses the name of a network of the other scope.
    pub async fn spec_of(&self, request: NetworkCreateRequest) -> Result<NetworkSpec, ApiError> {
        let request = request.with_options(&self.swarm.context.live.borrow().network_options);
        let plugin = match request.plugin() {
            Some(driver) => Some(self.scope_of_plugin(driver, &request).await?),
            None => None,
        };
        let mut spec = request.spec(plugin)?;
        // A node that is no manager cannot ask, and hears so when it creates the network.
        if spec.ipv6_by_default
            && spec.scope() == NetworkScope::Swarm
            && self.managers.cluster().await.is_ok_and(|cluster| !cluster.spec.gives_overlays_ipv6())
        {
            (spec.ipv6, spec.ipv6_by_default) = (false, false);
        }
        let is_taken = match spec.scope() {
            NetworkScope::Local => self.swarm_networks().await?.values().any(|n| n.spec.name == spec.name),
            NetworkScope::Swarm => self.engine.networks().list().iter().any(|n| n.spec.name == spec.name),
        };
        if is_taken {
            let message = format!("network with name {} already exists", spec.name);
            return Err(ApiError::conflict(message).help("choose another name"));
        }
        Ok(spec)
    }

    /// The scope of a plugin's network. If the driver's scope is the swarm, a local network is created outside of a swarm or
    /// on request.
    async fn scope_of_plugin(
        &self,
        driver: &str,
        request: &NetworkCreateRequest,
    ) -> Result<NetworkScope, ApiError> {
        let scope = self.engine.plugins().scope(driver, &request.name).await?;
        let is_alone = self.swarm.with_member(|_| ()).is_none();
        let is_here = request.scope == "local" || (request.scope.is_empty() && is_alone);
        Ok(if is_here { NetworkScope::Local } else { scope })
    }

    pub async fn remove(&self, key: String) -> Result<(), ApiError> {
        let networks = self.engine.networks();
        if let Some(own) = networks.find(&key) {
            return networks.remove(&own.id).await;
        }
        if let Ok(predefined) = pick(self.local_networks(), &self.usual_name(&key), |n| &n.id, |n| &n.name) {
            if is_gateway(&predefined.name) {
                return networks.remove_gateway().await;
            }
            return Err(ApiError::denied(format!(
                "{} is a pre-defined network and cannot be removed",
                predefined.name
            )));
        }
        if self.swarm.with_member(Member::is_manager) != Some(true) {
            // Only managers can remove the swarm's networks, but one that is not here is simply missing.
            let known = self.swarm_networks().await?.into_values().collect();
            pick(known, &key, |n: &Network| n.id.as_str(), |n| &n.spec.name)?;
        }
        self.managers.control().remove_network(pb::RemoveRequest { key, force: false }).await?;
        Ok(())
    }

    pub async fn add_subnets(&self, key: String, subnets: Vec<IpamConfig>) -> Result<Network, ApiError> {
        if let Ok(own) = pick(self.local_networks(), &key, |n| &n.id, |n| &n.name) {
            return Err(ApiError::unsupported(format!(
                "network {}: subnets can only be added to networks of the swarm",
                own.name
            ))
            .help(format!(
                "remove the network and create it again with a larger subnet: rnctl network rm {}",
                own.name
            )));
        }
        let add_subnets = subnets.into_iter().map(Into::into).collect();
        let request = pb::UpdateNetworkRequest { key, add_subnets };
        Ok(self.managers.control().update_network(request).await?.into_inner().try_into()?)
    }

    /// Removes the `selected` networks that are unused, on a manager also the swarm's. Returns their names.
    pub async fn prune(&self, selected: impl Fn(&Network) -> bool) -> Result<Vec<String>, ApiError> {
        // Unlike in Docker, containers that do not run hold theirs too: they could not start without them.
        let named = self.engine.containers().named_networks();
        let is_named = |n: &Network| {
            /// A shorter key is a name.
            const SHORT_ID: usize = 12;
            named
                .iter()
                .any(|key| *key == n.spec.name || key.len() >= SHORT_ID && n.id.as_str().starts_with(key))
        };
        let selected = |network: &Network| selected(network) && !is_named(network);
        let mut deleted = self.engine.networks().prune(&selected).await;
        // A manager that has stopped for a full disk must not keep `system prune` from the images, which come next.
        if self.swarm.with_member(Member::is_working_manager) == Some(true) {
            let used = self.used().await?;
            for (id, n) in self.managers.networks().await? {
                if n.spec.ingress || used.contains(id.as_str()) || !selected(&n) {
                    continue;
                }
                match self
                    .managers
                    .control()
                    .remove_network(pb::RemoveRequest { key: id.to_string(), force: false })
                    .await
                {
                    Ok(_) => deleted.push(n.spec.name),
                    // A container started by hand uses it, or it was removed meanwhile.
                    Err(status) => match ApiError::from(status) {
                        error if matches!(error.kind, Kind::Precondition | Kind::NotFound) => {}
                        error => return Err(error),
                    },
                }
            }
        }
        Ok(deleted)
    }

    /// The swarm's networks: all on a manager, those in use here on a worker, none outside a swarm.
    async fn swarm_networks(&self) -> Result<BTreeMap<NetworkId, Network>, ApiError> {
        let mut networks = match self.swarm.with_member(Member::is_working_manager) {
            Some(true) => self.managers.networks().await?,
            Some(false) => {
                self.engine.assigned().networks.iter().map(|(id, n)| (id.clone(), (**n).clone())).collect()
            }
            None => BTreeMap::new(),
        };
        // For networks that each node sets up by itself, show this node's part.
        for network in networks.values_mut().filter(|n| n.spec.swarm_scoped) {
            if let Some(part) = self.engine.networks().get(&network.id) {
                *network = (*part).clone();
            }
        }
        Ok(networks)
    }

    /// Adds the ids of `host` and `none`, which the engine does not know as networks.
    pub fn identify(&self, container: &mut ContainerView) {
        for network in container.networks.iter_mut().filter(|_| container.run.state != RunState::Created) {
            let kind = match network.name.as_str() {
                HOST_NETWORK => 1,
                NO_NETWORK => 2,
                _ => continue,
            };
            network.id = self.machine_id(kind).parse().ok();
            if container.run.pid.is_some() {
                network.endpoint = container.definition.id.to_string();
            }
        }
    }

    /// Local networks, including predefined ones.
    fn local_networks(&self) -> Vec<NetworkInspect> {
        let since = self.engine.started_at();
        let own = |name: &str, id: &str, driver: &str| network::of_machine(name, id, driver, "local", since);
        let mut all =
            vec![own(HOST_NETWORK, &self.machine_id(1), HOST), own(NO_NETWORK, &self.machine_id(2), "null")];
        let endpoints = self.engine.endpoints();
        all.extend(endpoints.gateway().map(|(n, members)| network::network(&n).with_members(members)));
        let created = self.engine.networks().list();
        all.extend(created.iter().map(|n| network::network(n).with_members(endpoints.on_local(n))));
        all
    }

    /// Replaces this machine's ids of `host` and `bridge` by the names, which hold on every node. Clients that look a
    /// service's networks up in the list send those ids.
    pub fn name_predefined(&self, networks: &mut [NetworkAttachmentConfig]) {
        let bridge = self.engine.networks().find(BRIDGE_NETWORK);
        for network in networks {
            if network.target == self.machine_id(1) {
                network.target = HOST_NETWORK.into();
            } else if bridge.as_ref().is_some_and(|bridge| network.target == bridge.id.as_str()) {
                network.target = BRIDGE_NETWORK.into();
            }
        }
    }

    /// [`Self::local_networks`], with the subnets that the default bridge is going to get if it has not been used yet.
    async fn shown_networks(&self) -> Vec<NetworkInspect> {
        let mut all = self.local_networks();
        if let Some(bridge) = self.engine.networks().default_as_planned().await
            && let Some(shown) = all.iter_mut().find(|n| n.id == bridge.id.as_str())
        {
            *shown = network::network(&bridge);
        }
        all
    }

    /// The gateway bridge answers to both of its names.
    fn usual_name(&self, key: &str) -> String {
        match self.engine.networks().gateway() {
            _ if !is_gateway(key) => key.to_owned(),
            Some(made) => made.spec.name.clone(),
            None => GATEWAY_NETWORK.to_owned(),
        }
    }

    /// A stable id of 64 digits for a predefined network of this machine.
    fn machine_id(&self, kind: u8) -> String {
        format!("{kind:x}{:0<15.15}", self.swarm.context.daemon_id).repeat(4)
    }

    /// Networks used by services or by tasks that have not ended.
    async fn used(&self) -> Result<BTreeSet<String>, ApiError> {
        let mut used = BTreeSet::new();
        for (service, _) in self.managers.services().await? {
            used.extend(service.spec.task.networks.into_iter().map(|n| n.target));
        }
        let others = self.managers.networks().await?.into_keys().map(|id| id.to_string());
        let networks: Vec<String> = others.filter(|id| !used.contains(id)).collect();
        if !networks.is_empty() {
            let tasks = self.managers.tasks(pb::ListTasksRequest { networks, ..Default::default() }).await?;
            for task in tasks.into_iter().filter(|t| !t.status.state.is_terminal()) {
                used.extend(task.spec.networks.into_iter().map(|n| n.target));
            }
        }
        Ok(used)
    }
}

/// Finds an entry by id, name or id prefix.
fn pick<T>(
    list: Vec<T>,
    key: &str,
    id: impl Fn(&T) -> &str,
    name: impl Fn(&T) -> &str,
) -> Result<T, ApiError> {
    let found = list.iter().position(|n| id(n) == key).or_else(|| list.iter().position(|n| name(n) == key));
    let found = match found {
        Some(at) => Some(at),
        None => {
            let mut begins =
                list.iter().enumerate().filter(|(_, n)| !key.is_empty() && id(n).starts_with(key));
            let first = begins.next().map(|(at, _)| at);
            if begins.next().is_some() {
                return Err(ApiError::invalid(format!(
                    "network {key} is ambiguous (2 matches found based on ID prefix)"
                )));
            }
            first
        }
    };
    if found.is_none()
        && let Some(similar) = proto::rules::names::similar(key, list.iter().map(name))
    {
        return Err(not_found(key).help(format!("did you mean {similar}?")));
    }
    found.and_then(|at| list.into_iter().nth(at)).ok_or_else(|| not_found(key))
}

pub fn not_found(key: &str) -> ApiError {
    ApiError::not_found(format!("network {key} not found"))
}
