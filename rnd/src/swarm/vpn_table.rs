//! How a node gets its table for the swarm's WireGuard, and changes sides when that says so.
//!
//! The table comes with the session, which is inside. A node that has none, because it is new or has been away while its
//! peers changed, asks a manager's outer address.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use certs::{
    SharedIdentity,
    transport::{Connector, Target, explain},
};
use diagnosis::facts::VpnFacts;
use futures::{StreamExt, stream::FuturesUnordered};
use proto::{
    error::{ApiError, Kind},
    model::{VpnMember, VpnPeer, VpnStage, VpnTable},
    pb::{self, dispatcher_client::DispatcherClient},
};
use tokio::time::{sleep, timeout};
use worker::agent::WorkerDir;

use super::{Member, NodeContext, Swarm, SwarmState};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a joining node waits for its table, and then for a path to some manager.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// How long it waits for paths to the other managers, some of which may be off.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// How often the machine's addresses are read, and how long and how often a node without a session asks outside.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The first answer of any of these managers.
pub(super) async fn fetch(
    managers: &[SocketAddr],
    identity: &SharedIdentity,
) -> Result<Option<VpnTable>, ApiError> {
    let ask = |manager: SocketAddr| async move {
        let channel = Connector::member(identity.clone()).connect(Target::manager(manager)).await?;
        let reply = DispatcherClient::new(channel)
            .get_vpn(pb::GetVpnRequest {})
            .await
            .map_err(|status| explain(&status))?;
        Ok::<_, ApiError>(reply.into_inner().table.map(VpnTable::try_from).transpose()?)
    };
    let mut answers: FuturesUnordered<_> = managers.iter().copied().map(ask).collect();
    let mut last = ApiError::unavailable("no manager has sent this node's peers for WireGuard");
    while let Ok(Some(answer)) = timeout(REQUEST_TIMEOUT, answers.next()).await {
        match answer {
            Err(error) if error.kind != Kind::Removed => last = error,
            decided => return decided,
        }
    }
    Err(last)
}

/// The same for a node that has just been admitted, and that the leader may not have given a number yet.
pub(super) async fn fetch_first(
    managers: &[SocketAddr],
    identity: &SharedIdentity,
) -> Result<Option<VpnTable>, ApiError> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        match fetch(managers, identity).await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            answer => return answer,
        }
    }
}

impl NodeContext {
    pub(super) fn stored_vpn(&self) -> Option<VpnTable> {
        concurrency::blocking(|| {
            self.vpn.stored(|| WorkerDir::open(&self.paths.data_root).ok()?.session().ok()?)
        })
    }

    /// The managers to which a joining node has found a path.
    pub(super) async fn reach_managers(&self, table: &VpnTable) -> Result<Vec<SocketAddr>, ApiError> {
        let mut status = self.vpn.status().ok_or_else(|| ApiError::internal("WireGuard is not running"))?;
        let managers = Vec::from_iter(table.peers.iter().filter(|peer| peer.manager.is_some()));
        let reached = |facts: &VpnFacts| {
            Vec::from_iter(managers.iter().filter_map(|peer| facts.route_to(&peer.node).and(peer.manager)))
        };
        for (limit, needed) in [(JOIN_TIMEOUT, 1), (OTHERS_TIMEOUT, managers.len())] {
            let _ = timeout(
                limit,
                status.wait_for(|facts| facts.error.is_some() || reached(facts).len() >= needed),
            )
            .await;
        }
        let facts = status.borrow();
        let endpoint = |peer: &&VpnPeer| Some(format!("{}/udp", peer.outer.as_ref()?.endpoints.first()?));
        let cause = match &facts.error {
            Some(error) => format!("it cannot be set up here: {error}"),
            None if !reached(&facts).is_empty() => return Ok(reached(&facts)),
            None => format!(
                "no manager answers at {}",
                Vec::from_iter(managers.iter().filter_map(endpoint)).join(", ")
            ),
        };
        Err(ApiError::precondition(format!("this swarm is inside WireGuard, and {cause}"))
            .help("mend that, and join again; if rnctl node ls shows a node without a name, remove it"))
    }
}

/// What [`Swarm::follow_vpn`] remembers between its steps.
struct Memory {
    refreshed_at: Instant,
    certificate: Option<String>,
}

