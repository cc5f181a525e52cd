//! Nodes.

use axum::{extract::State, response::Response};
use docker_api::node::{self, DockerNodeSpec};
use proto::{
    model::{Cluster, Node, NodeSpec},
    pb,
};

use super::{
    Answer,
    request::{Json, Key, Params},
    respond::json,
};
use crate::managers::Managers;

/// The root certificate to which a node's certificate chains: during a rotation the new one, once the node has changed.
fn root_of<'a>(cluster: &'a Cluster, node: &Node) -> &'a str {
    match &cluster.root_ca.rotation {
        Some(rotation) if rotation.moved.contains(&node.id) => &rotation.cert_pem,
        _ => &cluster.root_ca.cert_pem,
    }
}

/// `GET /nodes`.
pub async fn list(State(managers): State<Managers>, query: Params) -> Answer {
    let filters = query.filters(&node::FILTERS)?;
    node::check_filters(&filters)?;
    let (nodes, cluster) = (managers.nodes().await?, managers.cluster().await?);
    let wanted = nodes.iter().filter(|n| node::matches(n, &filters));
    json(&wanted.map(|n| node::node(n, root_of(&cluster, n))).collect::<Vec<_>>())
}

/// `GET /nodes/{id}`.
pub async fn inspect(State(managers): State<Managers>, Key(key): Key) -> Answer {
    let found = managers.node(key).await?;
    let cluster = managers.cluster().await?;
    json(&node::node(&found, root_of(&cluster, &found)))
}

/// `POST /nodes/{id}/update`.
pub async fn update(
    State(managers): State<Managers>,
    Key(key): Key,
    query: Params,
    Json(spec): Json<DockerNodeSpec>,
) -> Answer {
    let version = query.version()?;
    let spec = NodeSpec::try_from(spec)?;
    let request = pb::UpdateNodeRequest { key, version, spec: Some((&spec).into()) };
    managers.control().update_node(request).await?;
    Ok(Response::default())
}

/// `DELETE /nodes/{id}`.
pub async fn remove(State(managers): State<Managers>, Key(key): Key, query: Params) -> Answer {
    managers.control().remove_node(pb::RemoveRequest { key, force: query.flag("force") }).await?;
    Ok(Response::default())
}
