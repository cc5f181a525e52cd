//! The handle by which the API looks at the membership, and gives commands.

use std::{net::SocketAddr, sync::Arc};

use certs::Announcement;
use diagnosis::facts::VpnFacts;
use docker_api::swarm::membership::{Init, JoinRequest};
use manager::backup::Backup;
use membership::{Addresses, Change, State, not_a_manager};
use proto::{
    error::{ApiError, Kind, Reason},
    model::{AddressFlags, Availability, Level, NodeId, NodeState},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};

use crate::{
    COMMAND_TIMEOUT, Host, Member, REQUEST_TIMEOUT, Remains, RestoreOutcome, Settings, Shared,
    asker::Asker,
    files::Files,
    follow::Turn,
    founding::manager_addr,
    reconciler::{Command, Reconciler, Request},
};

/// This node, in a swarm or not.
pub struct Swarm<H: Host> {
    shared: Arc<Shared<H>>,
    requests: mpsc::UnboundedSender<Request<H::Worker>>,
}

impl<H: Host> Swarm<H> {
    /// Returns once the stored membership has been resumed, if there is one and that is possible.
    pub async fn start(host: Arc<H>, settings: Settings) -> Self {
        let state = watch::Sender::new(State::Changing(Change::Resuming));
        let files = Files::new(&settings.data_root);
        let shared = Arc::new(Shared { host, files, settings, vpn: Default::default(), state });
        let (requests, inbox) = mpsc::unbounded_channel();
        tokio::spawn(Reconciler::start(shared.clone()).await.run(inbox));
        Self { shared, requests }
    }

