//! Converts an object of a Docker swarm to the request that creates it here. Pure.

use std::collections::{BTreeMap, BTreeSet};

use docker_api::{
    network::{Ipam, NetworkCreateRequest, NetworkInspect},
    node::DockerNode,
    service::{Service, endpoint::PortConfig, spec::ServiceSpec},
};
use proto::{
    error::ApiError,
    model::{self, NetworkDriver, NetworkSpec, OPTION_VNI, ServiceMode},
    rules,
    template::Context,
};

use super::swarm::Swarm;
use crate::view::service::{image, image_of};

/// An error as a single line.
pub fn one_line(error: &ApiError) -> String {
    error.to_string().replace('\n', "; ")
}

/// Converts a network of a swarm.
///
/// # Errors
/// Why it cannot be created here.
pub fn network(theirs: &NetworkInspect) -> Result<NetworkCreateRequest, String> {
    let is_configured_elsewhere = !theirs.config_from.network.is_empty();
    let mut request = NetworkCreateRequest {
        name: theirs.name.clone(),
        driver: theirs.driver.clone(),
        // An overlay always has scope swarm.
        scope: if theirs.driver == "overlay" { String::new() } else { theirs.scope.clone() },
        internal: theirs.internal,
        attachable: theirs.attachable,
        config_from: theirs.config_from.clone(),
        enable_ipv6: theirs.enable_ipv6.then_some(true),
        labels: theirs.labels.clone(),
        ..NetworkCreateRequest::default()
    };
    if !is_configured_elsewhere {
        request.ipam = theirs.ipam.clone();
        request.options = theirs.options.clone();
        // Docker's managers chose the VNI; here, ours choose another.
        request.options.remove(OPTION_VNI);
    }
    // Only the daemon knows whether there is such a plugin.
    if request.plugin().is_none() {
        let spec = NetworkSpec::try_from(request.clone()).map_err(|error| one_line(&error))?;
        let object = format!("network {}", theirs.name);
        let fits = match &spec.driver {
            NetworkDriver::Overlay(_) => rules::network::check_disjoint(&object, &spec.ipam),
            _ => rules::network::one_of_each_family(&object, &spec.ipam),
        };
        fits.map_err(|error| one_line(&error))?;
    }
    Ok(request)
}

/// The same network with any free subnets.
pub fn with_free_subnets(mut request: NetworkCreateRequest) -> NetworkCreateRequest {
    request.ipam = Ipam { config: Vec::new(), ..request.ipam };
    request
}

/// The names behind Docker's ids.
#[derive(Debug, Default)]
pub struct Ids {
    /// Names of networks by id.
    networks: BTreeMap<String, String>,
    /// Host names of nodes by id, and the ids of these nodes here.
    nodes: BTreeMap<String, (String, Option<String>)>,
}

impl Ids {
    /// From both swarms; nodes are matched by host name.
    pub fn of(theirs: &Swarm, ours: &Swarm) -> Self {
        Self::with_nodes(theirs, |theirs| {
            let node =
                ours.nodes.iter().find(|node| node.description.hostname == theirs.description.hostname);
            node.map(|node| node.id.clone())
        })
    }

    /// `here` gives the id that one of Docker's nodes has in this swarm.
    pub fn with_nodes(theirs: &Swarm, here: impl Fn(&DockerNode) -> Option<String>) -> Self {
        let networks = theirs.networks.iter().map(|n| (n.id.clone(), n.name.clone()));
        let nodes = theirs
            .nodes
            .iter()
            .map(|node| (node.id.clone(), (node.description.hostname.clone(), here(node))));
        Self { networks: networks.chain(theirs.predefined.clone()).collect(), nodes: nodes.collect() }
    }

    /// Converts a placement constraint. One on a node's id gets the id of the same machine here.
    pub fn constraint(&self, text: &str) -> Result<String, String> {
        let parts = ["==", "!="].into_iter().find_map(|sign| Some((text.split_once(sign)?, sign)));
        let Some(((key, value), sign)) = parts else { return Ok(text.to_owned()) };
        if !key.trim().eq_ignore_ascii_case("node.id") {
            return Ok(text.to_owned());
        }
        match self.nodes.get(value.trim()) {
            Some((_, Some(id))) => Ok(format!("node.id{sign}{id}")),
            Some((hostname, None)) => Err(format!(
                "its constraint {text:?} refers to {hostname}, which is not a node here yet: let it join, or \
                 use node.hostname in the constraint"
            )),
            None => Err(format!("its constraint {text:?} refers to a node that no longer exists in Docker")),
        }
    }

