//! The answer to `POST /rn/services/{id}/rebalance`.

use proto::pb;
use serde::{Deserialize, Serialize};

use crate::json::empty;

/// The tasks that are moved, or would be.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Rebalance {
    /// By slot; none if the spread is even.
    pub moves: Vec<Move>,
    /// Why no task of this service can move.
    #[serde(skip_serializing_if = "empty")]
    pub obstacle: String,
}

/// A task that is replaced on another node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Move {
    /// The task.
    #[serde(rename = "TaskID")]
    pub task_id: String,
    /// Its slot.
    pub slot: u64,
    /// The name of its node.
    pub from: String,
    /// The node that the scheduler would choose now.
    pub to: String,
}

impl From<pb::RebalanceReply> for Rebalance {
    fn from(reply: pb::RebalanceReply) -> Self {
        let one = |pb::rebalance_reply::Move { task_id, slot, from, to }| Move { task_id, slot, from, to };
        Self { moves: reply.moves.into_iter().map(one).collect(), obstacle: reply.obstacle }
    }
}
