//! Floating addresses. The managers know which exist, and this node's gossip knows who holds them.

use std::net::IpAddr;

use axum::{extract::State, http::StatusCode};
use docker_api::address::{Address, AddressCreated, AddressSpec, Candidate};
use gossip::PeerView;
use manager::host_ports::HostPorts;
use proto::{error::ApiError, model::FloatingAddress, pb, rules::floating};

use super::{
    Answer,
    request::{Json, Key, Params},
    respond::{done, json, json_with},
};
use crate::{managers::Managers, swarm::Swarm};

fn shown(swarm: &Swarm, address: FloatingAddress) -> Address {
    let view = swarm.with_member(|member| member.worker.gossip().view().borrow().clone()).unwrap_or_default();
    let claims = view.claims(address.addr);
    let mut nodes = Vec::from_iter(
        claims.map(|(node, claim)| Candidate::new(&node.node, &node.hostname, node.alive, claim)),
    );
    nodes.sort_by(|a, b| a.hostname.cmp(&b.hostname));
    Address {
        address: address.addr.to_string(),
        constraints: address.constraints,
        created_at: docker_api::time::rfc3339(address.created_at),
        holder: view.holder(address.addr).map(|holder| holder.hostname.clone()).unwrap_or_default(),
        nodes,
        warnings: warnings(swarm, &view, address.addr).unwrap_or_default(),
    }
}

fn warnings(swarm: &Swarm, view: &PeerView, addr: IpAddr) -> Option<Vec<String>> {
    let holder = view.holder(addr)?;
    let (name, claim) = (&holder.hostname, holder.claims.get(&addr)?);
    let state = swarm.with_member(|member| member.local_manager.store())??.read();
    let mut warnings = Vec::new();
    for ((port, protocol), service) in HostPorts::of(&state).missing_at(&holder.node) {
        warnings.push(format!(
            "{addr} does not answer at {port}/{protocol}: service {service} publishes it in host mode, \
             and has no task on {name}"
        ));
    }
    for other in view.contenders(addr) {
        let other = &other.hostname;
        warnings.push(format!(
            "{addr} may lead to {other} instead: {name} does not hear that node, and reaches no task; \
             rnctl doctor says why"
        ));
    }
    let has_other_router = |router| claim.router.is_some_and(|own| own != router);
    let mut others = view.claims(addr).filter(|(_, other)| other.router.is_some_and(has_other_router));
    if let Some((other, _)) = others.find(|(_, other)| other.lan_version < claim.lan_version) {
        let other = &other.hostname;
        warnings.push(format!(
            "{addr} stays on the LAN of {name}, though that of {other} has the same subnet; \
             to change that: rnctl address move {addr} {other}"
        ));
    }
    Some(warnings)
}

/// `GET /rn/addresses`.
pub async fn list(State(swarm): State<Swarm>, State(managers): State<Managers>) -> Answer {
    let addresses = managers.cluster().await?.floating_addresses.into_values();
    json(&addresses.map(|address| shown(&swarm, address)).collect::<Vec<_>>())
}

/// `GET /rn/addresses/{id}`.
pub async fn inspect(State(swarm): State<Swarm>, State(managers): State<Managers>, Key(key): Key) -> Answer {
    let found = managers.cluster().await?.floating_addresses.remove(&floating::address(&key)?);
    let missing = || {
        ApiError::not_found(format!("floating address {key} does not exist"))
            .help("rnctl address ls lists them")
    };
    json(&shown(&swarm, found.ok_or_else(missing)?))
}

/// `POST /rn/addresses`.
pub async fn create(State(managers): State<Managers>, Json(spec): Json<AddressSpec>) -> Answer {
    let request = pb::CreateAddressRequest { addr: spec.address, constraints: spec.constraints };
    let warnings = managers.control().create_address(request).await?.into_inner().warnings;
    json_with(StatusCode::CREATED, &AddressCreated { warnings })
}

/// `POST /rn/addresses/{id}/move`.
pub async fn move_to(State(managers): State<Managers>, Key(addr): Key, query: Params) -> Answer {
    let node = query.text("node").to_owned();
    managers.control().move_address(pb::MoveAddressRequest { addr, node }).await?;
    done()
}

/// `DELETE /rn/addresses/{id}`.
pub async fn remove(State(managers): State<Managers>, Key(key): Key) -> Answer {
    managers.control().remove_address(pb::RemoveRequest { key, force: false }).await?;
    done()
}
