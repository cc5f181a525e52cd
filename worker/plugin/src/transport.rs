//! A single call: connect, send a request, read the answer.

use std::time::Duration;

use http::{Request, StatusCode, header};
use http_client::ExchangeError;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
    time::timeout,
};

use crate::{Address, error::CallError};

/// The usual timeout for a call, since somebody waits for a container meanwhile.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);
/// Maximum size of an answer in bytes.
const LONGEST: usize = 64 << 20;
/// Version of the protocol (moby `pkg/plugins/transport`).
const MEDIA_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";

/// Calls `method`, and returns the answer's body.
pub(crate) async fn post(
    address: &Address,
    method: &str,
    body: Vec<u8>,
    patience: Duration,
) -> Result<Vec<u8>, CallError> {
    let call = async {
        match address {
            Address::Unix(path) => {
                exchange(UnixStream::connect(path).await.map_err(unreachable)?, "plugin", method, body).await
            }
            Address::Managed(managed) => {
                exchange(when_listening(&managed.socket).await?, "plugin", method, body).await
            }
            Address::Tcp(host) => {
                exchange(TcpStream::connect(host).await.map_err(unreachable)?, host, method, body).await
            }
            Address::Tls(host, settings) => {
                let stream = TcpStream::connect(host).await.map_err(unreachable)?;
                let name = host.rsplit_once(':').map_or("", |(name, _)| name.trim_matches(['[', ']']));
                let stream = settings.connect(stream, name).await.map_err(unreachable)?;
                exchange(stream, host, method, body).await
            }
        }
    };
    timeout(patience, call).await.unwrap_or(Err(CallError::Silent(patience.as_secs())))
}

/// A managed plugin starts beside the containers that need it, and again after a crash.
async fn when_listening(socket: &std::path::Path) -> Result<UnixStream, CallError> {
    const START_TIMEOUT: Duration = Duration::from_secs(25);
    const RETRY_INTERVAL: Duration = Duration::from_millis(50);
    let begun = tokio::time::Instant::now();
    loop {
        match UnixStream::connect(socket).await {
            Err(_) if begun.elapsed() < START_TIMEOUT => tokio::time::sleep(RETRY_INTERVAL).await,
            connected => return connected.map_err(unreachable),
        }
    }
}

fn unreachable(error: impl std::fmt::Display) -> CallError {
    CallError::Unreachable(error.to_string())
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    host: &str,
    method: &str,
    body: Vec<u8>,
) -> Result<Vec<u8>, CallError> {
    let request = Request::post(format!("/{method}"))
        .header(header::HOST, host)
        .header(header::ACCEPT, MEDIA_TYPE)
        .header(header::CONTENT_TYPE, MEDIA_TYPE)
        .header(header::CONNECTION, "close")
        .body(body)
        .map_err(unreachable)?;
    let (status, body) =
        http_client::exchange(stream, request, LONGEST).await.map_err(|error| match error {
            ExchangeError::NoAnswer(error) => unreachable(error),
            ExchangeError::Body(error) => CallError::Garbled(error.to_string()),
        })?;
    match status {
        StatusCode::OK => Ok(body.into()),
        StatusCode::NOT_FOUND if said(&body).is_none() => Err(CallError::UnknownMethod),
        _ => Err(CallError::Refused(refusal(status, &body))),
    }
}

fn said(body: &[u8]) -> Option<String> {
    go_json::from_slice::<crate::Refusal>(body).ok().and_then(crate::Refusal::message)
}

/// The message in an error answer: `Err` in JSON, or plain text.
fn refusal(status: StatusCode, body: &[u8]) -> String {
    let text = said(body).unwrap_or_else(|| String::from_utf8_lossy(body).trim().to_owned());
    if text.is_empty() { format!("HTTP status {status}") } else { text }
}
