//! Processes in running containers: `exec` and `top`.

use axum::{
    body::Body,
    extract::{FromRequest, State},
    response::Response,
};
use docker_api::{
    container::detach_keys::DetachKeys,
    exec::{self, ExecCreateRequest, ExecStartRequest},
};
use http::{Request, StatusCode};
use node::{engine::Engine, execs::ExecStreams};
use serde_json::json;
use tokio::io::AsyncWriteExt;

use super::{
    Answer,
    request::{Json, Key, Params, Version},
    respond::{json, json_with},
    streams::{encode, media_type, read_input, size},
    upgrade::{Connection, Gone, Reader, Writer},
};

/// `POST /containers/{id}/exec`.
pub async fn create(
    State(engine): State<Engine>,
    Key(key): Key,
    Json(request): Json<ExecCreateRequest>,
) -> Answer {
    let id = engine.execs().create(engine.containers().resolve(&key)?, request.try_into()?)?;
    json_with(StatusCode::CREATED, &json!({ "Id": id }))
}

/// `POST /exec/{id}/start`.
pub async fn start(
    State(engine): State<Engine>,
    Key(id): Key,
    Version(version): Version,
    mut request: Request<Body>,
) -> Answer {
    let connection = Connection::of(&mut request);
    let Json(start) = Json::<ExecStartRequest>::from_request(request, &()).await?;
    let spec = engine.execs().inspect(&id)?.spec;
    let streams = engine.execs().start(&id, exec::console_size(&start.console_size), start.detach).await?;
    if start.detach {
        return Ok(Response::default());
    }
    let keys = DetachKeys::parse(&spec.detach_keys).ok().filter(|_| spec.tty);
    connection.stream(media_type(start.tty, version), move |reader, writer, gone| {
        relay(streams, start.tty, keys, reader, writer, gone)
    })
}

/// Transfers data in both directions until the process has ended or the user has detached.
async fn relay(
    ExecStreams { input, mut output }: ExecStreams,
    raw: bool,
    mut keys: Option<DetachKeys>,
    mut reader: Reader,
    writer: Writer,
    gone: Gone,
) {
    let detached = async move {
        let Some(mut input) = input else { return false };
        while let Some((data, detach)) = read_input(&mut reader, &mut keys).await {
            if input.write_all(&data).await.is_err() || detach {
                return detach;
            }
        }
        false
    };
    let mut writer = Some(writer);
    let ended = async {
        let sent = async {
            while let Some(output) = output.recv().await {
                writer.as_mut()?.write_all(&encode(raw, output)).await.ok()?;
            }
            Some(())
        };
        if tokio::select! { sent = sent => sent.is_none(), () = gone => true } {
            // Lets go of the socket. Input that the client has sent is still for the process.
            writer = None;
            while output.recv().await.is_some() {}
        }
    };
    tokio::select! {
        () = ended => {}
        true = detached => {}
    }
    if let Some(mut writer) = writer {
        let _ = writer.shutdown().await;
    }
}

/// `POST /exec/{id}/resize`.
pub async fn resize(State(engine): State<Engine>, Key(id): Key, query: Params) -> Answer {
    engine.execs().resize(&id, size(&query)?)?;
    Ok(Response::default())
}

/// `GET /exec/{id}/json`.
pub async fn inspect(State(engine): State<Engine>, Key(id): Key) -> Answer {
    json(&exec::inspect(&engine.execs().inspect(&id)?))
}

/// `GET /containers/{id}/top`.
pub async fn top(State(engine): State<Engine>, Key(key): Key, query: Params) -> Answer {
    let top = engine.top(&engine.containers().resolve(&key)?, query.text("ps_args")).await?;
    json(&json!({"Titles": top.titles, "Processes": top.processes}))
}
