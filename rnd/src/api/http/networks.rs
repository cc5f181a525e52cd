//! Networks of the swarm and of this machine.

use std::collections::{BTreeMap, BTreeSet};

use ::network::workload::WorkloadId;
use axum::{extract::State, response::Response};
use docker_api::{
    network::{
        self, NetworkCreateRequest, NetworkCreateResponse, NetworkInspect, NetworkPruneResponse,
        connect::{Connect, Disconnect},
    },
    rn::NetworkUpdate,
};
use http::StatusCode;
use node::plugins::endpoint_id;
use proto::{
    error::{ApiError, Kind},
    model::{
        BRIDGE_NETWORK, EndpointSettings, GATEWAY_NETWORK, HOST_NETWORK, IpamConfig, NO_NETWORK, Network,
        NetworkId, NetworkScope, Timestamp,
    },
    pb, rules,
};
use serde_json::{Value, json};

use super::{
    Answer, Api,
    request::{Json, Key, Params, Version},
    respond::{Refusal, done, json as answer, json_with},
};
use crate::{local::networks::mac, swarm_state::SwarmState};

/// Driver of the network `host` in Docker's API.
const HOST: &str = "host";

impl Api {
    /// The swarm's networks: all on a manager, those in use here on a worker, none outside a swarm.
    async fn swarm_networks(&self) -> Result<BTreeMap<NetworkId, Network>, Refusal> {
        let assigned = match &*self.daemon.swarm_state.read().await {
            SwarmState::Active(member) if member.is_working_manager() => None,
            SwarmState::Active(_) => Some(self.daemon.engine.assigned()),
            SwarmState::Inactive
            | SwarmState::Pending(_)
            | SwarmState::Failed(_)
            | SwarmState::Changing(_) => return Ok(BTreeMap::new()),
        };
        let mut networks = match assigned {
            None => self.networks().await?,
            Some(assigned) => assigned.networks.iter().map(|(id, n)| (id.clone(), (**n).clone())).collect(),
        };
        // For networks that each node sets up by itself, show this node's part.
        for network in networks.values_mut().filter(|n| n.spec.swarm_scoped) {
            if let Some(part) = self.daemon.engine.networks().get(&network.id) {
                *network = (*part).clone();
            }
        }
        Ok(networks)
    }

    /// Local networks, including predefined ones.
    fn own_networks(&self) -> Vec<NetworkInspect> {
        let since = Timestamp(self.daemon.started_at);
        let own = |name: &str, id: &str, driver: &str| network::of_machine(name, id, driver, "local", since);
        let mut all =
            vec![own(HOST_NETWORK, &self.machine_id(1), HOST), own(NO_NETWORK, &self.machine_id(2), "null")];
        all.extend(self.local.gateway_bridge());
        all.extend(self.daemon.engine.networks().list().iter().map(|n| self.own_network(n)));
        all
    }

    /// A local network with its containers.
    fn own_network(&self, own: &Network) -> NetworkInspect {
        let there = self.daemon.engine.networks().addresses(&own.id);
        let by_hand = there.iter().filter_map(|(workload, addrs)| match workload {
            WorkloadId::Container(id) => Some((id, addrs)),
            WorkloadId::Task(_) => None,
        });
        let containers = by_hand.map(|(id, addrs)| {
            let seen = self.daemon.containers.watch(id).map(|seen| seen.borrow().clone());
            let workload = seen.as_ref().and_then(|seen| seen.workload.as_ref());
            let workload = workload.map(|workload| self.daemon.engine.networks().with_addresses(workload));
            let endpoint = workload.iter().flat_map(|w| &w.endpoints).find(|e| e.network == own.id);
            let other = self.daemon.containers.cni().get(id);
            let of_other = other.iter().flat_map(|other| &other.interfaces).find(|i| i.network == own.id);
            let chosen = endpoint.and_then(|e| e.mac).or_else(|| of_other?.settings.mac);
            let mac = mac(Some(own), chosen, addrs.iter().map(|a| a.addr));
            let addr = |v4: bool| addrs.iter().find(|a| a.addr.is_ipv4() == v4).map(ToString::to_string);
            let name = seen.as_ref().map(|seen| seen.definition.name.as_str());
            let name = name.or_else(|| other.as_ref().map(|other| other.name.as_str()));
            let shown = json!({
                "Name": name.unwrap_or_default(),
                "EndpointID": endpoint_id(&own.id, id.as_str()),
                "MacAddress": mac.map(|mac| mac.to_string()).unwrap_or_default(),
                "IPv4Address": addr(true).unwrap_or_default(),
                "IPv6Address": addr(false).unwrap_or_default(),
            });
            (id.to_string(), shown)
        });
        network::network(own, Some(&json!({"Containers": containers.collect::<serde_json::Map<_, _>>()})))
    }