    pub fn state(&self) -> watch::Ref<'_, State<Member<H::Worker>>> {
        self.shared.state.borrow()
    }

    /// Wakes when the state is of another kind, or has another worker.
    pub fn watch(&self) -> watch::Receiver<State<Member<H::Worker>>> {
        self.shared.state.subscribe()
    }

    pub fn with_member<T>(&self, look: impl FnOnce(&Member<H::Worker>) -> T) -> Option<T> {
        if let State::Member(member) = &*self.state() { Some(look(member)) } else { None }
    }

    pub fn vpn_facts(&self) -> Option<VpnFacts> {
        Some(self.shared.vpn.status()?.borrow().clone())
    }

    /// Waits for a restart in progress. A user who interrupts `swarm join` and then leaves means that join, so that waits for any change.
    async fn admit(&self, change: Change) -> Result<(), ApiError> {
        let is_leaving = matches!(change, Change::Leaving { .. });
        let is_awaited = |state: &State<_>| match state {
            State::Changing(Change::Leaving { .. } | Change::Stopping) => false,
            State::Changing(_) if is_leaving => true,
            state => state.is_restarting(),
        };
        // The sender belongs to `self`.
        let _ = self.watch().wait_for(|state| !is_awaited(state)).await;
        self.state().admits(change)
    }

    async fn command(&self, change: Change, command: Command) -> Result<(), ApiError> {
        self.admit(change).await?;
        let (reply, result) = oneshot::channel();
        let _ = self.requests.send(Request::Command(change, Box::new(command), reply));
        result.await.unwrap_or_else(|_| Err(Change::Stopping.refusal()))
    }

    /// `swarm init`. Returns this node's id.
    pub async fn init(&self, request: Init) -> Result<NodeId, ApiError> {
        let admitted = self.admit(Change::Initialising).await;
        if request.force_new_cluster {
            let Some(before) = self.with_member(|member| member.addresses.clone()) else {
                return Err(admitted.err().unwrap_or_else(nothing_to_start_from));
            };
            let flags = request.addresses;
            let is_moved = !(flags.advertise.is_empty() && flags.data_path.is_empty());
            let chosen = is_moved.then(|| self.shared.choose(flags, None)).transpose()?;
            let Addresses { data_path_port, managers, has_restored, gossip_port, .. } = before;
            let keep = |chosen| Addresses { data_path_port, managers, has_restored, gossip_port, ..chosen };
            self.command(Change::StartingOver, Command::StartOver(chosen.map(keep))).await?;
        } else {
            admitted?;
            self.command(Change::Initialising, Command::Found(self.shared.init(request)?)).await?;
        }
        self.await_own_manager().await
    }

    /// Waits until the swarm has its root CA, on which join tokens depend, and lists this node as ready, with its addresses and
    /// volumes. So the user finds the swarm in its final state. Gives up silently.
    async fn await_own_manager(&self) -> Result<NodeId, ApiError> {
        let (id, local) =
            self.state().member().map(|member| (member.node_id(), member.local_manager.clone()))?;
        let has_root =
            local.wait_for(|state| state.cluster.as_ref().is_some_and(|cluster| !cluster.is_rotating()));
        let _ = timeout(COMMAND_TIMEOUT, has_root).await;
        let is_ready = local.wait_for(|state| {
            state.nodes.get(&id).is_some_and(|node| {
                let has_reported = node.volumes.is_some() || state.level() < Level::HANDOVER;
                node.status.state == NodeState::Ready && !node.ingress_addrs.is_empty() && has_reported
            })
        });
        let _ = timeout(REQUEST_TIMEOUT, is_ready).await;
        Ok(id)
    }

    /// Waits for the first assignments. If none come, the node keeps trying, and this is why.
    async fn await_session(&self) -> Result<Option<String>, ApiError> {
        let mut status = self.state().member()?.links.status.clone();
        let is_synced = timeout(COMMAND_TIMEOUT, status.wait_for(|status| status.synced)).await.is_ok();
        Ok((!is_synced).then(|| status.borrow().error.clone()))
    }

    /// If nobody answers, the join goes on in the background after the error.
    pub async fn join(&self, request: JoinRequest) -> Result<(), ApiError> {
        self.command(Change::Joining, Command::Join(request)).await?;
        if let Ok(Some(error)) = self.await_session().await {
            tracing::warn!(%error, "joined, but no session with a manager yet");
        }
        Ok(())
    }

    pub async fn unlock(&self, key: &str) -> Result<(), ApiError> {
        self.admit(Change::Unlocking).await?;
        self.command(Change::Unlocking, Command::Unlock(key.parse()?)).await?;
        self.state().member().map(drop)
    }

    pub async fn leave(&self, force: bool) -> Result<(), ApiError> {
        self.command(Change::Leaving { force }, Command::Leave).await
    }

    /// `swarm follow`: points this node to a manager of its swarm. Its tasks keep running.
    pub async fn follow(&self, manager: &str) -> Result<(), ApiError> {
        let addr = manager_addr(manager)?;
        self.admit(Change::Following).await?;
        let identity = self.state().member()?.identity.clone();
        let known = self.state().member()?.links.assigned.borrow().epoch;
        let has_session = self.state().member()?.links.status.borrow().manager.is_some();
        let turn = match Turn::prepare(&identity, Announcement { manager: addr, epoch: 0 }, known).await {
            Err(error) if !matches!(error.kind, Kind::Unavailable | Kind::Timeout) => return Err(error),
            Err(error) if self.state().member()?.is_inside_vpn() => {
                return self.find_peer(addr).await.ok_or(error);
            }
            Err(error) if !has_session => {
                Turn::prepare_leaderless(Asker { identity, managers: [addr].into() }, known)
                    .await
                    .ok_or(error)?
            }
            prepared => prepared?,
        };
        self.command(Change::Following, Command::Follow(turn)).await?;
        let Some(why) = self.await_session().await? else { return Ok(()) };
        let message = format!("manager {manager} has accepted this node, but sent no tasks yet: {why}");
        Err(ApiError::timeout(message).help("the node keeps trying: rnctl info shows its state"))
    }

    /// Inside WireGuard a path is all that is missing, so the node there may be a worker, and needs no leader.
    async fn find_peer(&self, addr: SocketAddr) -> Option<()> {
        self.command(Change::Following, Command::Suggest(addr)).await.ok()?;
        let is_found = |facts: &VpnFacts| {
            facts.paths.iter().flat_map(|path| &path.route).any(|route| route.endpoint.ip() == addr.ip())
        };
        timeout(COMMAND_TIMEOUT, self.shared.vpn.status()?.wait_for(is_found)).await.ok()?.ok().map(drop)
    }

    pub async fn backup(&self) -> Result<Backup, ApiError> {
        let (local, identity) =
            self.state().member().map(|member| (member.local_manager.clone(), member.identity.current()))?;
        let (store, api) =
            local.store().zip(local.api()).ok_or_else(|| local.error().unwrap_or_else(not_a_manager))?;
        Backup::take(&store, api, &identity).await
    }

    /// Makes this machine the only manager of the swarm in `backup`. After an error it is as before.
    pub async fn restore(
        &self,
        backup: Backup,
        flags: AddressFlags,
        availability: Availability,
    ) -> Result<RestoreOutcome, ApiError> {
        self.admit(Change::Restoring).await?;
        let (founding, outcome) = self.shared.restore(backup, flags, availability).await?;
        self.command(Change::Restoring, Command::Found(founding)).await?;
        self.await_own_manager().await.map(|_| outcome)
    }

    /// Ends the loop after the step in progress, so that nothing changes any more.
    pub async fn close(&self) -> Option<Remains<H::Worker>> {
        let (reply, remains) = oneshot::channel();
        let _ = self.requests.send(Request::Close(reply));
        remains.await.ok()
    }

    /// Waits until the loop has ended.
    pub async fn closed(&self) {
        self.requests.closed().await;
    }
}

fn nothing_to_start_from() -> ApiError {
    ApiError::precondition("This node is not part of a swarm: it has no state for a new cluster")
        .because(Reason::Membership)
        .help("leave out --force-new-cluster, or run it on a manager")
}
