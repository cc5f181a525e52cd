//! The fake daemon's containers and images.

use axum::{
    Router,
    body::Body,
    extract::{Path, Request, State},
    response::Response,
    routing::{get, post},
};
use docker_api::container::frames::{Output, frame};
use http::{HeaderValue, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::fake::{Answer, Exec, Fake, Params, body, json as answer, none, ok};

pub fn router() -> Router<Fake> {
    Router::new()
        .route("/containers/json", get(containers))
        .route(
            "/containers/{key}/json",
            get(async |Path(key): Path<String>| none(format!("No such container: {key}"))),
        )
        .route("/containers/{key}/exec", post(make_exec))
        .route("/exec/{id}/start", post(exec))
        .route("/exec/{id}/json", get(async || ok(&json!({"ExitCode": 7, "Running": false}))))
        .route("/images/create", post(import))
        .route("/images/{key}/json", get(image))
        .route("/volumes/{key}", get(async |Path(key): Path<String>| none(format!("No such volume: {key}"))))
}

async fn containers() -> Answer {
    ok(&json!([{"Id": "c0ffee0123456789", "Names": ["/web.1.task"], "State": "running"}]))
}

/// Only `hello` exists, with any tag. It was imported, so no registry is contacted.
async fn image(Path(key): Path<String>) -> Answer {
    if key.starts_with("hello:") {
        return ok(&json!({"Id": "sha256:0123456789abcdef", "RepoTags": [key], "RepoDigests": []}));
    }
    none(format!("No such image: {key}"))
}

async fn make_exec(State(fake): State<Fake>, Path(container): Path<String>, request: Request) -> Answer {
    let wanted: Value = body(request).await?;
    let words = |key: &str| serde_json::from_value(wanted[key].clone()).unwrap_or_default();
    fake.state().exec = Some(Exec { container, cmd: words("Cmd"), env: words("Env") });
    Ok(answer(StatusCode::CREATED, &json!({"Id": "e"})))
}

/// Echoes its input, and then writes a last line to standard error.
async fn exec(request: Request) -> Answer {
    let upgrading = hyper::upgrade::on(request);
    tokio::spawn(async move {
        let mut stream = TokioIo::new(upgrading.await.unwrap());
        let mut data = vec![0; 1024];
        while let Ok(n @ 1..) = stream.read(&mut data).await {
            stream.write_all(&frame(Output::Stdout, &data[..n])).await.unwrap();
        }
        stream.write_all(&frame(Output::Stderr, b"done\n")).await.unwrap();
    });
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static("tcp"));
    Ok(response)
}

async fn import(State(fake): State<Fake>, Params(query): Params, request: Request) -> Answer {
    let size = axum::body::to_bytes(request.into_body(), 2 << 20).await.unwrap().len();
    let changes = query.texts("changes").map(str::to_owned).collect();
    fake.state().imported = Some((query.text("repo").to_owned(), changes, size));
    ok(&json!({"status": "sha256:0123456789abcdef"}))
}
