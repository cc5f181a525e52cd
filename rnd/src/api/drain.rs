//! Reads what a handler has left of a request's body.
//!
//! Most clients send all of it before they read the answer. If the connection closed first, they would report a broken pipe in place
//! of the daemon's refusal.

use std::{
    mem,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::{Body, Bytes, HttpBody},
    extract::Request,
};
use futures::StreamExt;
use hyper::body::{Frame, SizeHint};
use tokio::{sync::oneshot, time::timeout};

const MAX_DRAINED_BYTES: usize = 4 << 20;
/// A client that pauses for longer gets its answer anyway.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a handler, then drains the body, unless the handler keeps it for a streamed answer.
pub(super) async fn after<F: Future>(request: Request, handler: impl FnOnce(Request) -> F) -> F::Output {
    let (owner, mut returned) = oneshot::channel();
    let answer = handler(request.map(|body| Body::new(Lent { body, owner: Some(owner) }))).await;
    if let Ok(body) = returned.try_recv()
        && !body.is_end_stream()
    {
        let (mut rest, mut drained) = (body.into_data_stream(), 0);
        while drained < MAX_DRAINED_BYTES
            && let Ok(Some(Ok(piece))) = timeout(IDLE_TIMEOUT, rest.next()).await
        {
            drained += piece.len();
        }
    }
    answer
}

/// A body that goes back to its owner when it is dropped.
struct Lent {
    body: Body,
    owner: Option<oneshot::Sender<Body>>,
}

impl Drop for Lent {
    fn drop(&mut self) {
        if let Some(owner) = self.owner.take() {
            // If the owner has answered already, the body is dropped with the connection.
            let _ = owner.send(mem::take(&mut self.body));
        }
    }
}

impl HttpBody for Lent {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
