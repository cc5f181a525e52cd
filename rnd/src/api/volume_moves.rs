//! Moves of volumes. The managers know their phases, and each target knows how far its copy is.

use std::time::Duration;

use axum::extract::State;
use docker_api::volume_move::{Move, MoveProgress, MoveReply, MoveRequest};
use node::engine::Engine;
use proto::{error::ApiError, model::VolumeMove, pb};

use super::{
    Answer,
    request::{Json, Key},
    respond::json,
};
use crate::{
    managers::Managers,
    nodes::{Nodes, Question},
};

/// A target that is slow only costs the answer its progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);

async fn all(managers: &Managers) -> Result<Vec<Move>, ApiError> {
    let shown = |entry: pb::MoveEntry| {
        let moving = VolumeMove::try_from(entry.volume_move.unwrap_or_default())?;
        Ok(Move::new(moving, entry.from_name, entry.to_name, entry.waits_for))
    };
    managers
        .control()
        .list_moves(pb::ListMovesRequest {})
        .await?
        .into_inner()
        .moves
        .into_iter()
        .map(shown)
        .collect()
}

/// `GET /rn/volume-moves`.
pub async fn list(State(managers): State<Managers>) -> Answer {
    json(&all(&managers).await?)
}

/// `GET /rn/volume-moves/{id}`.
pub async fn inspect(State(managers): State<Managers>, State(nodes): State<Nodes>, Key(id): Key) -> Answer {
    let found = all(&managers).await?.into_iter().find(|moving| moving.id == id);
    let mut moving = found.ok_or_else(|| ApiError::not_found(format!("move {id} not found")))?;
    if moving.phase == proto::model::MovePhase::Copying
        && moving.waits_for.is_empty()
        && let Ok(target) = moving.to.id.parse()
    {
        let question = || Question::get(format!("/rn/volume-moves/{id}/progress"), PROGRESS_TIMEOUT);
        moving.progress = nodes.ask(&target, question).await.ok();
    }
    json(&moving)
}

/// `GET /rn/volume-moves/{id}/progress`.
pub async fn progress(State(engine): State<Engine>, Key(id): Key) -> Answer {
    let (done_bytes, total_bytes) = engine.volumes().moves().progress(&id).unwrap_or_default();
    json(&MoveProgress { done_bytes, total_bytes })
}

/// `POST /rn/volume-moves`.
pub async fn begin(State(managers): State<Managers>, Json(wanted): Json<MoveRequest>) -> Answer {
    let request = pb::MoveVolumeRequest { volume: wanted.volume, from_node: wanted.from, to_node: wanted.to };
    json(&MoveReply { id: managers.control().move_volume(request).await?.into_inner().id })
}

/// `POST /rn/volume-moves/cancel`.
pub async fn cancel(State(managers): State<Managers>, Json(wanted): Json<MoveRequest>) -> Answer {
    let request = pb::CancelMoveRequest { volume: wanted.volume, from_node: wanted.from };
    json(&MoveReply { id: managers.control().cancel_move(request).await?.into_inner().id })
}
