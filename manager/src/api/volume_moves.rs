//! RPCs for moves of volumes.

use std::sync::Arc;

use proto::{
    error::ApiError,
    model::{Node, NodeId, Timestamp, VolumeMove},
    pb,
};

use super::{Api, idempotency::Attempt, validate::node::label};
use crate::{
    moves::{
        self,
        request::{self, Resolution},
    },
    store::{Command, State, command::MoveChange, level},
};

impl Api {
    pub(super) async fn begin_move(
        &self,
        attempt: &Attempt,
        request: pb::MoveVolumeRequest,
    ) -> Result<pb::MoveVolumeReply, ApiError> {
        let state = self.fresh().await?;
        level::require(state.level(), level::VOLUME_MOVES)?;
        let from = optional_node(&state, &request.from_node)?;
        let now = Timestamp::now();
        let resolution = match (&from, optional_node(&state, &request.to_node)?) {
            (_, Some(to)) if !request.volume.is_empty() => {
                request::of_volume(&state, &request.volume, from.as_deref(), &to, now)?
            }
            (Some(from), None) if request.volume.is_empty() => request::of_node(&state, from, now)?,
            _ => {
                return Err(ApiError::invalid(
                    "a move needs a volume and its target, or only a node to clear",
                ));
            }
        };
        let id = match resolution {
            Resolution::Done => String::new(),
            Resolution::Known(id) => id.to_string(),
            Resolution::New(new) => {
                self.once(attempt, async { Ok((new.id.to_string(), Command::CreateMove(Box::new(new)))) })
                    .await?
            }
        };
        Ok(pb::MoveVolumeReply { id })
    }

    pub(super) async fn call_off_move(
        &self,
        attempt: &Attempt,
        request: pb::CancelMoveRequest,
    ) -> Result<pb::MoveVolumeReply, ApiError> {
        let plan = async {
            let state = self.fresh().await?;
            let from = optional_node(&state, &request.from_node)?;
            let VolumeMove { id, step, .. } = request::to_cancel(&state, &request.volume, from.as_deref())?;
            Ok((
                id.to_string(),
                Command::ChangeMove { id: id.clone(), step: *step, change: MoveChange::Cancel },
            ))
        };
        Ok(pb::MoveVolumeReply { id: self.once(attempt, plan).await? })
    }

    /// Oldest first.
    pub(super) async fn moves(&self) -> Result<pb::ListMovesReply, ApiError> {
        let state = self.fresh().await?;
        let name = |id: &NodeId| state.nodes.get(id).map_or(id.as_str(), |node| label(node)).to_owned();
        let entry = |moving: &Arc<VolumeMove>| pb::MoveEntry {
            from_name: name(&moving.from),
            to_name: name(&moving.to),
            waits_for: moves::waits_for(&state, moving, Timestamp::now()).unwrap_or_default(),
            volume_move: Some(VolumeMove::clone(moving).into()),
        };
        let mut all: Vec<_> = state.volume_moves.values().collect();
        all.sort_by_key(|moving| moving.meta.created_in);
        Ok(pb::ListMovesReply { moves: all.into_iter().map(entry).collect() })
    }
}

fn optional_node(state: &State, key: &str) -> Result<Option<Arc<Node>>, ApiError> {
    (!key.is_empty()).then(|| state.find_node(key)).transpose()
}
