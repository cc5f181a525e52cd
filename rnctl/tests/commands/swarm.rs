//! The fake daemon's swarm and node.

use axum::{
    Router,
    extract::{Path, Request, State},
    routing::{get, post},
};
use docker_api::{
    node::{DockerNode, DockerNodeSpec, EngineDescription, ManagerStatus, NodeDescription, NodeStatus},
    swarm::{
        JoinTokens, Swarm,
        membership::{InitRequest, JoinRequest},
    },
    system::{PeerNode, SwarmInfo, SystemInfo, SystemVersion},
};

use crate::fake::{Answer, Fake, NODE, body, none, ok};

/// The manager's address.
const ADDR: &str = "10.0.0.1:2377";

pub fn router() -> Router<Fake> {
    Router::new()
        .route("/version", get(version))
        .route("/info", get(info))
        .route("/swarm", get(swarm))
        .route("/swarm/init", post(init))
        .route("/swarm/join", post(join))
        .route("/nodes", get(nodes))
        .route("/nodes/{key}", get(async |Path(key): Path<String>| none(format!("node {key} not found"))))
        .route("/secrets/{key}", get(async |Path(key): Path<String>| none(format!("secret {key} not found"))))
        .route("/configs/{key}", get(async |Path(key): Path<String>| none(format!("config {key} not found"))))
}

async fn version() -> Answer {
    ok(&SystemVersion { version: "0.1.0".into(), os: "linux".into(), ..SystemVersion::default() })
}

async fn info(State(fake): State<Fake>) -> Answer {
    let swarm = SwarmInfo {
        local_node_state: "active".into(),
        node_id: NODE.into(),
        control_available: fake.state().joined.is_none(),
        node_addr: "10.0.0.1".into(),
        remote_managers: Some(vec![PeerNode { node_id: NODE.into(), addr: ADDR.into() }]),
        ..SwarmInfo::default()
    };
    ok(&SystemInfo {
        name: "host1".into(),
        warnings: vec!["no IPv6 forwarding".into()],
        swarm,
        ..SystemInfo::default()
    })
}

async fn swarm() -> Answer {
    let join_tokens = JoinTokens { worker: "SWMTKN-1-worker".into(), manager: "SWMTKN-1-manager".into() };
    ok(&Swarm { join_tokens, ..Swarm::default() })
}

async fn init(request: Request) -> Answer {
    let request: InitRequest = body(request).await?;
    assert_eq!((request.advertise_addr.as_str(), request.availability.as_str()), ("10.0.0.1", "active"));
    ok(&NODE)
}

async fn join(State(fake): State<Fake>, request: Request) -> Answer {
    fake.state().joined = Some(body::<JoinRequest>(request).await?);
    ok(&())
}

async fn nodes(State(fake): State<Fake>) -> Answer {
    drop(fake.managed()?);
    ok(&[DockerNode {
        id: NODE.into(),
        spec: DockerNodeSpec {
            role: "manager".into(),
            availability: "active".into(),
            ..DockerNodeSpec::default()
        },
        description: NodeDescription {
            hostname: "host1".into(),
            engine: EngineDescription { engine_version: "0.1.0".into(), ..EngineDescription::default() },
            ..NodeDescription::default()
        },
        status: NodeStatus { state: "ready".into(), ..NodeStatus::default() },
        manager_status: Some(ManagerStatus {
            leader: true,
            reachability: "reachable".into(),
            addr: ADDR.into(),
        }),
        ..DockerNode::default()
    }])
}
