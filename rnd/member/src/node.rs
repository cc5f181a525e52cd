//! A stored membership, and the parts of it that run.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::{Duration, SystemTime},
};

use certs::{Identity, SharedIdentity, UnlockKey, renewal};
use concurrency::blocking;
use futures::future::OptionFuture;
use manager::{
    run::{Environment, Manager, ManagerConfig, Start},
    store::rewrap,
};
use membership::{
    Addresses, Certificate, Change, Claim, Home, Machine, ManagerStatus, MemberSpec, Observed, Session,
    State, Step, StoredNode, VpnSpec, WorkerStatus,
};
use parking_lot::Mutex;
use proto::{
    error::ApiError,
    model::{OuterAddrs, Role, VpnReport, VpnTable},
};
use tokio::{sync::watch, time::timeout};
use worker::{
    agent::{Links, WorkerDir},
    managers::Managers,
    worker::WorkerSetup,
};

use crate::{Host, LocalManager, Member, Shared, follow::Turn, founding::Origin, local_manager::Status};

/// How long the other managers may take to remove this one.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Node<H: Host> {
    pub shared: Arc<Shared<H>>,
    pub stored: StoredNode,
    pub claim: Claim,
    pub identity: SharedIdentity,
    renewals: watch::Receiver<Arc<Identity>>,
    /// The identity on the disk, and the key that opens it there.
    saved: Arc<Identity>,
    lock: Option<UnlockKey>,
    /// The only key that opens the manager's state. It follows `lock`.
    raft_lock: Arc<Mutex<Option<UnlockKey>>>,
    pub managers: Managers,
    vpn: Option<VpnSpec>,
    /// What it has reported before this start. Only a probe from outside would tell it again that it is behind NAT.
    former_outer: Option<OuterAddrs>,
    running: Option<MemberSpec>,
    pub manager: Option<Manager>,
    pub local_manager: LocalManager,
    /// Those of the running worker, which itself is in the shared state.
    pub links: Option<Links>,
    /// Why the worker has not started.
    failure: Option<ApiError>,
}

/// A full disk must not keep the node out of its swarm. The next start finds these things in the same way.
fn save_if_possible(saved: Result<(), ApiError>) {
    if let Err(error) = saved {
        tracing::warn!(%error, "going on without that file");
    }
}

impl<H: Host> Node<H> {
    pub fn new(
        shared: Arc<Shared<H>>,
        stored: StoredNode,
        identity: Identity,
        lock: Option<UnlockKey>,
    ) -> Self {
        let managers = Managers::default();
        let session = shared.files.worker(WorkerDir::session).ok().flatten().unwrap_or_default();
        managers.learn(identity.node_id(), &session);
        let former_outer = session.node.and_then(|node| node.description?.vpn?.outer?.try_into().ok());
        let identity = SharedIdentity::new(identity);
        Self {
            shared,
            stored,
            claim: Claim::Open,
            renewals: identity.subscribe(),
            saved: identity.current(),
            identity,
            raft_lock: Arc::new(Mutex::new(lock.clone())),
            lock,
            managers,
            vpn: None,
            former_outer,
            running: None,
            manager: None,
            local_manager: LocalManager::default(),
            links: None,
            failure: None,
        }
    }

    pub fn is_manager(&self) -> bool {
        self.identity.current().role() == Role::Manager
    }

    pub fn spec(&self, machine: &Machine) -> MemberSpec {
        MemberSpec::new(&self.stored.addresses, self.stored.table.as_ref(), machine)
    }

    pub fn observe<'a>(&'a self, machine: &'a Machine) -> Observed<'a> {
        let manager = match self.manager.as_ref().map(Manager::store) {
            None => ManagerStatus::Stopped { has_state: self.shared.files.has_raft() },
            Some(store) if store.is_superseded() => ManagerStatus::Superseded,
            Some(store) => ManagerStatus::Running { raft_id: store.raft_id() },
        };
        let stopped = || self.failure.clone().map_or(WorkerStatus::Stopped, WorkerStatus::Failed);
        Observed {
            stored: &self.stored,
            home_file: &self.shared.files.home,
            wireguard_port: self.shared.settings.wireguard_port,
            machine,
            claim: &self.claim,
            certificate: self.certificate(),
            vpn: self.vpn.as_ref(),
            running: self.running,
            manager,
            worker: self.links.as_ref().map_or_else(stopped, worker_status),
        }
    }

