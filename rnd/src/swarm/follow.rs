//! How nodes find a manager that was restored at an address that they do not know: it announces itself, or a user points them to it.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use certs::{Announcement, Identity, issue::StateVersion};
use gossip::NodeFact;
use proto::{
    error::{ApiError, Kind},
    model::{Node, NodeState, Role, Timestamp},
};
use worker::agent::WorkerDir;

use super::{
    Change, Member, Swarm, SwarmState,
    addresses::{Membership, manager_addr},
    member_of, role, stored_state,
};
use crate::config::GOSSIP_PORT;

/// How long a node must have been without managers before it heeds an announcement: longer than an election. So a restore that
/// somebody tries out takes no nodes from a swarm that works.
const ORPHANED: Duration = Duration::from_secs(8);
/// How long `swarm follow` waits for the first assignments.
const FIRST_SESSION: Duration = Duration::from_secs(20);
/// Epochs are seconds by a manager's clock. One that is further ahead than this was begun by a wrong clock.
const EPOCH_TOLERANCE: u64 = 60;

impl Swarm {
    /// `swarm follow`: points this node to a manager of its swarm. Its tasks keep running.
    ///
    /// # Errors
    /// The manager is of another swarm or an earlier epoch, does not know this node, or does not answer.
    pub async fn follow(&self, manager: &str) -> Result<(), ApiError> {
        let addr = concurrency::blocking(|| manager_addr(manager))?;
        self.turn_to(addr, 0, self.renewed_by(addr).await?).await?;
        let mut status = member_of(&*self.state.read().await)?.worker.watch_status();
        let session = async { status.wait_for(|status| status.synced).await.is_ok() };
        if tokio::time::timeout(FIRST_SESSION, session).await == Ok(true) {
            return Ok(());
        }
        let why = status.borrow().error.clone();
        Err(ApiError::timeout(format!(
            "manager {manager} has accepted this node, but sent no tasks yet: {why}"
        ))
        .help("the node keeps trying: rnctl info shows its state"))
    }

    /// Announces itself to the nodes that are missing, if this manager has restored the swarm. Once none is, all know where it is. Any
    /// manager does so to those that gossip in an earlier epoch, since the backup may lack them.
    pub(super) async fn announce_to_missing(&self) {
        if self.with_member(Member::announce).await != Some(Announcing::Complete) {
            return;
        }
        if let SwarmState::Active(member) = &mut *self.state.write().await {
            member.membership.has_restored = false;
            if let Err(error) = self.context.save_membership(&member.membership) {
                tracing::warn!(%error, "cannot note that all nodes have followed");
            }
        }
    }