impl Swarm {
    /// Never returns. Without a VPN it only wakes for session messages.
    pub async fn follow_vpn(self) {
        let (mut changes, mut memory) =
            (self.state.changes(), Memory { refreshed_at: Instant::now(), certificate: None });
        loop {
            let watched = self
                .with_member(|member| (member.worker.watch_session(), member.worker.watch_status()))
                .await;
            let Some((mut session, mut status)) = watched else {
                // The sender belongs to `self`.
                let _ = changes.changed().await;
                continue;
            };
            let (message, agent) = (session.borrow_and_update().clone(), status.borrow_and_update().clone());
            let is_lost = agent.lost_at.is_some_and(|at| at.elapsed() >= REFRESH_INTERVAL);
            // A message from before this session may be older than the table.
            self.follow_vpn_once(message.filter(|_| agent.manager.is_some()), is_lost, &mut memory).await;
            tokio::select! {
                Ok(()) = session.changed() => {}
                Ok(()) = status.changed() => {}
                _ = changes.changed() => {}
                () = sleep(REPORT_INTERVAL), if self.context.vpn.status().is_some() => {}
            }
        }
    }

    async fn follow_vpn_once(
        &self,
        message: Option<Arc<pb::SessionMessage>>,
        is_lost: bool,
        memory: &mut Memory,
    ) {
        let (vpn, known) = (&self.context.vpn, self.context.vpn.table());
        let is_due = memory.refreshed_at.elapsed() >= REFRESH_INTERVAL;
        let asked_as = self.with_member(Member::node_id).await;
        let told = match (message, &known) {
            (Some(message), _) => message.vpn.clone().map(VpnTable::try_from).transpose().ok(),
            (None, Some(known)) if is_lost && is_due => self.ask_outside(known).await.map(Some),
            (None, _) => None,
        };
        let table = told.unwrap_or_else(|| known.clone());
        // A member takes the managers from its table when it starts, and later from its session.
        let misses_managers = is_lost && table.as_ref().map(managers_in) != known.as_ref().map(managers_in);

        // No change of the membership may begin meanwhile: it would start or remove the VPN too.
        let state = self.state.read().await;
        let SwarmState::Active(member) = &*state else { return };
        if Some(member.node_id()) != asked_as {
            return;
        }
        if table != known || (is_due && table.is_some()) {
            memory.refreshed_at = Instant::now();
            match table.clone() {
                Some(table) => {
                    _ = vpn
                        .set(table, &member.membership)
                        .await
                        .inspect_err(|error| tracing::error!(%error, "no WireGuard"))
                }
                None => vpn.switch_off().await,
            }
        }
        let certificate = table.as_ref().map(|_| member.identity.current().cert_pem().to_owned());
        if std::mem::replace(&mut memory.certificate, certificate)
            .is_some_and(|before| Some(before) != memory.certificate)
        {
            vpn.renew_key();
        }
        member.worker.redescribe(|description| description.vpn = vpn.report());
        let has_to_move =
            member.inside != table.filter(|table| table.own.is_inside).map(|table| table.own.number);
        drop(state);
        if has_to_move || misses_managers {
            self.restart_member().await;
        }
    }

    /// None if nobody has answered.
    async fn ask_outside(&self, known: &VpnTable) -> Option<VpnTable> {
        let (identity, given) =
            self.with_member(|member| (member.identity.clone(), member.membership.managers.clone())).await?;
        let managers = Vec::from_iter(BTreeSet::from_iter(known.outer_managers().chain(given)));
        match fetch(&managers, &identity).await {
            Ok(Some(table)) => Some(table),
            // The swarm has left WireGuard. Until there is a session, only the table knows where the managers are now.
            Ok(None) => Some(VpnTable { stage: VpnStage::Leaving, ..moved_outside(known) }),
            // Its agent then asks outside too, is refused, and ends its tasks.
            Err(error) if error.kind == Kind::Removed => Some(moved_outside(known)),
            Err(error) => {
                tracing::debug!(%error, "no manager answers outside of WireGuard either");
                None
            }
        }
    }
}

fn managers_in(table: &VpnTable) -> BTreeSet<SocketAddr> {
    table.peers.iter().filter_map(|peer| peer.manager).collect()
}

/// The table with this node and the managers at their outer addresses.
fn moved_outside(table: &VpnTable) -> VpnTable {
    let outside = |peer: &VpnPeer| VpnPeer {
        manager: peer.manager.and(peer.outer.as_ref().map(|outer| outer.advertise)),
        ..peer.clone()
    };
    VpnTable {
        own: VpnMember { is_inside: false, ..table.own },
        stage: table.stage,
        key_clock: table.key_clock,
        peers: table.peers.iter().map(outside).collect(),
    }
}
