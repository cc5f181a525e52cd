//! Backups of the swarm, and restoring them.

use axum::{body::Body, extract::State, response::IntoResponse};
use backup_file::Passphrase;
use docker_api::{
    node::availability,
    swarm::backup::{
        BackupSummary, FollowRequest, MEDIA_TYPE, PASSPHRASE_HEADER, RestoredSwarm, SUMMARY_HEADER,
        from_header, to_header,
    },
    time,
};
use http::{HeaderMap, header};
use manager::backup::{Backup, stragglers};
use proto::{
    error::ApiError,
    model::{AddressFlags, NodeId},
};

use super::{
    Answer,
    request::{Json, Params, with_archive},
    respond::{done, json},
};
use crate::swarm::Swarm;

/// `POST /rn/swarm/backup`: returns the file.
pub async fn take(State(swarm): State<Swarm>, headers: HeaderMap) -> Answer {
    let passphrase = passphrase(&headers)?;
    let backup = swarm.backup().await?;
    let summary = serde_json::to_string(&summary(&backup)).map_err(|e| ApiError::internal(e.to_string()))?;
    let file = apart(move || backup.seal(passphrase.as_ref())).await?;
    tracing::info!(bytes = file.len(), "handing out a backup, which has the swarm's keys");
    let headers =
        [(header::CONTENT_TYPE.as_str(), MEDIA_TYPE.to_owned()), (SUMMARY_HEADER, to_header(&summary))];
    Ok((headers, file).into_response())
}

/// `POST /rn/swarm/verify-backup`.
pub async fn verify(headers: HeaderMap, file: Body) -> Answer {
    json(&summary(&open(&headers, file).await?))
}

/// `POST /rn/swarm/restore`.
pub async fn restore(State(swarm): State<Swarm>, query: Params, headers: HeaderMap, file: Body) -> Answer {
    let backup = open(&headers, file).await?;
    let flags = AddressFlags {
        advertise: query.text("advertiseAddr").into(),
        listen: query.text("listenAddr").into(),
        data_path: query.text("dataPathAddr").into(),
    };
    let availability = availability(query.text("availability"))?;
    let summary = summary(&backup);
    let done = swarm.restore(backup, flags, availability).await?;
    let ids = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect();
    json(&RestoredSwarm {
        backup: summary,
        node_id: done.node.to_string(),
        addr: done.addr.to_string(),
        workers: ids(&done.workers),
        patience: stragglers::RETURN_TIMEOUT.as_secs(),
        old_managers: ids(&done.old_managers),
    })
}

/// `POST /rn/swarm/follow`.
pub async fn follow(State(swarm): State<Swarm>, Json(request): Json<FollowRequest>) -> Answer {
    swarm.follow(&request.remote_addr).await?;
    done()
}

fn passphrase(headers: &HeaderMap) -> Result<Option<Passphrase>, ApiError> {
    let Some(value) = headers.get(PASSPHRASE_HEADER) else { return Ok(None) };
    let text = from_header(value.as_bytes())
        .ok_or_else(|| ApiError::invalid("the header Rn-Passphrase is not UTF-8 text in base64"))?;
    text.parse::<Passphrase>().map(Some).map_err(|e| ApiError::invalid(e.to_string()))
}

async fn open(headers: &HeaderMap, file: Body) -> Result<Backup, ApiError> {
    let passphrase = passphrase(headers)?;
    with_archive(file, |file| apart(move || Backup::open(file, passphrase.as_ref()))).await
}

/// Runs on a thread that may block.
async fn apart<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    tokio::task::spawn_blocking(work).await.map_err(|e| ApiError::internal(e.to_string()))?
}

fn summary(backup: &Backup) -> BackupSummary {
    let state = &backup.state;
    BackupSummary {
        swarm_id: backup.cluster.id.to_string(),
        level: state.level().0,
        taken_at: time::rfc3339(backup.taken_at),
        taken_on: backup.taken_on.clone(),
        engine_version: backup.engine_version.clone(),
        current: backup.is_current,
        nodes: state.nodes.len(),
        services: state.services.len(),
        networks: state.networks.len(),
        secrets: state.secrets.len(),
        configs: state.configs.len(),
    }
}
