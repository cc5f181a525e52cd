//! Requests about containers and images of this machine.

mod events;
mod images;
mod logs;

use std::sync::Arc;

use proto::error::ApiError;

use crate::daemon::Daemon;

/// Handles requests from the HTTP API. Cheap to clone.
#[derive(Clone)]
pub struct Local {
    daemon: Arc<Daemon>,
}

impl Local {
    /// For this daemon.
    pub fn new(daemon: Arc<Daemon>) -> Self {
        Self { daemon }
    }
}

/// Runs `work` in a task of its own, so that it completes even if the client disconnects.
async fn to_its_end<T, E>(work: impl Future<Output = Result<T, E>> + Send + 'static) -> Result<T, ApiError>
where
    T: Send + 'static,
    E: Into<ApiError> + Send + 'static,
{
    match tokio::spawn(work).await {
        Ok(done) => done.map_err(Into::into),
        Err(error) => Err(ApiError::internal(error.to_string())),
    }
}
