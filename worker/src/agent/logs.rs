//! Sends the output of this node's tasks to the managers: subscriptions arrive on one stream, and each is answered on
//! another.

use std::{collections::HashMap, sync::Arc};

use futures::StreamExt;
use node::managers::{TaskLogOptions, TaskLogs};
use prost::Message;
use proto::pb::{self, log_broker_client::LogBrokerClient};
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::session::SessionError;

/// Lines per message.
const LINES_PER_CHUNK: usize = 128;
/// Bytes after which a message ends. The leader gives up a node from which no whole message arrives for some seconds.
const BYTES_PER_CHUNK: usize = 16 << 10;
/// Messages buffered for a slow reader. Beyond that we stop reading the log file.
const CHUNKS_AHEAD: usize = 8;

/// Answers subscriptions until the stream ends.
pub(super) async fn serve(
    channel: Channel,
    session: String,
    source: Arc<dyn TaskLogs>,
) -> Result<!, SessionError> {
    let mut client = LogBrokerClient::new(channel);
    let request = pb::ListenLogsRequest { session_id: session };
    let mut subscriptions = client.listen(request).await?.into_inner();
    // Aborted with this future, so that no answer outlives its session.
    let mut running = JoinSet::new();
    let mut by_id: HashMap<String, AbortHandle> = HashMap::new();
    while let Some(subscription) = subscriptions.message().await? {
        while running.try_join_next().is_some() {}
        by_id.retain(|_, handle| !handle.is_finished());
        if subscription.close {
            if let Some(handle) = by_id.remove(&subscription.id) {
                handle.abort();
            }
            continue;
        }
        let id = subscription.id.clone();
        by_id.insert(id, running.spawn(answer(client.clone(), subscription, source.clone())));
    }
    Err(SessionError::Ended("log"))
}

async fn answer(
    mut client: LogBrokerClient<Channel>,
    subscription: pb::LogSubscription,
    source: Arc<dyn TaskLogs>,
) {
    let (tx, rx) = mpsc::channel(CHUNKS_AHEAD);
    let id = subscription.id.clone();
    let read = async move {
        let options = subscription.options.unwrap_or(pb::LogOptions { tail: -1, ..Default::default() });
        let options = TaskLogOptions {
            follow: options.follow,
            tail: usize::try_from(options.tail).ok(),
            since: match options.since_nanos {
                0 => options.since.saturating_mul(1_000_000),
                nanos => nanos,
            },
            until: options.until_nanos,
        };
        let all = subscription.task_ids.into_iter().map(|task| {
            let (tx, source, id) = (tx.clone(), source.clone(), subscription.id.clone());
            let since = subscription.since_nanos.get(&task).copied().unwrap_or(options.since);
            let options = TaskLogOptions { since, ..options };
            async move { read_task(&id, task, options, &*source, &tx).await }
        });
        futures::future::join_all(all).await;
        let done = pb::PublishLogsRequest { subscription_id: subscription.id, chunk: None, done: true };
        let _ = tx.send(done).await;
    };
    // `read` owns the only sender, so the call ends when it does.
    let (published, ()) = tokio::join!(client.publish(ReceiverStream::new(rx)), read);
    if let Err(status) = published {
        tracing::debug!(subscription = %id, %status, "the manager did not accept log lines");
    }
}

/// Sends a task's lines until the receiver is gone.
async fn read_task(
    subscription: &str,
    task: String,
    options: TaskLogOptions,
    source: &dyn TaskLogs,
    tx: &mpsc::Sender<pb::PublishLogsRequest>,
) {
    let message = |lines: Vec<pb::LogLine>, error: String| pb::PublishLogsRequest {
        subscription_id: subscription.to_owned(),
        chunk: Some(pb::LogChunk { task_id: task.clone(), lines, error, ..pb::LogChunk::default() }),
        done: false,
    };
    let lines = match task.parse() {
        Ok(id) => source.logs(&id, options).await,
        Err(e) => Err(format!("{e}")),
    };
    let mut chunks = match lines {
        Ok(lines) => lines.ready_chunks(LINES_PER_CHUNK),
        Err(error) => {
            let _ = tx.send(message(Vec::new(), error)).await;
            return;
        }
    };
    while let Some(chunk) = chunks.next().await {
        let (mut lines, mut error) = (Vec::with_capacity(chunk.len()), String::new());
        let mut bytes = 0;
        for line in chunk {
            if bytes >= BYTES_PER_CHUNK {
                if tx.send(message(std::mem::take(&mut lines), String::new())).await.is_err() {
                    return;
                }
                bytes = 0;
            }
            bytes += line.as_ref().map_or(0, Message::encoded_len);
            match line {
                Ok(line) => lines.push(line),
                Err(e) => error = e,
            }
        }
        if tx.send(message(lines, error)).await.is_err() {
            return;
        }
    }
}
