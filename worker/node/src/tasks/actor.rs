//! The actor for one workload: repeatedly asks [`lifecycle::next`] what to do, does it, and reports the
//! status.

use std::{future::pending, sync::Arc, time::Duration};

use gossip::EndpointState;
use image::{Credentials, ImagePin};
use proto::{
    error::ApiError,
    model::{
        ContainerId, ContainerSpec, Health, MountKind, NetworkDriver, Owner, TaskState, TaskStatus,
        Timestamp, Workload, WorkloadId,
    },
    parse::Reference,
};
use runtime::{
    Container, ContainerFile, ContainerRecord, ContainerState, ExitStatus, Freshness, NewContainer,
    RuntimeError, TaskRef,
};
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use super::{
    TaskNetwork, access,
    advertise::{self, records},
    expanded_spec,
    families::Families,
    files,
    health::{HealthState, Monitor, since},
    lifecycle::{self, Action, Advertised, ContainerPhase, Goal, Observed},
    listening::{self, Awaited},
    pull::{self, PullProgress},
    start_limit::{OUTSIDE_AFTER, Permit},
    supervisor::Deps,
};
use crate::host_gateway;

/// How long clients may take to connect that were answered: if they did not hear it, they ask again after a
/// second.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The first pause between two looks whether they have. It doubles, because each look walks through all
/// connections of the machine.
const HANDSHAKE_POLL: Duration = Duration::from_millis(10);

/// When a client has repeated a first packet that got no answer: after a second, and a little.
const SYN_RETRY: Duration = Duration::from_millis(1200);
/// How many of them a drain waits for, if the task keeps dropping them.
const SYN_RETRIES: usize = 3;

/// Delay before a failed step is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// Minimum interval between progress reports, since each is an entry in the managers' log.
const PULL_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A task that waits longer reports it. Shorter waits are not worth an entry in the managers' log.
const PERMIT_REPORT_DELAY: Duration = Duration::from_secs(1);

/// Why a step failed.
enum Failure {
    /// The task ends in this state, with this error.
    Ends(TaskState, ApiError),
    /// It was told to stop before it had a container.
    Unwanted,
    /// The step is repeated later.
    Again(String),
}

type Step = Result<(), Failure>;

/// Whether anonymous volumes go with their container.
#[derive(Clone, Copy)]
enum Volumes {
    Keep,
    Remove,
}

pub(super) struct Actor {
    deps: Arc<Deps>,
    /// The workload as last wanted.
    workload: Arc<Workload>,
    desired: watch::Receiver<Option<Arc<Workload>>>,
    container: Option<ContainerRecord>,
    state: Option<watch::Receiver<ContainerState>>,
    network: Option<TaskNetwork>,
    /// Whether there may be a sandbox that this actor has not created or adopted.
    maybe_network: bool,
    advertised: Advertised,
    /// Monitors the running container, if it has a health check or has to be waited for.
    health: Option<Monitor>,
    families: Families,
    status: TaskStatus,
    /// Why its start has failed.
    failure: Option<ApiError>,
    /// Its container was created before this actor.
    adopted: bool,
    /// Its image, from when it was fetched until there is a container.
    fetched: Option<ImagePin>,
    /// What it runs without.
    access_note: Option<String>,
    /// Why its image may not be the one that its user expects.
    image_note: Option<String>,
    found: bool,
    /// Held until the task has settled for the first time.
    settling: Option<mpsc::Sender<()>>,
}

impl Actor {
    pub(super) fn new(
        deps: Arc<Deps>,
        workload: Arc<Workload>,
        desired: watch::Receiver<Option<Arc<Workload>>>,
        found: Option<Container>,
        settling: Option<mpsc::Sender<()>>,
    ) -> Self {
        let state = found.as_ref().and_then(|c| deps.runtime.watch(&c.record.id).ok());
        Self {
            status: workload.status.clone(),
            maybe_network: found.is_some(),
            found: found.is_some(),
            container: found.map(|c| c.record),
            state,
            network: None,
            advertised: Advertised::Nothing,
            health: None,
            families: Families::default(),
            fetched: None,
            access_note: None,
            image_note: None,
            failure: None,
            adopted: false,
            deps,
            workload,
            desired,
            settling,
        }
    }

