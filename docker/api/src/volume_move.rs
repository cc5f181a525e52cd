//! Moves of volumes, under `/rn/volume-moves`.

use proto::model::{MovePhase, VolumeMove};
use serde::{Deserialize, Serialize};

use crate::time;

/// The body of `POST /rn/volume-moves` and of its `/cancel`. Nodes are given by name or id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MoveRequest {
    /// Empty for the next volumes that a drain of `from` would leave behind.
    pub volume: String,
    /// Empty for the only node that has the volume.
    pub from: String,
    /// Empty if `volume` is.
    pub to: String,
}

/// Its answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveReply {
    /// Empty if nothing has to move.
    #[serde(rename = "ID")]
    pub id: String,
}

/// How far the target's current pass is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MoveProgress {
    pub done_bytes: u64,
    /// 0 if it is not known.
    pub total_bytes: u64,
}

/// A node of a move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MoveNode {
    #[serde(rename = "ID")]
    pub id: String,
    pub hostname: String,
    /// It has work in this phase, and has not confirmed it yet.
    pub awaited: bool,
}

/// A slot that moves with the volumes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MoveSlot {
    pub service: String,
    pub slot: u64,
}

/// A move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Move {
    #[serde(rename = "ID")]
    pub id: String,
    pub created_at: String,
    pub volumes: Vec<String>,
    pub slots: Vec<MoveSlot>,
    pub from: MoveNode,
    pub to: MoveNode,
    pub phase: MovePhase,
    /// It has not ended, or its slots have not run since.
    pub holds_slots: bool,
    /// What has to happen first, if anything.
    pub waits_for: String,
    /// Why it was aborted.
    pub error: String,
    /// It was aborted while its source was lost, and the target keeps what it has got.
    pub keeps_copy: bool,
    /// Only for a single move, and if its target answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<MoveProgress>,
}

impl Move {
    pub fn new(moving: VolumeMove, from_name: String, to_name: String, waits_for: String) -> Self {
        let slots =
            moving.scope.slots.into_iter().map(|held| MoveSlot { service: held.service, slot: held.slot });
        Self {
            id: moving.id.to_string(),
            created_at: time::rfc3339(moving.meta.created_at),
            volumes: moving.scope.volumes.into_iter().collect(),
            slots: slots.collect(),
            from: MoveNode {
                id: moving.from.to_string(),
                hostname: from_name,
                awaited: moving.awaits_source,
            },
            to: MoveNode { id: moving.to.to_string(), hostname: to_name, awaited: moving.awaits_target },
            phase: moving.phase,
            holds_slots: moving.holds_slots,
            waits_for,
            error: moving.error,
            keeps_copy: moving.keeps_copy,
            progress: None,
        }
    }
}
