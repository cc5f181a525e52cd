//! Updates this manager's address in the replicated state, and so in the Raft configuration, after it has changed.

use std::{net::SocketAddr, time::Duration};

use certs::{Connector, SharedIdentity, Target, transport};
use proto::{
    error::ApiError,
    pb::{self, membership_client::MembershipClient},
};
use tokio_util::sync::CancellationToken;

use crate::{run::ManagerError, store::Store};

/// The shortest time between two looks,
const PERIOD: Duration = Duration::from_millis(500);
/// and the longest while the state stays the same. Connections may be made meanwhile.
const LONGEST_PERIOD: Duration = Duration::from_secs(5);
/// Timeout for the leader's answer.
const PATIENCE: Duration = Duration::from_secs(10);

/// Reports `addr` to the leader whenever the state has another address for this manager, until `stop`.
pub(crate) async fn run(
    store: Store,
    peers: std::sync::Arc<dyn crate::raft::PeerTransport>,
    addr: SocketAddr,
    identity: SharedIdentity,
    stop: CancellationToken,
) -> Result<(), ManagerError> {
    let mut tick = tokio::time::interval(PERIOD);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut revisions = store.watch();
    while stop.run_until_cancelled(tick.tick()).await.is_some() {
        revisions.mark_unchanged();
        let state = store.read();
        // Managers listen on both sides of the swarm's WireGuard, so a connection on the side that both have left would stay.
        peers.forget(&|peer| {
            let has_left =
                |now: SocketAddr| !proto::model::VpnNumber::are_on_one_side(now.ip(), peer.addr.ip());
            has_left(addr)
                && state.nodes.get(&peer.node_id).and_then(|node| node.raft_addr).is_some_and(has_left)
        });
        let moved = state
            .nodes
            .get(store.node_id())
            .is_some_and(|n| n.raft_id == store.raft_id() && n.raft_addr != Some(addr));
        if !moved {
            stop.run_until_cancelled(tokio::time::timeout(LONGEST_PERIOD, revisions.changed())).await;
            continue;
        }
        let told = tokio::time::timeout(PATIENCE, tell(&store, addr, &identity));
        match stop.run_until_cancelled(told).await {
            Some(Ok(Ok(()))) => tracing::info!(%addr, "the other managers know this manager's new address"),
            Some(Ok(Err(error))) => {
                tracing::debug!(%error, "the other managers do not know this manager's new address yet")
            }
            Some(Err(_)) => tracing::debug!("the leader does not answer"),
            None => {}
        }
    }
    Ok(())
}

async fn tell(store: &Store, addr: SocketAddr, identity: &SharedIdentity) -> Result<(), ApiError> {
    if store.leadership().borrow().is_leader() {
        return store.add_member(store.node_id(), addr).await.map(drop);
    }
    match store.way_to_leader() {
        Some((leader, at)) => {
            let channel = Connector::member(identity.clone()).channel(Target::manager_node(at, leader));
            let request = pb::JoinRaftRequest { addr: addr.to_string() };
            let reply = MembershipClient::new(channel).join(request).await;
            reply.map(drop).map_err(|status| transport::explain(&status))
        }
        None => Err(crate::api::forward::no_leader()),
    }
}
