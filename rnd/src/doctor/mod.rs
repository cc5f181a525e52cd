//! Gathers the input of a diagnosis: the facts of nodes, and on a manager its copy of the state, which needs no leader.

pub mod facts;
mod nat;

use std::{sync::Arc, time::Duration};

use axum::extract::FromRef;
use diagnosis::facts::{NodeFacts, SwarmFacts};
use futures::{StreamExt, stream};
use probe::Freshness;
use proto::{
    error::ApiError,
    model::{Node, NodeState},
};
use tokio::time::Instant;

use crate::{nodes::Nodes, swarm::Swarm};

/// How long the nodes have to answer, if they probe and if not.
const PROBING_TIME: Duration = Duration::from_secs(9);
const ANSWERING_TIME: Duration = Duration::from_secs(3);
/// How many are asked at once.
const AT_ONCE: usize = 256;
/// How many others judge what a single node sends.
const WITNESSES: usize = 8;

/// What could be learned.
#[derive(Default)]
pub struct Survey {
    pub nodes: Vec<NodeFacts>,
    /// The names of the nodes that have not answered, and why.
    pub unanswered: Vec<(String, ApiError)>,
    pub swarm: Option<SwarmFacts>,
    /// The name of the only node that is of interest.
    pub subject: Option<String>,
}

/// Asks all nodes, or those needed to judge `node`. A worker asks itself.
pub async fn survey(swarm: &Swarm, node: Option<&str>, probe: bool) -> Result<Survey, ApiError> {
    let nodes = Nodes::from_ref(swarm);
    let Some(store) = swarm.with_member(|member| member.local_manager.store()).await.flatten() else {
        if let Some(key) = node.filter(|key| *key != swarm.context.machine.hostname()) {
            nodes.find(key).await?;
        }
        let own = facts::collect(swarm, if probe { Freshness::Probed } else { Freshness::Known }).await;
        return Ok(Survey { nodes: vec![own], ..Survey::default() });
    };
    let subject = node.map(|key| store.read().find_node(key)).transpose()?;
    let me = swarm.with_member(|member| member.node_id()).await;
    let is_up = |node: &&Arc<Node>| node.status.state != NodeState::Down || Some(&node.id) == me.as_ref();
    let mut asked: Vec<_> = store.read().nodes.values().filter(is_up).cloned().collect();
    asked.sort_by_key(|node| (subject.as_ref().is_some_and(|s| s.id != node.id), node.hostname().to_owned()));
    asked.truncate(if subject.is_some() { 1 + WITNESSES } else { usize::MAX });

    let end = Instant::now() + if probe { PROBING_TIME } else { ANSWERING_TIME };
    let ask = |node: Arc<Node>| {
        let from = subject
            .as_ref()
            .filter(|subject| subject.id != node.id)
            .map_or("", |subject| subject.id.as_str());
        let (path, nodes) = (format!("/rn/facts?probe={probe}&from={from}"), nodes.clone());
        async move { (nodes.get(&node.id, &path, end.saturating_duration_since(Instant::now())).await, node) }
    };
    let requests: Vec<_> = asked.into_iter().map(ask).collect();
    let mut answers = stream::iter(requests).buffer_unordered(AT_ONCE);
    let mut survey =
        Survey { subject: subject.as_ref().map(|node| node.hostname().to_owned()), ..Survey::default() };
    while let Some((answer, node)) = answers.next().await {
        match answer {
            // A node speaks for itself alone.
            Ok(facts) => survey.nodes.push(NodeFacts {
                name: node.hostname().to_owned(),
                id: Some(node.id.clone()),
                ..facts
            }),
            Err(error) => survey.unanswered.push((node.hostname().to_owned(), error)),
        }
    }
    survey.nodes.sort_by(|a, b| a.name.cmp(&b.name));
    survey.unanswered.sort_by(|a, b| a.0.cmp(&b.0));
    let state = store.read();
    survey.swarm = Some(SwarmFacts {
        nodes: state.nodes.values().cloned().collect(),
        networks: state.networks.values().cloned().collect(),
        services: state.services.values().map(|service| manager::with_conditions(&state, service)).collect(),
        tasks: state.tasks.values().cloned().collect(),
    });
    Ok(survey)
}
