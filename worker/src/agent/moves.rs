//! Does this node's part in moves of volumes, as the session tells them. The work of a step ends when the
//! next one begins.
//!
//! Nothing is remembered here: each step can be done again, by a new session or by a new daemon.

use std::{collections::BTreeMap, future::pending, sync::Arc, time::Duration};

use certs::transport::{
    explain,
    tunnel::{MAX_FRAME, PendingTunnel, Tunnel},
};
use futures::{FutureExt, StreamExt, future::BoxFuture};
use node::managers::moves::{Connect, Link, Mover};
use proto::{
    error::{ApiError, Kind},
    model::{MoveId, MoveSide, NodeId, VolumeMove},
    pb::{self, tunnel_frame, tunnels_client::TunnelsClient},
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::transport::Channel;

use super::timeouts::PATIENT_CALL;

/// Delay before an interrupted step goes on.
const RETRY: Duration = Duration::from_millis(500);

/// Works on moves during a session. No failure here ends the session, which tasks depend on.
pub(super) async fn serve(
    channel: Channel,
    me: &NodeId,
    mut messages: watch::Receiver<Option<Arc<pb::SessionMessage>>>,
    mover: Option<&Arc<dyn Mover>>,
) -> ! {
    let Some(mover) = mover else { pending().await };
    let client = TunnelsClient::new(channel).max_decoding_message_size(MAX_FRAME);
    // Dropping a set ends its task.
    let mut running: BTreeMap<(MoveId, u64), JoinSet<()>> = BTreeMap::new();
    loop {
        let message = messages.borrow_and_update().clone();
        let told = message.iter().flat_map(|message| message.volume_moves.iter().cloned());
        let moves: Vec<VolumeMove> = told.filter_map(|moving| moving.try_into().ok()).collect();
        running.retain(|(id, step), _| moves.iter().any(|moving| moving.id == *id && moving.step == *step));
        for moving in moves {
            let Some(side) = moving.side_of(me) else { continue };
            running.entry((moving.id.clone(), moving.step)).or_insert_with(|| {
                let mut task = JoinSet::new();
                task.spawn(Step { moving, side, client: client.clone(), mover: mover.clone() }.run());
                task
            });
        }
        if messages.changed().await.is_err() {
            pending::<!>().await;
        }
    }
}

/// One step of one move.
struct Step {
    moving: VolumeMove,
    side: MoveSide,
    client: TunnelsClient<Channel>,
    mover: Arc<dyn Mover>,
}

impl Step {
    async fn run(self) {
        let Self { moving, side, mover, .. } = &self;
        if moving.awaits(*side) {
            let outcome = self.persist(|| mover.fulfil(moving, *side, &self)).await;
            self.report(outcome.as_ref().err()).await;
            if outcome.is_err() {
                return;
            }
        }
        while *side == MoveSide::Source && moving.phase.transfers() {
            if let Err(error) = self.persist(|| mover.send(moving, &self)).await {
                return self.report(Some(&error)).await;
            }
        }
    }

    /// Repeats work until it succeeds or fails for good. After the move's end there is nothing left to give
    /// up.
    async fn persist<'a>(
        &self,
        work: impl Fn() -> BoxFuture<'a, Result<(), ApiError>>,
    ) -> Result<(), ApiError> {
        let mut last_message = String::new();
        loop {
            match work().await {
                Err(error) if error.kind == Kind::Unavailable || self.moving.phase.has_ended() => {
                    if error.message != last_message {
                        tracing::info!(id = %self.moving.id, %error, "a move of volumes is held up");
                        last_message = error.message;
                    }
                    sleep(RETRY).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Tells the managers until they have taken it, or have gone on to another step.
    async fn report(&self, error: Option<&ApiError>) {
        let request = pb::ReportMoveRequest {
            move_id: self.moving.id.to_string(),
            step: self.moving.step,
            error: error.map(|error| error.message.clone()).unwrap_or_default(),
        };
        loop {
            let mut client = self.client.clone();
            let request = request.clone();
            // The report itself ends the step, and HTTP/2 closes a connection on which many calls are
            // dropped.
            let call = tokio::spawn(timeout(PATIENT_CALL, async move { client.report_move(request).await }));
            if matches!(call.await, Ok(Ok(Ok(_)))) {
                return;
            }
            sleep(RETRY).await;
        }
    }
}

impl Connect for Step {
    fn connect(&self) -> BoxFuture<'_, Result<Link, ApiError>> {
        let mut move_id = Some(self.moving.id.to_string());
        let step = self.moving.step;
        // The first frame only carries the move.
        let (pending, frames) = PendingTunnel::new(tunnel_frame::Kind::Offer(0));
        let frames = frames.map(move |frame| pb::VolumeFrame {
            move_id: move_id.take().unwrap_or_default(),
            step,
            frame: Some(frame),
        });
        let mut client = self.client.clone();
        async move {
            let reply = client.transfer_volumes(frames.boxed()).boxed().await;
            let reply = reply.map_err(|status| ApiError::unavailable(explain(&status).message))?;
            let Tunnel { stream, closed } = pending.start(reply.into_inner());
            Ok(Link { stream, closer: closed.drop_guard() })
        }
        .boxed()
    }
}
