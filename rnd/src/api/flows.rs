//! Who talks to whom.

use std::{sync::Arc, time::Duration};

use axum::extract::State;
use docker_api::flows::{End, Flows, Gap};
use network::flows::KEPT_MINUTES;
use proto::{
    error::ApiError,
    model::{Node, Timestamp},
};

use super::{Answer, request::Params, respond::json};
use crate::{
    flows,
    nodes::{Nodes, Question},
    swarm::Swarm,
};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);

/// `GET /rn/flows`: on a manager the sum of all nodes, unless `local` is set. With `minutes`, only the last ones, and only
/// services that still exist.
pub async fn list(State(swarm): State<Swarm>, State(nodes): State<Nodes>, query: Params) -> Answer {
    json(&collect(&swarm, &nodes, minutes(query.text("minutes"))?, query.flag("local")).await)
}

pub(super) async fn collect(swarm: &Swarm, nodes: &Nodes, minutes: Option<u64>, is_local: bool) -> Flows {
    let since = minutes.map(|minutes| Timestamp(Timestamp::now().0.saturating_sub(minutes * 60_000)));
    // This manager's own state needs no leader.
    let known = swarm.with_member(|member| Some((member.local_manager.store()?.read(), member.node_id())));
    let Some((state, own)) = known.flatten().filter(|_| !is_local) else {
        return Flows::merged([flows::of_node(&swarm.context, since).await]);
    };
    let others: Vec<_> = state.nodes.values().filter(|node| node.id != own).cloned().collect();
    let path = format!("/rn/flows?local=1&minutes={}", minutes.map(|n| n.to_string()).unwrap_or_default());
    let asked = nodes.ask_all(&others, |_| Question::get(&path, ANSWER_TIMEOUT));
    let (own, answers) = tokio::join!(flows::of_node(&swarm.context, since), asked);
    let or_gap = |(node, answer): (&Arc<Node>, Result<Flows, ApiError>)| {
        let gap = |error: ApiError| Gap { node: node.hostname().into(), error: error.to_string() };
        answer.unwrap_or_else(|error| Flows { unanswered: vec![gap(error)], ..Flows::default() })
    };
    let mut all = Flows::merged(others.iter().zip(answers).map(or_gap).chain([own]));
    if since.is_some() {
        let exists = |end: &End| end.kind != "service" || state.services.named(&end.name).is_some();
        all.flows.retain(|flow| exists(&flow.from) && exists(&flow.to));
        all.crossings.retain(|seen| exists(&seen.from) && exists(&seen.to));
        all.unresolved.retain(|name| exists(&name.from));
    }
    all
}

fn minutes(text: &str) -> Result<Option<u64>, ApiError> {
    match text.parse() {
        _ if text.is_empty() => Ok(None),
        Ok(minutes @ 1..=KEPT_MINUTES) => Ok(Some(minutes)),
        _ => Err(ApiError::invalid(format!("minutes: {text:?} is not a number from 1 to {KEPT_MINUTES}"))
            .help("leave it out for everything since the daemons' start")),
    }
}