    /// Runs until the workload is deleted, or has ended while the machine goes down.
    pub(super) async fn run(mut self) -> WorkloadId {
        loop {
            if let Some(workload) = self.desired.borrow_and_update().clone() {
                self.workload = workload;
            }
            let observed = self.observed();
            let action = lifecycle::next(&observed);
            tracing::debug!(workload = %self.workload.id, ?action, ?observed, "task");
            match action {
                Action::Wait if self.deps.closing.is_cancelled() && self.status.state.is_terminal() => {
                    return self.workload.id.clone();
                }
                Action::Wait => {
                    // A task with unknown health has not settled: other nodes must not forget it in the
                    // meantime.
                    if observed.health != Health::Starting {
                        self.settling = None;
                    }
                    self.report_waiting();
                    self.next_change().await;
                    self.follow_families().await;
                }
                Action::Delete => match self.delete(self.volume_policy()).await {
                    Ok(()) => return self.workload.id.clone(),
                    Err(failure) => self.fail(failure).await,
                },
                _ => {
                    if let Err(failure) = self.perform(action).await {
                        self.fail(failure).await;
                    }
                }
            }
        }
    }

    fn observed(&mut self) -> Observed {
        let held = match self.state.as_mut().map(|s| s.borrow_and_update().clone()) {
            None => ContainerPhase::Nothing,
            Some(ContainerState::Created { .. }) => ContainerPhase::Created,
            Some(ContainerState::Running { .. }) => ContainerPhase::Running,
            Some(ContainerState::Exited(end)) => {
                ContainerPhase::Exited { code: end.code, lost: !end.error.is_empty() }
            }
        };
        Observed {
            goal: Goal::of(self.desired.borrow().as_deref()),
            held,
            // A sandbox from an earlier start only counts when it has to be removed, not when one is needed.
            network: self.network.is_some()
                || (self.maybe_network && (self.status.state.is_terminal() || self.found_exited(held))),
            advertised: self.advertised,
            // An unhealthy container that a user started by hand is reported but not stopped.
            health: match &mut self.health {
                Some(monitor) if self.workload.task().is_some() => monitor.finding.borrow_and_update().health,
                Some(_) | None => Health::Healthy,
            },
            reported: self.status.state,
            found: self.found,
        }
    }

    fn report_waiting(&mut self) {
        let note = self.note();
        if self.status.state == TaskState::Starting && !note.is_empty() && self.status.message != note {
            self.report_with(TaskState::Starting, &note);
        }
    }

    /// The health monitor's message for the task's status.
    fn note(&self) -> String {
        self.health.as_ref().map(|m| m.finding.borrow().note.clone()).unwrap_or_default()
    }

    fn found_exited(&self, held: ContainerPhase) -> bool {
        self.found && matches!(held, ContainerPhase::Exited { .. })
    }

    /// Waits for a change of what is wanted, of the container or of its health.
    async fn next_change(&mut self) {
        tokio::select! {
            () = changed(self.state.as_mut()) => {}
            () = changed(self.health.as_mut().map(|monitor| &mut monitor.finding)) => {}
            () = self.families.due(), if self.advertised == Advertised::Ready => {}
            () = changed(Some(&mut self.desired)) => {}
        }
    }

    async fn perform(&mut self, action: Action) -> Step {
        match action {
            Action::Fetch => {
                self.report(TaskState::Preparing);
                self.fetched = self.image().await?;
                self.report(TaskState::Ready);
                Ok(())
            }
            Action::Prepare => self.prepare().await,
            Action::Ready => {
                self.report(TaskState::Ready);
                Ok(())
            }
            Action::Adopt => self.adopt().await,
            Action::Start => self.start().await,
            Action::Announce => self.announce().await,
            Action::Drain => self.drain().await,
            Action::Stop => self.stop().await,
            Action::Finish(state) => self.finish(state).await,
            Action::CleanUp => {
                self.clean_up().await;
                Ok(())
            }
            Action::Discard => {
                self.clean_up().await;
                // What it has written before the machine went down may be the only copy.
                self.delete(Volumes::Keep).await
            }
            Action::Delete | Action::Wait => Ok(()),
        }
    }

