//! Services.

use axum::{extract::State, response::Response};
use docker_api::{
    rn::{CheckedServices, ServicesToCheck},
    service::{
        self, ServiceCreateResponse, ServiceUpdateResponse, changes,
        rebalance::Rebalance,
        spec::{self, ServiceSpec},
    },
};
use http::{HeaderMap, StatusCode};
use manager::scheduler::constraint;
use proto::{
    error::{ApiError, Reason},
    model,
    pb::{self, tunnels_client::TunnelsClient},
};

use super::{
    Answer,
    request::{Json, Key, Params, credentials_for},
    respond::{json, json_with},
};
use crate::{managers::Managers, networks::Networks};

/// `GET /services`.
pub async fn list(State(managers): State<Managers>, query: Params) -> Answer {
    let filters = query.filters(&service::FILTERS)?;
    service::check_filters(&filters)?;
    let with_status = query.flag("status");
    let (services, networks) = (managers.services().await?, managers.networks().await?);
    let wanted = services.iter().filter(|(s, _)| service::matches(s, &filters));
    let shown = wanted.map(|(s, status)| service::Service {
        service_status: with_status.then_some(*status),
        ..service::service(s, &networks, false)
    });
    json(&shown.collect::<Vec<_>>())
}

/// `GET /services/{id}`.
pub async fn inspect(State(managers): State<Managers>, Key(key): Key, query: Params) -> Answer {
    let found = managers.service(key).await?;
    let vips = found.allocation.as_ref().map(|a| a.vips.as_slice()).unwrap_or_default();
    let networks = managers.networks_named(vips.iter().map(|vip| vip.network.clone()).collect()).await?;
    json(&service::service(&found, &networks, query.flag("insertDefaults")))
}

/// `POST /services/create`.
pub async fn create(
    State(managers): State<Managers>,
    State(networks): State<Networks>,
    headers: HeaderMap,
    Json(spec): Json<ServiceSpec>,
) -> Answer {
    let mut spec = model::ServiceSpec::try_from(spec)?;
    spec.task.container.pull_auth = credentials_for(&spec.task.container.image, &headers);
    networks.name_predefined(&mut spec.task.networks);
    if spec.name.is_empty() {
        spec.name = spec::invented_name(rand::random());
    }
    require_level(&managers, &spec).await?;
    let warnings = warnings_for(&spec);
    let request = pb::CreateServiceRequest { spec: Some((&spec).into()) };
    let made = managers.control().create_service(request).await?.into_inner();
    json_with(StatusCode::CREATED, &ServiceCreateResponse { id: made.id, warnings })
}

async fn require_level(managers: &Managers, spec: &model::ServiceSpec) -> Result<(), ApiError> {
    if model::policy::has_border(&spec.labels, &spec.endpoint) {
        manager::level::require_border(managers.cluster().await?.level)?;
    }
    Ok(())
}

pub(super) fn warnings_for(spec: &model::ServiceSpec) -> Vec<String> {
    let constraints = spec.task.placement.constraints.iter().filter_map(|text| constraint::warning(text));
    spec::warnings(spec).into_iter().chain(constraints).collect()
}

/// `POST /rn/services/check`.
pub async fn check(State(managers): State<Managers>, Json(wanted): Json<ServicesToCheck>) -> Answer {
    let (mut specs, mut refusals) = (Vec::new(), Vec::new());
    for spec in wanted.services {
        let name = spec.name.clone();
        match model::ServiceSpec::try_from(spec) {
            Ok(spec) => specs.push((&spec).into()),
            Err(error) => refusals.push(format!("service {name}: {error}")),
        }
    }
    let request = pb::CheckServicesRequest { specs, removed: wanted.removed };
    refusals.extend(managers.control().check_services(request).await?.into_inner().refusals);
    json(&CheckedServices { refusals })
}

/// `GET /rn/outdated-copies`.
pub async fn outdated_copies(State(managers): State<Managers>, query: Params) -> Answer {
    let request = pb::OutdatedCopiesRequest { tag: query.text("image").to_owned() };
    json(&TunnelsClient::new(managers).list_outdated_copies(request).await?.into_inner().node_ids)
}

/// `POST /services/{id}/update`.
pub async fn update(
    State(managers): State<Managers>,
    State(networks): State<Networks>,
    Key(key): Key,
    query: Params,
    headers: HeaderMap,
    Json(spec): Json<ServiceSpec>,
) -> Answer {
    let version = query.version()?;
    let rollback = match query.text("rollback") {
        "" | "none" => false,
        "previous" => true,
        other => return Err(ApiError::invalid(format!("unrecognized rollback option {other}")).into()),
    };
    // Without credentials, the managers keep using those that they have for the image's registry.
    if !matches!(query.text("registryAuthFrom"), "" | "spec" | "previous-spec") {
        return Err(ApiError::invalid(format!(
            "unsupported registryAuthFrom {:?}",
            query.text("registryAuthFrom")
        ))
        .help("spec or previous-spec")
        .into());
    }
    // As in Docker, the body of a rollback is ignored: the managers know the previous spec.
    let mut warnings = Vec::new();
    let spec = if rollback {
        None
    } else {
        let mut spec = model::ServiceSpec::try_from(spec)?;
        spec.task.container.pull_auth = credentials_for(&spec.task.container.image, &headers);
        networks.name_predefined(&mut spec.task.networks);
        require_level(&managers, &spec).await?;
        warnings = warnings_for(&spec);
        let is_by_hand = changes::is_of_stack(&spec) && !query.flag(changes::FROM_FILE);
        if is_by_hand || !spec.task.container.mounts.is_empty() {
            let before = managers.service(key.clone()).await?.spec;
            let mounts = &spec.task.container.mounts;
            warnings.extend(proto::rules::mount::update_warnings(&before.task.container.mounts, mounts));
            if is_by_hand {
                spec.manual_changes = changes::manual(&before, &spec);
            }
        }
        Some((&spec).into())
    };
    managers.control().update_service(pb::UpdateServiceRequest { key, version, spec, rollback }).await?;
    json(&ServiceUpdateResponse { warnings: (!warnings.is_empty()).then_some(warnings) })
}

/// `POST /rn/services/{id}/rebalance`.
pub async fn rebalance(State(managers): State<Managers>, Key(key): Key, query: Params) -> Answer {
    let request = pb::RebalanceRequest { key, dry_run: query.flag("dryRun") };
    let reply =
        managers.control().rebalance_service(request).await.map_err(|status| {
            match ApiError::from(status) {
                ApiError { reason: Some(Reason::TooOld), message, .. } => {
                    ApiError::unsupported(format!("the leader of the swarm cannot rebalance: {message}"))
                        .help("upgrade all nodes")
                }
                error => error,
            }
        })?;
    json(&Rebalance::from(reply.into_inner()))
}

/// `DELETE /services/{id}`.
pub async fn remove(State(managers): State<Managers>, Key(key): Key) -> Answer {
    managers.control().remove_service(pb::RemoveRequest { key, force: false }).await?;
    Ok(Response::default())
}
