//! Disk usage.

use axum::extract::State;
use docker_api::system::disk_usage::{self, DiskUsage, ObjectTypes};
use proto::{error::ApiError, model::Timestamp};
use runtime::Runtime;

use super::{
    Answer, Api,
    request::{Params, Version},
    respond::json,
    volumes::info,
};

/// `GET /system/df`.
pub async fn usage(State(api): State<Api>, Version(version): Version, query: Params) -> Answer {
    let wanted = ObjectTypes::of(query.texts("type"), version)?;
    let mut usage = DiskUsage { builds: wanted.builds, ..DiskUsage::default() };
    if wanted.containers {
        usage.containers = Some(api.daemon.containers.list(true).await);
    }
    if wanted.images {
        let runtime = api.daemon.runtime.clone();
        let images = api.local.images();
        for container in runtime.list() {
            *usage.users.entry(container.record.image_id).or_default() += 1;
        }
        let sizes = tokio::task::spawn_blocking(move || {
            images
                .into_iter()
                .map(|image| (runtime.images.store.layer_sizes(&image.id), image))
                .collect::<Vec<_>>()
        });
        let sizes = sizes.await.map_err(|error| ApiError::internal(error.to_string()))?;
        usage.images = Some(sizes.into_iter().map(|(sizes, image)| (image, sizes)).collect());
    }
    if wanted.volumes {
        let mut shown = Vec::new();
        for volume in api.blocking(|runtime| runtime.volumes.list()).await? {
            let users = volume.users.len();
            let path = volume.path.clone();
            let size = node::disk_usage::size_of_dir(path).await;
            shown.push((info(volume), size, users));
        }
        usage.volumes = Some(shown);
    }
    json(&disk_usage::usage(&usage, version, Timestamp::now()))
}
