//! Implements the `Control` RPCs: decodes requests and encodes replies. The rest is in a module per kind of object.

use proto::{
    convert::Malformed,
    error::ApiError,
    model::{Config, FileSpec, IpamConfig, NetworkSpec, NodeSpec, Revision, Secret, ServiceSpec},
    pb::{self, control_server::Control},
};
use tonic::{Request, Response, Status};

use super::{Api, idempotency::Attempt, redact};
use crate::dispatcher::faults;

type Reply<T> = Result<Response<T>, Status>;

/// Returns a mandatory part of a request.
pub(super) fn given<T>(what: &str, part: Option<T>) -> Result<T, ApiError> {
    part.ok_or_else(|| ApiError::invalid(format!("the request has no {what}")))
}

/// Splits the request for a change into attempt and content.
fn change<T>(request: Request<T>) -> (Attempt, T) {
    (Attempt::of(request.metadata().as_ref()), request.into_inner())
}

#[tonic::async_trait]
impl Control for Api {
    async fn get_cluster(&self, _: Request<pb::GetClusterRequest>) -> Reply<pb::Cluster> {
        Ok(Response::new(self.cluster().await?.into()))
    }

    async fn update_cluster(&self, request: Request<pb::UpdateClusterRequest>) -> Reply<pb::Cluster> {
        let (attempt, request) = change(request);
        Ok(Response::new(self.set_cluster(&attempt, request).await?.into()))
    }

    async fn get_unlock_key(&self, _: Request<pb::GetUnlockKeyRequest>) -> Reply<pb::GetUnlockKeyReply> {
        Ok(Response::new(pb::GetUnlockKeyReply { key: self.unlock_key().await?.0 }))
    }

    async fn raise_level(&self, _: Request<pb::RaiseLevelRequest>) -> Reply<pb::RaiseLevelReply> {
        Ok(Response::new(pb::RaiseLevelReply { level: self.raised_level().await?.0 }))
    }

    async fn create_address(&self, request: Request<pb::CreateAddressRequest>) -> Reply<pb::AddressReply> {
        let (attempt, request) = change(request);
        Ok(Response::new(self.add_address(&attempt, request).await?))
    }

    async fn move_address(&self, request: Request<pb::MoveAddressRequest>) -> Reply<pb::AddressReply> {
        let (attempt, request) = change(request);
        Ok(Response::new(self.shift_address(&attempt, request).await?))
    }

    async fn remove_address(&self, request: Request<pb::RemoveRequest>) -> Reply<pb::AddressReply> {
        let (attempt, request) = change(request);
        Ok(Response::new(self.drop_address(&attempt, &request.key).await?))
    }

    async fn move_volume(&self, request: Request<pb::MoveVolumeRequest>) -> Reply<pb::MoveVolumeReply> {
        let (attempt, request) = change(request);
        Ok(Response::new(self.begin_move(&attempt, request).await?))
    }

    async fn cancel_move(&self, request: Request<pb::CancelMoveRequest>) -> Reply<pb::MoveVolumeReply> {
        let (attempt, request) = change(request);
        Ok(Response::new(self.call_off_move(&attempt, request).await?))
    }

    async fn list_moves(&self, _: Request<pb::ListMovesRequest>) -> Reply<pb::ListMovesReply> {
        Ok(Response::new(self.moves().await?))
    }

    async fn list_nodes(&self, _: Request<pb::ListNodesRequest>) -> Reply<pb::ListNodesReply> {
        let nodes = self.nodes().await?.into_iter().map(Into::into).collect();
        Ok(Response::new(pb::ListNodesReply { nodes }))
    }

    async fn get_node(&self, request: Request<pb::GetRequest>) -> Reply<pb::Node> {
        Ok(Response::new(self.node(&request.get_ref().key).await?.into()))
    }

    async fn update_node(&self, request: Request<pb::UpdateNodeRequest>) -> Reply<pb::Node> {
        let (attempt, request) = change(request);
        let spec = NodeSpec::try_from(given("spec", request.spec)?)?;
        let node = self.set_node(&attempt, &request.key, Revision(request.version), spec).await?;
        Ok(Response::new(node.into()))
    }

    async fn remove_node(&self, request: Request<pb::RemoveRequest>) -> Reply<pb::RemoveReply> {
        let (attempt, request) = change(request);
        Ok(Response::new(self.forget_node(&attempt, &request.key, request.force).await?))
    }

