//! Places on attachable networks, asked of the managers within whatever session there is.
//!
//! A session may end before the answer comes, as when the leader is lost. Then who asked gets none, and asks in the next one.

use std::time::Duration;

use certs::transport::explain;
use node::managers::{
    AttachmentRequest,
    attachments::{Inbox, PendingAttachment},
};
use proto::{
    error::{ApiError, Kind},
    model::InvalidId,
    pb::{self, dispatcher_client::DispatcherClient},
};
use tokio::time::timeout;
use tonic::{Status, transport::Channel};

/// Forwards requests until a call fails.
pub(super) async fn serve(
    inbox: &Inbox,
    mut client: DispatcherClient<Channel>,
    session: &str,
    limit: Duration,
) -> Result<!, Status> {
    let mut requests = inbox.requests().await;
    loop {
        let Some(PendingAttachment { request, key, answer }) = requests.recv().await else {
            std::future::pending().await
        };
        // The requester has given up, and could not use the attachment.
        if answer.is_closed() {
            continue;
        }
        let AttachmentRequest { container, name, networks, ports, task } = request;
        let call = client.attach(pb::AttachRequest {
            session_id: session.to_owned(),
            container_id: container.to_string(),
            name,
            networks: networks.into_iter().map(Into::into).collect(),
            ports: ports.into_iter().map(Into::into).collect(),
            task_id: task.map(|id| id.to_string()).unwrap_or_default(),
            idempotency_key: key.to_string(),
        });
        let status = match timeout(limit, call).await {
            Ok(Ok(reply)) => {
                let id = reply.into_inner().task_id.parse();
                let _ = answer.send(id.map_err(|e: InvalidId| ApiError::internal(e.to_string())));
                continue;
            }
            Ok(Err(status)) => status,
            Err(_) => Status::unavailable("the managers did not answer in time"),
        };
        let error = explain(&status);
        if matches!(error.kind, Kind::Unavailable | Kind::Timeout) {
            return Err(status);
        }
        let _ = answer.send(Err(error));
    }
}
