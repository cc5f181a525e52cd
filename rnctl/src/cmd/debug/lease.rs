//! The connection that keeps a debug container. The daemon removes the container when it ends, however the client does.

use docker_api::container::config::ContainerConfig;
use serde::{Deserialize, de::DeserializeOwned};
use tokio::io::AsyncWriteExt;

use crate::{
    api::{Input, Pieces, UpgradedReader},
    cmd::target::Place,
    exit::Failure,
    output::error_line,
};

pub struct Lease {
    /// The container's id.
    pub container: String,
    messages: Pieces<UpgradedReader>,
    input: Input,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Created {
    id: String,
    warnings: Vec<String>,
}

/// What the daemon says after the removal.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Removed {
    pub target_running: bool,
}

impl Lease {
    /// Creates a container in the namespaces of `target`.
    pub async fn create(target: &Place, config: &ContainerConfig) -> Result<Self, Failure> {
        let request = target.daemon.post(&["rn", "containers", &target.container, "debug"]).body(config);
        let (pieces, input) = request.upgrade().await?.split(false);
        let mut messages = pieces.whole();
        let created: Created = next(&mut messages).await?;
        for warning in created.warnings {
            error_line(&format!("WARNING: {warning}"));
        }
        Ok(Self { container: created.id, messages, input })
    }

    /// Returns when the container is gone.
    pub async fn release(mut self) -> Result<Removed, Failure> {
        // If the connection is lost, reading says so.
        let _ = self.input.shutdown().await;
        next(&mut self.messages).await
    }
}

async fn next<T: DeserializeOwned>(messages: &mut Pieces<UpgradedReader>) -> Result<T, Failure> {
    let message = messages.next().await?;
    let (_, text) = message.ok_or_else(|| Failure::local("the connection to the task's node was lost"))?;
    serde_json::from_slice(&text)
        .map_err(|why| Failure::local(format!("invalid answer from the daemon: {why}")))
}
