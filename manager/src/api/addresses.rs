//! RPCs for floating addresses.

use std::net::IpAddr;

use proto::{
    error::ApiError,
    model::{Availability, MAX_FLOATING_ADDRESSES, NodeDescription, NodeState},
    pb,
    rules::floating,
};

use super::{Api, idempotency::Attempt, validate};
use crate::{
    scheduler::constraint,
    store::{Command, State},
};

impl Api {
    pub(super) async fn add_address(
        &self,
        attempt: &Attempt,
        request: pb::CreateAddressRequest,
    ) -> Result<pb::AddressReply, ApiError> {
        let (addr, constraints) = (floating::address(&request.addr)?, request.constraints);
        for text in &constraints {
            constraint::parse(text)
                .map_err(|why| ApiError::invalid(format!("floating address {addr}: {why}")))?;
        }
        let warnings = constraints.iter().filter_map(|text| constraint::warning(text)).collect();
        let plan = async {
            check_new(&*self.fresh().await?, addr)?;
            Ok((addr.to_string(), Command::CreateAddress { addr, constraints }))
        };
        self.once(attempt, plan).await.map(|_| pb::AddressReply { warnings })
    }

    pub(super) async fn shift_address(
        &self,
        attempt: &Attempt,
        request: pb::MoveAddressRequest,
    ) -> Result<pb::AddressReply, ApiError> {
        let addr = floating::address(&request.addr)?;
        let plan = async { Ok((addr.to_string(), plan_move(&*self.fresh().await?, addr, &request.node)?)) };
        self.once(attempt, plan).await.map(|_| pb::AddressReply::default())
    }

    pub(super) async fn drop_address(
        &self,
        attempt: &Attempt,
        key: &str,
    ) -> Result<pb::AddressReply, ApiError> {
        let addr = floating::address(key)?;
        let plan = async {
            validate::policy::address_removal(&*self.fresh().await?, addr)?;
            Ok((addr.to_string(), Command::RemoveAddress(addr)))
        };
        self.once(attempt, plan).await.map(|_| pb::AddressReply::default())
    }
}

fn check_new(state: &State, addr: IpAddr) -> Result<(), ApiError> {
    if state
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.floating_addresses.len() >= MAX_FLOATING_ADDRESSES)
    {
        return Err(ApiError::precondition(format!(
            "cannot create {addr}: a swarm has {MAX_FLOATING_ADDRESSES} floating addresses at most"
        ))
        .help("let services share an address, or remove one: rnctl address rm"));
    }
    let has_it = |node: &&NodeDescription| {
        let mut outer =
            node.vpn.iter().flat_map(|report| [report.outer.advertise.ip(), report.outer.data_path]);
        [node.advertise_addr, node.data_path_addr].contains(&Some(addr)) || outer.any(|own| own == addr)
    };
    match state.nodes.values().filter_map(|node| node.description.as_ref()).find(has_it) {
        Some(node) => Err(ApiError::invalid(format!(
            "{addr} cannot float: it is the address of node {}",
            node.hostname
        ))
        .help("choose a free address of the nodes' LAN")),
        None => Ok(()),
    }
}

fn plan_move(state: &State, addr: IpAddr, node: &str) -> Result<Command, ApiError> {
    let to = state.find_node(node)?;
    let address = state.cluster.as_ref().and_then(|cluster| cluster.floating_addresses.get(&addr));
    let obstacle = match address.and_then(|address| constraint::unmet(&address.constraints, &to)) {
        Some(unmet) => format!("it does not meet the constraint {unmet}"),
        None if to.spec.availability == Availability::Drain => "it is drained".to_owned(),
        None if to.status.state == NodeState::Down => "it is down".to_owned(),
        None => return Ok(Command::MoveAddress { addr, to: to.id.clone() }),
    };
    Err(ApiError::precondition(format!("node {node} cannot hold {addr}: {obstacle}"))
        .help("rnctl address ls shows the nodes that can"))
}
