//! The RPC that spreads a service evenly again.

use proto::{
    error::ApiError,
    model::{Service, ServiceMode, Timestamp},
    pb::{self, rebalance_reply},
};

use super::{Api, idempotency::Attempt, validate::node::label};
use crate::{
    scheduler::rebalance::{self, Move},
    store::{command::Command, level},
};

impl Api {
    /// Evicts the tasks that have to move. The orchestrator replaces them in the background.
    pub(super) async fn rebalance(
        &self,
        attempt: &Attempt,
        key: &str,
        dry_run: bool,
    ) -> Result<pb::RebalanceReply, ApiError> {
        let state = self.fresh().await?;
        let service = state.find_service(key)?;
        check(&service)?;
        let moves = match rebalance::plan(&state, &service, Timestamp::now()) {
            Ok(moves) => moves,
            Err(obstacle) => {
                return Ok(pb::RebalanceReply { moves: Vec::new(), obstacle: obstacle.to_string() });
            }
        };
        let tasks = moves.iter().map(|one| one.task.id.clone()).collect();
        let command =
            level::fit(state.level(), Command::SetEvictions { service: service.id.clone(), tasks })?;
        if !dry_run {
            self.once(attempt, async { Ok((service.id.to_string(), command)) }).await?;
        }
        let shown = |Move { task, from, to }: Move<'_>| rebalance_reply::Move {
            task_id: task.id.to_string(),
            slot: task.slot,
            from: label(&from).to_owned(),
            to: label(&to).to_owned(),
        };
        Ok(pb::RebalanceReply { moves: moves.into_iter().map(shown).collect(), obstacle: String::new() })
    }
}

fn check(service: &Service) -> Result<(), ApiError> {
    let (name, mode) = (&service.spec.name, service.spec.mode);
    if !matches!(mode, ServiceMode::Replicated(_)) {
        return Err(ApiError::invalid(format!(
            "service {name} cannot be rebalanced: its mode is {}",
            mode.as_str()
        ))
        .help("only the tasks of replicated services move"));
    }
    match service.update_status.as_ref().map(|status| status.state) {
        Some(state) if state.is_in_progress() => {
            Err(ApiError::precondition(format!("service {name} is being updated"))
                .help("wait for the end of that: rnctl wait --converged"))
        }
        Some(state) if state.is_paused() => Err(ApiError::precondition(format!(
            "the update of service {name} has failed, and so might the moved tasks"
        ))
        .help(format!("correct the service, or go back: rnctl service rollback {name}"))),
        _ => Ok(()),
    }
}
