//! Makes a [`Member`]: of a new swarm, by joining one, or from the membership on disk. Of a join, nothing is
//! stored until the managers have accepted the node, except an unanswered request.

use std::{
    fs,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    os::unix::fs::DirBuilderExt,
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use certs::{
    CertificateDir, Connector, JoinToken, LockError, SharedIdentity, Target, UnlockKey, disk::DiskError,
    join, transport::DialOptions,
};
use docker_api::swarm::membership::{Init, Join, JoinRequest};
use durable::{PRIVATE, ReadError};
use manager::{
    api::validate::cluster::Limits,
    bootstrap::{Bootstrap, InitOptions},
    loops::LoopSettings,
    run::Start,
};
use node::engine::Engine;
use proto::{
    error::{ApiError, Reason},
    model::{NodeDescription, Protocol, Role},
    pb::{self, control_client::ControlClient},
};
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use worker::agent::{InboundTunnel, WorkerDir};
use worker::worker::{Ownership, Worker, WorkerConfig};

use super::{
    addresses::{Membership, manager_addr},
    local_manager::LocalManager,
    manager_addresses::ManagerAddresses,
    member::{Member, RunningReconciler},
    role::{self, RoleReconciler},
};
use crate::{
    config::{Config, GOSSIP_PORT, Live},
    fast_path::FastPathChoice,
    flows::Counting,
    machine::Machine,
    paths::Paths,
    port,
    virtual_addresses::TranslatorChoice,
};

/// How long `swarm join` waits for the first session (as Docker's client).
const FIRST_SESSION: Duration = Duration::from_secs(20);
/// How long the other managers may take to remove one that could not be started.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(10);

/// How often deleting a membership's files is tried, and the delay in between.
const FORGET_ATTEMPTS: u32 = 50;
const FORGET_PAUSE: Duration = Duration::from_millis(20);

/// A node that the managers have accepted, but that is not a member yet.
pub struct Admitted {
    membership: Membership,
    identity: SharedIdentity,
    managers: Vec<SocketAddr>,
    has_vpn: bool,
}

/// What is needed to create a [`Member`].
pub struct NodeContext {
    /// Settings at the daemon's start.
    pub config: Config,
    pub settings_file: crate::config::SettingsFile,
    /// Settings that can change at runtime.
    pub live: watch::Receiver<Arc<Live>>,
    /// What new containers get.
    pub defaults: watch::Sender<Arc<node::defaults::Defaults>>,
    /// The daemon's directories.
    pub paths: Paths,
    /// Facts about the machine.
    pub machine: Machine,
    /// The daemon's id.
    pub daemon_id: String,
    /// Runs containers and networks.
    pub engine: Engine,
    pub managed_plugins: node::managed_plugins::ManagedPlugins,
    /// Takes connections to the API that come from no socket.
    pub tunnels: mpsc::Sender<InboundTunnel>,
    /// For how long this daemon has run as its node.
    pub tenure: worker::agent::Tenure,
    /// How virtual IPs are translated.
    pub translation: TranslatorChoice,
    /// Whether the routing mesh has its fast path.
    pub fast_path: FastPathChoice,
    /// Whether connections are counted.
    pub counting: Counting,
    pub vpn: super::LocalVpn,
}

/// The error for a file of the membership. Only damage is a reason to leave the swarm.
fn unreadable(error: ReadError) -> ApiError {
    let failure = ApiError::internal(error.to_string());
    match error {
        ReadError::Io { .. } => failure,
        ReadError::Damaged { .. } => failure.help(
            "restore the file from a backup and restart rnd, or let the node join again: rnctl swarm leave \
             --force, then rnctl swarm join",
        ),
    }
}

impl NodeContext {
    /// Whether the stored membership is locked by autolock.
    pub fn is_locked(&self) -> bool {
        matches!(self.certificates().load(), Err(DiskError::Locked(LockError::Locked)))
    }

    fn limits(&self) -> Limits {
        Limits { min_cert_expiry: self.config.min_cert_expiry }
    }

    pub(super) fn certificates(&self) -> CertificateDir {
        CertificateDir::new(&self.paths.data_root)
    }

    /// Resumes the stored membership, if there is one.
    ///
    /// # Errors
    /// It cannot be read or started; or it is locked, and `unlock` is missing or wrong.
    pub async fn resume(&self, unlock: Option<UnlockKey>) -> Result<Option<Member>, ApiError> {
        let kept =
            durable::load_as(&self.paths.membership(), |text| serde_json::from_slice::<Membership>(text));
        let Some(membership) = kept.map_err(unreadable)? else { return Ok(None) };
        let files = self.certificates().with_unlock(unlock);
        let identity = files.load()?;
        let Some(identity) = identity else {
            return Err(ApiError::internal(format!("{} has no certificate", self.paths.swarm().display()))
                .help("rnctl swarm leave --force, then join again"));
        };
        let identity = self.claim(&membership, identity, &files).await?;
        let moved = membership.moved().inspect(|moved| {
            tracing::warn!(from = %membership.advertise_addr, to = %moved.advertise_addr, "this machine has a new address");
        });
        let newer = moved.or_else(|| membership.completed());
        // The next start finds the addresses in the same way.
        if let Some(Err(error)) = newer.as_ref().map(|newer| self.save_membership(newer)) {
            tracing::warn!(%error, "cannot store this node's addresses");
        }
        let membership = newer.unwrap_or(membership);
        self.start(membership, SharedIdentity::new(identity), files, Start::Again).await.map(Some)
    }

    /// `swarm init --force-new-cluster` on a manager: continues as the only one, with new addresses if given.
    pub async fn start_over(
        &self,
        member: Box<Member>,
        request: &Init,
    ) -> Result<Box<Member>, (Option<Box<Member>>, ApiError)> {
        let given = [&request.advertise_addr, &request.data_path_addr];
        if given.iter().all(|a| a.is_empty()) {
            return match member.start_over().await {
                Ok(()) => Ok(member),
                Err(error) => Err((Some(member), error)),
            };
        }
        let addresses = Membership::choose(
            self.config.default_advertise_addr.as_deref(),
            &request.advertise_addr,
            &request.listen_addr,
            &request.data_path_addr,
            None,
        );
        let membership = match addresses {
            Ok(m) => {
                let Membership { data_path_port, managers, has_restored, gossip_port, .. } =
                    member.membership.clone();
                Membership { data_path_port, managers, has_restored, gossip_port, ..m }
            }
            Err(error) => return Err((Some(member), error)),
        };
        let (identity, lock) = (member.identity.clone(), member.local_manager.wanted_unlock_key().flatten());
        let files = self.certificates().with_unlock(lock);
        member.shutdown().await;
        let started = match self.save_membership(&membership) {
            Ok(()) => self.start(membership, identity, files, Start::ForceNewCluster).await,
            Err(error) => Err(error),
        };
        started.map(Box::new).map_err(|error| (None, error))
    }

    pub(super) fn save_membership(&self, membership: &Membership) -> Result<(), ApiError> {
        self.save(&self.paths.membership(), membership)
    }

    /// Writes one of the swarm's files.
    fn save(&self, path: &Path, content: &impl Serialize) -> Result<(), ApiError> {
        let text = serde_json::to_vec_pretty(content).map_err(|e| ApiError::internal(e.to_string()))?;
        let write = || {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(self.paths.swarm())?;
            durable::save(path, &text, PRIVATE)
        };
        concurrency::blocking(write)
            .map_err(|e| ApiError::internal(format!("cannot write {}: {e}", path.display())))
    }

    /// `swarm init`.
    pub async fn init(&self, request: Init) -> Result<Member, ApiError> {
        if request.force_new_cluster {
            return Err(ApiError::precondition(
                "This node is not part of a swarm: it has no state for a new cluster",
            )
            .because(Reason::Membership)
            .help("leave out --force-new-cluster, or run it on a manager"));
        }
        let membership = Membership::choose(
            self.config.default_advertise_addr.as_deref(),
            &request.advertise_addr,
            &request.listen_addr,
            &request.data_path_addr,
            None,
        )?;
        let membership = Membership { gossip_port: request.gossip_port, ..membership };
        if request.spec.labels.get(proto::model::WIREGUARD_LABEL).is_some_and(|value| value == "true") {
            concurrency::blocking(kernel::features::wireguard)
                .map_err(|error| ApiError::precondition(error.cause.to_string()))?;
        }
        let defaults = InitOptions::default();
        let pools = request.default_addr_pools;
        let options = InitOptions {
            spec: request.spec,
            default_addr_pools: if pools.is_empty() { defaults.default_addr_pools } else { pools },
            subnet_size: request.subnet_size,
            data_path_port: request.data_path_port.unwrap_or(defaults.data_path_port),
            availability: request.availability,
            limits: self.limits(),
            description: Some(self.describe(&membership)),
            root: request.root,
        };
        let membership = Membership { data_path_port: options.data_path_port, ..membership };
        self.check_gossip_port(&membership)?;
        let bootstrap = Bootstrap::new(options)?;
        let identity = SharedIdentity::new(bootstrap.identity.clone());
        // With autolock, the files are encrypted from the beginning: what was once stored in clear can stay on the disk.
        let key = &bootstrap.cluster.unlock_key.0;
        let lock = if key.is_empty() { None } else { Some(key.parse::<UnlockKey>()) };
        let lock = lock.transpose().map_err(|e| ApiError::internal(e.to_string()))?;
        let files = self.certificates().with_unlock(lock);
        self.begin(membership, identity, files, Start::First(Box::new(bootstrap)), None).await
    }

    /// Checks whether a manager can be reached, without asking it for anything.
    ///
    /// # Errors
    /// None can be reached.
    pub async fn probe(&self, request: &JoinRequest) -> Result<(), ApiError> {
        let manager = manager_addr(request.remote_addrs.first().map_or("", String::as_str))?;
        Connector::unverified()?.connect(Target::manager(manager)).await?;
        Ok(())
    }

    /// Asks the managers to accept this node. Stores nothing.
    ///
    /// # Errors
    /// They do not answer or refuse, or this node's settings make it impossible.
    pub async fn request_admission(&self, request: &JoinRequest) -> Result<Admitted, ApiError> {
        let request = Join::try_from(request.clone())?;
        let token: JoinToken = request.token.parse()?;
        let managers = request.remote_addrs.iter().map(|a| manager_addr(a)).collect::<Result<Vec<_>, _>>()?;
        let Some(first) = managers.first().copied() else {
            return Err(ApiError::invalid(
                "swarm join needs the address of a manager: rnctl swarm join --token TOKEN HOST:PORT",
            ));
        };
        // Problems with our own addresses must be found before the managers create the node.
        let early = Membership::choose(
            self.config.default_advertise_addr.as_deref(),
            &request.advertise_addr,
            &request.listen_addr,
            &request.data_path_addr,
            Some(first),
        )?;
        let early = Membership { gossip_port: request.gossip_port, ..early };
        self.check_gossip_port(&early)?;
        let joined = join::join(
            first,
            &token,
            request.availability.into(),
            &self.machine.hostname(),
            DialOptions::default(),
        )
        .await?;
        let is_advertise_chosen =
            !request.advertise_addr.is_empty() || self.config.default_advertise_addr.is_some();
        let membership = match joined.observed_addr {
            Some(seen) if !is_advertise_chosen && !seen.is_loopback() => {
                early.seen_at(seen, !request.data_path_addr.is_empty())
            }
            _ => early,
        };
        Ok(Admitted {
            membership,
            identity: SharedIdentity::new(joined.identity),
            managers,
            has_vpn: joined.has_vpn,
        })
    }

    /// Makes this node a member.
    ///
    /// # Errors
    /// The member cannot be started. Everything is undone then, also on the managers.
    pub async fn enter(&self, admitted: Admitted) -> Result<Member, ApiError> {
        let Admitted { membership, identity, managers, has_vpn } = admitted;
        let begun = async {
            // If the swarm uses autolock, a manager's files are encrypted from the beginning.
            let lock = match identity.current().role() {
                Role::Manager => role::unlock_key(&managers, &identity).await?,
                Role::Worker => None,
            };
            let files = self.certificates().with_unlock(lock);
            let vpn = if has_vpn { super::vpn_table::fetch_first(&managers, &identity).await? } else { None };
            self.begin(membership, identity.clone(), files, Start::Joining(managers.clone()), vpn).await
        };
        let member = match begun.await {
            Ok(member) => member,
            Err(error) => {
                withdraw(&managers, &identity).await;
                return Err(error);
            }
        };
        let mut status = member.worker.watch_status();
        let session = status.wait_for(|s| s.synced);
        match tokio::time::timeout(FIRST_SESSION, session).await {
            Ok(_) => Ok(member),
            Err(_) => {
                let error = member.worker.status().error;
                // Not undone: as in Docker, the node is a member and keeps trying.
                tracing::warn!(%error, "joined, but no session with a manager yet");
                Ok(member)
            }
        }
    }

    /// Stores a request that the managers have not answered, until the node joins or leaves.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save_join(&self, request: &JoinRequest) -> Result<(), ApiError> {
        self.save(&self.paths.join_request(), request)
    }

    /// The stored request, if any.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn load_join(&self) -> Result<Option<JoinRequest>, ApiError> {
        let kept =
            durable::load_as(&self.paths.join_request(), |text| serde_json::from_slice::<JoinRequest>(text));
        kept.map_err(unreadable)
    }

    /// Checks that the gossip port is free, before anything is created.
    pub(super) fn check_gossip_port(&self, membership: &Membership) -> Result<(), ApiError> {
        let addr = self.gossip_bind(membership);
        match std::net::UdpSocket::bind(addr) {
            Ok(_) => Ok(()),
            Err(error) => {
                let why = port::reason(&error, Protocol::Udp, addr);
                Err(ApiError::of_bind(&error, format!("cannot listen for gossip on {addr}/udp: {why}")).help(
                    "start this rnd with another port: --gossip-port; if the port is used by another rnd, \
                     add --shared-namespace",
                ))
            }
        }
    }

    /// Stores a new membership and starts it. If that fails, everything is undone.
    async fn begin(
        &self,
        membership: Membership,
        identity: SharedIdentity,
        files: CertificateDir,
        mut start: Start,
        vpn: Option<proto::model::VpnTable>,
    ) -> Result<Member, ApiError> {
        // Remains of an earlier membership would be mistaken for this one's.
        self.forget()?;
        let saved = concurrency::blocking(|| files.save(&identity.current()))
            .map_err(|e| ApiError::internal(e.to_string()))
            .and_then(|()| self.save_membership(&membership));
        let started = async {
            saved?;
            if let Some(table) = vpn {
                self.vpn.set(table.clone(), &membership).await?;
                start = Start::Joining(self.reach_managers(&table).await?);
            }
            self.start(membership, identity, files, start).await
        };
        let started = started.await;
        if started.is_err() {
            self.vpn.leave().await;
        }
        self.kept_if_started(started)
    }

    /// Deletes the files of a new membership that could not be started.
    pub(super) fn kept_if_started(&self, started: Result<Member, ApiError>) -> Result<Member, ApiError> {
        if started.is_err()
            && let Err(error) = self.forget()
        {
            tracing::warn!(%error, "left behind");
        }
        started
    }

    pub(super) async fn start(
        &self,
        membership: Membership,
        identity: SharedIdentity,
        files: CertificateDir,
        start: Start,
    ) -> Result<Member, ApiError> {
        self.record_home(&membership);
        let (stored, table) = (membership, self.stored_vpn());
        if let Some(table) = table.clone() {
            self.vpn.set(table, &stored).await?;
        }
        let membership = table.as_ref().map_or_else(|| stored.clone(), |table| stored.with_vpn(table));
        let manager_addresses = ManagerAddresses::new(&membership);
        let local_manager = LocalManager::new(
            self.paths.raft(),
            identity.clone(),
            membership.clone(),
            (LoopSettings { key_rotation: self.config.network_key_rotation }, self.limits()),
            manager_addresses.hints(),
            files.unlock().cloned(),
            (self.engine.events().clone(), self.engine.plugins().clone()),
        );
        // After a restart, the role reconciler keeps trying to start the manager, while the node already works as a worker.
        let (again, joining) = (matches!(start, Start::Again), matches!(start, Start::Joining(_)));
        let is_manager = identity.current().role() == Role::Manager;
        if is_manager && (!again || local_manager.has_state()) {
            match local_manager.start(start).await {
                Err(error) if again => tracing::error!(%error, "cannot reconnect to the managers"),
                taken => taken?,
            }
        }
        let worker = match self.worker(&membership, &identity, is_manager).await {
            Ok(worker) => worker,
            Err(error) => {
                if joining {
                    // The other managers have just added this one.
                    let _ = tokio::time::timeout(RESIGN_TIMEOUT, local_manager.leave_raft()).await;
                }
                local_manager.stop().await;
                return Err(error);
            }
        };
        manager_addresses.listen(worker.watch_session(), worker.gossip().view());
        let reconciler = RoleReconciler {
            local_manager: local_manager.clone(),
            identity: identity.clone(),
            files,
            manager_addresses,
            status: worker.watch_status(),
            session: worker.watch_session(),
        };
        Ok(Member {
            membership: stored,
            inside: table.filter(|table| table.own.is_inside).map(|table| table.own.number),
            identity,
            local_manager,
            worker,
            reconciler: RunningReconciler::begin(reconciler),
        })
    }

    async fn worker(
        &self,
        membership: &Membership,
        identity: &SharedIdentity,
        is_manager: bool,
    ) -> Result<Worker, ApiError> {
        let advertise = membership.advertise_addr.ip();
        Worker::start(WorkerConfig {
            gossip_timing: gossip::Timing { threshold: self.config.gossip_threshold, ..Default::default() },
            data_root: self.paths.data_root.clone(),
            identity: identity.clone(),
            description: self.describe(membership),
            own_listener: membership.own_manager(),
            is_manager,
            given_managers: membership.managers.clone(),
            gossip_bind: self.gossip_bind(membership),
            gossip_advertise: SocketAddr::new(advertise, self.gossip_bind(membership).port()),
            data_path_addr: membership.data_path_addr,
            data_path_ownership: match membership.data_path_device {
                Some(_) => Ownership::Assigned,
                None => Ownership::Advertised,
            },
            data_path_port: membership.data_path_port,
            wireguard_port: self.config.wireguard_port,
            address_hook: self.config.address_hook.clone(),
            vpn: self.vpn.underlay(),
            engine: self.engine.clone(),
            tunnels: self.tunnels.clone(),
            tenure: self.tenure.clone(),
        })
        .await
    }

    /// The description of this node for the managers.
    pub(super) fn describe(&self, membership: &Membership) -> NodeDescription {
        let live = self.live.borrow().clone();
        let machine = self.machine.describe(
            membership.advertise_addr.ip(),
            membership.data_path_addr,
            live.labels.clone(),
            self.gossip_port(membership),
            live.generic_resources.clone(),
        );
        let grants = live.defaults.grants.clone();
        NodeDescription { drivers: self.drivers(), grants, vpn: self.vpn.report(), ..machine }
    }

    /// The volume drivers that this node may have. A plugin tells its kind only when it is activated, which is left to
    /// its first user.
    pub fn drivers(&self) -> Vec<String> {
        let plugins = concurrency::blocking(|| self.engine.plugins().plugins().names());
        [proto::rules::mount::LOCAL_DRIVER.to_owned()].into_iter().chain(plugins).collect()
    }

    /// None for the default.
    fn gossip_port(&self, membership: &Membership) -> Option<u16> {
        self.config.gossip_port.or(membership.gossip_port)
    }

    fn gossip_bind(&self, membership: &Membership) -> SocketAddr {
        let is_ipv4 = membership.advertise_addr.is_ipv4();
        let any: IpAddr = if is_ipv4 { [0, 0, 0, 0].into() } else { Ipv6Addr::UNSPECIFIED.into() };
        SocketAddr::new(any, self.gossip_port(membership).unwrap_or(GOSSIP_PORT))
    }

    /// Deletes all files of the swarm.
    pub fn forget(&self) -> Result<(), ApiError> {
        concurrency::blocking(|| self.remove_files())
            .map_err(|error| ApiError::internal(format!("{error:#}")))
    }

    fn remove_files(&self) -> anyhow::Result<()> {
        use std::io::ErrorKind::{DirectoryNotEmpty, NotFound};
        let mut attempts = 0;
        loop {
            match fs::remove_dir_all(self.paths.swarm()) {
                // Something that is just ending may have written another file.
                Err(e) if e.kind() == DirectoryNotEmpty && attempts < FORGET_ATTEMPTS => {
                    attempts += 1;
                    std::thread::sleep(FORGET_PAUSE);
                }
                Err(e) if e.kind() != NotFound => {
                    return Err(e).with_context(|| format!("cannot remove {}", self.paths.swarm().display()));
                }
                _ => break,
            }
        }
        // Assignments left by an interrupted `swarm leave` could be mistaken for newer ones of this swarm.
        if self.paths.data_root.join("worker").is_dir() {
            WorkerDir::open(&self.paths.data_root)?.clear()?;
        }
        Ok(())
    }
}

/// Asks the managers to delete this node, because it could not start as a manager. Workers have no right to ask for that,
/// and cannot fail this way.
async fn withdraw(managers: &[SocketAddr], identity: &SharedIdentity) {
    if identity.current().role() != Role::Manager {
        return;
    }
    let key = identity.current().node_id().to_string();
    for manager in managers {
        let asked = async {
            let channel = Connector::member(identity.clone()).connect(Target::manager(*manager)).await?;
            let request = pb::RemoveRequest { key: key.clone(), force: true };
            ControlClient::new(channel).remove_node(request).await.map_err(ApiError::from)
        };
        match tokio::time::timeout(RESIGN_TIMEOUT, asked).await {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => tracing::warn!(%error, "the managers still list this node"),
            Err(_) => tracing::warn!(%manager, "the managers still list this node: no answer"),
        }
    }
}
