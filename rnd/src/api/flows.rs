//! Who talks to whom.

use std::{sync::Arc, time::Duration};

use axum::extract::State;
use docker_api::flows::{Flows, Gap};
use futures::future::join_all;
use proto::model::Node;

use super::{Answer, request::Params, respond::json};
use crate::{flows, nodes::Nodes, swarm::Swarm};

/// How long a node may take.
const TIMEOUT: Duration = Duration::from_secs(4);

/// `GET /rn/flows`: on a manager the sum of all nodes, unless `local` is set.
pub async fn list(State(swarm): State<Swarm>, State(nodes): State<Nodes>, query: Params) -> Answer {
    let others = if query.flag("local") { Vec::new() } else { others(&swarm).await };
    let others = join_all(others.iter().map(|node| ask(&nodes, node)));
    let (own, others) = tokio::join!(flows::of_node(&swarm.context), others);
    json(&Flows::merged(others.into_iter().chain([own])))
}

/// The other nodes, from this manager's own state, which needs no leader.
async fn others(swarm: &Swarm) -> Vec<Arc<Node>> {
    let known = swarm.with_member(|member| {
        let (state, own) = (member.local_manager.store()?.read(), member.node_id());
        Some(state.nodes.values().filter(|node| node.id != own).cloned().collect())
    });
    known.await.flatten().unwrap_or_default()
}

async fn ask(nodes: &Nodes, node: &Node) -> Flows {
    nodes.get(&node.id, "/rn/flows?local=1", TIMEOUT).await.unwrap_or_else(|error| {
        let gap = Gap { node: node.hostname().into(), error: error.to_string() };
        Flows { unanswered: vec![gap], ..Flows::default() }
    })
}
