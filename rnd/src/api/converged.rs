//! `wait --converged`: whether all changes have taken effect.

use std::time::Duration;

use axum::extract::State;
use docker_api::rn::Convergence;
use futures::stream;
use proto::{error::ApiError, parse::duration, pb};
use tokio::time::{Instant, sleep};

use super::{Answer, request::Params, respond::json_lines};
use crate::managers::Managers;

/// The interval between two checks is this part of the time waited so far, within these bounds.
const INTERVAL_DIVISOR: u32 = 4;
const SHORTEST_INTERVAL: Duration = Duration::from_millis(25);
const LONGEST_INTERVAL: Duration = Duration::from_millis(100);

/// The revision that is waited for, and what is missing.
type Look = (u64, Convergence);

async fn look(managers: &Managers, revision: u64) -> Result<Look, ApiError> {
    let reply = managers.control().convergence(pb::ConvergenceRequest { revision }).await?.into_inner();
    Ok((reply.revision, Convergence::from(reply)))
}

/// `GET /rn/converged`: sends a line with everything that is missing, and another one whenever that changes. Ends when
/// nothing is missing, or after `timeout`.
pub async fn watch(State(managers): State<Managers>, query: Params) -> Answer {
    let timeout = match query.text("timeout") {
        "" => None,
        text => Some(duration::millis(text).map_err(ApiError::invalid)?),
    };
    let began = Instant::now();
    let end = timeout.and_then(|timeout| began.checked_add(timeout.into()));
    // The first check determines the HTTP status. Only changes made before the request count, not later ones.
    let (revision, first) = look(&managers, 0).await?;
    json_lines(stream::unfold(Some((managers, first, None)), move |state| async move {
        let (managers, mut now, sent) = state?;
        while sent.as_ref() == Some(&now) {
            if end.is_some_and(|end| Instant::now() >= end) {
                return None;
            }
            sleep((began.elapsed() / INTERVAL_DIVISOR).clamp(SHORTEST_INTERVAL, LONGEST_INTERVAL)).await;
            now = match look(&managers, revision).await {
                Ok((_, now)) => now,
                Err(error) => return Some((Err(error), None)),
            };
        }
        let is_last = now.unsettled.is_empty();
        Some((Ok(now.clone()), (!is_last).then_some((managers, now.clone(), Some(now)))))
    }))
}