    /// A stable id of 64 digits for a predefined network of this machine.
    fn machine_id(&self, kind: u8) -> String {
        format!("{kind:x}{:0<15.15}", self.daemon.context.daemon_id).repeat(4)
    }

    /// Networks used by services or by tasks that have not ended.
    async fn used(&self) -> Result<BTreeSet<String>, Refusal> {
        let mut used = BTreeSet::new();
        for (service, _) in self.services().await? {
            used.extend(service.spec.task.networks.into_iter().map(|n| n.target));
        }
        let others = self.networks().await?.into_keys().map(|id| id.to_string());
        let networks: Vec<String> = others.filter(|id| !used.contains(id)).collect();
        if !networks.is_empty() {
            let tasks = self.tasks_of(pb::ListTasksRequest { networks, ..Default::default() }).await?;
            for task in tasks.into_iter().filter(|t| !t.status.state.is_terminal()) {
                used.extend(task.spec.networks.into_iter().map(|n| n.target));
            }
        }
        Ok(used)
    }

    /// The scope of a plugin's network. If the driver's scope is the swarm, a local network is created outside of a swarm or
    /// on request.
    async fn scope_of_plugin(
        &self,
        driver: &str,
        request: &NetworkCreateRequest,
    ) -> Result<NetworkScope, Refusal> {
        let scope = self.daemon.engine.plugins().scope(driver, &request.name).await?;
        let is_alone = || async { self.local.membership_summary().await.state != "active" };
        let is_here = request.scope == "local" || (request.scope.is_empty() && is_alone().await);
        Ok(if is_here { NetworkScope::Local } else { scope })
    }
}

/// `GET /networks`.
pub async fn list(State(api): State<Api>, query: Params) -> Answer {
    let filters = query.filters(&network::FILTERS)?;
    network::check_filters(&filters)?;
    let (details, own) = (api.local.networks_in_use().await, api.own_networks());
    let swarm = api.swarm_networks().await?;
    // A worker only knows networks that are in use.
    let used = match filters.has("dangling") {
        true => api.used().await.unwrap_or_else(|_| swarm.keys().map(ToString::to_string).collect()),
        false => BTreeSet::new(),
    };
    let shown = swarm.values().map(|n| {
        // Docker's list contains neither.
        let detail = details.get(&n.id).map(|_| Value::Null);
        (network::network(n, detail.as_ref()), n.spec.ingress || used.contains(n.id.as_str()))
    });
    let all = shown.chain(own.into_iter().map(|n| (n, true)));
    answer(&all.filter(|(n, used)| network::matches(n, &filters, *used)).map(|(n, _)| n).collect::<Vec<_>>())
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
    let at = found.ok_or_else(|| ApiError::not_found(format!("network {key} not found")))?;
    list.into_iter().nth(at).ok_or_else(|| ApiError::not_found(format!("network {key} not found")))
}

/// `GET /networks/{id}`.
pub async fn inspect(State(api): State<Api>, Key(key): Key, query: Params) -> Answer {
    let scope = query.text("scope");
    if !matches!(scope, "" | "swarm" | "local" | "global") {
        return Err(ApiError::invalid(format!("invalid scope {scope:?}")).into());
    }
    // Whoever asks for a network of the swarm wants to use it for a service.
    if scope == "swarm"
        && let Some(error) = rules::network::not_for_services(&key)
    {
        return Err(error.into());
    }
    let details = api.local.networks_in_use().await;
    let mut candidates = Vec::new();
    if scope != "local" {
        for n in api.swarm_networks().await?.into_values() {
            let shown = network::network(&n, details.get(&n.id));
            candidates.push(shown);
        }
    }
    match scope {
        // The network for services in host networking.
        "swarm" => candidates.push(network::of_machine(
            HOST_NETWORK,
            HOST_NETWORK,
            HOST,
            "swarm",
            Timestamp(api.daemon.started_at),
        )),
        _ => candidates.extend(api.own_networks()),
    }
    candidates.retain(|n| scope.is_empty() || n.scope == scope);
    let mut found = pick(candidates, &key, |n| &n.id, |n| &n.name)?;
    if query.flag("verbose") && found.scope == "swarm" && found.id != HOST_NETWORK {
        found.services = Some(match api.services().await {
            Ok(services) => {
                // No task's spec names the ingress network.
                let networks = if found.ingress { Vec::new() } else { vec![found.id.clone()] };
                let request = pb::ListTasksRequest { attached: true, networks, ..Default::default() };
                let endpoints =
                    network::endpoints(&found, &api.tasks_of(request).await?, &api.nodes().await?);
                let services: Vec<_> = services.iter().map(|(service, _)| service.into()).collect();
                network::services_on(&found, &services, endpoints)
            }
            // A worker knows who is on its own networks.
            Err(_) => {
                let assigned = api.daemon.engine.assigned();
                let endpoints = api.local.endpoints(&found.id).await;
                network::services_on(&found, assigned.services.values().map(|service| &**service), endpoints)
            }
        });
        let encryption = match found.id.parse() {
            Ok(id) => api.local.encryption(&id).await,
            Err(_) => Vec::new(),
        };
        if !encryption.is_empty() {
            found.rn.get_or_insert_default().encryption = encryption;
        }
    }
    answer(&found)
}