    fn certificate(&self) -> Certificate {
        let (me, now) = (self.identity.current(), SystemTime::now());
        let mut hasher = DefaultHasher::new();
        me.cert_pem().hash(&mut hasher);
        let fingerprint = hasher.finish();
        Certificate {
            node: me.node_id().clone(),
            role: me.role(),
            fingerprint,
            is_stored: Arc::ptr_eq(&self.saved, &me) && self.wanted_lock() == *self.raft_lock.lock(),
            is_old: renewal::wait(me.peer(), now, fingerprint as f64 / u64::MAX as f64).is_zero(),
            is_invalid: !me.peer().is_valid_at(now),
            is_of_old_root: me.newest_root().is_ok_and(|newest| me.issuer() != Some(newest)),
        }
    }

    fn vpn_report(&self) -> Option<Box<VpnReport>> {
        let mut report = self.shared.vpn.report(self.vpn.as_ref()?)?;
        let same = self.former_outer.as_ref().filter(|former| former.endpoints == report.outer.endpoints);
        report.outer.is_translated |= same.is_some_and(|former| former.is_translated);
        Some(report)
    }

    /// Passes on what others derive from this node's state.
    pub fn share(&self, machine: &Machine) {
        let mut list = self.managers.list();
        list.own = self.is_manager().then(|| self.spec(machine).own_manager);
        list.given.clone_from(&self.stored.addresses.managers);
        list.table.clone_from(&self.stored.table);
        let report = self.vpn_report();
        if let Some(links) = self.links.as_ref().filter(|links| links.description.borrow().vpn != report) {
            links.description.send_modify(|description| description.vpn = report);
        }
    }

    /// Waits until something that is observed may have changed. Returns the error of a manager that has stopped by itself. Cancel safe.
    pub async fn changed(&mut self) -> Option<ApiError> {
        let (local, lock, is_manager) = (&self.local_manager, self.wanted_lock(), self.is_manager());
        let relocked = local.wait_for(|_| local.wanted_lock().is_some_and(|wanted| wanted != lock));
        let is_running = self.manager.is_some();
        let failed = async { Some(self.manager.as_mut()?.failed().await) };
        let worker = OptionFuture::from(self.links.as_mut().map(Links::changed));
        let vpn = self.shared.vpn.status();
        let paths = async {
            let mut status = vpn?;
            status.mark_unchanged();
            status.changed().await.ok()
        };
        tokio::select! {
            Some(error) = failed => return Some(error.into()),
            () = relocked, if is_running && is_manager => {}
            Some(()) = worker => {}
            Some(()) = paths => {}
            Ok(()) = self.renewals.changed() => {}
        }
        None
    }

    fn wanted_lock(&self) -> Option<UnlockKey> {
        self.local_manager.wanted_lock().unwrap_or_else(|| self.lock.clone()).filter(|_| self.is_manager())
    }

    pub async fn step(&mut self, step: Step) -> Result<(), ApiError> {
        match step {
            Step::SaveCertificate => self.save_locked(self.wanted_lock())?,
            Step::SaveAddresses(addresses) => self.save_addresses(*addresses),
            Step::SaveHome(home) => self.save_home(home),
            Step::Win { keeps_tasks } => {
                if !keeps_tasks {
                    self.shared.files.worker(WorkerDir::forget_tasks)?;
                }
                self.claim = Claim::Won;
            }
            Step::Lose(refusal) => self.lose(refusal).await,
            Step::SetVpn(spec) => self.set_vpn(spec.map(|spec| *spec)).await?,
            Step::Stop => self.stop(Change::Moving).await,
            Step::StartManager(spec) => self.start_manager(spec, Start::Again).await?,
            Step::RemoveManager => {
                tracing::info!("this node is no longer a manager");
                self.stop_manager(Status::Stopped).await;
                self.shared.files.forget_raft()?;
            }
            Step::StartWorker(spec) => self.start_worker(spec).await?,
            Step::Outrank => self.outrank().await?,
        }
        Ok(())
    }

