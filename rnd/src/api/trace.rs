//! `trace`, and the questions that the tracing daemon puts to other nodes.

use axum::extract::State;
use diagnosis::trace::{self, explain};
use docker_api::trace::{Hop, Trace, TraceRequest, Verdict};

use super::{Answer, request::Json, respond::json};
use crate::{
    directory,
    swarm::Swarm,
    trace::{ConnectQuery, ListenersQuery, Query, RouteQuery, Tracer, WatchQuery},
};

/// `POST /rn/trace`.
pub async fn run(State(swarm): State<Swarm>, Json(request): Json<TraceRequest>) -> Answer {
    let to = (!request.to.is_empty()).then(|| request.to.parse()).transpose()?;
    let directory = &directory::read(&swarm).await;
    let seen = Tracer { swarm: &swarm, directory }.observe(request.from.parse()?, to, request.client).await?;
    let trace::Trace { arrived, hops } = explain(&seen, directory);
    json(&Trace { arrived, hops: hops.into_iter().map(hop).collect() })
}

fn hop(trace::Hop { step, result, message, help }: trace::Hop) -> Hop {
    let result = match result {
        trace::Verdict::Ok => Verdict::Ok,
        trace::Verdict::Warning => Verdict::Warning,
        trace::Verdict::Failed => Verdict::Failed,
        trace::Verdict::Unknown => Verdict::Unknown,
    };
    Hop { step: format!("{step:?}").to_lowercase(), result, message, help }
}

/// `POST /rn/trace/route`.
pub async fn route(State(swarm): State<Swarm>, Json(query): Json<RouteQuery>) -> Answer {
    json(&query.answer(&swarm).await?)
}

/// `POST /rn/trace/listeners`.
pub async fn listeners(State(swarm): State<Swarm>, Json(query): Json<ListenersQuery>) -> Answer {
    json(&query.answer(&swarm).await?)
}

/// `POST /rn/trace/connect`.
pub async fn connect(State(swarm): State<Swarm>, Json(query): Json<ConnectQuery>) -> Answer {
    json(&query.answer(&swarm).await?)
}

/// `POST /rn/trace/watch`.
pub async fn watch(State(swarm): State<Swarm>, Json(query): Json<WatchQuery>) -> Answer {
    json(&query.answer(&swarm).await?)
}
