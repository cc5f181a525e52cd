//! `swarm join`, which continues in the background if the managers do not answer.

use std::time::{Duration, Instant};

use docker_api::swarm::membership::JoinRequest;
use manager::store::error::Shortage;
use proto::error::{ApiError, Kind};

use super::{Local, vacant};
use crate::{
    swarm::NodeContext,
    swarm_state::{Change, PendingJoin, SwarmState},
};

/// An attempt that fails after this time counts as unanswered and is repeated. Earlier failures (such as a refused
/// connection) are reported to the user.
const HANGS: Duration = Duration::from_secs(3);
/// Delay between two attempts.
const AGAIN: Duration = Duration::from_secs(3);

impl Local {
    /// Resumes the stored membership if that has failed for a cause that passes.
    async fn resume_again(&self) {
        let may = |swarm_state: &SwarmState| match swarm_state {
            SwarmState::Failed(error) if is_passing(error) => Ok(()),
            _ => Err(ApiError::precondition("this node has no membership to resume")),
        };
        let daemon = self.daemon.clone();
        let resume = async move |before| match daemon.context.resume(None).await {
            Ok(Some(member)) => {
                tracing::info!("reconnected to the swarm");
                (SwarmState::Active(Box::new(member)), Ok(()))
            }
            Ok(None) => (before, Ok(())),
            Err(error) => (SwarmState::Failed(error), Ok(())),
        };
        // Also fails while another change is in progress; the next attempt follows soon.
        let _ = self.daemon.swarm_state.change(Change::Resuming, may, resume).await;
    }

    /// Joins a swarm.
    ///
    /// # Errors
    /// The node is in a swarm already or was refused; or nobody has answered yet, and the join continues in the background.
    pub async fn swarm_join(&self, request: JoinRequest) -> Result<(), ApiError> {
        let daemon = self.daemon.clone();
        let join = async move |swarm_state| {
            let (context, begun) = (&daemon.context, Instant::now());
            let error = match context.ask_in(&request).await {
                Ok(admitted) => match context.enter(admitted).await {
                    Ok(member) => return (SwarmState::Active(Box::new(member)), Ok(())),
                    Err(error) => return (swarm_state, Err(error)),
                },
                Err(error) => error,
            };
            let goes_on = match error.kind {
                Kind::Unavailable => begun.elapsed() >= HANGS,
                // The managers are waiting for an external CA.
                Kind::Timeout => true,
                _ => false,
            };
            if !goes_on {
                return (swarm_state, Err(error));
            }
            match context.keep_join(&request) {
                Ok(()) => {
                    let pending = PendingJoin { request, error };
                    let postponed = pending.postponed();
                    (SwarmState::Pending(pending), Err(postponed))
                }
                Err(error) => (swarm_state, Err(error)),
            }
        };
        self.daemon.swarm_state.change(Change::Joining, vacant, join).await
    }

    /// Continues unanswered joins, and a membership that could not be resumed. Never returns.
    pub async fn keep_joining(self) {
        loop {
            tokio::time::sleep(AGAIN).await;
            self.resume_again().await;
            let request = match &*self.daemon.swarm_state.read().await {
                SwarmState::Pending(pending) => pending.request.clone(),
                _ => continue,
            };
            // Outside of a change, so that the node can leave or stop without waiting.
            let answered = self.daemon.context.knock(&request).await;
            let daemon = self.daemon.clone();
            // The node may have left and joined another swarm in the meantime.
            let waits = |swarm_state: &SwarmState| match swarm_state {
                SwarmState::Pending(_) => Ok(()),
                _ => Err(ApiError::precondition("this node is not waiting to join a swarm")),
            };
            let join = async move |swarm_state| match (swarm_state, answered) {
                (SwarmState::Pending(pending), Ok(())) => (try_again(&daemon.context, pending).await, Ok(())),
                (SwarmState::Pending(pending), Err(error)) => {
                    (SwarmState::Pending(PendingJoin { error, ..pending }), Ok(()))
                }
                (other, _) => (other, Ok(())),
            };
            // Fails while another change is in progress; the next attempt follows soon.
            let _ = self.daemon.swarm_state.change(Change::Joining, waits, join).await;
        }
    }
}

/// Whether what has kept a stored membership from starting can pass by itself: a shortage, or a port that is in use.
fn is_passing(error: &ApiError) -> bool {
    Shortage::of(error).is_some() || error.message.contains("Address already in use")
}

/// Another attempt. Until the managers have accepted the node, no error is final: a machine that has just booted may lack
/// its own address.
async fn try_again(context: &NodeContext, pending: PendingJoin) -> SwarmState {
    let admitted = match context.ask_in(&pending.request).await {
        Ok(admitted) => admitted,
        Err(error) => {
            if error != pending.error {
                tracing::warn!(%error, "cannot join the swarm yet; trying again");
            }
            return SwarmState::Pending(PendingJoin { error, ..pending });
        }
    };
    match context.enter(admitted).await {
        Ok(member) => {
            tracing::info!("joined the swarm after earlier attempts had failed");
            SwarmState::Active(Box::new(member))
        }
        Err(error) => {
            tracing::error!(%error, "the managers accepted this node, but it cannot join the swarm");
            SwarmState::Failed(error)
        }
    }
}
