//! Attaching over a WebSocket, as terminals in browsers do.

use axum::{body::Body, extract::State, response::Response};
use docker_api::request::version::ApiVersion;
use futures::{FutureExt, StreamExt, TryStreamExt};
use http::{Request, StatusCode, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use node::engine::Engine;
use proto::error::ApiError;
use tokio::{io::AsyncWriteExt, sync::oneshot};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        self, Message,
        handshake::derive_accept_key,
        protocol::{Role, WebSocketConfig},
    },
};
use tokio_util::io::ReaderStream;

use super::{
    Answer,
    request::{Key, Params, Version},
    streams::{AttachedStreams, Attachment},
    upgrade::CHUNK,
};

/// Before this version, a client gets all streams whatever it asks for.
const CHOICE_OF_STREAMS: ApiVersion = ApiVersion::minor(42);

/// Maximum size of a client's message, which is held in memory as a whole.
const MESSAGE_LIMIT: usize = 4 << 20;

/// `GET /containers/{id}/attach/ws`.
pub async fn attach(
    State(engine): State<Engine>,
    Key(key): Key,
    Version(version): Version,
    query: Params,
    mut request: Request<Body>,
) -> Answer {
    let id = engine.containers().resolve(&key)?;
    let key = request.headers().get(header::SEC_WEBSOCKET_KEY).ok_or_else(|| {
        ApiError::invalid("not a WebSocket handshake")
            .help("without a WebSocket, use POST /containers/{id}/attach")
    })?;
    let response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()));
    let wanted = match version < CHOICE_OF_STREAMS {
        true => AttachedStreams { stdin: true, stdout: true, stderr: true, raw: true },
        false => AttachedStreams::of(&query, true),
    };
    let attachment = Attachment::open(&engine, &id, &query, wanted).await?;
    let upgrading = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        // Disconnects are normal.
        if let Ok(upgraded) = upgrading.await {
            relay(attachment, upgraded).await;
        }
    });
    Ok(response.body(Body::empty()).map_err(|error| ApiError::internal(error.to_string()))?)
}

/// Translates between messages and the bytes of an attachment, until that has ended.
async fn relay(attachment: Attachment, upgraded: Upgraded) {
    let config = WebSocketConfig::default().max_message_size(Some(MESSAGE_LIMIT));
    let socket = WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await;
    let (to_client, mut from_client) = socket.split();
    let ((mut input, reader), (writer, output)) = (tokio::io::duplex(CHUNK), tokio::io::duplex(CHUNK));
    let (there, gone) = oneshot::channel::<()>();
    let receive = async move {
        while let Some(Ok(message)) = from_client.next().await {
            if message.is_binary() || message.is_text() {
                let _ = input.write_all(&message.into_data()).await;
            }
        }
        drop((input, there));
        std::future::pending::<()>().await;
    };
    let send =
        ReaderStream::new(output).map_ok(Message::Binary).map_err(tungstenite::Error::Io).forward(to_client);
    let serve = attachment.serve(Box::new(reader), Box::new(writer), gone.map(drop).boxed());
    tokio::select! {
        _ = futures::future::join(serve, send) => {}
        () = receive => {}
    }
}
