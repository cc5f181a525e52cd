//! `trace`, and the questions that the tracing daemon puts to other nodes.

use axum::extract::State;
use docker_api::trace::TraceRequest;

use super::{Answer, request::Json, respond::json};
use crate::{
    swarm::Swarm,
    trace::{self, ConnectQuery, ListenersQuery, Query, RouteQuery},
};

/// `POST /rn/trace`.
pub async fn run(State(swarm): State<Swarm>, Json(request): Json<TraceRequest>) -> Answer {
    let to = (!request.to.is_empty()).then(|| request.to.parse()).transpose()?;
    json(&trace::run(swarm, request.from.parse()?, to).await?)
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
