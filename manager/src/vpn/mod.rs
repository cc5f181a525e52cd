//! Takes the nodes into the swarm's WireGuard, and out of it again. Pure.
//!
//! First all nodes set it up and find their paths. Then one after the other changes the address that it advertises, while all
//! accept packets both ways.

use std::{collections::BTreeSet, time::Duration};

use proto::{
    error::ApiError,
    model::{
        Cluster, Level, Network, NetworkDriver, Node, NodeId, OverlayEncryption, ProbeKey, Timestamp, Vpn,
        VpnMember, VpnNumber, VpnPeer, VpnStage, VpnTable,
    },
};
use ring::hmac;
use tokio::time::Instant;

use crate::{
    control_loop::Plan,
    store::{Command, State},
};

/// How long both ways stay open after the last node has moved. The others learn its new address by gossip, and send to the old
/// one until then.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Each leader waits for the [`GRACE_PERIOD`] anew.
#[derive(Debug, Default)]
pub(crate) struct VpnSwitch {
    all_moved_at: Option<Instant>,
}

impl VpnSwitch {
    pub(crate) fn plan(
        &mut self,
        state: &State,
        now: Timestamp,
        monotonic: Instant,
        new_secret: impl FnOnce() -> ProbeKey,
    ) -> Plan {
        let mut plan = Plan::default();
        let Some(cluster) = state.cluster.as_ref().filter(|_| state.level() >= Level::VPN) else {
            return plan;
        };
        let is_wanted = cluster.wants_vpn();
        let mut next =
            cluster.vpn.clone().or_else(|| is_wanted.then(|| Vpn { secret: new_secret(), ..Vpn::default() }));
        let have_all_moved = next.as_mut().is_some_and(|vpn| advance(vpn, is_wanted, state));
        self.all_moved_at = have_all_moved.then(|| self.all_moved_at.unwrap_or(monotonic));
        if let Some(at) = self.all_moved_at {
            let left = GRACE_PERIOD.saturating_sub(monotonic - at);
            if left.is_zero() || state.nodes.len() == 1 {
                next = next.filter(|_| is_wanted).map(|vpn| Vpn { stage: VpnStage::Complete, ..vpn });
            } else {
                plan.wake(now.after(left.into()));
            }
        }
        if next != cluster.vpn {
            plan.push(Command::SetVpn(next));
        }
        plan
    }
}

fn nodes(state: &State) -> impl Iterator<Item = &Node> {
    state.nodes.values().map(|node| &**node)
}

/// Takes the next step. Returns whether all that is left to do is to close the old way.
fn advance(vpn: &mut Vpn, is_wanted: bool, state: &State) -> bool {
    vpn.stage = match vpn.stage {
        _ if !is_wanted => VpnStage::Leaving,
        VpnStage::Leaving => VpnStage::Entering,
        stage => stage,
    };
    enrol(vpn, state);
    if vpn.stage == VpnStage::Complete || !vpn.awaited(nodes(state)).is_empty() {
        return false;
    }
    // Managers go last, since each of them takes sessions with it.
    let mut left = Vec::from_iter(
        nodes(state)
            .filter(|node| vpn.members.get(&node.id).is_some_and(|member| member.is_inside != is_wanted)),
    );
    left.sort_by_key(|node| node.raft_id != 0);
    if left.is_empty() {
        return true;
    }
    left.truncate(if can_mix(state) { 1 } else { usize::MAX });
    for node in left {
        vpn.members.entry(node.id.clone()).and_modify(|member| member.is_inside = is_wanted);
    }
    false
}

/// Gives new nodes their numbers, and forgets removed ones.
fn enrol(vpn: &mut Vpn, state: &State) {
    vpn.members.retain(|id, _| state.nodes.get(id).is_some());
    let taken: BTreeSet<_> = vpn.members.values().map(|member| member.number).collect();
    let last = vpn.last_number.0;
    let free =
        (last + 1..=VpnNumber::MAX.0).chain(1..=last).map(VpnNumber).filter(|number| !taken.contains(number));
    let new = Vec::from_iter(nodes(state).filter(|node| !vpn.members.contains_key(&node.id)));
    for (node, number) in new.into_iter().zip(free) {
        // One that is just joining may have no other way to its peers.
        let is_inside = vpn.stage == VpnStage::Complete
            || (vpn.stage == VpnStage::Entering && node.description.is_none());
        vpn.members.insert(node.id.clone(), VpnMember { number, is_inside });
        vpn.last_number = number;
    }
}

fn encryption(network: &Network) -> Option<OverlayEncryption> {
    match &network.spec.driver {
        NetworkDriver::Overlay(options) => options.encryption,
        _ => None,
    }
}

/// Whether nodes inside can exchange frames with nodes outside. A VXLAN device has one family, and ESP is keyed by addresses.
fn can_mix(state: &State) -> bool {
    nodes(state).filter_map(Node::vpn_report).all(|report| report.outer.data_path.is_ipv4())
        && state.networks.values().all(|network| encryption(network) != Some(OverlayEncryption::Esp))
}

/// Refuses settings that end the VPN while something depends on it.
pub(crate) fn check(next: &Cluster, state: &State) -> Result<(), ApiError> {
    if next.wants_vpn() || next.vpn.as_ref().is_none_or(|vpn| vpn.stage != VpnStage::Complete) {
        return Ok(());
    }
    let refusal =
        |why: String| ApiError::precondition(format!("the swarm cannot do without WireGuard: {why}"));
    if let Some(ingress) = state.ingress_network().filter(|ingress| encryption(ingress).is_some()) {
        return Err(refusal(format!("network {} is encrypted by it", ingress.spec.name))
            .help("create that network again without the option"));
    }
    match nodes(state).find(|node| node.vpn_report().is_some_and(|report| report.is_dependent)) {
        Some(node) => {
            Err(refusal(format!("node {} reaches others only by a relay or through NAT", node.hostname()))
                .help("remove the nodes that are behind NAT first: rnctl doctor shows the paths"))
        }
        None => Ok(()),
    }
}

/// None if the swarm has no VPN, or this node no number yet.
pub(crate) fn table(state: &State, of: &NodeId) -> Option<VpnTable> {
    let cluster = state.cluster.as_ref()?;
    let vpn = cluster.vpn.as_ref()?;
    let other_secret = cluster.key_renewal.and_then(|renewal| renewal.other_secret);
    let peer = |node: &Node| {
        Some(VpnPeer {
            node: node.id.clone(),
            hostname: node.hostname().to_owned(),
            number: vpn.members.get(&node.id)?.number,
            key: pair_key(&vpn.secret, of, &node.id)?,
            other_key: other_secret.and_then(|secret| pair_key(&secret, of, &node.id)),
            outer: node.vpn_report().map(|report| report.outer.clone()),
            manager: node.raft_addr.filter(|_| node.raft_id != 0),
        })
    };
    let peers = nodes(state).filter(|node| node.id != *of).filter_map(peer).collect();
    Some(VpnTable {
        own: *vpn.members.get(of)?,
        stage: vpn.stage,
        peers,
        key_clock: cluster.awaited_key_clock(),
    })
}

fn pair_key(secret: &ProbeKey, a: &NodeId, b: &NodeId) -> Option<ProbeKey> {
    let pair = format!("{} {}", a.min(b), a.max(b));
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret.0), pair.as_bytes());
    tag.as_ref().try_into().ok().map(ProbeKey)
}

#[cfg(test)]
mod tests;