    /// The name of a network that a service names by id or by name.
    pub fn network<'a>(&'a self, target: &'a str) -> &'a str {
        self.networks.get(target).map_or(target, String::as_str)
    }
}

/// Converts a service. Its secrets and configs only have names, since they have other ids here.
///
/// # Errors
/// Why it cannot be created here.
pub fn service(theirs: &Service, ids: &Ids) -> Result<ServiceSpec, String> {
    let mut spec = theirs.spec.clone();
    for network in spec.networks.iter_mut().chain(&mut spec.task_template.networks) {
        if let Some(name) = ids.networks.get(&network.target) {
            network.target.clone_from(name);
        }
    }
    if let Some(container) = &mut spec.task_template.container_spec {
        container.secrets.iter_mut().for_each(|secret| secret.id.clear());
        container.configs.iter_mut().for_each(|config| config.id.clear());
    }
    if let Some(endpoint) = &mut spec.endpoint_spec {
        keep_chosen(&mut endpoint.ports, &theirs.endpoint.ports);
    }
    if let Some(placement) = &mut spec.task_template.placement {
        for constraint in &mut placement.constraints {
            *constraint = ids.constraint(constraint)?;
        }
    }
    check(&spec).map_err(|error| one_line(&error))?;
    Ok(spec)
}

/// Keep the published ports that Docker chose, because clients use them.
fn keep_chosen(asked: &mut [PortConfig], there: &[PortConfig]) {
    let number = |port: &PortConfig| (port.protocol.clone(), port.published_port);
    let mut taken: BTreeSet<_> = asked.iter().map(number).collect();
    for port in asked.iter_mut().filter(|port| port.published_port == 0) {
        // A task's port can be published more than once.
        let same = |other: &&PortConfig| {
            (&other.protocol, other.target_port, &other.publish_mode)
                == (&port.protocol, port.target_port, &port.publish_mode)
                && !taken.contains(&number(other))
        };
        let chosen = there.iter().find(same).map_or(0, |other| other.published_port);
        port.published_port = chosen;
        taken.insert(number(port));
    }
}

/// Finds errors that the managers would report.
fn check(spec: &ServiceSpec) -> Result<(), ApiError> {
    let made = model::ServiceSpec::try_from(spec.clone())?;
    let (object, task) = (format!("service {}", spec.name), &made.task);
    // Checked as it will be on a node, with templates filled in.
    let container = Context::example(&spec.name, &spec.labels).container(&task.container);
    let container = container.map_err(|why| ApiError::invalid(format!("{object}: {why}")))?;
    rules::image(&object, &container.image)?;
    rules::container(&object, &container, made.is_on_host_network())?;
    rules::resources(&object, &task.limits, &task.reservations)?;
    rules::shares(&object, &task.container.machine.shares, &task.limits)
}

/// The service mode. A spec with no mode, or with two, is refused elsewhere.
pub fn mode(spec: &ServiceSpec) -> ServiceMode {
    ServiceMode::try_from(spec.mode.clone()).unwrap_or(ServiceMode::Replicated(1))
}

/// A short description: `nginx:1, 3 tasks, 8080->80/tcp`.
pub fn summary(spec: &ServiceSpec) -> String {
    let tasks = match mode(spec) {
        ServiceMode::Global => "a task on each node".to_owned(),
        ServiceMode::GlobalJob => "a job on each node".to_owned(),
        ServiceMode::ReplicatedJob(job) => format!("a job of {}", job.total),
        ServiceMode::Replicated(1) => "1 task".to_owned(),
        ServiceMode::Replicated(n) => format!("{n} tasks"),
    };
    let ports = spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports);
    let ports = ports.map(|p| format!("{}->{}/{}", p.published_port, p.target_port, p.protocol));
    let parts = [image(image_of(&spec.task_template)).to_owned(), tasks].into_iter().chain(ports);
    parts.collect::<Vec<_>>().join(", ")
}
