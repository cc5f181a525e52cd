//! Passes requests to the swarm's managers, through this node's own manager in the same process.

pub mod stale;

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use docker_api::service::ServiceStatus;
use http::{Request, Response};
use membership::not_a_manager;
use proto::{
    convert::Malformed,
    error::{ApiError, Reason},
    model::{Cluster, Network, NetworkId, Node, Service, Task},
    pb::{self, control_client::ControlClient, logs_client::LogsClient},
};
use tonic::body::Body;
use tower::ServiceExt;

use crate::swarm::{Swarm, SwarmState};

/// No limit: a list is as long as the managers' state makes it. tonic's default is 4 MiB.
const MAX_MESSAGE: usize = usize::MAX;

/// How long a request waits for a member that is being restarted.
const RESTART_TIMEOUT: Duration = Duration::from_secs(20);

/// A gRPC channel to the managers, for clients of `Control` and `Logs`. Cheap to clone.
#[derive(Clone)]
pub struct Managers(pub Swarm);

impl Managers {
    pub fn control(&self) -> ControlClient<Managers> {
        ControlClient::new(self.clone()).max_decoding_message_size(MAX_MESSAGE)
    }

    /// A client for logs of services and tasks.
    pub fn logs(&self) -> LogsClient<Managers> {
        LogsClient::new(self.clone()).max_decoding_message_size(MAX_MESSAGE)
    }

    pub async fn cluster(&self) -> Result<Cluster, ApiError> {
        let reply = self.control().get_cluster(pb::GetClusterRequest {}).await?.into_inner();
        Ok(Cluster::try_from(reply)?)
    }

    pub async fn nodes(&self) -> Result<Vec<Node>, ApiError> {
        all(self.control().list_nodes(pb::ListNodesRequest {}).await?.into_inner().nodes)
    }

    pub async fn node(&self, key: String) -> Result<Node, ApiError> {
        let reply = self.control().get_node(pb::GetRequest { key }).await?.into_inner();
        Ok(Node::try_from(reply)?)
    }

    pub async fn networks(&self) -> Result<BTreeMap<NetworkId, Network>, ApiError> {
        let reply = self.control().list_networks(pb::ListNetworksRequest {}).await?.into_inner();
        let networks: Vec<Network> = all(reply.networks)?;
        Ok(networks.into_iter().map(|n| (n.id.clone(), n)).collect())
    }

    /// The swarm's networks with these ids. Removed ones are left out.
    pub async fn networks_named(
        &self,
        ids: BTreeSet<NetworkId>,
    ) -> Result<BTreeMap<NetworkId, Network>, ApiError> {
        let mut networks = BTreeMap::new();
        for id in ids {
            match self.control().get_network(pb::GetRequest { key: id.to_string() }).await {
                Ok(reply) => {
                    let network = Network::try_from(reply.into_inner())?;
                    networks.insert(id, network);
                }
                Err(status) if status.code() == tonic::Code::NotFound => {}
                Err(status) => return Err(status.into()),
            }
        }
        Ok(networks)
    }

    /// All services with their numbers of tasks.
    pub async fn services(&self) -> Result<Vec<(Service, ServiceStatus)>, ApiError> {
        let reply = self.control().list_services(pb::ListServicesRequest {}).await?.into_inner();
        let entry = |entry: pb::ServiceEntry| {
            let service = entry.service.ok_or_else(|| ApiError::internal("a service is missing"))?;
            let status = ServiceStatus {
                running_tasks: entry.running,
                desired_tasks: entry.desired,
                completed_tasks: entry.completed,
            };
            Ok((Service::try_from(service)?, status))
        };
        reply.services.into_iter().map(entry).collect()
    }

    pub async fn service(&self, key: String) -> Result<Service, ApiError> {
        let reply = self.control().get_service(pb::GetRequest { key }).await?.into_inner();
        Ok(Service::try_from(reply)?)
    }

    pub async fn task(&self, key: String) -> Result<Task, ApiError> {
        let reply = self.control().get_task(pb::GetRequest { key }).await?.into_inner();
        Ok(Task::try_from(reply)?)
    }

    pub async fn tasks(&self, request: pb::ListTasksRequest) -> Result<Vec<Task>, ApiError> {
        all(self.control().list_tasks(request).await?.into_inner().tasks)
    }

    async fn ask(self, request: Request<Body>) -> Response<Body> {
        // During a restart the node is a member again in a moment.
        let _ =
            tokio::time::timeout(RESTART_TIMEOUT, self.0.watch().wait_for(|state| !state.is_restarting()))
                .await;
        let gate = match &*self.0.state() {
            SwarmState::Alone => Err(not_in_a_swarm()),
            state => state.member().and_then(|member| {
                let stopped = || member.local_manager.error().unwrap_or_else(becoming_a_manager);
                member
                    .local_manager
                    .api()
                    .ok_or_else(|| if member.is_manager() { stopped() } else { not_a_manager() })
            }),
        };
        match gate {
            Ok(gate) => match gate.oneshot(request).await {
                Ok(response) => {
                    stale::note(response.headers());
                    response
                }
                Err(never) => match never {},
            },
            Err(error) => tonic::Status::from(error).into_http(),
        }
    }
}

/// Converts a list in a reply to the model.
pub fn all<A, B: TryFrom<A, Error = Malformed>>(list: Vec<A>) -> Result<Vec<B>, ApiError> {
    Ok(list.into_iter().map(B::try_from).collect::<Result<_, _>>()?)
}

/// The error while this node's manager is starting.
fn becoming_a_manager() -> ApiError {
    ApiError::unavailable("this node is about to become a manager")
        .because(Reason::Membership)
        .help("try again in a second")
}

/// The error outside of a swarm (Docker's message).
fn not_in_a_swarm() -> ApiError {
    ApiError::precondition(
        "This node is not a swarm manager. Use \"rnctl swarm init\" or \"rnctl swarm join\" to connect this node to swarm and try again.",
    ).because(Reason::Membership)
}

impl tower::Service<Request<Body>> for Managers {
    type Response = Response<Body>;
    type Error = !;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, !>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let managers = self.clone();
        Box::pin(async move { Ok(managers.ask(request).await) })
    }
}