    async fn fail(&mut self, failure: Failure) {
        match failure {
            Failure::Ends(state, error) => {
                // A task's status has one line for both.
                self.status.err = match &error.help {
                    Some(help) => format!("{}; {help}", error.message),
                    None => error.message.clone(),
                };
                tracing::warn!(workload = %self.workload.id, err = %self.status.err, "task {state}");
                self.clean_up().await;
                self.failure = Some(error);
                let step =
                    if state == TaskState::Rejected { TaskState::Preparing } else { TaskState::Starting };
                self.report_with(state, step.message());
            }
            Failure::Unwanted => {
                self.clean_up().await;
                self.report(TaskState::Shutdown);
            }
            Failure::Again(why) => {
                tracing::warn!(workload = %self.workload.id, %why, "trying again in a second");
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    fn report(&mut self, state: TaskState) {
        self.report_with(state, state.message());
    }

    /// States never go back: a task that a reboot has set back is reported again once it runs.
    fn report_with(&mut self, state: TaskState, message: &str) {
        if state < self.status.state {
            return;
        }
        self.status.state = state;
        self.status.message = message.to_owned();
        self.status.at = Timestamp::now();
        if !self.deps.closing.is_cancelled() {
            self.deps.reports.publish(&self.workload, self.status.clone(), self.failure.clone());
        }
    }

    async fn prepare(&mut self) -> Step {
        self.report(TaskState::Accepted);
        self.report(TaskState::Preparing);
        // Pulled before waiting for the start limit, so that a slow registry does not block other tasks.
        let _image = match self.fetched.take() {
            // The slot has no running task now, so the registry is not asked again.
            Some(fetched) => Some(fetched),
            None => self.image().await?,
        };
        let _permit = self.permit(TaskState::Preparing).await.ok_or(Failure::Unwanted)?;
        let deps = self.deps.clone();
        let spec = self.complete_spec().await.map_err(rejected)?;
        let files = self.files(&spec)?;
        // A container started by hand keeps its id, and its files from earlier runs.
        let id = match &self.workload.owner {
            Owner::User { container, .. } | Owner::Runtime { container, .. } => container.clone(),
            Owner::Task(_) => ContainerId::random(),
        };
        self.maybe_network = true;
        let network = deps.network.up(&self.workload, &id).await.map_err(rejected)?;
        // Other nodes learn the addresses while the container is being created.
        self.advertised = Advertised::Starting;
        for record in self.records(EndpointState::Starting) {
            deps.gossip.publish(record).await;
        }
        let config = NewContainer {
            id: id.clone(),
            name: self.workload.name.clone(),
            task: self.workload.task().map(|task| TaskRef {
                task: task.id.clone(),
                service: task.service_id.clone(),
                service_name: task.service_name.clone(),
                node: deps.node.id.clone(),
            }),
            spec,
            limits: self.workload.limits,
            netns: network.netns.clone(),
            shared: network.shared.clone(),
            addrs: network.addrs.clone(),
            name_servers: network.name_servers,
            files,
            auto_remove: matches!(self.workload.owner, Owner::User { auto_remove: true, .. }),
        };
        let Some(made) = self.create(config).await? else { return Ok(()) };
        deps.network.created(&self.workload, &id).await;
        self.status.container_id = id.to_string();
        self.status.ports = network.host_ports.clone();
        self.network = Some(network);
        self.state = Some(deps.runtime.watch(&id).map_err(rejected)?);
        self.container = Some(made.record);
        (self.found, self.adopted) = (false, false);
        self.report(TaskState::Ready);
        Ok(())
    }

    /// Creates the container; none if the task has ended meanwhile. A mount may hang for good, and cannot be called off. A task
    /// that is told to stop then ends at once, since its successor waits for that, and it will never start.
    async fn create(&mut self, config: NewContainer) -> Result<Option<Container>, Failure> {
        let runtime = self.deps.runtime.clone();
        let mut creating = runtime.create(config);
        if self.workload.task().is_none() || !self.has_mounts() {
            return creating.await.map(Some).map_err(rejected);
        }
        if let Ok(made) = timeout(OUTSIDE_AFTER, &mut creating).await {
            return made.map(Some).map_err(rejected);
        }
        self.report_with(TaskState::Preparing, "waiting for its mounts");
        tokio::select! {
            made = &mut creating => return made.map(Some).map_err(rejected),
            () = unwanted(&mut self.desired) => {}
        }
        self.fail(Failure::Unwanted).await;
        if let Ok(made) = creating.await {
            self.state = runtime.watch(&made.record.id).ok();
            self.container = Some(made.record);
        }
        Ok(None)
    }

    fn has_mounts(&self) -> bool {
        self.workload.spec.mounts.iter().any(|mount| mount.kind != MountKind::Tmpfs)
    }

    /// Whether a file server or a plugin may hold up its start.
    fn depends_on_outside(&self) -> bool {
        let assigned = self.deps.assigned.borrow();
        let mut networks = self.workload.endpoints.iter().filter_map(|e| assigned.networks.get(&e.network));
        self.has_mounts() || networks.any(|network| matches!(network.spec.driver, NetworkDriver::Plugin(_)))
    }

    /// The container spec as the runtime needs it: with the node's defaults, and without templates.
    async fn complete_spec(&mut self) -> Result<ContainerSpec, ApiError> {
        let defaults = self.deps.defaults.borrow().clone();
        let mut spec = expanded_spec(&self.workload, &self.deps.assigned.borrow())?;
        spec.env.extend(self.workload.task().iter().flat_map(|task| task.generic_resources.environment()));
        if self.workload.task().is_some() {
            self.access_note = access::restrict(&mut spec.machine, &defaults.grants, &self.node_name())?;
        }
        defaults.complete(&mut spec);
        host_gateway::fill_in(&mut spec, &*self.deps.network).await?;
        Ok(spec)
    }

    /// Its secrets and configs.
    fn files(&mut self, spec: &ContainerSpec) -> Result<Vec<ContainerFile>, Failure> {
        let assigned = self.deps.assigned.borrow().clone();
        match files::of(self.workload.task().map(|task| &**task), spec, &assigned) {
            Ok(files) => Ok(files),
            Err(files::Missing::Yet(what)) => {
                let why = format!("waiting for {what} from the managers");
                self.report_with(TaskState::Preparing, &why);
                Err(Failure::Again(why))
            }
            Err(files::Missing::Never(why)) => Err(rejected(ApiError::invalid(why))),
        }
    }

    async fn adopt(&mut self) -> Step {
        let Some(container) = &self.container else { return Ok(()) };
        let adopted = self.deps.network.adopt(&self.workload, &container.id).await;
        let network = adopted.map_err(|e| Failure::Again(format!("cannot restore its sandbox: {e}")))?;
        self.status.container_id = container.id.to_string();
        self.status.ports = network.host_ports.clone();
        self.network = Some(network);
        (self.found, self.adopted) = (false, true);
        // A task that was reported as running was healthy, and stays so until a check fails. Others are
        // checked at once, since the stored assignments may be older than their last report.
        let was_running = self.workload.task().is_some() && self.status.state == TaskState::Running;
        self.watch_health(was_running.then_some(Health::Healthy)).await;
        Ok(())
    }

    /// Starts the health checks of a running container or, without any, waits until it listens.
    async fn watch_health(&mut self, known: Option<Health>) {
        let Some(container) = &self.container else { return };
        let running = self.state.as_ref().and_then(|s| match &*s.borrow() {
            ContainerState::Running { started_at, .. } => Some(*started_at),
            _ => None,
        });
        if let (Some(check), Some(started_at)) = (&container.health, running) {
            let runtime = self.deps.runtime.clone();
            self.health =
                Some(Monitor::start(runtime, container.id.clone(), check.clone(), started_at, known));
        } else if container.health.is_none() && known != Some(Health::Healthy) {
            self.health = self.listening(known.is_none()).await;
        }
    }

    async fn start(&mut self) -> Step {
        let Some(container) = &self.container else { return Ok(()) };
        let id = container.id.clone();
        // Not wanted any more; the next call of `next` decides what to do instead.
        let Some(_permit) = self.permit(TaskState::Starting).await else { return Ok(()) };
        self.report(TaskState::Starting);
        self.deps.runtime.start(&id).await.map_err(|error| {
            let message = format!("starting container failed: {error}");
            Failure::Ends(TaskState::Failed, ApiError { message, ..error.into() })
        })?;
        self.until(|state| !matches!(state, ContainerState::Created { .. })).await;
        self.watch_health(Some(Health::Starting)).await;
        Ok(())
    }

    /// Waits until the container reaches a state.
    async fn until(&mut self, reached: impl FnMut(&ContainerState) -> bool) {
        if let Some(state) = &mut self.state {
            // An error means that the container was deleted.
            let _ = state.wait_for(reached).await;
        }
    }

    /// Tells the other nodes if a ready task has begun to listen on IPv4 only, or has ceased to.
    async fn follow_families(&mut self) {
        if self.advertised == Advertised::Ready && self.families.have_changed().await {
            self.tell_ports();
            for record in self.records(EndpointState::Ready) {
                self.deps.gossip.publish(record).await;
            }
            if self.note_families() {
                self.report_with(self.status.state, &self.status.message.clone());
            }
        }
    }

    /// Puts the families into its status, and returns whether that has changed.
    fn note_families(&mut self) -> bool {
        let (status, now) =
            (&mut self.status, [false, true].map(|by_mesh| self.families.is_ipv4_only(by_mesh)));
        let before = [status.ipv4_only, status.ipv4_only_by_mesh];
        [status.ipv4_only, status.ipv4_only_by_mesh] = now;
        before != now
    }

    fn has_host_ports(&self) -> bool {
        self.network.as_ref().is_some_and(|network| !network.host_ports.is_empty())
    }

    /// Has its published ports follow the families on which it listens.
    fn tell_ports(&self) {
        if self.has_host_ports() {
            self.deps.network.set_ipv4_only(&self.workload.id, self.families.is_ipv4_only(true));
        }
    }

    async fn announce(&mut self) -> Step {
        let is_reached = self.has_host_ports() || !self.records(EndpointState::Ready).is_empty();
        let netns = self.network.as_ref().filter(|_| is_reached).and_then(|network| network.netns.clone());
        self.families = Families::of(netns).await;
        self.tell_ports();
        let confirmed = advertise::publish(&self.deps.gossip, self.records(EndpointState::Ready)).await;
        if !confirmed.all {
            tracing::warn!(workload = %self.workload.id, missing = ?confirmed.missing, "not all nodes have confirmed the endpoint yet");
        }
        self.advertised = Advertised::Ready;
        self.note_families();
        if let Some(pid) = self.state.as_ref().and_then(|s| s.borrow().pid()) {
            self.status.pid = u32::try_from(pid).unwrap_or(0);
        }
        let notes = [self.access_note.clone(), self.image_note.clone()].into_iter().flatten();
        let notes = notes.chain([self.note()]).filter(|note| !note.is_empty());
        let note = notes.collect::<Vec<_>>().join("; ");
        let message = match note.is_empty() {
            // The notes of its start still hold.
            true if self.adopted && self.status.state == TaskState::Running => self.status.message.clone(),
            true => TaskState::Running.message().to_owned(),
            false => note,
        };
        self.report_with(TaskState::Running, &message);
        Ok(())
    }

    fn records(&self, state: EndpointState) -> Vec<gossip::EndpointRecord> {
        let names: Vec<String> = match &self.container {
            None => Vec::new(),
            Some(c) if c.hostname == c.id.short() => vec![c.hostname.clone()],
            Some(c) => vec![c.id.short().to_owned(), c.hostname.clone()],
        };
        let workload = self.deps.network.with_addresses(&self.workload);
        let mut all = records(&workload, &self.deps.node.id, &self.deps.assigned.borrow(), &names, state);
        for record in &mut all {
            record.ipv4_only = self.families.is_ipv4_only(record.addrs == workload.ingress_addrs);
        }
        all
    }

    /// Makes sure that the image is present and, for a task, as new as its tag. Pins it while the result is
    /// held. Aborts the pull if the task is no longer wanted.
    async fn image(&mut self) -> Result<Option<ImagePin>, Failure> {
        let deps = self.deps.clone();
        let own = match &self.workload.owner {
            Owner::User { container, .. } => deps.runtime.image_of(container),
            Owner::Runtime { .. } | Owner::Task(_) => None,
        };
        let image = own.unwrap_or_else(|| self.workload.spec.image.clone());
        let credentials = self.workload.spec.pull_auth.clone().filter(|auth| {
            image.parse::<Reference>().is_ok_and(|reference| reference.registry() == auth.server)
        });
        let credentials = credentials.map(|a| Credentials { username: a.username, password: a.password });
        let seen = PullProgress::default();
        let on_progress = |progress| seen.record(progress);
        let is_task = self.workload.task().is_some();
        let pulling = async {
            let freshness = match is_task {
                true => deps.runtime.refresh_image(&image, credentials.clone(), &on_progress).await,
                false => Freshness::Current,
            };
            if let Freshness::Missing(error) = freshness {
                return Err(error.into());
            }
            deps.runtime
                .ensure_image(&image, credentials, &on_progress)
                .await
                .map(|(_, hold)| (freshness, hold))
        };
        tokio::pin!(pulling);
        let mut ticks = tokio::time::interval(PULL_REPORT_INTERVAL);
        ticks.reset();
        loop {
            tokio::select! {
                pulled = &mut pulling => return match pulled {
                    Ok((freshness, hold)) => {
                        self.image_note = pull::note(&freshness);
                        Ok(hold)
                    }
                    Err(error) => Err(self.no_image(error)),
                },
                _ = ticks.tick() => {
                    if let Some(progress) = seen.summary() {
                        self.report_with(TaskState::Preparing, &format!("pulling {image}: {progress}"));
                    }
                }
                () = unwanted(&mut self.desired) => return Err(Failure::Unwanted),
            }
        }
    }

    /// As the managers know it, since it may have changed.
    fn node_name(&self) -> String {
        let assigned = self.deps.assigned.borrow();
        let described = assigned.node.as_ref().and_then(|node| node.description.as_ref());
        described.map_or(&self.deps.node.hostname, |node| &node.hostname).clone()
    }

    fn no_image(&self, error: RuntimeError) -> Failure {
        let help = format!("or load the image on {}: rnctl load or rnctl import", self.node_name());
        rejected(ApiError::from(error).help(help))
    }

    /// Waits until this task may be created or started; none if it is no longer wanted.
    async fn permit(&mut self, state: TaskState) -> Option<Permit> {
        let starts = self.deps.starts.clone();
        let taken = starts.permits().acquire_owned();
        tokio::pin!(taken);
        let mut reported = false;
        loop {
            tokio::select! {
                biased;
                // The semaphore is never closed.
                taken = &mut taken => return Some(Permit::new(taken.ok()?, self.depends_on_outside())),
                () = unwanted(&mut self.desired) => return None,
                () = sleep(PERMIT_REPORT_DELAY), if !reported => {
                    reported = true;
                    let message = format!(
                        "waiting for other tasks to start: this node starts only {} at a time",
                        starts.at_once()
                    );
                    self.report_with(state, &message);
                }
            }
        }
    }

    /// Waits for a running container without a health check to listen. None = it is ready at once, because
    /// there is nothing to wait for, this machine cannot tell, or a user started it by hand. `found`: it has
    /// survived a restart of the daemon, and part of its time is over.
    async fn listening(&self, found: bool) -> Option<Monitor> {
        let limit = self.deps.listen_timeout;
        // Jobs do not serve clients.
        if limit.is_zero() || self.workload.task().is_none_or(|task| task.job) {
            return None;
        }
        let (pid, started_at) = match &*self.state.as_ref()?.borrow() {
            ContainerState::Running { pid, started_at } => (*pid, *started_at),
            _ => return None,
        };
        let image = self.deps.runtime.resolve_image(&self.container.as_ref()?.image_id).await;
        let exposed = image.map(|image| image.document.config.exposed_ports).unwrap_or_default();
        let awaited = Awaited::of(&self.workload, exposed.keys().map(String::as_str))?;
        match self.deps.network.sockets(self.network.as_ref()?.netns.as_deref(), pid).await {
            Ok(sockets) => {
                let gone = if found { since(started_at) } else { Duration::ZERO };
                Some(listening::watch(awaited, sockets, limit.saturating_sub(gone), limit))
            }
            Err(why) => {
                tracing::debug!(workload = %self.workload.id, %why, "cannot check whether it listens on its ports: assuming that it is ready");
                None
            }
        }
    }

    async fn drain(&mut self) -> Step {
        let confirmed = advertise::publish(&self.deps.gossip, self.records(EndpointState::Draining)).await;
        if !confirmed.all {
            tracing::warn!(workload = %self.workload.id, missing = ?confirmed.missing, "not all nodes have confirmed that the endpoint is draining");
        }
        // Nothing takes over from a container started by hand. Clients are refused a moment later anyway, and
        // its user waits.
        if self.workload.task().is_some() {
            self.await_turned_away().await;
            let _ = timeout(HANDSHAKE_TIMEOUT, self.finish_handshakes()).await;
        }
        self.advertised = Advertised::Draining;
        Ok(())
    }

    /// Waits for clients that have found the task's queue of connections full. They ask again at the same task, whatever the
    /// load balancers say by then.
    async fn await_turned_away(&self) {
        let Some(netns) = self.network.as_ref().and_then(|network| network.netns.as_deref()) else { return };
        let mut awaited = 0;
        for _ in 0..SYN_RETRIES {
            let now = self.deps.network.overflows(netns).await;
            if std::mem::replace(&mut awaited, now) == now {
                return;
            }
            sleep(SYN_RETRY).await;
        }
    }

    /// Waits for clients that the task has answered, and that have yet to say that they heard it: once its
    /// program listens no more, they are refused. In the node's own network they may be anybody's.
    async fn finish_handshakes(&self) {
        let Some(netns) = self.network.as_ref().and_then(|network| network.netns.as_deref()) else { return };
        let mut waiting = self.deps.network.half_open(netns).await;
        let mut pause = HANDSHAKE_POLL;
        while !waiting.is_empty() {
            sleep(pause).await;
            pause *= 2;
            // Others may still come, by a port of this node or by an address that they remember.
            let now = self.deps.network.half_open(netns).await;
            waiting.retain(|connection| now.contains(connection));
        }
    }

    async fn stop(&mut self) -> Step {
        if let Some(monitor) = &self.health {
            monitor.stop();
        }
        let Some(container) = &self.container else { return Ok(()) };
        // The user may have changed signal and grace period since the container was created.
        let spec = &self.workload.spec;
        let grace = spec.stop_grace_period.map_or(container.stop_grace_ms, |grace| grace.0);
        let signal = proto::parse::signal::number(&spec.stop_signal).unwrap_or(container.stop_signal);
        let (id, grace) = (container.id.clone(), Duration::from_millis(grace));
        let by_hand = self.workload.task().is_none();
        let stopped = tokio::select! {
            stopped = self.deps.runtime.stop(&id, signal, grace) => stopped,
            // A second stop request may shorten the grace period.
            Ok(()) = self.desired.changed(), if by_hand => return Ok(()),
        };
        match stopped {
            Ok(_) => {
                self.until(|state| matches!(state, ContainerState::Exited(_))).await;
                Ok(())
            }
            // Gone already.
            Err(RuntimeError::NoSuchContainer(_)) => {
                (self.container, self.state) = (None, None);
                Ok(())
            }
            Err(error) => Err(Failure::Again(format!("cannot stop it: {error}"))),
        }
    }

    async fn finish(&mut self, state: TaskState) -> Step {
        let is_interrupted = state == TaskState::Shutdown && self.deps.closing.is_cancelled();
        if let Some(container) = self.container.as_ref().filter(|_| is_interrupted) {
            let noted = self.deps.runtime.note_interrupted(&container.id);
            noted.map_err(|error| Failure::Again(format!("cannot store why it has ended: {error}")))?;
        }
        self.clean_up().await;
        self.status.pid = 0;
        let end = self.state.as_ref().and_then(|s| match &*s.borrow() {
            ContainerState::Exited(end) => Some(end.clone()),
            _ => None,
        });
        self.status.exit_code = end.as_ref().map(|e| e.code);
        if state == TaskState::Failed {
            let finding = self.health.take().map(|m| m.finding.borrow().clone());
            let unhealthy = finding.filter(|f| f.health == Health::Unhealthy);
            let by_hand = self.workload.task().is_none();
            let why = |end: &ExitStatus| match by_hand {
                // Users see the exit code; the error is only set if the container could not be watched.
                true => end.error.clone(),
                false => reason(end, unhealthy.as_ref()),
            };
            self.status.err = end.as_ref().map(why).unwrap_or_default();
        }
        self.health = None;
        self.report(state);
        Ok(())
    }

    /// Withdraws the endpoints and removes the sandbox.
    async fn clean_up(&mut self) {
        for record in self.records(EndpointState::Draining) {
            self.deps.gossip.withdraw(record.network, record.task).await;
        }
        self.advertised = Advertised::Nothing;
        if self.network.take().is_some() || self.maybe_network {
            self.deps.network.down_in_background(&self.workload.id).await;
            self.maybe_network = false;
        }
    }

    /// As in Docker, a task's anonymous volumes go with it. For other containers their user decides.
    fn volume_policy(&self) -> Volumes {
        if self.workload.task().is_some() { Volumes::Remove } else { Volumes::Keep }
    }

    async fn delete(&mut self, volumes: Volumes) -> Step {
        if let Some(container) = &self.container {
            let deleted = match volumes {
                Volumes::Keep => self.deps.runtime.delete(&container.id, true).await,
                Volumes::Remove => self.deps.runtime.delete_with_volumes(&container.id).await,
            };
            match deleted {
                Ok(()) | Err(RuntimeError::NoSuchContainer(_)) => {}
                Err(error) => {
                    return Err(Failure::Again(format!("cannot delete its container: {error}")));
                }
            }
        }
        (self.container, self.state, self.found) = (None, None, false);
        self.health = None;
        Ok(())
    }
}

/// The reason for a task's failure, worded like swarmkit.
fn reason(end: &ExitStatus, unhealthy: Option<&HealthState>) -> String {
    let cause = match (unhealthy, end.error.as_str()) {
        (Some(finding), _) if finding.output.is_empty() => "unhealthy container".to_owned(),
        (Some(finding), _) => format!("unhealthy container: {}", finding.output),
        (None, "") if end.oom => "out of memory".to_owned(),
        (None, error) => error.to_owned(),
    };
    match (end.code, cause.as_str()) {
        (code, "") => format!("task: non-zero exit ({code})"),
        // It exited with code 0 after being stopped, or its end was not observed.
        (0, cause) => format!("task: {cause}"),
        (_, cause) if unhealthy.is_none() && !end.error.is_empty() => format!("task: {cause}"),
        (code, cause) => format!("task: non-zero exit ({code}): {cause}"),
    }
}

fn rejected(error: impl Into<ApiError>) -> Failure {
    Failure::Ends(TaskState::Rejected, error.into())
}

/// Waits for the next value, and for ever if none can come.
async fn changed<T>(values: Option<&mut watch::Receiver<T>>) {
    let Some(values) = values else { return pending().await };
    if values.changed().await.is_err() {
        pending::<()>().await;
    }
}

/// Waits until the workload should not run any more.
async fn unwanted(desired: &mut watch::Receiver<Option<Arc<Workload>>>) {
    if desired.wait_for(|now| now.as_ref().is_none_or(|w| w.desired > TaskState::Running)).await.is_err() {
        // The supervisor has ended, and is about to abort this task.
        pending::<()>().await;
    }
}
