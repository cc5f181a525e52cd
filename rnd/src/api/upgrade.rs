//! Turns a request's connection into a raw stream in both directions.

use std::time::Duration;

use axum::body::Body;
use futures::{FutureExt, StreamExt, future::BoxFuture};
use http::{HeaderValue, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use proto::error::ApiError;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::oneshot,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use super::{Answer, connection::ClientSocket, respond};

/// Bytes per read.
pub(super) const CHUNK: usize = 32 << 10;

/// User agents that keep what arrives together with the head of the answer.
const CAREFUL_CLIENTS: [&str; 3] = ["rnctl/", "Docker-Client/", "Go-http-client/"];

/// The pause after the head for all others: about as long as dockerd takes to start a process. It is repeated, at most this many
/// times, while the client has not read the head.
const PAUSE: Duration = Duration::from_millis(40);
const PAUSES: usize = 250;

/// The client's end for reading.
pub(super) type Reader = Box<dyn AsyncRead + Send + Unpin>;
/// The client's end for writing.
pub(super) type Writer = Box<dyn AsyncWrite + Send + Unpin>;
/// Completes when the client has disconnected, even if nothing is sent to it.
pub(super) type Gone = BoxFuture<'static, ()>;

/// Tells that the client of a request without a socket is gone.
#[derive(Clone)]
pub(super) struct TunnelClosed(pub CancellationToken);

/// A request's connection, which can be upgraded to a raw stream.
pub(super) struct Connection {
    upgrading: Option<hyper::upgrade::OnUpgrade>,
    socket: Option<ClientSocket>,
    tunnel: Option<TunnelClosed>,
    is_careful: bool,
}

impl Connection {
    /// Taken from a request before its body is read.
    pub(super) fn of(request: &mut Request<Body>) -> Self {
        let wants = request.headers().contains_key(header::UPGRADE);
        let agent = request.headers().get(header::USER_AGENT).map(HeaderValue::as_bytes).unwrap_or_default();
        let is_careful = CAREFUL_CLIENTS.iter().any(|name| agent.starts_with(name.as_bytes()));
        let socket = request.extensions_mut().remove();
        let tunnel = request.extensions_mut().remove();
        Self { upgrading: wants.then(|| hyper::upgrade::on(request)), socket, tunnel, is_careful }
    }

    /// The same for a request that is of no use without the client's input.
    pub(super) fn upgrading(request: &mut Request<Body>) -> Result<Self, ApiError> {
        if !request.headers().contains_key(header::UPGRADE) {
            let error =
                ApiError::invalid(format!("{} needs a stream in both directions", request.uri().path()));
            return Err(error.help("send the headers Connection: Upgrade and Upgrade: tcp"));
        }
        Ok(Self::of(request))
    }

    /// Upgrades the connection to a raw stream in both directions. A client that has not asked for an upgrade gets the
    /// output as a response body, and cannot send input.
    pub(super) fn stream<F, W>(self, media_type: &'static str, work: W) -> Answer
    where
        F: Future<Output = ()> + Send + 'static,
        W: FnOnce(Reader, Writer, Gone) -> F + Send + 'static,
    {
        let Some(upgrading) = self.upgrading else {
            let (ours, theirs) = tokio::io::duplex(CHUNK);
            // The body is dropped when the client disconnects.
            let (there, gone) = oneshot::channel::<()>();
            tokio::spawn(work(Box::new(tokio::io::empty()), Box::new(ours), gone.map(drop).boxed()));
            let pieces = tokio_util::io::ReaderStream::new(theirs).inspect(move |_| _ = there.is_closed());
            return respond::stream(media_type, pieces.map(|piece| piece.map(Vec::from)));
        };
        let Self { socket, tunnel, is_careful, .. } = self;
        tokio::spawn(async move {
            // Disconnects are normal.
            let Ok(upgraded) = upgrading.await else { return };
            if !is_careful {
                let_head_go_first(socket.as_ref()).await;
            }
            let gone = match (socket, tunnel) {
                (Some(socket), _) => socket.hung_up().boxed(),
                (None, Some(TunnelClosed(closed))) => closed.cancelled_owned().boxed(),
                (None, None) => std::future::pending().boxed(),
            };
            let (reader, writer) = tokio::io::split(TokioIo::new(upgraded));
            work(Box::new(reader), Box::new(writer), gone).await;
        });
        let mut response = axum::response::Response::default();
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("tcp"));
        Ok(response)
    }
}

/// Keeps the stream apart from the head of the answer. docker-py reads the head through a buffer and the stream from the socket, so it
/// loses what arrives with the head.
async fn let_head_go_first(socket: Option<&ClientSocket>) {
    for _ in 0..PAUSES {
        sleep(PAUSE).await;
        if !socket.is_some_and(ClientSocket::has_unread) {
            return;
        }
    }
}
