//! Events and logs, as server-sent events. Each stream begins with the recent past, so a page that reconnects just starts over.

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use docker_api::{container::frames::Output, system::event::EventMessage};
use futures::StreamExt;
use http::header;
use serde::Serialize;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::summary::{Event, LogLine};
use crate::{api::Client, exit::Failure};

/// How many earlier lines of each task a log begins with.
const TAIL: u32 = 100;

/// The events that the daemon remembers, and those to come.
pub fn events(rn: &Client) -> Response {
    let rn = rn.with_own_connection();
    stream(|page| async move {
        let mut events = rn.get(&["events"]).query("since", 1).lines::<EventMessage>().await?;
        page.begin().await;
        while let Some(event) = events.next().await? {
            page.item(Event::from(event)).await;
        }
        Ok(())
    })
}

/// The output of all tasks of a service.
pub fn logs(rn: &Client, service: &str) -> Response {
    let (rn, service) = (rn.with_own_connection(), service.to_owned());
    stream(|page| async move {
        let mut request = rn.get(&["services", &service, "logs"]).query("tail", TAIL);
        for flag in ["stdout", "stderr", "follow", "timestamps", "details", "pieces"] {
            request = request.flag(flag, true);
        }
        let mut pieces = request.output(false).await?.whole();
        page.begin().await;
        while let Some((output, piece)) = pieces.next().await? {
            if output == Output::Failure {
                page.trouble(String::from_utf8_lossy(&piece).trim_end()).await;
            } else if let Some(line) = LogLine::read(output, &piece) {
                page.item(line).await;
            }
        }
        Ok(())
    })
}

/// The sending end of a stream. It waits for a slow browser.
struct Page(mpsc::Sender<String>);

impl Page {
    /// The daemon has answered: the page can drop what it has from an earlier stream.
    async fn begin(&self) {
        self.send("begin", ()).await;
    }

    async fn item(&self, item: impl Serialize) {
        self.send("item", item).await;
    }

    async fn trouble(&self, message: &str) {
        self.send("trouble", message).await;
    }

    async fn send(&self, event: &str, data: impl Serialize) {
        // `stream` notices if the page is gone.
        let _ = self.0.send(format!("event: {event}\ndata: {}\n\n", json!(data))).await;
    }
}

/// Runs `produce` for as long as the page listens.
fn stream<F>(produce: impl FnOnce(Page) -> F) -> Response
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let (sender, receiver) = mpsc::channel(64);
    let producing = produce(Page(sender.clone()));
    tokio::spawn(async move {
        let result = tokio::select! {
            result = producing => result,
            () = sender.closed() => Ok(()),
        };
        if let Err(failure) = result {
            Page(sender).trouble(&failure.to_string()).await;
        }
    });
    let body = Body::from_stream(ReceiverStream::new(receiver).map(Ok::<_, !>));
    ([(header::CONTENT_TYPE, "text/event-stream")], body).into_response()
}
