//! Makes an image of a container, with the container's changes as a new layer.

use concurrency::blocking;
use image::{ImageConfig, ImageContainer, ImageDocument};
use proto::{
    error::ApiError,
    model::{ContainerId, Definition, PortConfig},
    parse::Reference,
};
use runtime::ShimRuntime;

/// How the image differs from the container.
pub struct CommitOptions {
    /// Laid over the container's settings.
    pub config: ImageConfig,
    /// Instructions of a Dockerfile, applied after that.
    pub changes: Vec<String>,
    /// For the image's history.
    pub comment: String,
    /// Who has made it.
    pub author: String,
    /// Pause the container, so that all files are from the same moment.
    pub pause: bool,
}

pub(super) async fn commit(
    runtime: &ShimRuntime,
    id: &ContainerId,
    definition: Option<&Definition>,
    name: Option<Reference>,
    options: CommitOptions,
) -> Result<String, ApiError> {
    let mut document = document_of(runtime, id, definition)?;
    overlay(&mut document.config, options.config);
    document.apply_changes(&options.changes)?;
    if let Some(definition) = definition.filter(|_| runtime.inspect(id).is_err()) {
        // A container that was never started gets its layer here.
        runtime.files.mount(id, &definition.spec).await?;
    }
    let paused = options.pause && runtime.pause(id).await.is_ok();
    let layer = runtime.files.layer_of(id).await;
    if paused {
        let _ = runtime.unpause(id).await;
    }
    let (layer, _pin) = layer?;
    document.add_step(&document.config.cmd.join(" "), &options.comment, Some(layer));
    document.author = options.author;
    let image = blocking(|| runtime.images.store.put(document, name.as_slice()))?;
    let name = name.map(|name| name.tagged()).unwrap_or_default();
    let details = [("comment", &*options.comment), ("imageID", &image), ("imageRef", &name)];
    runtime.container_event(id, "commit", &details);
    Ok(image)
}

/// The container's image with the settings from the container's definition.
fn document_of(
    runtime: &ShimRuntime,
    id: &ContainerId,
    definition: Option<&Definition>,
) -> Result<ImageDocument, ApiError> {
    let record = runtime.inspect(id).ok().map(|detail| detail.container.record);
    let named = definition.map(|d| d.spec.image.clone()).or_else(|| record.as_ref().map(|r| r.image.clone()));
    let key = record.map(|r| r.image_id).or_else(|| named.clone()).unwrap_or_default();
    let image = runtime.images.store.resolve(&key)?;
    let mut document = image.document;
    // These only concern images built on the original one.
    document.config.on_build.clear();
    if let Some(definition) = definition {
        overlay(&mut document.config, config_of(definition));
    }
    (document.parent, document.container) = (image.id, id.to_string());
    document.container_config = ImageContainer { image: named.unwrap_or_default() };
    Ok(document)
}

/// The container's settings as an image configuration.
fn config_of(definition: &Definition) -> ImageConfig {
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
fn overlay(config: &mut ImageConfig, new: ImageConfig) {
    if !new.entrypoint.is_empty() {
        // The old command belongs to the old entry point.
        config.cmd.clear();
        config.entrypoint = new.entrypoint.into_iter().filter(|word| !word.is_empty()).collect();
    }
    for (own, new) in [(&mut config.cmd, new.cmd), (&mut config.shell, new.shell)] {
        if !new.is_empty() {
            *own = new;
        }
    }
    for entry in new.env {
        let name = entry.split('=').next().unwrap_or_default();
        config.env.retain(|old| old.split('=').next() != Some(name));
        config.env.extend(entry.contains('=').then_some(entry));
    }
    config.labels.extend(new.labels);
    config.exposed_ports.extend(new.exposed_ports);
    config.volumes.extend(new.volumes);
    config.on_build.extend(new.on_build);
    for (own, new) in [
        (&mut config.user, new.user),
        (&mut config.working_dir, new.working_dir),
        (&mut config.stop_signal, new.stop_signal),
    ] {
        if !new.is_empty() {
            *own = new;
        }
    }
    config.healthcheck = new.healthcheck.or(config.healthcheck.take());
}
