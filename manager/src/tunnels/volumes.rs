//! The two nodes of a move: joins their streams, and takes their reports. No other node gets at the files.

use std::{collections::BTreeMap, sync::Arc};

use certs::transport::tunnel::IN_FLIGHT;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use parking_lot::Mutex;
use proto::{
    error::ApiError,
    model::{MoveId, MoveSide, NodeId, VolumeMove},
    pb,
};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Status, Streaming};

use super::{ACCEPT_TIMEOUT, FrameSender, Frames, TunnelBroker};
use crate::{
    api::validate::node::label,
    store::{Command, command::MoveChange},
};

/// A node's error is stored with its move.
const MAX_ERROR_CHARS: usize = 2000;

/// One node's call, before the other has come.
struct Waiting {
    step: u64,
    side: MoveSide,
    incoming: BoxStream<'static, Result<pb::TunnelFrame, Status>>,
    outgoing: FrameSender,
}

/// The calls that wait, one for each move at most.
#[derive(Default)]
pub struct Rendezvous(Mutex<BTreeMap<MoveId, Waiting>>);

impl TunnelBroker {
    /// The move that a caller means, if it takes part and is at the same step.
    fn current_move(
        &self,
        caller: &NodeId,
        id: &str,
        step: u64,
    ) -> Result<(Arc<VolumeMove>, MoveSide), ApiError> {
        let moving = self.store.read().volume_moves.get(id).filter(|moving| moving.step == step).cloned();
        let side = moving.as_ref().and_then(|moving| moving.side_of(caller));
        moving
            .zip(side)
            .ok_or_else(|| ApiError::not_found(format!("this node has no part in step {step} of move {id}")))
    }

    pub(super) async fn join(
        &self,
        caller: &NodeId,
        mut frames: Streaming<pb::VolumeFrame>,
    ) -> Result<Frames, ApiError> {
        let Ok(Ok(Some(first))) = timeout(ACCEPT_TIMEOUT, frames.message()).await else {
            return Err(ApiError::invalid("a transfer of volumes was begun without naming its move"));
        };
        let (moving, side) = self.current_move(caller, &first.move_id, first.step)?;
        if !moving.phase.transfers() {
            return Err(ApiError::precondition(format!("move {} copies nothing now", moving.id)));
        }
        let incoming = frames.map_ok(|message| message.frame.unwrap_or_default()).boxed();
        let (outgoing, reply) = mpsc::channel(IN_FLIGHT);
        let mut waiting = self.rendezvous.0.lock();
        waiting.retain(|_, call| !call.outgoing.is_closed());
        match waiting.remove(&moving.id).filter(|other| other.step == moving.step && other.side != side) {
            Some(other) => {
                self.relay(other.incoming, outgoing, None);
                self.relay(incoming, other.outgoing, None);
            }
            None => {
                _ = waiting.insert(moving.id.clone(), Waiting { step: moving.step, side, incoming, outgoing })
            }
        }
        Ok(reply.into())
    }

    pub(super) async fn take_report(
        &self,
        caller: &NodeId,
        report: pb::ReportMoveRequest,
    ) -> Result<(), ApiError> {
        let (moving, side) = self.current_move(caller, &report.move_id, report.step)?;
        let change = if report.error.is_empty() {
            MoveChange::Confirm(side)
        } else {
            let error: String = report.error.chars().take(MAX_ERROR_CHARS).collect();
            MoveChange::Abort(format!("on {}: {error}", label(&*self.node(caller.as_str())?)))
        };
        Ok(self
            .store
            .propose_one(Command::ChangeMove { id: moving.id.clone(), step: moving.step, change })
            .await?)
    }
}
