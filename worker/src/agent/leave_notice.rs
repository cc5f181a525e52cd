//! Tells the managers that this node leaves the swarm, over the current session. So its tasks are replaced at once, instead
//! of after missed heartbeats.

use std::{future::pending, time::Duration};

use certs::transport::explain;
use proto::pb::{self, dispatcher_client::DispatcherClient};
use tokio::{
    sync::{Mutex, mpsc, oneshot},
    time::timeout,
};
use tonic::transport::Channel;

/// Sends the notice.
#[derive(Debug, Clone)]
pub struct LeaveNotice(mpsc::Sender<oneshot::Sender<()>>);

/// The sessions' end of the channel.
#[derive(Debug)]
pub(super) struct Inbox(Mutex<mpsc::Receiver<oneshot::Sender<()>>>);

/// Both ends of the channel.
pub(super) fn channel() -> (LeaveNotice, Inbox) {
    let (sender, receiver) = mpsc::channel(1);
    (LeaveNotice(sender), Inbox(Mutex::new(receiver)))
}

impl LeaveNotice {
    /// Sends the notice and returns once the managers have recorded it, or have failed to. Waits if there is no session. The agent
    /// does nothing afterwards.
    pub async fn send(&self) {
        let (answer, heard) = oneshot::channel();
        if self.0.send(answer).await.is_ok() {
            // An error means that the agent has stopped.
            let _ = heard.await;
        }
    }
}

impl Inbox {
    /// Runs a session's `work` until there is a notice to deliver. The manager ends the session before it answers, which must neither
    /// cancel the call nor lead to a new registration.
    pub(super) async fn serve<E>(
        &self,
        mut client: DispatcherClient<Channel>,
        session: &str,
        limit: Duration,
        work: impl Future<Output = Result<!, E>>,
    ) -> Result<!, E> {
        let mut notices = self.0.lock().await;
        let answer = tokio::select! {
            biased;
            ended = work => return ended,
            Some(answer) = notices.recv() => answer,
        };
        let call = client.leave(pb::LeaveRequest { session_id: session.to_owned() });
        if let Ok(Err(status)) = timeout(limit, call).await {
            tracing::warn!(error = %explain(&status), "the managers have not recorded that this node goes");
        }
        let _ = answer.send(());
        pending().await
    }
}