    async fn create_network(&self, request: Request<pb::CreateNetworkRequest>) -> Reply<pb::Network> {
        let (attempt, request) = change(request);
        let spec = NetworkSpec::try_from(given("spec", request.spec)?)?;
        Ok(Response::new(self.new_network(&attempt, spec).await?.into()))
    }

    async fn list_networks(&self, _: Request<pb::ListNetworksRequest>) -> Reply<pb::ListNetworksReply> {
        let state = self.fresh().await?;
        let networks = state.networks.values().map(|n| pb::Network::from(&**n)).collect();
        Ok(Response::new(pb::ListNetworksReply { networks }))
    }

    async fn get_network(&self, request: Request<pb::GetRequest>) -> Reply<pb::Network> {
        let network = self.fresh().await?.find_network(&request.get_ref().key)?;
        Ok(Response::new(pb::Network::from(&*network)))
    }

    async fn remove_network(&self, request: Request<pb::RemoveRequest>) -> Reply<pb::RemoveReply> {
        let (attempt, request) = change(request);
        Ok(Response::new(self.drop_network(&attempt, &request.key).await?))
    }

    async fn update_network(&self, request: Request<pb::UpdateNetworkRequest>) -> Reply<pb::Network> {
        let (attempt, request) = change(request);
        let subnets: Vec<IpamConfig> =
            request.add_subnets.into_iter().map(TryInto::try_into).collect::<Result<_, Malformed>>()?;
        Ok(Response::new(self.extend_network(&attempt, &request.key, subnets).await?.into()))
    }

    async fn create_service(&self, request: Request<pb::CreateServiceRequest>) -> Reply<pb::Service> {
        let (attempt, request) = change(request);
        let spec = ServiceSpec::try_from(given("spec", request.spec)?)?;
        Ok(Response::new(redact::service(&self.new_service(&attempt, spec).await?)))
    }

    async fn check_services(
        &self,
        request: Request<pb::CheckServicesRequest>,
    ) -> Reply<pb::CheckServicesReply> {
        let pb::CheckServicesRequest { specs, removed } = request.into_inner();
        let specs = specs.into_iter().map(ServiceSpec::try_from).collect::<Result<_, _>>()?;
        let refusals = super::validate::service::together(&*self.fresh().await?, specs, &removed);
        Ok(Response::new(pb::CheckServicesReply {
            refusals: refusals.iter().map(ToString::to_string).collect(),
        }))
    }

    async fn dry_run(&self, request: Request<pb::DryRunRequest>) -> Reply<pb::DryRunReply> {
        Ok(Response::new(self.forecast(request.into_inner()).await?))
    }

    async fn list_services(&self, _: Request<pb::ListServicesRequest>) -> Reply<pb::ListServicesReply> {
        let state = self.fresh().await?;
        let services = state.services.values().map(|s| super::services::entry(&state, s)).collect();
        Ok(Response::new(pb::ListServicesReply { services }))
    }

    async fn get_service(&self, request: Request<pb::GetRequest>) -> Reply<pb::Service> {
        let state = self.fresh().await?;
        let service = state.find_service(&request.get_ref().key)?;
        Ok(Response::new(redact::service(&faults::shown(&state, &service))))
    }

    async fn update_service(&self, request: Request<pb::UpdateServiceRequest>) -> Reply<pb::Service> {
        let (attempt, request) = change(request);
        let version = Revision(request.version);
        if request.rollback {
            let service = self.roll_service_back(&attempt, &request.key, version).await?;
            return Ok(Response::new(redact::service(&service)));
        }
        let spec = ServiceSpec::try_from(given("spec", request.spec)?)?;
        let service = self.set_service(&attempt, &request.key, version, spec).await?;
        Ok(Response::new(redact::service(&service)))
    }

    async fn remove_service(&self, request: Request<pb::RemoveRequest>) -> Reply<pb::RemoveReply> {
        let (attempt, request) = change(request);
        Ok(Response::new(self.drop_service(&attempt, &request.key).await?))
    }

    async fn rebalance_service(&self, request: Request<pb::RebalanceRequest>) -> Reply<pb::RebalanceReply> {
        let (attempt, request) = change(request);
        Ok(Response::new(self.rebalance(&attempt, &request.key, request.dry_run).await?))
    }

