//! Requests to attach containers to the swarm's networks.

use std::time::Duration;

use proto::{
    error::ApiError,
    model::{ContainerId, EndpointSettings, IdempotencyKey, PortConfig, TaskId},
};
use tokio::{
    sync::{Mutex, mpsc, oneshot},
    time::timeout,
};

/// How long a container waits for the managers (dockerd: `networkAllocationTimeout`, 20 s); long enough to elect a new leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// Requests buffered while there is no session.
const WAITING: usize = 64;

/// A request for the managers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachmentRequest {
    /// The container.
    pub container: ContainerId,
    /// Its name.
    pub name: String,
    /// The swarm's networks, by name or id.
    pub networks: Vec<EndpointSettings>,
    /// Its published ports on this node.
    pub ports: Vec<PortConfig>,
    /// The task that already holds its addresses, if it runs.
    pub task: Option<TaskId>,
}

/// A request with the channel for its answer.
#[derive(Debug)]
pub struct PendingAttachment {
    /// The request.
    pub request: AttachmentRequest,
    /// What the managers know it by when it is asked again.
    pub key: IdempotencyKey,
    /// To whom the answer goes. Dropped without one where the managers may not have decided: then it is asked again.
    pub answer: oneshot::Sender<Result<TaskId, ApiError>>,
}

/// Takes requests from containers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Attachments(mpsc::Sender<PendingAttachment>);

/// The requests, for the agent's session.
#[derive(Debug)]
pub struct Inbox(Mutex<mpsc::Receiver<PendingAttachment>>);

/// Both ends of the channel.
pub fn channel() -> (Attachments, Inbox) {
    let (sender, receiver) = mpsc::channel(WAITING);
    (Attachments(sender), Inbox(Mutex::new(receiver)))
}

impl Attachments {
    /// The task that holds the container's addresses; it comes with the assignments. The managers are asked until they answer, and
    /// give one task however often that is.
    ///
    /// # Errors
    /// The managers refuse, or none has answered in time.
    pub async fn attach(&self, request: AttachmentRequest) -> Result<TaskId, ApiError> {
        let networks: Vec<String> = request.networks.iter().map(|n| n.network.clone()).collect();
        let unheard = || {
            ApiError::timeout(format!(
                "attaching to network {} failed: no manager answered in {} s",
                networks.join(", "),
                ANSWER_TIMEOUT.as_secs()
            ))
            .help("to see the connection to the managers: rnctl info")
        };
        let key = IdempotencyKey::random();
        let asked = async {
            loop {
                let (answer, answered) = oneshot::channel();
                let pending = PendingAttachment { request: request.clone(), key: key.clone(), answer };
                self.0.send(pending).await.map_err(|_| unheard())?;
                if let Ok(answer) = answered.await {
                    return answer;
                }
            }
        };
        timeout(ANSWER_TIMEOUT, asked).await.unwrap_or_else(|_| Err(unheard()))
    }
}

impl Inbox {
    /// Locks the queue, which one session at a time reads.
    pub async fn requests(&self) -> tokio::sync::MutexGuard<'_, mpsc::Receiver<PendingAttachment>> {
        self.0.lock().await
    }
}
