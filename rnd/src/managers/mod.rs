//! Passes requests to the swarm's managers, through this node's own manager in the same process.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::{Request, Response};
use proto::error::{ApiError, Reason};
use tonic::body::Body;
use tower::{Service, ServiceExt};

use crate::{
    api::http::stale,
    daemon::Daemon,
    swarm_state::{Change, SwarmState},
};

/// How long a request waits for a member that is being restarted.
const PASSING: Duration = Duration::from_secs(20);

/// A gRPC channel to the managers, for clients of `Control` and `Logs`. Cheap to clone.
#[derive(Clone)]
pub struct Managers(Arc<Daemon>);

impl Managers {
    /// The channel through this daemon.
    pub fn new(daemon: Arc<Daemon>) -> Self {
        Self(daemon)
    }

    async fn ask(self, request: Request<Body>) -> Response<Body> {
        // During a restart the node is a member again in a moment.
        self.0.swarm_state.settled(Change::is_passing, PASSING).await;
        let gate = match &*self.0.swarm_state.read().await {
            SwarmState::Active(member) => {
                member.local_manager.api().ok_or_else(|| match member.is_manager() {
                    true => member.local_manager.error().unwrap_or_else(becoming_a_manager),
                    false => not_a_manager(),
                })
            }
            SwarmState::Inactive => Err(not_in_a_swarm()),
            SwarmState::Pending(join) => Err(join.refusal()),
            SwarmState::Failed(error) => Err(error.clone()),
            SwarmState::Changing(change) => Err(change.refusal()),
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

/// The error if a worker is asked for something that only managers can do (Docker's message).
pub fn not_a_manager() -> ApiError {
    ApiError::precondition(
        "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. \
         Please run this command on a manager node or promote the current node to a manager.",
    )
    .because(Reason::Membership)
}

/// The error while this node's manager is starting.
fn becoming_a_manager() -> ApiError {
    ApiError::unavailable("this node is about to become a manager")
        .because(Reason::Membership)
        .help("try again in a second")
}

/// The error outside of a swarm (Docker's message).
pub fn not_in_a_swarm() -> ApiError {
    ApiError::precondition(
        "This node is not a swarm manager. Use \"rnctl swarm init\" or \"rnctl swarm join\" to connect this node to swarm and try again.",
    ).because(Reason::Membership)
}

impl Service<Request<Body>> for Managers {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let managers = self.clone();
        Box::pin(async move { Ok(managers.ask(request).await) })
    }
}
