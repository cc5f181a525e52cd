//! How nodes find a manager that was restored at an address that they do not know: it summons them, or a user points them to it.

use std::{
    net::SocketAddr,
    time::{Duration, SystemTime},
};

use certs::{Summons, issue::StateVersion};
use network::assigned::Assigned;
use proto::{
    error::ApiError,
    model::{Node, NodeState, Role, Timestamp},
};
use worker::agent::WorkerDir;

use super::{
    Change, Member, Swarm, SwarmState,
    addresses::{Membership, manager_addr},
    member_of, role, stored_state,
};
use crate::config::GOSSIP_PORT;

/// How long a node must have been without managers before it heeds a summons: longer than an election. So a restore that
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
        self.turn_to(concurrency::blocking(|| manager_addr(manager))?, 0).await?;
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

    /// Follows a manager that has summoned this node.
    pub(super) async fn heed_summons(&self) {
        let known = self.context.engine.assigned().epoch;
        let summons = self.with_member(Member::summons).await.flatten();
        let Some(Summons { epoch, manager }) = summons.filter(|summons| follows(summons.epoch, known)) else {
            return;
        };
        if let Err(error) = self.turn_to(manager, epoch).await {
            tracing::warn!(%manager, %error, "cannot follow a restored manager");
        }
    }

    /// Whether this worker has got into a new epoch by itself, at an address that it knew. The managers may then have older
    /// states of its tasks than it has reported, which only a new member reports again.
    pub(super) async fn is_set_back(&self, before: &Assigned, now: &Assigned) -> bool {
        let is_unprepared =
            |member: &Member| !member.is_manager() && member.membership.followed_epoch < now.epoch;
        before.generation != 0
            && now.epoch > before.epoch
            && self.with_member(is_unprepared).await == Some(true)
    }

    /// Restarts the member with this manager as the only one that it knows. `epoch` is the manager's, as far as it is known.
    async fn turn_to(&self, manager: SocketAddr, epoch: u64) -> Result<(), ApiError> {
        let identity = member_of(&*self.state.read().await)?.identity.clone();
        // Before anything changes, this proves that the manager is of this swarm and knows the node. It also brings the node's
        // role there, and replaces a certificate that has expired meanwhile.
        let renewed = role::ask(manager, &identity).await?;
        let (offered, known) = (renewed.peer().version, self.context.engine.assigned().epoch);
        let is_lower = offered != StateVersion::default() && offered.epoch < known;
        if is_lower && !follows(offered.epoch, known) {
            return Err(ApiError::precondition(format!(
                "manager {manager} is in epoch {}, and this node has followed one in epoch {known}",
                offered.epoch
            ))
            .help("if that manager is the right one, set its clock, and run there: rnctl swarm init --force-new-cluster"));
        }
        let (context, node) = (self.context.clone(), renewed.node_id().clone());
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

impl Member {
    /// Summons the nodes that are missing, if this manager has restored the swarm.
    pub(super) fn summon(&self) {
        let Some(store) = self.local_manager.store().filter(|_| self.membership.has_restored) else { return };
        let state = store.read();
        let missing = state.nodes.values().filter(|node| node.status.state != NodeState::Ready);
        let missing: Vec<_> = missing.filter_map(|node| gossip_addr(node)).collect();
        let Some(cluster) = state.cluster.as_ref().filter(|_| !missing.is_empty()) else { return };
        let summons = Summons { epoch: cluster.epoch, manager: self.membership.advertise_addr };
        match summons.signed_by(&self.identity.current()) {
            Ok(signed) => self.worker.gossip().summon(missing, signed),
            Err(error) => tracing::warn!(%error, "cannot summon the missing nodes"),
        }
    }

    /// A genuine and new summons that has just arrived, if this node has lost its managers.
    fn summons(&self) -> Option<Summons> {
        let received = self.worker.gossip().take_summons()?;
        self.worker.status().lost_at.filter(|lost| lost.elapsed() >= ORPHANED)?;
        let summons = Summons::verified(&received, &self.identity.current(), SystemTime::now())?;
        follows(summons.epoch, self.membership.followed_epoch).then_some(summons)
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
    Some(SocketAddr::new(described.advertise_addr?, described.gossip_port.unwrap_or(GOSSIP_PORT)))
}
