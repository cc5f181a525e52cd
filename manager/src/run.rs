//! A whole manager: its store, its listener, and its work as leader.

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use certs::{
    Connector, Listener, SharedIdentity, Target, UnlockKey,
    transport::{self, Lane},
};
use futures::{Stream, StreamExt};
use proto::{
    error::{ApiError, Reason, with_causes},
    model::Cluster,
    pb::{
        self, ca_server::CaServer, control_server::ControlServer, dispatcher_server::DispatcherServer,
        log_broker_server::LogBrokerServer, logs_server::LogsServer, membership_client::MembershipClient,
        membership_server::MembershipServer, replica_server::ReplicaServer,
    },
};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tower::layer::layer_fn;

use crate::{
    address_update,
    api::{
        Api,
        forward::{Exposure, LeaderProxy},
        membership::Members,
        raft::RaftService,
        validate::cluster::Limits,
    },
    bootstrap::Bootstrap,
    ca::Ca,
    dispatcher::Dispatcher,
    divergence, lanes, leader,
    logs::LogBroker,
    loops::LoopSettings,
    peers::Peers,
    plugins::NetworkPlugins,
    raft::{AddressLookup, PeerTransport, Runtimes, Threads},
    replica::{IsLockedWith, Replica},
    store::{CommandError, OpenDatabase, OpenError, ProposeError, Store, StoreConfig, error::Shortage},
    tunnels::TunnelBroker,
};

/// How long a stopping manager waits for its connections to close. The whole stop takes at most 8 s.
const DRAIN: Duration = Duration::from_secs(3);
/// How long a joining manager waits for the leader's answer.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a joining manager waits until it is a voter. After that it continues to catch up in the background.
const CATCH_UP: Duration = Duration::from_secs(15);

/// How a manager starts.
#[derive(Debug)]
pub enum Start {
    /// With the state on its disk.
    Again,
    /// As the first manager of a new swarm: `swarm init`.
    First(Box<Bootstrap>),
    /// As a further manager: `swarm join` with a manager's token, or a promotion. Tries these managers. Once they have
    /// accepted it, Raft data of an earlier membership is deleted.
    Joining(Vec<SocketAddr>),
    /// As the only remaining manager: `swarm init --force-new-cluster`.
    ForceNewCluster,
    /// With the state that `swarm restore` has just put on its disk.
    Restored,
}

/// Configuration of a manager.
pub struct ManagerConfig {
    /// `<data-root>/swarm/raft`.
    pub dir: PathBuf,
    /// The node's identity, with a manager's certificate.
    pub identity: SharedIdentity,
    /// Listen address, usually port 2377 on all addresses.
    pub listen_addr: SocketAddr,
    /// Address at which others reach this manager.
    pub advertise_addr: SocketAddr,
    /// Settings of the leader's loops.
    pub loops: LoopSettings,
    /// Unlocks the key in `dir` if autolock is on.
    pub unlock: Option<UnlockKey>,
    /// Limits for users' requests.
    pub limits: Limits,
    /// Addresses of nodes from other sources than the managers (gossip), used as hints.
    pub hints: AddressLookup,
    /// Interfaces to the outside, which the simulation replaces.
    pub environment: Environment,
}

/// Interfaces of a manager to the outside: real ones, or the simulation's.
#[derive(Clone, Default)]
pub struct Environment {
    /// Opens its database.
    pub database: OpenDatabase,
    /// Transport for Raft messages; none = mutual TLS.
    pub peers: Option<Arc<dyn PeerTransport>>,
    /// Third-party network drivers, used while this manager leads.
    pub plugins: Option<Arc<dyn NetworkPlugins>>,
    /// Asks whoever locks the disk; none = nobody does, and changes of autolock do not wait.
    pub is_locked_with: Option<IsLockedWith>,
}

