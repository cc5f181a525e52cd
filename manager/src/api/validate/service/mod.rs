//! Validates services.

use std::sync::Arc;

use proto::{
    error::ApiError,
    model::{
        Config, EndpointSpec, FOLLOW_VOLUMES, Network, NetworkAttachmentConfig, PREFER_LABEL, Preference,
        ReplicatedJob, Secret, Service, ServiceId, ServiceMode, ServiceSpec, UpdateConfig,
    },
    rules,
    template::Context,
};

use super::ports;
use crate::{scheduler::constraint, store::state::State};

/// Maximum number of replicas of a service, and of completions of a job. Every manager holds each task in memory.
pub const MAX_REPLICAS: u64 = 100_000;

/// Most aliases of a service on one network. Every node with a task there has two names for each.
const MOST_ALIASES: usize = 4096;

/// Checks a new service, and replaces the names of its networks by ids.
pub fn create(state: &State, spec: ServiceSpec) -> Result<ServiceSpec, ApiError> {
    super::name("service", "rnctl service create --name NAME IMAGE", &spec.name)?;
    if let Some(holder) = state.services.named_in_any_case(&spec.name).next() {
        let name = &holder.spec.name;
        let message = format!("name conflicts with an existing object: service {name} already exists");
        return Err(ApiError::conflict(message).help(format!(
            "its id is {}; choose another name{}, or change it: rnctl service update {name}",
            holder.id,
            super::beyond_case(name, &spec.name)
        )));
    }
    checked(state, None, spec)
}

/// Checks a new spec of an existing service, and replaces the names of its networks by ids.
pub fn update(state: &State, service: &Service, spec: ServiceSpec) -> Result<ServiceSpec, ApiError> {
    let old = &service.spec;
    if spec.name != old.name {
        return Err(ApiError::unsupported(format!(
            "service {}: renaming services is not supported",
            old.name
        ))
        .help("create a service with the new name, then remove this one"));
    }
    if std::mem::discriminant(&spec.mode) != std::mem::discriminant(&old.mode) {
        return Err(ApiError::unsupported(format!(
            "service {}: service mode change is not allowed",
            old.name
        ))
        .help("remove the service and create it again"));
    }
    checked(state, Some(service), spec)
}

/// Checks services that are deployed together: each is created or, if its name exists, updated. `removed` are ids or names of
/// services that are removed before. Returns an error for each that would be refused.
pub fn together(state: &State, specs: Vec<ServiceSpec>, removed: &[String]) -> Vec<ApiError> {
    let mut after = state.clone();
    // Ports and addresses may move from one of these services to another.
    let replaced = specs.iter().filter_map(|spec| state.services.named(&spec.name).cloned());
    for service in replaced.chain(removed.iter().filter_map(|key| state.find_service(key).ok())) {
        let mut spec = ServiceSpec { endpoint: EndpointSpec::default(), ..service.spec.clone() };
        spec.task.networks.clear();
        after.put(Service::new(service.id.clone(), spec));
    }
    let mut deploy = |spec: ServiceSpec| {
        let service = match state.services.named(&spec.name) {
            Some(service) => Service::new(service.id.clone(), update(&after, service, spec)?),
            None => Service::new(ServiceId::random(), create(&after, spec)?),
        };
        after.put(service);
        Ok::<_, ApiError>(())
    };
    specs.into_iter().filter_map(|spec| deploy(spec).err()).collect()
}

fn checked(state: &State, own: Option<&Service>, mut spec: ServiceSpec) -> Result<ServiceSpec, ApiError> {
    let object = format!("service {}", spec.name);
    replicas(&object, spec.mode, own.map(|service| service.spec.mode))?;
    super::labels(&object, &spec.labels)?;
    if let Some(value) = spec.labels.get(FOLLOW_VOLUMES).filter(|_| spec.follows_volumes().is_none()) {
        return Err(ApiError::invalid(format!("{object}: label {FOLLOW_VOLUMES}={value}: true or false")));
    }
    if let Err(value) = Preference::of(&spec.labels) {
        let error = ApiError::invalid(format!("{object}: label {PREFER_LABEL}={value}: unknown value"));
        return Err(error.help(format!("use one of {}", Preference::NAMES.join(", "))));
    }
    // Check the spec as it is after a node has filled in its templates.
    let filled_in = Context::example(&spec.name, &spec.labels).container(&spec.task.container);
    let filled_in = filled_in.map_err(|why| ApiError::invalid(format!("{object}: {why}")))?;
    rules::image(&object, &filled_in.image)?;
    rules::container(&object, &filled_in, spec.is_on_host_network())?;
    rules::resources(&object, &spec.task.limits, &spec.task.reservations)?;
    rules::shares(&object, &spec.task.container.machine.shares, &spec.task.limits)?;
    placement(&object, &spec)?;
    if spec.mode.is_job() && spec.update.is_some() {
        return Err(ApiError::invalid(format!("{object}: Jobs may not have an update config"))
            .help("leave it out: a job runs again whenever its spec changes"));
    }
    for (what, config) in [("update", &spec.update), ("rollback", &spec.rollback)] {
        let Some(config) = config else { continue };
        update_config(&object, what, config)?;
    }
    if let ServiceMode::ReplicatedJob(ReplicatedJob { total: 1.., concurrent: 0 }) = spec.mode {
        return Err(ApiError::invalid(format!(
            "{object}: a job that runs 0 tasks at the same time would never complete"
        ))
        .help("set --max-concurrent to 1 or more, or leave it out"));
    }
    ports::endpoint(&object, &spec.endpoint)?;
    ports::conflict(state, own.map(|s| &s.id), &object, &spec.endpoint.ports)?;
    if spec.uses_ingress() && state.ingress_network().is_none() {
        return Err(ApiError::precondition(format!(
            "{object}: service needs ingress network, but no ingress network is present"
        ))
        .help("create it: rnctl network create -d overlay --ingress ingress; or publish with mode=host"));
    }
    networks(state, &object, &mut spec.task.networks)?;
    super::file::references::<Secret>(state, &object, &mut spec.task.container.secrets)?;
    super::file::references::<Config>(state, &object, &mut spec.task.container.configs)?;
    super::vip::check(state, own.map(|s| &s.id), &object, &spec)?;
    super::policy::service(state, &object, &spec)?;
    Ok(spec)
}

