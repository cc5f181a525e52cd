//! Keeps two machines from running as one node. A stored membership is claimed from the managers before anything of it starts;
//! a machine that is refused, then or later, runs nothing of the swarm.

use std::{
    collections::BTreeSet,
    fmt::Display,
    net::SocketAddr,
    time::{Duration, SystemTime},
};

use certs::{CertificateDir, Connector, Identity, SharedIdentity, Target, transport::explain};
use concurrency::blocking;
use futures::{StreamExt, stream::FuturesUnordered};
use proto::{
    error::{ApiError, Kind, Reason},
    model::{Millis, Role},
    pb::{self, claim_request::Standing, dispatcher_client::DispatcherClient},
};
use tokio::time::{Instant, sleep, timeout};
use worker::agent::WorkerDir;

use super::{
    Change, Member, NodeContext, Swarm, SwarmState, addresses::Membership, home::Home, role, stored_state,
};

/// How long a start waits for an answer on the node's own machine, which is a little more than a challenge takes,
const RESIDENT_TIMEOUT: Duration = Duration::from_millis(1500);
/// and on another one, where an election is worth waiting for.
const MOVED_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a start waits for the node's old machine to stay silent. After that the claim goes on in the background.
const MOVE_TIME: Duration = Duration::from_secs(20);
/// Interval between the questions of a start,
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// and between looks at a member. The daemon wakes that often anyway.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between the calls of a machine that waits, or was refused.
const CALL_INTERVAL: Duration = Duration::from_secs(4);
/// Any member can make another restart for a higher generation, so that is not done more often.
const RESTART_INTERVAL: Duration = Duration::from_secs(30);

/// What has come of a claim.
enum Answer {
    Granted,
    /// The node's old machine may still come back.
    Deferred,
    Refused(ApiError),
    /// The managers do not take the question: they are of an earlier release, or do not know the node.
    Denied,
    /// No leader was reached.
    None,
}

/// A stored membership, and whom to ask about it.
struct Claim {
    identity: SharedIdentity,
    managers: BTreeSet<SocketAddr>,
    /// The node's own manager, if it may run on another machine.
    original: Option<SocketAddr>,
    standing: Standing,
    hostname: String,
}

impl Claim {
    /// Asks all managers at once, since those that are down would use up the time.
    async fn ask(&self, waited: Duration) -> Answer {
        let connector = Connector::member(self.identity.clone());
        let request = pb::ClaimRequest {
            standing: self.standing.into(),
            hostname: self.hostname.clone(),
            waited: Millis::from(waited).0,
        };
        let call = async |addr: &SocketAddr| {
            let channel = connector.connect(Target::manager(*addr)).await?;
            DispatcherClient::new(channel).claim(request.clone()).await.map_err(|status| explain(&status))
        };
        let mut calls: FuturesUnordered<_> = self.managers.iter().map(call).collect();
        let mut otherwise = Answer::None;
        let first = async {
            while let Some(result) = calls.next().await {
                match result {
                    Ok(reply) if reply.get_ref().granted => return Some(Answer::Granted),
                    Ok(_) => return Some(Answer::Deferred),
                    Err(error) if error.is(Reason::Cloned) => return Some(Answer::Refused(error)),
                    Err(error) if matches!(error.kind, Kind::Denied | Kind::Removed) => {
                        otherwise = Answer::Denied
                    }
                    Err(error) => tracing::debug!(%error, "no answer to the claim of this node"),
                }
            }
            None
        };
        let limit = if self.standing == Standing::Resident { RESIDENT_TIMEOUT } else { MOVED_TIMEOUT };
        let decided = timeout(limit, first).await;
        decided.ok().flatten().unwrap_or(otherwise)
    }

    /// Asks until it is decided, or for [`MOVE_TIME`].
    async fn settle(&self) -> Answer {
        let began = Instant::now();
        loop {
            match self.ask(began.elapsed()).await {
                Answer::Deferred if began.elapsed() < MOVE_TIME => sleep(ASK_INTERVAL).await,
                open @ (Answer::None | Answer::Denied) => {
                    return self.meet_original().await.map_or(open, Answer::Refused);
                }
                answer => return answer,
            }
        }
    }

    /// Without a leader, it is proof enough that a manager has this node's certificate while none runs here.
    async fn meet_original(&self) -> Option<ApiError> {
        let (addr, node) = (self.original?, self.identity.current().node_id().clone());
        let connector = Connector::member(self.identity.clone());
        timeout(RESIDENT_TIMEOUT, connector.connect(Target::manager_node(addr, node.clone())))
            .await
            .ok()?
            .ok()?;
        Some(ApiError::precondition(format!("node {node} already runs at {}", addr.ip())))
    }

    /// Replaces a certificate with which the managers would not answer.
    async fn renew(&self, files: &CertificateDir) -> Result<(), ApiError> {
        if self.identity.current().peer().is_valid_at(SystemTime::now()) {
            return Ok(());
        }
        for manager in &self.managers {
            if let Ok(Ok(renewed)) = timeout(MOVED_TIMEOUT, role::ask(*manager, &self.identity)).await {
                blocking(|| files.save(&renewed))?;
                self.identity.replace(renewed);
                break;
            }
        }
        Ok(())
    }
}

