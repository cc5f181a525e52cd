//! gRPC calls that are passed on without being understood.

use std::{fmt::Display, io};

use axum::{
    body::{Body, Bytes},
    extract::Request,
    response::Response,
};
use futures::{Stream, StreamExt};
use http::{HeaderMap, HeaderValue, Method, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{client::conn::http2 as client, server::conn::http2 as server, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use proto::error::ApiError;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{mpsc, oneshot},
    task::JoinHandle,
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::{codec::LengthDelimitedCodec, io::StreamReader};

/// A flag for compression, and the length.
const FRAME_HEADER_BYTES: usize = 5;
/// As in BuildKit.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

pub fn broken(error: impl Display) -> ApiError {
    ApiError::unavailable(format!("the connection between buildx and BuildKit has failed: {error}"))
}

#[derive(Clone)]
pub struct Connection(client::SendRequest<Body>);

impl Connection {
    /// The task ends with the connection.
    pub async fn open(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<(Self, JoinHandle<()>), ApiError> {
        let (sender, connection) =
            client::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.map_err(broken)?;
        Ok((Self(sender), tokio::spawn(async { _ = connection.await })))
    }

    pub async fn call(&self, mut call: Request) -> Result<Response, ApiError> {
        *call.uri_mut() = Uri::try_from(format!("http://localhost{}", call.uri().path())).map_err(broken)?;
        Ok(self.0.clone().send_request(call).await.map_err(broken)?.map(Body::new))
    }
}

/// Answers calls until the connection ends.
pub async fn serve<F>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    answer: impl Fn(Request) -> F,
) where
    F: Future<Output = Result<Response, ApiError>>,
{
    // hyper's tasks cannot borrow, so they hand their calls to this one.
    let (calls, inbox) = mpsc::unbounded_channel();
    let service = service_fn(move |call: Request<hyper::body::Incoming>| {
        let (reply, replied) = oneshot::channel::<Result<Response, ApiError>>();
        let _ = calls.send((call.map(Body::new), reply));
        async move {
            let answer = replied.await.unwrap_or_else(|gone| Err(broken(gone)));
            Ok::<_, !>(answer.unwrap_or_else(|error| {
                let help = error.help.map(|help| format!("; {help}")).unwrap_or_default();
                tonic::Status::failed_precondition(error.message + &help).into_http()
            }))
        }
    });
    let answering = UnboundedReceiverStream::new(inbox).for_each_concurrent(None, |(call, mut reply)| {
        let answer = answer(call);
        async move {
            tokio::select! {
                answer = answer => drop(reply.send(answer)),
                // To drop the call is what cancels it on the other side.
                () = reply.closed() => {}
            }
        }
    });
    let mut server = server::Builder::new(TokioExecutor::new());
    server.max_concurrent_streams(None).max_header_list_size(1 << 20);
    tokio::select! {
        _ = server.serve_connection(TokioIo::new(stream), service) => {}
        () = answering => {}
    }
}

pub fn request(method: &'static str, mut headers: HeaderMap, body: Body) -> Request {
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    let mut request = Request::new(body);
    (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) =
        (Method::POST, Uri::from_static(method), headers);
    request
}

pub fn frame(message: &[u8]) -> Bytes {
    [&[0][..], &u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes(), message].concat().into()
}

/// As a message whose only field has the bytes.
pub fn frame_bytes(bytes: Bytes) -> Bytes {
    frame(&bytes.encode_to_vec())
}

/// The messages of a stream. As [`Bytes`], the content of those of [`frame_bytes`].
pub fn messages<M: Message + Default>(body: Body) -> impl Stream<Item = io::Result<M>> + Send {
    let reader = StreamReader::new(body.into_data_stream().map(|data| data.map_err(io::Error::other)));
    let frames = LengthDelimitedCodec::builder()
        .length_field_offset(1)
        .max_frame_length(MAX_MESSAGE_BYTES)
        .new_read(reader);
    frames.map(|frame| M::decode(frame?.freeze()).map_err(io::Error::other))
}

/// The message of a call that is no stream, and what follows it.
pub async fn only_message(body: Body) -> Result<(Bytes, Option<HeaderMap>), ApiError> {
    let all = Limited::new(body, MAX_MESSAGE_BYTES).collect().await.map_err(broken)?;
    let (trailers, frame) = (all.trailers().cloned(), all.to_bytes());
    Ok((frame.slice(FRAME_HEADER_BYTES.min(frame.len())..), trailers))
}

pub async fn edit_answer(
    answer: Response,
    edit: impl FnOnce(&[u8]) -> Result<Vec<u8>, ApiError>,
) -> Result<Response, ApiError> {
    // An error has no message.
    if answer.headers().contains_key("grpc-status") {
        return Ok(answer);
    }
    let (head, body) = answer.into_parts();
    let (message, trailers) = only_message(body).await?;
    let body = Full::new(frame(&edit(&message)?)).with_trailers(std::future::ready(trailers.map(Ok)));
    let mut answer = Response::from_parts(head, Body::new(body));
    answer.headers_mut().remove(header::CONTENT_LENGTH);
    Ok(answer)
}
