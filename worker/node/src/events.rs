//! Past and future events as one stream.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::{
    StreamExt, future,
    stream::{self, BoxStream},
};
use proto::model::Event;
use runtime::Events;
use tokio_stream::wrappers::BroadcastStream;

pub(crate) fn between(events: &Events, since: Option<u64>, until: Option<u64>) -> BoxStream<'static, Event> {
    let (past, coming) = events.subscribe(since.unwrap_or(u64::MAX));
    let coming = BroadcastStream::new(coming).filter_map(async |event| {
        event.inspect_err(|missed| tracing::warn!(%missed, "a client reads events too slowly")).ok()
    });
    let Some(until) = until else { return stream::iter(past).chain(coming).boxed() };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let end =
        stream::once(tokio::time::sleep(Duration::from_nanos(until).saturating_sub(now))).map(|()| None);
    // Events first: a slow reader still gets those from before the end.
    let coming = stream::select_with_strategy(coming.map(Some), end, |(): &mut ()| stream::PollNext::Left);
    let coming = coming.scan((), |(), event| future::ready(event));
    stream::iter(past).chain(coming).filter(move |event| future::ready(event.at_nanos <= until)).boxed()
}