/// A service that was stored with more than the limit can still be changed, as long as it does not grow.
fn replicas(object: &str, mode: ServiceMode, stored: Option<ServiceMode>) -> Result<(), ApiError> {
    let count = |mode| match mode {
        ServiceMode::Replicated(replicas) => replicas,
        ServiceMode::ReplicatedJob(job) => job.total,
        ServiceMode::Global | ServiceMode::GlobalJob => 0,
    };
    let wanted = count(mode);
    if wanted > MAX_REPLICAS.max(stored.map_or(0, count)) {
        return Err(ApiError::invalid(format!(
            "{object}: {wanted} replicas are more than the limit of {MAX_REPLICAS}"
        ))
        .help("ask for fewer, or spread them over several services"));
    }
    Ok(())
}

fn placement(object: &str, spec: &ServiceSpec) -> Result<(), ApiError> {
    let placement = &spec.task.placement;
    for text in &placement.constraints {
        if let Err(why) = constraint::parse(text) {
            return Err(ApiError::invalid(format!("{object}: invalid {why}"))
                .help("write KEY==VALUE or KEY!=VALUE, for instance node.labels.zone==a"));
        }
    }
    for text in &placement.preferences {
        // Docker accepts preferences for labels that no node can have, so we do, too. Clients of Docker's API get a
        // warning.
        if text.strip_prefix("spread=").is_none_or(str::is_empty) {
            return Err(ApiError::invalid(format!("{object}: invalid placement preference {text:?}"))
                .help("write spread=node.labels.NAME or spread=engine.labels.NAME"));
        }
    }
    Ok(())
}

fn update_config(object: &str, what: &str, config: &UpdateConfig) -> Result<(), ApiError> {
    if !(0.0..=1.0).contains(&config.max_failure_ratio) {
        return Err(ApiError::invalid(format!(
            "{object}: {what} max failure ratio {} is not between 0 and 1",
            config.max_failure_ratio
        )));
    }
    Ok(())
}

/// Replaces names and id prefixes by ids.
fn networks(state: &State, object: &str, configs: &mut [NetworkAttachmentConfig]) -> Result<(), ApiError> {
    for i in 0..configs.len() {
        if configs[i].is_predefined() {
            let name = &configs[i].target;
            if configs[..i].iter().any(|other| other.target == *name) {
                return Err(ApiError::invalid(format!("{object}: network {name} is given twice")));
            }
            continue;
        }
        let network = resolve(state, object, &configs[i].target)?;
        if network.spec.ingress {
            return Err(ApiError::invalid(format!(
                "{object}: service cannot be explicitly attached to the ingress network {:?}",
                network.spec.name
            ))
            .help("leave it out: a service with published ports is connected to it automatically"));
        }
        if let Some(name) = rules::interface::options(&configs[i].driver_opts)?.name
            && configs[..i].iter().any(|other| other.driver_opts.get(rules::interface::NAME) == Some(&name))
        {
            return Err(rules::interface::taken(object, &name));
        }
        let id = network.id.as_str();
        if configs[..i].iter().any(|other| other.target == id) {
            return Err(ApiError::invalid(format!("{object}: network {} is given twice", network.spec.name)));
        }
        if configs[i].aliases.len() > MOST_ALIASES {
            return Err(ApiError::invalid(format!(
                "{object}: {} aliases on network {}, but at most {MOST_ALIASES} are possible",
                configs[i].aliases.len(),
                network.spec.name
            ))
            .help("an alias such as *.example stands for all names with that ending"));
        }
        configs[i].target = id.to_owned();
    }
    Ok(())
}

fn resolve(state: &State, object: &str, key: &str) -> Result<Arc<Network>, ApiError> {
    if key.starts_with("container:") {
        return Err(ApiError::unsupported(format!(
            "{object}: services cannot share the network of a container ({key}), because their tasks may run \
             on any node"
        ))
        .help("use an overlay network: rnctl network create -d overlay NAME"));
    }
    if let Some(error) = rules::network::not_for_services(key) {
        return Err(ApiError { message: format!("{object}: {}", error.message), ..error });
    }
    state.find_network(key).map_err(|error| match error.kind {
        proto::error::Kind::NotFound => {
            let create = format!("create it first: rnctl network create -d overlay {key}");
            let help = error.help.map_or(create.clone(), |similar| format!("{similar} If not, {create}"));
            ApiError::not_found(format!("{object}: network {key} not found")).help(help)
        }
        _ => error,
    })
}

#[cfg(test)]
pub(crate) mod tests;