/// `POST /networks/create`: in the swarm or on this machine, depending on the driver. Names are unique across both.
pub async fn create(
    State(api): State<Api>,
    Version(version): Version,
    Json(request): Json<NetworkCreateRequest>,
) -> Answer {
    let request =
        request.as_meant_in(version).with_options(&api.daemon.context.live.borrow().network_options);
    let plugin = match request.plugin() {
        Some(driver) => Some(api.scope_of_plugin(driver, &request).await?),
        None => None,
    };
    let spec = request.spec(plugin)?;
    let taken = |name: &str| {
        ApiError::conflict(format!("network with name {name} already exists")).help("choose another name")
    };
    let own = api.daemon.engine.networks();
    let mut odd = Vec::new();
    let id = match spec.scope() {
        NetworkScope::Local => {
            if api.swarm_networks().await?.values().any(|n| n.spec.name == spec.name) {
                return Err(taken(&spec.name).into());
            }
            own.create(spec).await?.id.to_string()
        }
        NetworkScope::Swarm => {
            if own.list().iter().any(|n| n.spec.name == spec.name) {
                return Err(taken(&spec.name).into());
            }
            let is_here = |name: &String| own.find(name).is_some_and(|n| n.spec.is_configuration());
            if let Some(from) = spec.config_from.as_ref().filter(|name| !is_here(name)) {
                odd.push(format!(
                    "this node has no configuration network {from:?}: create it before containers can use {} \
                     here",
                    spec.name
                ));
            }
            let request = pb::CreateNetworkRequest { spec: Some((&spec).into()) };
            let made = api.control().create_network(request).await?.into_inner().id;
            // The network exists, so problems are only warnings.
            odd.extend(network::warnings(&spec, &api.nodes().await.unwrap_or_default()));
            made
        }
    };
    json_with(StatusCode::CREATED, &NetworkCreateResponse { id, warning: odd.join("; ") })
}

/// `DELETE /networks/{id}`.
pub async fn remove(State(api): State<Api>, Key(key): Key) -> Answer {
    let networks = api.daemon.engine.networks();
    if let Some(own) = networks.find(&key) {
        networks.remove(&own.id).await?;
        return done();
    }
    if let Ok(predefined) = pick(api.own_networks(), &key, |n| &n.id, |n| &n.name) {
        if predefined.name == GATEWAY_NETWORK {
            networks.remove_gateway().await?;
            return done();
        }
        return Err(ApiError::denied(format!(
            "{} is a pre-defined network and cannot be removed",
            predefined.name
        ))
        .into());
    }
    api.control().remove_network(pb::RemoveRequest { key, force: false }).await?;
    done()
}

/// `POST /rn/networks/{id}/update`: adds subnets, and returns the network.
pub async fn update(State(api): State<Api>, Key(key): Key, Json(update): Json<NetworkUpdate>) -> Answer {
    if let Ok(own) = pick(api.own_networks(), &key, |n| &n.id, |n| &n.name) {
        return Err(ApiError::unsupported(format!(
            "network {}: subnets can only be added to networks of the swarm",
            own.name
        ))
        .help(format!(
            "remove the network and create it again with a larger subnet: rnctl network rm {}",
            own.name
        ))
        .into());
    }
    let subnets = update.subnets_add.into_iter().map(IpamConfig::try_from);
    let subnets: Vec<IpamConfig> = subnets.collect::<Result<_, _>>()?;
    let add_subnets = subnets.into_iter().map(Into::into).collect();
    let request = pb::UpdateNetworkRequest { key, add_subnets };
    let updated = api.control().update_network(request).await?.into_inner();
    let updated = Network::try_from(updated).map_err(tonic::Status::from)?;
    answer(&network::network(&updated, None))
}