impl NodeContext {
    /// Finds out whether this machine may run as the node of a stored membership. Returns the identity with which to do so.
    ///
    /// # Errors
    /// Another machine runs as that node, or may still do so.
    pub(super) async fn claim(
        &self,
        membership: &Membership,
        identity: Identity,
        files: &CertificateDir,
    ) -> Result<Identity, ApiError> {
        if self.tenure.of(identity.node_id()).is_some() {
            return Ok(identity);
        }
        let home = blocking(|| Home::load(&self.paths));
        let has_moved =
            home.as_ref().is_some_and(|home| home.refusal.is_some() || !blocking(|| home.is_here()));
        let standing = if has_moved { Standing::Moved } else { Standing::Resident };
        let claim = self.prepare(membership, identity, standing);
        if has_moved {
            claim.renew(files).await?;
        }
        let identity = Identity::clone(&claim.identity.current());
        match (claim.settle().await, home.and_then(|home| home.refusal)) {
            (Answer::Granted, _) => {}
            (Answer::Refused(refusal), _) => return Err(self.step_aside(self.as_clone(&refusal)).await),
            (_, Some(earlier)) => return Err(self.step_aside(earlier).await),
            (Answer::Deferred, None) => return Err(self.unconfirmed(identity.node_id())),
            // Two machines cannot have one address, so this one has at most got another network card.
            (Answer::None | Answer::Denied, None) if !has_moved || has_advertised_address(membership) => {}
            // A manager does not wait, since there may be no leader without it.
            (Answer::None, None) if identity.role() == Role::Worker => {
                return Err(self.unconfirmed(identity.node_id()));
            }
            // Its tasks do wait for a session, which a clone does not get.
            (Answer::None | Answer::Denied, None) => self.change_worker_dir(WorkerDir::forget_tasks)?,
        }
        Ok(identity)
    }

    /// Records that the node runs on this machine.
    pub(super) fn record_home(&self, membership: &Membership) {
        blocking(|| Home::here(membership.advertise_device.as_deref()).save(&self.paths));
    }

    fn prepare(&self, membership: &Membership, identity: Identity, standing: Standing) -> Claim {
        let session = blocking(|| WorkerDir::open(&self.paths.data_root)?.session()).ok().flatten();
        let listed = session.iter().flat_map(|session| &session.managers).filter_map(|m| m.addr.parse().ok());
        let own = membership.advertise_addr;
        let is_elsewhere = standing != Standing::Resident || membership.moved().is_some();
        let original = Some(own).filter(|_| is_elsewhere && identity.role() == Role::Manager);
        let given = membership.managers.iter().copied();
        // WireGuard is not set up before the claim is granted, or a clone would take its original's paths.
        let others: Vec<SocketAddr> = match self.stored_vpn() {
            None => listed.chain(given).collect(),
            Some(table) if !is_elsewhere && kernel::facts::device_with(table.own.number.host()).is_some() => {
                table.peers.iter().filter_map(|peer| peer.manager).collect()
            }
            Some(table) => table.outer_managers().chain(given).collect(),
        };
        let others = others.into_iter().filter(|addr| *addr != own);
        let (managers, hostname) = (others.chain(original).collect(), self.machine.hostname());
        Claim { identity: SharedIdentity::new(identity), managers, original, standing, hostname }
    }

    /// The stored membership; none while it is locked.
    fn stored_claim(&self, standing: Standing) -> Option<Claim> {
        let membership =
            durable::load_as(&self.paths.membership(), |text| serde_json::from_slice(text)).ok()??;
        Some(self.prepare(&membership, self.certificates().load().ok()??, standing))
    }

    /// Ends whatever of the swarm runs here, and remembers why. No member may be running.
    async fn step_aside(&self, refusal: ApiError) -> ApiError {
        blocking(|| {
            let mut home = Home::load(&self.paths).unwrap_or_default();
            home.refusal = Some(refusal.clone());
            home.save(&self.paths);
        });
        if let Err(error) = self.change_worker_dir(WorkerDir::forget_tasks) {
            tracing::warn!(%error, "cannot forget the other machine's tasks");
        }
        self.engine.containers().unplug().await;
        self.engine.leave().await;
        refusal
    }

    pub(super) fn change_worker_dir<E: Display>(
        &self,
        change: impl FnOnce(&WorkerDir) -> Result<(), E>,
    ) -> Result<(), ApiError> {
        let internal = |error: &dyn Display| ApiError::internal(error.to_string());
        blocking(|| {
            change(&WorkerDir::open(&self.paths.data_root).map_err(|e| internal(&e))?)
                .map_err(|e| internal(&e))
        })
    }

    fn as_clone(&self, refusal: &ApiError) -> ApiError {
        ApiError::precondition(format!("this machine is a clone, and runs no task: {}", refusal.message))
            .because(Reason::Cloned)
            .help(format!(
                "to join as a node of its own: rnctl swarm leave, which does not touch the other machine, then rnctl \
                 swarm join. To move the node here, stop rnd there for good, delete {} and restart rnd",
                Home::path(&self.paths).display()
            ))
    }

