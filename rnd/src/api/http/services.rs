//! Services.

use std::collections::{BTreeMap, BTreeSet};

use axum::{extract::State, response::Response};
use docker_api::{
    image::auth,
    service::{
        self, ServiceCreateResponse, ServiceStatus, ServiceUpdateResponse,
        spec::{self, ServiceSpec},
    },
};
use http::{HeaderMap, StatusCode};
use proto::{
    error::ApiError,
    model::{self, Network, NetworkId, RegistryAuth, Service},
    pb,
};

use super::{
    Answer, Api,
    request::{Json, Key, Params},
    respond::{Refusal, json, json_with},
};

impl Api {
    /// All networks of the swarm.
    pub(super) async fn networks(&self) -> Result<BTreeMap<NetworkId, Network>, Refusal> {
        let reply = self.control().list_networks(pb::ListNetworksRequest {}).await?.into_inner();
        let networks: Vec<Network> = super::respond::all(reply.networks)?;
        Ok(networks.into_iter().map(|n| (n.id.clone(), n)).collect())
    }

    /// The swarm's networks with these ids. Removed ones are left out.
    pub(super) async fn networks_named(
        &self,
        ids: BTreeSet<NetworkId>,
    ) -> Result<BTreeMap<NetworkId, Network>, Refusal> {
        let mut networks = BTreeMap::new();
        for id in ids {
            match self.control().get_network(pb::GetRequest { key: id.to_string() }).await {
                Ok(reply) => {
                    let network = Network::try_from(reply.into_inner()).map_err(tonic::Status::from)?;
                    networks.insert(id, network);
                }
                Err(status) if status.code() == tonic::Code::NotFound => {}
                Err(status) => return Err(status.into()),
            }
        }
        Ok(networks)
    }

    /// All services with their numbers of tasks.
    pub(super) async fn services(&self) -> Result<Vec<(Service, ServiceStatus)>, Refusal> {
        let reply = self.control().list_services(pb::ListServicesRequest {}).await?.into_inner();
        let entry = |entry: pb::ServiceEntry| {
            let service = entry.service.ok_or_else(|| ApiError::internal("a service is missing"))?;
            let status = ServiceStatus {
                running_tasks: entry.running,
                desired_tasks: entry.desired,
                completed_tasks: entry.completed,
            };
            Ok((Service::try_from(service).map_err(tonic::Status::from)?, status))
        };
        reply.services.into_iter().map(entry).collect()
    }

    /// Finds a service.
    pub(super) async fn service(&self, key: String) -> Result<Service, Refusal> {
        let reply = self.control().get_service(pb::GetRequest { key }).await?.into_inner();
        Ok(Service::try_from(reply).map_err(tonic::Status::from)?)
    }
}

/// `GET /services`.
pub async fn list(State(api): State<Api>, query: Params) -> Answer {
    let filters = query.filters(&service::FILTERS)?;
    service::check_filters(&filters)?;
    let with_status = query.flag("status");
    let (services, networks) = (api.services().await?, api.networks().await?);
    let wanted = services.iter().filter(|(s, _)| service::matches(s, &filters));
    let shown = wanted.map(|(s, status)| service::Service {
        service_status: with_status.then_some(*status),
        ..service::service(s, &networks, false)
    });
    json(&shown.collect::<Vec<_>>())
}

/// `GET /services/{id}`.
pub async fn inspect(State(api): State<Api>, Key(key): Key, query: Params) -> Answer {
    let found = api.service(key).await?;
    let vips = found.allocation.as_ref().map(|a| a.vips.as_slice()).unwrap_or_default();
    let networks = api.networks_named(vips.iter().map(|vip| vip.network.clone()).collect()).await?;
    json(&service::service(&found, &networks, query.flag("insertDefaults")))
}

/// Registry credentials in the request, for the nodes that pull the image.
fn credentials(headers: &HeaderMap) -> Result<Option<RegistryAuth>, ApiError> {
    let Some(value) = headers.get(auth::HEADER) else { return Ok(None) };
    let text = value.to_str().map_err(|_| ApiError::invalid(format!("invalid {} header", auth::HEADER)))?;
    Ok(auth::header(text)?.map(RegistryAuth::from))
}

/// `POST /services/create`.
pub async fn create(State(api): State<Api>, headers: HeaderMap, Json(spec): Json<ServiceSpec>) -> Answer {
    let mut spec = model::ServiceSpec::try_from(spec)?;
    spec.task.container.pull_auth = credentials(&headers)?;
    if spec.name.is_empty() {
        spec.name = spec::invented_name(rand::random());
    }
    let warnings = spec::warnings(&spec);
    let request = pb::CreateServiceRequest { spec: Some((&spec).into()) };
    let made = api.control().create_service(request).await?.into_inner();
    json_with(StatusCode::CREATED, &ServiceCreateResponse { id: made.id, warnings })
}

/// `POST /services/{id}/update`.
pub async fn update(
    State(api): State<Api>,
    Key(key): Key,
    query: Params,
    headers: HeaderMap,
    Json(spec): Json<ServiceSpec>,
) -> Answer {
    let version = query.version()?;
    let rollback = match query.text("rollback") {
        "" => false,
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
        spec.task.container.pull_auth = credentials(&headers)?;
        warnings = spec::warnings(&spec);
        Some((&spec).into())
    };
    api.control().update_service(pb::UpdateServiceRequest { key, version, spec, rollback }).await?;
    json(&ServiceUpdateResponse { warnings: (!warnings.is_empty()).then_some(warnings) })
}

/// `DELETE /services/{id}`.
pub async fn remove(State(api): State<Api>, Key(key): Key) -> Answer {
    api.control().remove_service(pb::RemoveRequest { key, force: false }).await?;
    Ok(Response::default())
}