/// A network that a container is connected to or disconnected from.
pub(super) struct TargetNetwork {
    /// Its usual name.
    pub(super) name: String,
    /// All names by which it may be given.
    names: Vec<String>,
    /// Its data, if known.
    pub(super) network: Option<Network>,
}

impl Api {
    /// Finds a network. A worker does not know all of the swarm's networks, so unknown ones are accepted there, and checked
    /// by the managers when the container starts.
    pub(super) async fn target_network(&self, key: String) -> Result<TargetNetwork, Refusal> {
        let own = self.own_networks();
        if let Ok(own) = pick(own, &key, |n| &n.id, |n| &n.name) {
            // A local or predefined network.
            return Ok(TargetNetwork {
                name: own.name.clone(),
                names: vec![own.id, key, own.name],
                network: None,
            });
        }
        let swarm = self.local.membership_summary().await;
        let all = self.swarm_networks().await?.into_values().collect();
        match pick(all, &key, |n: &Network| n.id.as_str(), |n| &n.spec.name) {
            Ok(n) => {
                let name = n.spec.name.clone();
                let names = vec![n.id.to_string(), key, name.clone()];
                Ok(TargetNetwork { name, names, network: Some(n) })
            }
            Err(_) if swarm.state == "active" && !swarm.is_manager => {
                Ok(TargetNetwork { name: key.clone(), names: vec![key], network: None })
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// `POST /networks/{id}/connect`.
pub async fn connect(State(api): State<Api>, Key(key): Key, Json(body): Json<Value>) -> Answer {
    let connect = Connect::read(body)?;
    let meant = api.target_network(key).await?;
    let id = api.local.by_hand(&connect.container)?;
    if let Some(network) = &meant.network {
        rules::network::attachable(network)?;
    }
    let endpoint = connect.endpoint_config.on(meant.name);
    let endpoint = EndpointSettings::try_from(endpoint).map_err(|e| ApiError::invalid(e.to_string()))?;
    api.daemon.containers.connect(&id, endpoint).await?;
    Ok(Response::default())
}

/// `POST /networks/{id}/disconnect`.
pub async fn disconnect(State(api): State<Api>, Key(key): Key, Json(body): Json<Disconnect>) -> Answer {
    body.check()?;
    let meant = api.target_network(key).await?;
    let id = api.local.by_hand(&body.container)?;
    api.daemon.containers.disconnect(&id, meant.names).await?;
    Ok(Response::default())
}

/// `POST /networks/prune`: removes unused local networks and, on a manager, those of the swarm.
pub async fn prune(State(api): State<Api>, query: Params) -> Answer {
    let filters = query.filters(&["until", "label", "label!"])?;
    let until = network::pruned_until(&filters, Timestamp::now())?;
    let mut deleted = Vec::new();
    let is_meant = |n: &Network| {
        let excluded = filters.has("label!") && filters.labels("label!", &n.spec.labels);
        filters.labels("label", &n.spec.labels)
            && !excluded
            && until.is_none_or(|until| n.meta.created_at.0 * 1_000_000 < until)
    };
    let own = api.daemon.engine.networks();
    let is_kept = |n: &Network| n.spec.name == BRIDGE_NETWORK || n.spec.is_configuration();
    for n in own.list().into_iter().filter(|n| !is_kept(n) && is_meant(n)) {
        // Refused if a container uses it.
        if own.remove(&n.id).await.is_ok() {
            deleted.push(n.spec.name.clone());
        }
    }
    // A manager that has stopped for a full disk must not keep `system prune` from the images, which come next.
    let manages =
        matches!(&*api.daemon.swarm_state.read().await, SwarmState::Active(m) if m.is_working_manager());
    if manages {
        let used = api.used().await?;
        for (id, n) in api.networks().await? {
            if n.spec.ingress || used.contains(id.as_str()) || !is_meant(&n) {
                continue;
            }
            match api.control().remove_network(pb::RemoveRequest { key: id.to_string(), force: false }).await
            {
                Ok(_) => deleted.push(n.spec.name),
                // A container started by hand uses it, or it was removed meanwhile.
                Err(status) => match ApiError::from(status) {
                    error if matches!(error.kind, Kind::Precondition | Kind::NotFound) => {}
                    error => return Err(error.into()),
                },
            }
        }
    }
    answer(&NetworkPruneResponse { networks_deleted: Some(deleted).filter(|d| !d.is_empty()) })
}
