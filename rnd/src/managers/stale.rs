//! Marks responses that were given without a leader by a header, which Docker's clients ignore.

use std::cell::Cell;

use axum::response::Response;
use http::{HeaderMap, HeaderValue};
use manager::api::forward::STALE;

tokio::task_local! {
    /// For how many milliseconds the managers had no leader, if they had none.
    static SILENCE: Cell<Option<u64>>;
}

/// Records that information from the managers' reply for the current request.
pub fn note(headers: &HeaderMap) {
    let silence = headers.get(STALE).and_then(|value| value.to_str().ok()?.parse().ok());
    if silence.is_some() {
        // Fails outside of a request, where nobody needs it.
        let _ = SILENCE.try_with(|noted| noted.set(silence));
    }
}

/// Answers a request, and adds the header if necessary.
pub async fn marked<E>(answer: impl Future<Output = Result<Response, E>>) -> Result<Response, E> {
    SILENCE
        .scope(Cell::new(None), async {
            let mut response = answer.await?;
            if let Some(silence) = SILENCE.with(Cell::get) {
                response.headers_mut().insert(STALE, HeaderValue::from(silence));
            }
            Ok(response)
        })
        .await
}
