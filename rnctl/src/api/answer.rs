//! Answers of the daemon.

use std::{
    io,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{Bytes, BytesMut};
use docker_api::error;
use futures::{Stream, StreamExt, ready};
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyDataStream, BodyExt};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::AsyncRead;
use tokio_util::io::StreamReader;

use super::{connection::Connection, output::Upgraded, transport};
use crate::{
    exit::Failure,
    output::{error_line, listing::Row},
};

/// A header of answers that were given without a leader: for how many milliseconds nothing was heard of one.
const STALE: &str = "rn-stale";

/// An answer whose body has not been read yet.
pub struct Response {
    answer: http::Response<Incoming>,
    connection: Connection,
}

impl Response {
    pub(super) fn new(answer: http::Response<Incoming>, connection: Connection) -> Self {
        let stale = answer.headers().get(STALE).and_then(|v| v.to_str().ok()?.parse::<u64>().ok());
        if let Some(silence) = stale {
            warn_stale(silence);
        }
        Self { answer, connection }
    }

    /// Turns an error status into an error.
    pub(super) async fn checked(self) -> Result<Self, Failure> {
        let status = self.status();
        if !status.is_client_error() && !status.is_server_error() {
            return Ok(self);
        }
        let body = self.whole().await?;
        Err(error::read(status.as_u16(), &body).into())
    }

    /// The status.
    pub fn status(&self) -> StatusCode {
        self.answer.status()
    }

    /// Whether a manager without a leader has answered from what it knew last.
    pub fn is_stale(&self) -> bool {
        self.headers().contains_key(STALE)
    }

    /// The headers.
    pub fn headers(&self) -> &HeaderMap {
        self.answer.headers()
    }

    pub(super) fn host(&self) -> &str {
        self.connection.host()
    }

    /// Reads the body.
    pub async fn whole(mut self) -> Result<Bytes, Failure> {
        let body = self.answer.into_body().collect().await;
        let body = body.map_err(|error| lost(&self.connection, &error))?.to_bytes();
        self.connection.release();
        Ok(body)
    }

    /// Reads the body as text.
    pub async fn text(self) -> Result<String, Failure> {
        Ok(String::from_utf8_lossy(&self.whole().await?).into_owned())
    }

    /// Reads the body as JSON.
    pub async fn json<T: DeserializeOwned>(self) -> Result<T, Failure> {
        docker_api::json::answer(&self.whole().await?).map_err(|why| invalid_response(&why))
    }

    /// Reads the body as a JSON object, with unknown fields.
    pub async fn object(self) -> Result<Row, Failure> {
        serde_json::from_slice(&self.whole().await?).map_err(|why| invalid_response(&why.to_string()))
    }

    /// The body as a stream of JSON values, one per line.
    pub fn lines<T>(self) -> JsonLines<T> {
        JsonLines { bytes: self.bytes(), buffer: BytesMut::new(), of: PhantomData }
    }

    /// The body as a stream of bytes.
    pub fn bytes(self) -> ByteStream {
        ByteStream { body: self.answer.into_body().into_data_stream(), connection: self.connection }
    }

    /// The connection itself, after an upgrade.
    pub(super) async fn upgraded(self) -> Result<Upgraded, Failure> {
        let upgraded = hyper::upgrade::on(self.answer).await;
        let upgraded = upgraded.map_err(|error| lost(&self.connection, &error))?;
        Ok(Upgraded::new(TokioIo::new(upgraded), self.connection.host().to_owned()))
    }
}

fn lost(connection: &Connection, error: &hyper::Error) -> Failure {
    transport::lost(connection.host(), &proto::error::with_causes(error))
}

fn invalid_response(why: &str) -> Failure {
    Failure::local(format!("invalid answer from the daemon: {why}"))
        .with_help("rnctl and the daemon may have different versions: compare them with `rnctl version`")
}

/// Warns only once, even if a command sends several requests.
fn warn_stale(silence_ms: u64) {
    static SAID: std::sync::Once = std::sync::Once::new();
    SAID.call_once(|| {
        error_line(&format!(
            "Warning: The swarm does not have a leader. This is what this manager knew {} s ago; it may be outdated.",
            silence_ms.div_ceil(1000)
        ));
    });
}

/// The body as a stream of bytes.
pub struct ByteStream {
    body: BodyDataStream<Incoming>,
    connection: Connection,
}

impl ByteStream {
    /// The next bytes; `None` at the end. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        match self.body.next().await {
            None => {
                self.connection.release();
                Ok(None)
            }
            Some(Ok(bytes)) => Ok(Some(bytes)),
            Some(Err(error)) => Err(lost(&self.connection, &error)),
        }
    }

    /// The same as a reader.
    pub fn reader(self) -> impl AsyncRead + Send + Unpin {
        StreamReader::new(self)
    }
}

impl Stream for ByteStream {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let piece = ready!(Pin::new(&mut self.body).poll_next(cx));
        Poll::Ready(piece.map(|piece| piece.map_err(io::Error::other)))
    }
}

/// A stream of JSON values, one per line.
pub struct JsonLines<T> {
    bytes: ByteStream,
    buffer: BytesMut,
    of: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> JsonLines<T> {
    /// The next value; `None` at the end. Cancel safe. A line that only contains an error message becomes an error.
    pub async fn next(&mut self) -> Result<Option<T>, Failure> {
        loop {
            let line = match self.buffer.iter().position(|b| *b == b'\n') {
                Some(at) => self.buffer.split_to(at + 1),
                None => match self.bytes.next().await? {
                    Some(bytes) => {
                        self.buffer.extend_from_slice(&bytes);
                        continue;
                    }
                    None if self.buffer.is_empty() => return Ok(None),
                    None => self.buffer.split(),
                },
            };
            let line = line.trim_ascii();
            if !line.is_empty() {
                return object(line).map(Some);
            }
        }
    }
}

fn object<T: DeserializeOwned>(line: &[u8]) -> Result<T, Failure> {
    if let Ok(Value::Object(fields)) = serde_json::from_slice(line)
        && fields.contains_key("message")
        && fields.keys().all(|key| key == "message" || key == "help")
    {
        return Err(error::read(500, line).into());
    }
    docker_api::json::answer(line).map_err(|why| invalid_response(&why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_may_be_an_error() {
        let error = object::<Value>(br#"{"message":"no leader","help":"wait"}"#).err();
        let text = error.map(|e| e.to_string()).unwrap_or_default();
        assert_eq!(text, "Error response from daemon: no leader\nwait");
        assert!(object::<Value>(br#"{"status":"x","message":"y"}"#).is_ok());
        assert!(object::<Value>(b"{").is_err());
    }
}