    /// Follows a manager that has announced itself.
    pub(super) async fn follow_announcement(&self) {
        let known = self.context.engine.assigned().epoch;
        let announcement = self.with_member(Member::announcement).await.flatten();
        let Some(Announcement { epoch, manager }) =
            announcement.filter(|announcement| follows(announcement.epoch, known))
        else {
            return;
        };
        let turned = match self.renewed_by(manager).await {
            Ok(renewed) => self.turn_to(manager, epoch, renewed).await,
            // Its sessions there are refused too. That ends its tasks, which the new swarm has replaced, and says why.
            Err(error) if error.kind == Kind::Removed => {
                let Some(own) = self.with_member(|member| member.identity.current()).await else { return };
                self.turn_to(manager, epoch, own).await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = turned {
            tracing::warn!(%manager, %error, "cannot follow a restored manager");
        }
    }

    /// Before anything changes, a new certificate proves that the manager is of this swarm and knows the node. It also brings
    /// the node's role there, and replaces one that has expired meanwhile.
    async fn renewed_by(&self, manager: SocketAddr) -> Result<Arc<Identity>, ApiError> {
        let identity = member_of(&*self.state.read().await)?.identity.clone();
        Ok(Arc::new(role::ask(manager, &identity).await?))
    }

    /// Restarts the member with this manager as the only one that it knows. `epoch` is the manager's, as far as it is known.
    async fn turn_to(&self, manager: SocketAddr, epoch: u64, renewed: Arc<Identity>) -> Result<(), ApiError> {
        let (offered, known) = (renewed.peer().version, self.context.engine.assigned().epoch);
        let is_lower = offered != StateVersion::default() && offered.epoch.max(epoch) < known;
        if is_lower && !follows(offered.epoch, known) {
            return Err(ApiError::precondition(format!(
                "manager {manager} is in epoch {}, and this node has followed one in epoch {known}",
                offered.epoch
            ))
            .help("if that manager is the right one, set its clock, and run there: rnctl swarm init --force-new-cluster"));
        }
        let (context, node) = (self.context.clone(), renewed.node_id().clone());
        let table = match context.vpn.table() {
            Some(_) => {
                super::vpn_table::fetch(&[manager], &certs::SharedIdentity::new(Identity::clone(&renewed)))
                    .await
                    .ok()
            }
            None => None,
        };
        let is_same = |state: &SwarmState| match member_of(state)?.node_id() == node {
            true => Ok(()),
            false => Err(ApiError::precondition("this node has joined another swarm meanwhile")),
        };
        let restart = async move |state| {
            let SwarmState::Active(member) = state else { return (state, Ok(())) };
            let membership = Membership {
                managers: vec![manager],
                followed_epoch: epoch.max(offered.epoch),
                ..member.membership.clone()
            };
            let lock = member.local_manager.unlock_key();
            member.shutdown().await;
            match table {
                // The start that follows tries again, and reports an error.
                Some(Some(table)) => _ = context.vpn.set(table, &membership).await,
                Some(None) => context.vpn.switch_off().await,
                None => {}
            }
            let files =
                context.certificates().with_unlock(lock.clone().filter(|_| renewed.role() == Role::Manager));
            let saved = concurrency::blocking(|| {
                context.save_membership(&membership)?;
                context.change_worker_dir(WorkerDir::forget_managers)?;
                if is_lower {
                    context.change_worker_dir(WorkerDir::forget_epoch)?;
                }
                Ok(files.save(&renewed)?)
            });
            (stored_state(&context, lock).await, saved)
        };
        self.state.change(Change::Following, is_same, restart).await?;
        tracing::info!(%manager, "following another manager");
        Ok(())
    }
}

#[derive(PartialEq, Eq)]
enum Announcing {
    /// This is no restored manager, or not yet a working one.
    Idle,
    Ongoing,
    Complete,
}

impl Member {
    fn announce(&self) -> Announcing {
        let Some(state) = self.local_manager.store().map(|store| store.read()) else {
            return Announcing::Idle;
        };
        let Some(cluster) = &state.cluster else { return Announcing::Idle };
        let nodes = state.nodes.values().filter(|_| self.membership.has_restored);
        let missing = nodes.filter(|node| node.status.state != NodeState::Ready);
        let mut missing: Vec<_> = missing.filter_map(|node| gossip_addr(node)).collect();
        let progress = match (self.membership.has_restored, missing.is_empty()) {
            (false, _) => Announcing::Idle,
            (true, false) => Announcing::Ongoing,
            (true, true) => Announcing::Complete,
        };
        let view = self.worker.gossip().view().borrow().clone();
        let is_behind = |fact: &&Arc<NodeFact>| fact.epoch.is_some_and(|epoch| epoch < cluster.epoch);
        missing.extend(view.foreign.values().filter(is_behind).map(|fact| fact.gossip_addr));
        if !missing.is_empty() {
            let announcement = Announcement { epoch: cluster.epoch, manager: self.membership.advertise_addr };
            match announcement.signed_by(&self.identity.current()) {
                Ok(signed) => self.worker.gossip().announce(missing, signed),
                Err(error) => tracing::warn!(%error, "cannot announce this manager to the missing nodes"),
            }
        }
        progress
    }

    /// A genuine and new announcement that has just arrived, if this node has lost its managers.
    fn announcement(&self) -> Option<Announcement> {
        let received = self.worker.gossip().take_announcement()?;
        self.worker.status().lost_at.filter(|lost| lost.elapsed() >= ORPHANED)?;
        let announcement = Announcement::verified(&received, &self.identity.current(), SystemTime::now())?;
        follows(announcement.epoch, self.membership.followed_epoch).then_some(announcement)
    }
}

/// Whether epoch `offered` has begun after `known`. A restore from an earlier backup knows nothing of an epoch in the future, and
/// could not overtake it until that time has come.
fn follows(offered: u64, known: u64) -> bool {
    let limit = Timestamp::now().0 / 1000 + EPOCH_TOLERANCE;
    offered > known || (1..=limit).contains(&offered) && known > limit
}

fn gossip_addr(node: &Node) -> Option<SocketAddr> {
    let described = node.description.as_ref()?;
    // The node does not know a restored manager as a peer of WireGuard yet.
    let outer = node.vpn_report().map(|report| report.outer.advertise.ip());
    Some(SocketAddr::new(outer.or(described.advertise_addr)?, described.gossip_port.unwrap_or(GOSSIP_PORT)))
}