    /// What only the first start of a membership needs. The plan does the rest.
    pub async fn begin(
        &mut self,
        origin: Origin,
        table: Option<VpnTable>,
        machine: &Machine,
    ) -> Result<(), ApiError> {
        self.claim = Claim::Won;
        let start = match (origin, table) {
            (Origin::Init(bootstrap), _) => Start::First(bootstrap),
            (Origin::Restore(_), _) => Start::Restored,
            (Origin::Join(managers), None) => Start::Joining(managers),
            (Origin::Join(_), Some(table)) => {
                self.set_vpn(Some(self.observe(machine).vpn_spec(&table))).await?;
                Start::Joining(self.shared.vpn.reach_managers(&table).await?)
            }
        };
        if self.is_manager() { self.start_manager(self.spec(machine), start).await } else { Ok(()) }
    }

    /// The machine may stop between any two of these writes, so the manager's state opens with both keys meanwhile.
    pub fn save_locked(&mut self, lock: Option<UnlockKey>) -> Result<(), ApiError> {
        let (me, files) = (self.identity.current(), &self.shared.files);
        let rewraps = self.is_manager() && files.has_raft() && lock != *self.raft_lock.lock();
        if rewraps {
            blocking(|| rewrap(&files.raft(), self.lock.as_ref(), &[self.lock.as_ref(), lock.as_ref()]))?;
        }
        blocking(|| files.certificates(lock.clone()).save(&me))?;
        self.saved = me;
        self.lock.clone_from(&lock);
        if rewraps {
            blocking(|| rewrap(&files.raft(), lock.as_ref(), &[lock.as_ref()]))?;
            tracing::info!("the manager's state is locked as the swarm requires");
        }
        *self.raft_lock.lock() = lock;
        Ok(())
    }

    pub fn save_addresses(&mut self, addresses: Addresses) {
        let (from, to) = (self.stored.addresses.advertise_addr, addresses.advertise_addr);
        if from != to {
            tracing::warn!(%from, %to, "this machine has a new address");
        }
        save_if_possible(self.shared.files.save_addresses(&addresses));
        self.shared.state.send_modify(|state| {
            if let State::Member(member) = state {
                member.addresses.clone_from(&addresses);
            }
        });
        self.stored.addresses = addresses;
    }

    fn save_home(&mut self, home: Home) {
        save_if_possible(self.shared.files.save_home(&home));
        self.stored.home = Some(home);
    }

    async fn lose(&mut self, refusal: ApiError) {
        tracing::error!(error = %refusal, "cannot run as this node");
        self.stop(Change::GivingWay).await;
        if self.vpn.take().is_some() {
            self.shared.vpn.remove(&*self.shared.host, false).await;
        }
        let mut home = self.stored.home.clone().unwrap_or_default();
        home.refusal = Some(refusal.clone());
        self.save_home(home);
        save_if_possible(self.shared.files.worker(WorkerDir::forget_tasks));
        self.shared.host.leave(None).await;
        self.claim = Claim::Lost(refusal);
    }

    async fn set_vpn(&mut self, spec: Option<VpnSpec>) -> Result<(), ApiError> {
        let Shared { host, files, vpn, .. } = &*self.shared;
        self.stored.table = spec.as_ref().map(|spec| spec.table.clone());
        if self.stored.table.as_ref() != self.vpn.as_ref().map(|running| &running.table) {
            save_if_possible(files.save_table(self.stored.table.clone()));
        }
        match spec.clone() {
            Some(spec) => vpn.set(&**host, spec).await?,
            None => vpn.remove(&**host, true).await,
        }
        self.vpn = spec;
        Ok(())
    }

    /// Replaces one that runs.
    pub async fn start_manager(&mut self, spec: MemberSpec, start: Start) -> Result<(), ApiError> {
        if self.manager.is_some() {
            self.stop_manager(Status::Stopped).await;
        }
        self.running = Some(spec);
        let (managers, raft_lock) = (self.managers.clone(), self.raft_lock.clone());
        let settings = &self.shared.settings;
        let config = ManagerConfig {
            dir: self.shared.files.raft(),
            identity: self.identity.clone(),
            listen_addr: spec.listen_addr,
            advertise_addr: spec.advertise_addr,
            loops: settings.loops,
            unlock: self.lock.clone(),
            limits: settings.limits,
            hints: Arc::new(move |node| managers.hint(node)),
            environment: Environment {
                database: settings.database.clone(),
                is_locked_with: Some(Arc::new(move |key| raft_lock.lock().as_ref() == key)),
                ..Environment::default()
            },
        };
        match self.shared.host.start_manager(config, start).await {
            Ok(manager) => {
                self.local_manager.set(Status::Running(manager.store().clone(), manager.local()));
                self.manager = Some(manager);
                Ok(())
            }
            Err(error) => Err(self.fail_manager(error).await),
        }
    }