/// Why a manager cannot start, or has stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum ManagerError {
    /// The port is in use, or the address does not belong to this machine.
    #[error("{0}")]
    Listen(#[source] io::Error),
    /// The threads for Raft could not be started.
    #[error("cannot start raft's threads: {0}")]
    Threads(#[source] io::Error),
    /// The store could not be opened.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The initial state of a new cluster could not be committed.
    #[error("cannot store the new swarm: {0}")]
    Initialise(#[from] CommandError),
    /// The swarm's managers did not accept this one.
    #[error("{0}")]
    Join(ApiError),
    /// Raft has stopped, after a failed write for example.
    #[error(transparent)]
    Stopped(ProposeError),
    /// It has given up the lead, because nobody could connect to it.
    #[error("the leader cannot accept connections: {0}")]
    Accept(#[source] Arc<io::Error>),
    /// The gRPC server failed.
    #[error("the manager's server stopped: {}", with_causes(.0))]
    Serve(#[from] tonic::transport::Error),
    /// A bug.
    #[error("a part of the manager failed: {0}")]
    Ended(String),
}

impl From<ManagerError> for ApiError {
    fn from(error: ManagerError) -> Self {
        // A refused join is the other manager's error, and explained already.
        if !matches!(error, ManagerError::Join(_))
            && let Some(explained) = Shortage::explain(&error)
        {
            return explained;
        }
        match error {
            ManagerError::Listen(cause) => ApiError::of_bind(&cause, cause.to_string()).help(
                "the port is in use by another program or another rnd; choose another one with --listen-addr",
            ),
            ManagerError::Join(error) => error,
            ManagerError::Initialise(error) => error.into(),
            ManagerError::Store(OpenError::TooNew(error)) => ApiError::precondition(error.to_string()),
            ManagerError::Store(OpenError::Locked(certs::LockError::Locked)) => {
                ApiError::precondition(error.to_string()).because(Reason::Locked)
            }
            ManagerError::Stopped(error) => error.into(),
            ManagerError::Store(cause) if cause.is_damage() => ApiError::internal(cause.to_string()).help(
                "if there are other managers, let this node join again: rnctl swarm leave --force here, \
                     rnctl node rm --force on another manager, then rnctl swarm join. If it is the only one, \
                     restore a backup: see the guide on recovery",
            ),
            ManagerError::Threads(_)
            | ManagerError::Store(_)
            | ManagerError::Accept(_)
            | ManagerError::Serve(_)
            | ManagerError::Ended(_) => ApiError::internal(error.to_string()),
        }
    }
}

/// A running manager.
pub struct Manager {
    store: Store,
    local: LeaderProxy,
    listening: SocketAddr,
    stop: CancellationToken,
    streams: CancellationToken,
    /// Closes connections that have not ended by themselves.
    cut: CancellationToken,
    work: JoinSet<Result<(), ManagerError>>,
    _runtimes: Runtimes,
}

impl Manager {
    /// Starts a manager and returns when it serves requests. A new cluster is on disk by then.
    ///
    /// # Errors
    /// See [`ManagerError`]. Everything that was started is stopped again.
    pub async fn start(config: ManagerConfig, start: Start) -> Result<Self, ManagerError> {
        let ManagerConfig {
            dir,
            identity,
            listen_addr,
            advertise_addr,
            loops,
            unlock,
            limits,
            hints,
            environment,
        } = config;
        // First, so that a port in use does not leave half a cluster on disk.
        let listener = Listener::bind(listen_addr, identity.clone()).await.map_err(ManagerError::Listen)?;
        let listening = listener.local_addr().map_err(ManagerError::Listen)?;
        let addr = resolved(advertise_addr, listening);
        let node_id = identity.current().node_id().clone();
        let mut store_config = StoreConfig::new(dir, node_id, addr);
        if let Start::Joining(managers) = &start {
            store_config.raft_id = Some(join(managers, addr, &identity).await.map_err(ManagerError::Join)?);
            delete_raft_data(&store_config.dir)?;
        }
        store_config.unlock = unlock;
        store_config.database = environment.database;
        store_config.alone = matches!(start, Start::ForceNewCluster);
        let (threads, runtimes) = Threads::start().map_err(ManagerError::Threads)?;
        store_config.threads = Some(threads.clone());
        let over_tls = || Peers::new(identity.clone(), threads.clone(), store_config.progress.clone());
        let peers = environment.peers.unwrap_or_else(|| Arc::new(over_tls()));
        let store = Store::open_over(store_config, peers.clone(), hints).await?;
        let begun = match &start {
            Start::First(bootstrap) => store.initialise(bootstrap.commands()).await,
            Start::ForceNewCluster => store.settle_alone().await,
            Start::Again | Start::Joining(_) | Start::Restored => Ok(()),
        };
        if let Err(error) = begun {
            store.shutdown().await;
            return Err(error.into());
        }
        for node in store.read().nodes.values() {
            for addr in [node.status.addr, node.raft_addr.map(|a| a.ip())].into_iter().flatten() {
                listener.exempt(addr);
            }
        }
        let (stop, streams, cut) =
            (CancellationToken::new(), CancellationToken::new(), CancellationToken::new());
        let replica = Replica::new(store.clone(), identity.clone(), environment.is_locked_with);
        let Services { dispatcher, logs, local, network } =
            Services::new(&store, &identity, limits, environment.plugins, &replica, &streams);
        let mut work = JoinSet::new();
        work.spawn(address_update::run(store.clone(), peers, addr, identity.clone(), stop.clone()));
        let comparing = stop.clone().run_until_cancelled_owned(divergence::run(store.clone(), replica));
        work.spawn(async move {
            comparing.await;
            Ok(())
        });
        let (gated, gate_identity) = (store.clone(), identity);
        let gate = layer_fn(move |routes| {
            LeaderProxy::new(Exposure::Network, routes, gated.clone(), gate_identity.clone())
        });
        let incoming = listener.incoming_until(cut.clone());
        work.spawn(fail_unreachable_leader(incoming.lasting_errors(), store.clone(), stop.clone()));
        let sorted = lanes::sort(incoming, store.progress().clone());
        for (lane, connections) in sorted.lanes {
            let raft = Routes::new(RaftService::server(&store, &streams));
            let server = transport::server_builder()
                .layer(gate.clone())
                .add_routes(raft)
                .serve_with_incoming_shutdown(connections, stop.clone().cancelled_owned());
            let runtime = match lane {
                Lane::Pulse => threads.pulse(),
                Lane::Entries => threads.core(),
            };
            work.spawn_on(async move { Ok(server.await?) }, runtime);
        }
        let server = transport::server_builder()
            .layer(gate)
            .add_routes(network)
            .serve_with_incoming_shutdown(sorted.others, stop.clone().cancelled_owned());
        work.spawn(async move { Ok(server.await?) });
        let leading = leader::run(store.clone(), dispatcher, logs, loops, stop.clone());
        work.spawn(async move {
            leading.await;
            Ok(())
        });
        // A joining manager reports success once it is a voter.
        if matches!(start, Start::Joining(_)) && !store.wait_voter(CATCH_UP).await {
            tracing::warn!("this manager has joined but does not have the current state yet");
        }
        tracing::info!(%listening, %addr, "manager started");
        Ok(Self { store, local, listening, stop, streams, cut, work, _runtimes: runtimes })
    }

    /// The replicated store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The `Control`, `Logs` and `Tunnels` services for the local daemon: a tower service that handles HTTP/2 requests, or forwards
    /// them to the leader. The role table does not apply to its callers.
    pub fn local(&self) -> LeaderProxy {
        self.local.clone()
    }

    /// The actual listen address, e.g. if port 0 was configured.
    pub fn listening(&self) -> SocketAddr {
        self.listening
    }

    /// The cluster object in this manager's state; none until a joining manager has caught up.
    pub fn cluster(&self) -> Option<std::sync::Arc<Cluster>> {
        self.store.read().cluster.clone()
    }

    /// Waits until a part of the manager stops by itself, which only an error causes. The caller shuts it down then, and
    /// starts another one.
    pub async fn failed(&mut self) -> ManagerError {
        let ended = tokio::select! {
            biased;
            () = self.store.stopped() => None,
            ended = self.work.join_next() => ended,
        };
        // The other parts end with the store, so its failure is the cause.
        if let Some(failure) = self.store.failure() {
            return ManagerError::Stopped(failure);
        }
        match ended {
            Some(Ok(Err(error))) => error,
            Some(Ok(Ok(()))) | None => ManagerError::Ended("the manager's work has ended".into()),
            Some(Err(panic)) => ManagerError::Ended(panic.to_string()),
        }
    }

    /// Removes this manager from Raft, for `swarm leave` or a demotion.
    ///
    /// # Errors
    /// The remaining managers would have no quorum, or nobody answers.
    pub async fn leave(&self, identity: &SharedIdentity) -> Result<(), ApiError> {
        if self.store.leadership().borrow().is_leader() {
            return self.store.remove_member(self.store.node_id()).await;
        }
        match self.store.way_to_leader() {
            Some((node, addr)) => {
                let connector = Connector::member(identity.clone());
                let channel = connector.channel(Target::manager_node(addr, node));
                let request = pb::LeaveRaftRequest { node_id: self.store.node_id().to_string() };
                let reply = MembershipClient::new(channel).leave(request).await;
                reply.map(|_| ()).map_err(|status| transport::explain(&status))
            }
            None => Err(crate::api::forward::why_no_leader(&self.store)),
        }
    }

    /// Stops the manager: no new requests, streams end, Raft stops. Everything acknowledged is on disk.
    pub async fn shutdown(mut self) {
        self.stop.cancel();
        self.streams.cancel();
        let drained = async { while self.work.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN, drained).await.is_err() {
            tracing::debug!("closing connections that are still open");
            self.work.shutdown().await;
        }
        // Forwarded streams never end by themselves, and would keep the database open.
        self.cut.cancel();
        self.store.shutdown().await;
    }
}

/// A leader that accepts no connections still sends heartbeats on those that it has, so nobody would replace it. One that the
/// others cannot do without goes on, and serves the nodes that are connected.
async fn fail_unreachable_leader(
    mut accept_errors: impl Stream<Item = Arc<io::Error>> + Unpin,
    store: Store,
    stop: CancellationToken,
) -> Result<(), ManagerError> {
    while let Some(error) = stop.run_until_cancelled(accept_errors.next()).await.flatten() {
        if store.leadership().borrow().is_leader() && store.others_are_majority() {
            return Err(ManagerError::Accept(error));
        }
    }
    Ok(())
}

/// The services of a manager.
struct Services {
    dispatcher: Dispatcher,
    logs: LogBroker,
    /// For the local daemon.
    local: LeaderProxy,
    /// For other nodes.
    network: Routes,
}

impl Services {
    fn new(
        store: &Store,
        identity: &SharedIdentity,
        limits: Limits,
        plugins: Option<Arc<dyn NetworkPlugins>>,
        replica: &Replica,
        streams: &CancellationToken,
    ) -> Self {
        let dispatcher = Dispatcher::new(store.clone());
        let logs = LogBroker::new(store.clone(), streams.clone());
        let ca = Ca::new(store.clone(), identity.clone());
        let api = Api::new(store.clone(), limits, ca.clone(), dispatcher.clone())
            .with_plugins(plugins)
            .with_replica(replica.clone());
        let control = Routes::new(ControlServer::new(api))
            .add_service(LogsServer::new(logs.clone()))
            .add_service(TunnelBroker::server(store.clone(), streams.clone()));
        let stale = Routes::new(ControlServer::new(Api::stale(store.clone())));
        let local = LeaderProxy::new(Exposure::Local, control.clone(), store.clone(), identity.clone())
            .or_stale(stale);
        let network = control
            .add_service(CaServer::new(ca))
            .add_service(DispatcherServer::new(dispatcher.clone()))
            .add_service(LogBrokerServer::new(logs.clone()))
            .add_service(MembershipServer::new(Members::new(store.clone())))
            .add_service(ReplicaServer::new(replica.clone()))
            // For older versions, which use a single connection for everything.
            .add_service(RaftService::server(store, streams));
        Self { dispatcher, logs, local, network }
    }
}

/// Deletes the data of an earlier membership.
fn delete_raft_data(dir: &Path) -> Result<(), OpenError> {
    match std::fs::remove_dir_all(dir) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(OpenError::Io { path: dir.to_owned(), source })
        }
        _ => Ok(()),
    }
}

/// The advertised address, with the actual port if port 0 was configured.
fn resolved(advertise: SocketAddr, listening: SocketAddr) -> SocketAddr {
    let port = if advertise.port() == 0 { listening.port() } else { advertise.port() };
    SocketAddr::new(advertise.ip(), port)
}

/// Asks the managers to add this one to Raft; returns the Raft id that the leader assigned.
async fn join(managers: &[SocketAddr], addr: SocketAddr, identity: &SharedIdentity) -> Result<u64, ApiError> {
    let mut last = ApiError::invalid("no manager to join was specified");
    for manager in managers {
        let ask = async {
            let channel = Connector::member(identity.clone()).connect(Target::manager(*manager)).await?;
            let request = pb::JoinRaftRequest { addr: addr.to_string() };
            let reply =
                MembershipClient::new(channel).join(request).await.map_err(|s| transport::explain(&s))?;
            Ok::<u64, ApiError>(reply.into_inner().raft_id)
        };
        match tokio::time::timeout(JOIN_TIMEOUT, ask).await {
            Ok(Ok(raft_id)) => return Ok(raft_id),
            Ok(Err(error)) => last = error,
            Err(_) => {
                last = ApiError::timeout(format!(
                    "manager {manager} did not answer within {} s",
                    JOIN_TIMEOUT.as_secs()
                ))
            }
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{database::DatabaseError, disk::DiskError};

    fn told(error: DiskError) -> String {
        ApiError::from(ManagerError::Store(error.into())).to_string()
    }

    #[test]
    fn leaving_is_advised_for_damage_only() {
        let damage = DiskError::Row { family: "service", key: "os error".into(), reason: "truncated".into() };
        assert!(told(damage).contains("leave --force"));
        for (cause, words) in [
            ("IO error: No space left on device: While appending to file: 000009.log", "disk full"),
            ("read raft/key: Too many open files (os error 24)", "out of file descriptors"),
            ("read raft/key: Permission denied (os error 13)", "Permission denied"),
            ("IO error: While fdatasync: 000009.log: Input/output error", "Input/output error"),
        ] {
            let told = told(DatabaseError(cause.into()).into());
            assert!(told.contains(words) && !told.contains("--force"), "{told}");
        }
    }
}
