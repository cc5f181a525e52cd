//! `POST /commit`: creates an image from a container, with the container's changes as a new layer.

use ::image::{ImageConfig, ImageContainer, ImageDocument, ImageError, apply_change};
use axum::{body::Body, extract::State};
use docker_api::image;
use http::StatusCode;
use proto::{
    error::ApiError,
    model::{ContainerId, Definition, PortConfig},
    parse::Reference,
};
use serde_json::json;
use tokio::task::spawn_blocking;

use super::{
    Answer, Api,
    request::{Params, whole},
    respond::json_with,
};

/// `POST /commit`.
pub async fn commit(State(api): State<Api>, query: Params, body: Body) -> Answer {
    let id = api.daemon.containers.resolve(query.text("container"))?;
    let name = match query.text("repo") {
        "" => None,
        repo => Some(
            image::name(repo, query.text("tag"))
                .parse::<Reference>()
                .map_err(ImageError::from)
                .map_err(ApiError::from)?,
        ),
    };
    let mut document = api.document_of(&id)?;
    // Changes to the image's configuration; most clients send none.
    match whole(body).await?.trim_ascii() {
        b"" | b"null" => {}
        said => overlay(&mut document.config, docker_api::json::read(said)?),
    }
    for change in query.texts("changes") {
        apply_change(&mut document.config, change).map_err(ApiError::from)?;
    }
    let runtime = &api.daemon.runtime;
    if let (Err(_), Some(seen)) = (runtime.inspect(&id), api.daemon.containers.watch(&id)) {
        // A container that was never started gets its layer here.
        let spec = seen.borrow().definition.spec.clone();
        runtime.files.is_dir(&id, &spec, "/").await.map_err(ApiError::from)?;
    }
    // So that all files are from the same moment.
    let pauses = query.flag_or("pause", true) && runtime.pause(&id).await.is_ok();
    let layer = runtime.files.layer_of(&id).await;
    if pauses {
        let _ = runtime.unpause(&id).await;
    }
    let (layer, _pin) = layer.map_err(ApiError::from)?;
    let made_by = document.config.cmd.join(" ");
    document.add_step(&made_by, query.text("comment"), Some(layer));
    query.text("author").clone_into(&mut document.author);
    let (images, names) = (runtime.images.store.clone(), name.clone().into_iter().collect::<Vec<_>>());
    let made = spawn_blocking(move || images.put(document, Vec::new(), &names)).await;
    let image = made.map_err(|error| ApiError::internal(error.to_string()))?.map_err(ApiError::from)?;
    let shown = name.map(|name| name.tagged()).unwrap_or_default();
    runtime.container_event(
        &id,
        "commit",
        &[("comment", query.text("comment")), ("imageID", &image), ("imageRef", &shown)],
    );
    json_with(StatusCode::CREATED, &json!({ "Id": image }))
}

impl Api {
    /// The container's image with the settings from the container's definition.
    fn document_of(&self, id: &ContainerId) -> Result<ImageDocument, ApiError> {
        let runtime = &self.daemon.runtime;
        let record = runtime.inspect(id).ok().map(|detail| detail.container.record);
        let seen = self.daemon.containers.watch(id).map(|seen| seen.borrow().definition.clone());
        let named =
            seen.as_ref().map(|d| d.spec.image.clone()).or_else(|| record.as_ref().map(|r| r.image.clone()));
        let made_of = record.map(|r| r.image_id).or_else(|| named.clone()).unwrap_or_default();
        let image = runtime.images.store.resolve(&made_of)?;
        let mut document = image.document;
        // These only concern images built on the original one.
        document.config.on_build.clear();
        if let Some(definition) = &seen {
            overlay(&mut document.config, said_by(definition));
        }
        (document.parent, document.container) = (image.id, id.to_string());
        document.container_config = ImageContainer { image: named.unwrap_or_default() };
        Ok(document)
    }
}

/// The container's settings as an image configuration.
fn said_by(definition: &Definition) -> ImageConfig {
    let spec = &definition.spec;
    let port =
        |port: &PortConfig| (format!("{}/{}", port.target, port.protocol.as_str()), Default::default());
    ImageConfig {
        entrypoint: spec.command.clone(),
        cmd: spec.args.clone(),
        env: spec.env.clone(),
        labels: spec.labels.clone(),
        user: spec.user.clone(),
        working_dir: spec.dir.clone(),
        stop_signal: spec.stop_signal.clone(),
        exposed_ports: definition.exposed.iter().map(port).collect(),
        ..ImageConfig::default()
    }
}

/// Applies settings over existing ones.
fn overlay(config: &mut ImageConfig, said: ImageConfig) {
    if !said.entrypoint.is_empty() {
        // The old command belongs to the old entry point.
        config.cmd.clear();
        config.entrypoint = said.entrypoint.into_iter().filter(|word| !word.is_empty()).collect();
    }
    for (own, said) in [(&mut config.cmd, said.cmd), (&mut config.shell, said.shell)] {
        if !said.is_empty() {
            *own = said;
        }
    }
    for entry in said.env {
        let name = entry.split('=').next().unwrap_or_default();
        config.env.retain(|old| old.split('=').next() != Some(name));
        config.env.extend(entry.contains('=').then_some(entry));
    }
    config.labels.extend(said.labels);
    config.exposed_ports.extend(said.exposed_ports);
    config.volumes.extend(said.volumes);
    config.on_build.extend(said.on_build);
    for (own, said) in [
        (&mut config.user, said.user),
        (&mut config.working_dir, said.working_dir),
        (&mut config.stop_signal, said.stop_signal),
    ] {
        if !said.is_empty() {
            *own = said;
        }
    }
    config.healthcheck = said.healthcheck.or(config.healthcheck.take());
}