    pub async fn fail_manager(&mut self, error: ApiError) -> ApiError {
        self.stop_manager(Status::Failed(error.clone())).await;
        self.shared.host.manager_failed(&error).await;
        error
    }

    async fn stop_manager(&mut self, status: Status) {
        self.local_manager.set(status);
        if let Some(manager) = self.manager.take() {
            manager.shutdown().await;
        }
    }

    async fn start_worker(&mut self, spec: MemberSpec) -> Result<(), ApiError> {
        self.running = Some(spec);
        let Shared { host, vpn, state, .. } = &*self.shared;
        let mut description = host.describe(&spec);
        description.vpn = self.vpn_report();
        let (identity, managers) = (self.identity.clone(), self.managers.clone());
        let vpn = vpn.underlay.subscribe();
        let setup = WorkerSetup { spec, identity: identity.clone(), description, managers, vpn };
        let started = host.start_worker(setup).await;
        self.failure = started.as_ref().err().cloned();
        let (worker, links) = started?;
        self.links = Some(links.clone());
        let (addresses, local_manager) = (self.stored.addresses.clone(), self.local_manager.clone());
        state.send_replace(State::Member(Member { addresses, identity, local_manager, worker, links }));
        Ok(())
    }

    async fn stop_worker(&mut self, change: Change) {
        self.links = None;
        if let Some(worker) = self.shared.begin(change) {
            self.shared.host.stop_worker(worker).await;
        }
        self.managers.list().connected = None;
    }

    pub async fn stop(&mut self, change: Change) {
        self.stop_worker(change).await;
        self.stop_manager(Status::Stopped).await;
        self.running = None;
    }

    async fn outrank(&mut self) -> Result<(), ApiError> {
        let Some(generation) = self.links.as_ref().and_then(|links| *links.outranked_by.borrow()) else {
            return Ok(());
        };
        tracing::warn!(generation, "other nodes know a later start of this node; starting gossip again");
        self.shared.files.worker(|dir| dir.skip_generations(generation))?;
        self.stop_worker(Change::Resuming).await;
        Ok(())
    }

    pub async fn turn(&mut self, turn: Turn) -> Result<(), ApiError> {
        if turn.identity.node_id() != self.identity.current().node_id() {
            return Err(ApiError::precondition("this node has joined another swarm meanwhile"));
        }
        tracing::info!(manager = %turn.manager, "following another manager");
        self.stop(Change::Following).await;
        self.identity.replace(Identity::clone(&turn.identity));
        self.stored.table = turn.table.unwrap_or(self.stored.table.take());
        self.stored.addresses.managers = vec![turn.manager];
        self.stored.addresses.followed_epoch = turn.epoch;
        self.managers.list().listed.clear();
        let files = &self.shared.files;
        files.save_addresses(&self.stored.addresses)?;
        files.worker(WorkerDir::forget_managers)?;
        if turn.goes_back { files.worker(WorkerDir::forget_epoch) } else { Ok(()) }
    }

    /// Leaves Raft, stops the tasks, and removes the networks.
    pub async fn leave(mut self, worker: Option<H::Worker>) {
        let has_peers = |manager: &&Manager| manager.store().metrics().members.len() > 1;
        if let Some(manager) = self.manager.as_ref().filter(has_peers) {
            let left = timeout(RESIGN_TIMEOUT, manager.leave(&self.identity)).await;
            if let Err(error) = left.unwrap_or_else(|_| Err(ApiError::timeout("none has answered"))) {
                tracing::warn!(%error, "leaving although the other managers have not removed this one");
            }
            self.stop_manager(Status::Stopped).await;
        }
        self.links = None;
        self.shared.host.leave(worker).await;
        self.stop_manager(Status::Stopped).await;
    }
}

fn worker_status(links: &Links) -> WorkerStatus {
    let status = links.status.borrow();
    if let Some(refusal) = &status.refusal {
        return WorkerStatus::Refused(refusal.clone());
    }
    // A message from before this session may be older than what is stored.
    let message = status.manager.and(links.session.borrow().clone());
    let session = message.and_then(|message| Session::new(&message, links.outranked_by.borrow().is_some()));
    session.map_or(WorkerStatus::Disconnected, WorkerStatus::Connected)
}