    async fn list_tasks(&self, request: Request<pb::ListTasksRequest>) -> Reply<pb::ListTasksReply> {
        let state = self.fresh().await?;
        let tasks = super::tasks::list(&state, request.get_ref())?;
        Ok(Response::new(pb::ListTasksReply { tasks: tasks.iter().map(|t| redact::task(t)).collect() }))
    }

    async fn get_task(&self, request: Request<pb::GetRequest>) -> Reply<pb::Task> {
        let task = self.fresh().await?.find_task(&request.get_ref().key)?;
        Ok(Response::new(redact::task(&task)))
    }

    async fn create_secret(&self, request: Request<pb::CreateFileRequest>) -> Reply<pb::Secret> {
        let (attempt, request) = change(request);
        let spec = FileSpec::try_from(given("spec", request.spec)?)?;
        let secret = self.new_file::<Secret>(&attempt, spec).await?;
        Ok(Response::new(redact::secret(&secret)))
    }

    async fn list_secrets(&self, request: Request<pb::ListFilesRequest>) -> Reply<pb::ListSecretsReply> {
        let secrets = self.files::<Secret>(request.get_ref()).await?;
        Ok(Response::new(pb::ListSecretsReply {
            secrets: secrets.iter().map(|s| redact::secret(s)).collect(),
        }))
    }

    async fn get_secret(&self, request: Request<pb::GetRequest>) -> Reply<pb::Secret> {
        let secret = self.fresh().await?.find::<Secret>(&request.get_ref().key)?;
        Ok(Response::new(redact::secret(&secret)))
    }

    async fn update_secret(&self, request: Request<pb::UpdateFileRequest>) -> Reply<pb::Secret> {
        let (attempt, request) = change(request);
        let spec = FileSpec::try_from(given("spec", request.spec)?)?;
        let version = Revision(request.version);
        let secret = self.label_file::<Secret>(&attempt, &request.key, version, spec).await?;
        Ok(Response::new(redact::secret(&secret)))
    }

    async fn remove_secret(&self, request: Request<pb::RemoveRequest>) -> Reply<pb::RemoveReply> {
        let (attempt, request) = change(request);
        Ok(Response::new(self.drop_file::<Secret>(&attempt, &request.key).await?))
    }

    async fn create_config(&self, request: Request<pb::CreateFileRequest>) -> Reply<pb::Config> {
        let (attempt, request) = change(request);
        let spec = FileSpec::try_from(given("spec", request.spec)?)?;
        let config = self.new_file::<Config>(&attempt, spec).await?;
        // Without the content, which the caller has just sent, and which may be a megabyte.
        let spec = redact::without_content(&config.spec);
        Ok(Response::new(Config { id: config.id.clone(), meta: config.meta, spec }.into()))
    }

    async fn list_configs(&self, request: Request<pb::ListFilesRequest>) -> Reply<pb::ListConfigsReply> {
        let configs = self.files::<Config>(request.get_ref()).await?;
        Ok(Response::new(pb::ListConfigsReply {
            configs: configs.iter().map(|c| pb::Config::from((**c).clone())).collect(),
        }))
    }

    async fn get_config(&self, request: Request<pb::GetRequest>) -> Reply<pb::Config> {
        let config = self.fresh().await?.find::<Config>(&request.get_ref().key)?;
        Ok(Response::new(pb::Config::from((*config).clone())))
    }

    async fn update_config(&self, request: Request<pb::UpdateFileRequest>) -> Reply<pb::Config> {
        let (attempt, request) = change(request);
        let spec = FileSpec::try_from(given("spec", request.spec)?)?;
        let version = Revision(request.version);
        let config = self.label_file::<Config>(&attempt, &request.key, version, spec).await?;
        Ok(Response::new(pb::Config::from((*config).clone())))
    }

    async fn remove_config(&self, request: Request<pb::RemoveRequest>) -> Reply<pb::RemoveReply> {
        let (attempt, request) = change(request);
        Ok(Response::new(self.drop_file::<Config>(&attempt, &request.key).await?))
    }

    async fn convergence(&self, request: Request<pb::ConvergenceRequest>) -> Reply<pb::ConvergenceReply> {
        Ok(Response::new(self.converged_up_to(Revision(request.get_ref().revision)).await?))
    }
}