    fn unconfirmed(&self, node: &impl Display) -> ApiError {
        ApiError::unavailable(format!(
            "node {node} has last run on another machine, and waits until a manager says that it has stopped there"
        ))
        .because(Reason::Unconfirmed)
        .help(format!(
            "if it has, and no manager can be reached, delete {}. If this machine is a clone: rnctl swarm leave, then \
             rnctl swarm join",
            Home::path(&self.paths).display()
        ))
    }
}

fn has_advertised_address(membership: &Membership) -> bool {
    let facts = blocking(kernel::facts::HostFacts::read);
    facts.is_ok_and(|facts| facts.device_of(membership.advertise_addr.ip()).is_some())
}

/// Whether a membership has failed for want of the right to it. Leaving then takes nothing from the swarm.
pub(super) fn is_unclaimed(error: &ApiError) -> bool {
    error.is(Reason::Cloned) || error.is(Reason::Unconfirmed)
}

impl Swarm {
    /// Follows what becomes of this machine's claim to its node. Never returns.
    pub async fn keep_claim(self) {
        let mut restarted: Option<Instant> = None;
        loop {
            concurrency::next_tick(LOOK_INTERVAL).await;
            let (failure, refusal, generation) = match &*self.state.read().await {
                SwarmState::Failed(error) => (error.reason, None, None),
                SwarmState::Active(member) => (None, member.worker.status().refusal, member.outranked_by()),
                _ => continue,
            };
            match (failure, refusal, generation) {
                (Some(Reason::Cloned), ..) => self.remind_managers().await,
                (Some(Reason::Unconfirmed), ..) => self.claim_again().await,
                (_, Some(refusal), _) => self.give_way(refusal).await,
                (.., Some(generation)) if restarted.is_none_or(|at| at.elapsed() >= RESTART_INTERVAL) => {
                    restarted = Some(Instant::now());
                    self.outrank(generation).await;
                }
                _ => {}
            }
        }
    }

    /// Keeps the condition on the original, whoever leads.
    async fn remind_managers(&self) {
        if let Some(claim) = blocking(|| self.context.stored_claim(Standing::Refused)) {
            claim.ask(Duration::ZERO).await;
        }
        sleep(CALL_INTERVAL).await;
    }

    async fn claim_again(&self) {
        sleep(CALL_INTERVAL).await;
        let Some(claim) = blocking(|| self.context.stored_claim(Standing::Moved)) else { return };
        // Asked outside of a change, so that the node can leave or stop without waiting.
        let is_open = claim.renew(&self.context.certificates()).await.is_err()
            || matches!(claim.settle().await, Answer::None | Answer::Deferred);
        if is_open && blocking(|| Home::load(&self.context.paths)).is_some() {
            return;
        }
        let waits = |state: &SwarmState| match state {
            SwarmState::Failed(error) if error.is(Reason::Unconfirmed) => Ok(()),
            _ => Err(ApiError::precondition("this node has no membership to resume")),
        };
        let context = self.context.clone();
        let resume = async move |_| (stored_state(&context, None).await, Ok(()));
        // Fails while another change is in progress; the next attempt follows soon.
        let _ = self.state.change(Change::Resuming, waits, resume).await;
    }

    /// Ends a member that has started, but is refused a session.
    async fn give_way(&self, refusal: ApiError) {
        let context = self.context.clone();
        let stop = async move |state| {
            let SwarmState::Active(member) = state else { return (state, Ok(())) };
            member.shutdown().await;
            context.vpn.leave().await;
            (SwarmState::Failed(context.step_aside(context.as_clone(&refusal)).await), Ok(()))
        };
        // Fails while another change is in progress; the next look finds the refusal again.
        let _ = self.state.change(Change::GivingWay, |_| Ok(()), stop).await;
    }

    /// Restarts the member with a higher generation than this one, so that other nodes listen to its gossip again.
    async fn outrank(&self, generation: gossip::Generation) {
        tracing::warn!(generation, "other nodes know a later start of this node; starting gossip again");
        let context = self.context.clone();
        let restart = async move |state| {
            let SwarmState::Active(member) = state else { return (state, Ok(())) };
            if let Err(error) = context.change_worker_dir(|dir| dir.skip_generations(generation)) {
                return (SwarmState::Active(member), Err(error));
            }
            let lock = member.local_manager.unlock_key();
            member.shutdown().await;
            (stored_state(&context, lock).await, Ok(()))
        };
        if let Err(error) = self.state.change(Change::Resuming, |_| Ok(()), restart).await {
            tracing::warn!(%error, "cannot start gossip again yet");
        }
    }
}

impl Member {
    /// The later generation of this node that others have heard. Only the holder of the session may overtake it, or two
    /// machines would take turns.
    fn outranked_by(&self) -> Option<gossip::Generation> {
        self.worker.status().manager.and(self.worker.gossip().outranked_by())
    }
}
