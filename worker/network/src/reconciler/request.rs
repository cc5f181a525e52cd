//! Requests to the reconciler, and their answers after a pass.

use std::{collections::BTreeMap, sync::Arc};

use proto::model::{HandoverStep, Network, NetworkId, Port, PortConfig, Protocol, WorkloadId};
use tokio::sync::oneshot;

use super::{Adopted, Adoption, Membership, SandboxInfo, SandboxRequest, needs_swarm, state::State};
use crate::{
    desired::{DnsPorts, Underlay},
    error::{NetworkError, UnitFailure},
    keys::DataKeys,
};

/// Requests, each with a channel for the answer.
pub(super) enum Request {
    Enter(Box<Membership>, oneshot::Sender<Result<Adoption, NetworkError>>),
    StandAlone(Vec<SandboxRequest>, oneshot::Sender<Result<Adopted, NetworkError>>),
    Networks(BTreeMap<NetworkId, Arc<Network>>, oneshot::Sender<Vec<UnitFailure>>),
    Gateway(Option<Arc<Network>>, oneshot::Sender<Result<(), NetworkError>>),
    Suspend(oneshot::Sender<()>),
    Ensure(SandboxRequest, oneshot::Sender<Result<SandboxInfo, NetworkError>>),
    Dns(WorkloadId, DnsPorts, oneshot::Sender<Result<(), NetworkError>>),
    HostPorts(WorkloadId, Vec<PortConfig>, oneshot::Sender<Result<(), NetworkError>>),
    Remove(WorkloadId, oneshot::Sender<Result<(), NetworkError>>),
    HandOver(HandoverStep, Vec<(Protocol, Port)>, oneshot::Sender<Result<(), NetworkError>>),
    Ipv4Only(WorkloadId, bool),
    Underlay(Underlay),
    DataKeys(DataKeys, oneshot::Sender<()>),
    CollectFlows(oneshot::Sender<()>),
}

impl Request {
    /// Whether it can be handled before it is known whether there is a swarm, because it only concerns local networks.
    pub(super) fn needs_no_swarm(&self) -> bool {
        match self {
            Request::Ensure(request, _) => !needs_swarm(&request.workload, &request.networks),
            Request::Dns(workload, ..)
            | Request::HostPorts(workload, ..)
            | Request::Remove(workload, _)
            | Request::Ipv4Only(workload, _) => workload.task().is_none(),
            Request::Networks(..) | Request::Gateway(..) | Request::CollectFlows(_) => true,
            Request::Enter(..)
            | Request::StandAlone(..)
            | Request::Suspend(_)
            | Request::HandOver(..)
            | Request::Underlay(_)
            | Request::DataKeys(..) => false,
        }
    }
}

/// An answer that is sent after the pass.
pub(super) enum PendingReply {
    Ensure(WorkloadId, oneshot::Sender<Result<SandboxInfo, NetworkError>>),
    Done(WorkloadId, oneshot::Sender<Result<(), NetworkError>>),
    Adopt(Vec<(WorkloadId, Option<NetworkError>)>, oneshot::Sender<Result<Adopted, NetworkError>>),
    Networks(Vec<NetworkId>, oneshot::Sender<Vec<UnitFailure>>),
    Gateway(oneshot::Sender<Result<(), NetworkError>>),
    Ports(oneshot::Sender<Result<(), NetworkError>>),
    Passed(oneshot::Sender<()>),
}

/// Adds sandboxes that are to be kept.
pub(super) fn adopt(
    state: &mut State,
    keep: Vec<SandboxRequest>,
    reply: oneshot::Sender<Result<Adopted, NetworkError>>,
) -> PendingReply {
    let admit = |r: SandboxRequest| (r.workload.id.clone(), state.readmit(r).err());
    PendingReply::Adopt(keep.into_iter().map(admit).collect(), reply)
}

/// Applies a request to the state. Some can be answered at once.
pub(super) fn accept(state: &mut State, request: Request) -> Option<PendingReply> {
    match request {
        Request::StandAlone(keep, reply) => {
            state.stand_alone();
            Some(adopt(state, keep, reply))
        }
        Request::Networks(networks, reply) => {
            let ids = networks.keys().cloned().collect();
            state.set_networks(networks);
            Some(PendingReply::Networks(ids, reply))
        }
        Request::Gateway(made, reply) => match state.set_gateway(made) {
            Ok(()) => Some(PendingReply::Gateway(reply)),
            Err(error) => {
                _ = reply.send(Err(error));
                None
            }
        },
        Request::HandOver(step, ports, reply) => match state.hand_over(step, &ports) {
            Ok(()) => Some(PendingReply::Ports(reply)),
            Err(error) => {
                _ = reply.send(Err(error));
                None
            }
        },
        // Handled earlier; only one comes at a time.
        Request::Enter(..) | Request::Suspend(_) => None,
        Request::Ensure(request, reply) => {
            let workload = request.workload.id.clone();
            match state.admit(request) {
                Ok(()) => Some(PendingReply::Ensure(workload, reply)),
                Err(error) => {
                    _ = reply.send(Err(error));
                    None
                }
            }
        }
        Request::Dns(workload, ports, reply) => {
            state.set_dns(&workload, ports);
            Some(PendingReply::Done(workload, reply))
        }
        Request::HostPorts(workload, ports, reply) => {
            state.set_host_ports(&workload, ports);
            Some(PendingReply::Done(workload, reply))
        }
        Request::Ipv4Only(workload, ipv4_only) => {
            state.set_ipv4_only(workload, ipv4_only);
            None
        }
        Request::Underlay(underlay) => {
            state.set_underlay(underlay);
            None
        }
        Request::DataKeys(keys, reply) => {
            state.set_data_keys(keys);
            Some(PendingReply::Passed(reply))
        }
        // Each pass collects them.
        Request::CollectFlows(reply) => Some(PendingReply::Passed(reply)),
        Request::Remove(workload, reply) => {
            state.dismiss(&workload);
            Some(PendingReply::Done(workload, reply))
        }
    }
}

/// Sends the answer.
pub(super) fn send_reply(state: &State, pending_reply: PendingReply) {
    match pending_reply {
        PendingReply::Ensure(workload, reply) => _ = reply.send(state.info(&workload)),
        PendingReply::Done(workload, reply) => _ = reply.send(state.fault(&workload).map_or(Ok(()), Err)),
        PendingReply::Gateway(reply) => _ = reply.send(state.gateway_fault().map_or(Ok(()), Err)),
        PendingReply::Ports(reply) => _ = reply.send(state.ports_fault().map_or(Ok(()), Err)),
        PendingReply::Passed(reply) => _ = reply.send(()),
        PendingReply::Networks(ids, reply) => {
            _ = reply.send(ids.iter().filter_map(|id| state.network_fault(id)).collect());
        }
        PendingReply::Adopt(workloads, reply) => {
            let answer = |(workload, refused): (WorkloadId, Option<NetworkError>)| {
                let info = refused.map_or_else(|| state.info(&workload), Err);
                (workload, info)
            };
            _ = reply.send(Ok(workloads.into_iter().map(answer).collect()));
        }
    }
}
