//! Creates a container in the namespaces of another, for as long as the request's connection lasts.
//!
//! The client attaches to the container and starts it on other connections. On an attachment, the end of the input would not tell
//! whether the client is gone.

use axum::{
    body::Body,
    extract::{FromRequest, State},
};
use docker_api::container::{
    create,
    frames::{self, Output},
};
use http::Request;
use node::{containers::DebugContainer, engine::Engine};
use serde_json::{Value, json};
use tokio::io::{self, AsyncWriteExt};

use super::{
    Answer,
    request::{Json, Key},
    upgrade::{Connection, Reader, Writer},
};

/// `POST /rn/containers/{id}/debug`.
pub async fn create(State(engine): State<Engine>, Key(key): Key, mut request: Request<Body>) -> Answer {
    let connection = Connection::upgrading(&mut request)?;
    let Json(body) = Json::<Value>::from_request(request, &()).await?;
    let wanted = create::read(body, "")?;
    let containers = engine.containers().clone();
    let target = containers.resolve(&key)?;
    let mut container = containers.create_debug(&target, wanted.definition, wanted.options).await?;
    container.created.warnings.extend(wanted.warnings);
    connection.stream(frames::MULTIPLEXED, move |mut reader, mut writer, _| async move {
        // Disconnects are normal.
        let _ = hold(&container, &mut reader, &mut writer).await;
        container.remove().await;
        let last = json!({"TargetRunning": containers.is_running(&target)});
        let _ = send(&mut writer, &last).await;
        let _ = writer.shutdown().await;
    })
}

/// Tells the client the container's id, and waits for the end of its input.
async fn hold(container: &DebugContainer, reader: &mut Reader, writer: &mut Writer) -> io::Result<()> {
    let created = &container.created;
    send(writer, &json!({"Id": created.id, "Warnings": created.warnings})).await?;
    io::copy(reader, &mut io::sink()).await.map(drop)
}

async fn send(writer: &mut Writer, message: &Value) -> io::Result<()> {
    writer.write_all(&frames::frame(Output::Stdout, message.to_string().as_bytes())).await?;
    writer.flush().await
}
