//! The swarm's WireGuard. It is switched by a label of the swarm.

use axum::extract::State;
use diagnosis::{facts::VpnPath, relays::Disruption};
use docker_api::swarm::wireguard::{Wireguard, WireguardPath};
use proto::error::ApiError;

use super::{Answer, request::Params, respond::json};
use crate::{managers::Managers, swarm::Swarm};

fn shown(VpnPath { node, route, .. }: VpnPath) -> WireguardPath {
    let node_id = node.to_string();
    let Some(route) = route else { return WireguardPath { node_id, ..WireguardPath::default() } };
    let (endpoint, round_trip_millis) = (route.endpoint.to_string(), route.rtt_micros as f64 / 1000.0);
    WireguardPath { node_id, endpoint, relay: route.relay.unwrap_or_default(), round_trip_millis }
}

/// `GET /rn/wireguard`.
pub async fn status(State(swarm): State<Swarm>, State(managers): State<Managers>) -> Answer {
    let cluster = managers.cluster().await?;
    let switching = cluster.is_switching_vpn();
    let nodes = if switching { managers.nodes().await? } else { Vec::new() };
    let awaited = cluster.vpn.iter().flat_map(|vpn| vpn.awaited(nodes.iter()));
    json(&Wireguard {
        enabled: cluster.wants_vpn(),
        switching,
        waiting: awaited.map(|(node, why)| format!("{} {why}", node.hostname())).collect(),
        paths: swarm.vpn_facts().into_iter().flat_map(|facts| facts.paths).map(shown).collect(),
    })
}

/// `GET /rn/wireguard/warnings`.
pub async fn warnings(State(swarm): State<Swarm>, query: Params) -> Answer {
    let state = swarm.state();
    let member = state.member()?;
    let node = match query.text("node") {
        "" => member.node_id(),
        id => id.parse().map_err(|error| ApiError::invalid(format!("node {id:?}: {error}")))?,
    };
    let disruption = match query.text("before") {
        "demote" => Disruption::Demotion(node),
        "remove" => Disruption::Removal(node),
        "autolock" => Disruption::Autolock,
        other => {
            return Err(ApiError::invalid(format!("before={other:?} is unknown"))
                .help("use demote, remove or autolock")
                .into());
        }
    };
    json(&member.warning(&disruption).as_slice())
}
