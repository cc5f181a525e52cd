//! `events`: past and future events.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use docker_api::system::event;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use proto::model::Event;
use runtime::Events;
use tokio::sync::{broadcast, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::Local;

/// Events buffered for a client.
const AHEAD: usize = 64;

impl Local {
    /// Events in a time range, in nanoseconds since the epoch. Without `since`, only future ones; without `until`, the
    /// stream does not end.
    pub fn events(&self, since: Option<u64>, until: Option<u64>) -> BoxStream<'static, event::Event> {
        stream(self.daemon.runtime.events(), since, until)
    }
}

fn stream(events: &Arc<Events>, since: Option<u64>, until: Option<u64>) -> BoxStream<'static, event::Event> {
    let (past, mut coming) = events.subscribe(since.unwrap_or(u64::MAX));
    let within = move |event: &Event| until.is_none_or(|until| event.at_nanos <= until);
    let past = stream::iter(past.into_iter().filter(within).map(shown));
    let (sender, receiver) = mpsc::channel(AHEAD);
    tokio::spawn(async move {
        let end = async {
            match until {
                None => std::future::pending().await,
                Some(until) => tokio::time::sleep(from_now(until)).await,
            }
        };
        tokio::pin!(end);
        loop {
            let event = tokio::select! {
                event = coming.recv() => event,
                () = &mut end => return,
                () = sender.closed() => return,
            };
            match event {
                Ok(event) if within(&event) => {
                    if sender.send(shown(event)).await.is_err() {
                        return;
                    }
                }
                Ok(_) => {}
                Err(broadcast::error::RecvError::Lagged(missed)) => {
                    tracing::warn!(missed, "a client reads events too slowly");
                }
                Err(broadcast::error::RecvError::Closed) => return,
            }
        }
    });
    past.chain(ReceiverStream::new(receiver)).boxed()
}

fn from_now(at_nanos: u64) -> Duration {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Duration::from_nanos(at_nanos).saturating_sub(now)
}

fn shown(event: Event) -> event::Event {
    event::Event {
        at_nanos: event.at_nanos,
        kind: event.kind,
        action: event.action,
        id: event.id,
        attributes: event.attributes,
        scope: if event.swarm { "swarm" } else { "local" }.into(),
    }
}
