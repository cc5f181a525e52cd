//! How nodes find a manager that was restored at an address that they do not know: it announces itself, or a user points them to it.

use std::{net::SocketAddr, sync::Arc, time::SystemTime};

use certs::{Announcement, Identity, SharedIdentity, issue::StateVersion};
use gossip::{GOSSIP_PORT, Gossip, PeerView};
use manager::store::State;
use membership::{Addresses, epoch::follows};
use proto::{
    error::{ApiError, Kind},
    model::{Node, NodeState, Timestamp, VpnTable},
};
use worker::agent::Links;

use crate::{LocalManager, asker::Asker};

/// The manager that is to be the only one that this node knows.
pub struct Turn {
    pub manager: SocketAddr,
    pub epoch: u64,
    /// The epoch is lower than one that a wrong clock has begun.
    pub goes_back: bool,
    pub identity: Arc<Identity>,
    /// None if the manager has not said whether there is one.
    pub table: Option<Option<VpnTable>>,
}

impl Turn {
    /// A manager whose address the others have lost has no leader to sign a certificate, until they have followed it.
    pub async fn prepare_leaderless(asker: Asker, epoch: u64) -> Option<Self> {
        let manager = asker.find_manager().await?;
        Some(Self { manager, epoch, goes_back: false, identity: asker.identity.current(), table: None })
    }

    /// Before anything changes, a new certificate proves that the manager is of this swarm and knows the node. It also brings
    /// the node's role there, and replaces one that has expired meanwhile. `known` is the epoch of the node's assignments.
    pub async fn prepare(identity: &SharedIdentity, to: Announcement, known: u64) -> Result<Self, ApiError> {
        let Announcement { manager, epoch } = to;
        let asker = Asker { identity: identity.clone(), managers: [manager].into() };
        let identity = match asker.new_certificate().await {
            // Its sessions there are refused too. That ends its tasks, which the new swarm has replaced, and says why.
            Err(error) if error.kind == Kind::Removed && epoch != 0 => identity.current(),
            renewed => Arc::new(renewed?),
        };
        let offered = identity.peer().version;
        let epoch = offered.epoch.max(epoch);
        let goes_back = offered != StateVersion::default() && epoch < known;
        if goes_back && !follows(offered.epoch, known, Timestamp::now()) {
            return Err(ApiError::precondition(format!(
                "manager {manager} is in epoch {}, and this node has followed one in epoch {known}",
                offered.epoch
            ))
            .help("if that manager is the right one, set its clock, and run there: rnctl swarm init --force-new-cluster"));
        }
        let table = Asker::new(Identity::clone(&identity), [manager]).table().await.ok();
        Ok(Self { manager, epoch, goes_back, identity, table })
    }
}

/// Waits for a genuine announcement of a later epoch than the node has known or `followed`.
pub async fn heed(links: Links, identity: SharedIdentity, followed: u64) -> Result<Turn, ApiError> {
    let mut announcements = links.gossip.announcements();
    announcements.mark_changed();
    loop {
        // The sender belongs to `links`.
        let _ = announcements.changed().await;
        let received = announcements.borrow_and_update().clone();
        let (known, now) = (links.assigned.borrow().epoch, Timestamp::now());
        let is_new = |announced: &Announcement| {
            follows(announced.epoch, known, now) && follows(announced.epoch, followed, now)
        };
        let verified = Announcement::verified(&received, &identity.current(), SystemTime::now());
        if let Some(announced) = verified.filter(is_new) {
            return Turn::prepare(&identity, announced, known).await;
        }
    }
}

/// Announces this manager to the nodes that are missing, if it has restored the swarm. Any manager does so to those that gossip in an
/// earlier epoch, since the backup may lack them, and waits until there are some. Returns whether no node is missing.
pub async fn announce(local: LocalManager, gossip: Gossip, identity: SharedIdentity, own: Addresses) -> bool {
    let Addresses { advertise_addr, has_restored, .. } = own;
    let epoch = || Some(local.state()?.cluster.as_ref()?.epoch);
    let behind = |view: &PeerView| -> Vec<SocketAddr> {
        let foreign = view.foreign.values().filter(|fact| fact.epoch.is_some() && fact.epoch < epoch());
        foreign.map(|fact| fact.gossip_addr).collect()
    };
    let mut view = gossip.view();
    let _ = view.wait_for(|view| has_restored || !behind(view).is_empty()).await;
    let (Some(state), Some(epoch)) = (local.state(), epoch()) else { return false };
    let missing = if has_restored { missing(&state) } else { Vec::new() };
    let is_complete = missing.is_empty();
    match (Announcement { epoch, manager: advertise_addr }).signed_by(&identity.current()) {
        Ok(signed) => gossip.announce([missing, behind(&view.borrow())].concat(), signed),
        Err(error) => tracing::warn!(%error, "cannot announce this manager to the missing nodes"),
    }
    is_complete
}

fn missing(state: &State) -> Vec<SocketAddr> {
    let gossip_addr = |node: &Arc<Node>| {
        let described = node.description.as_ref()?;
        // The node does not know a restored manager as a peer of WireGuard yet.
        let outer = node.vpn_report().map(|report| report.outer.advertise.ip());
        let port = described.gossip_port.unwrap_or(GOSSIP_PORT);
        Some(SocketAddr::new(outer.or(described.advertise_addr)?, port))
    };
    let absent = state.nodes.values().filter(|node| node.status.state != NodeState::Ready);
    absent.filter_map(gossip_addr).collect()
}
