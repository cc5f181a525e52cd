//! The actor for one workload: repeatedly asks [`lifecycle::next`] what to do, does it, and reports the status.

mod ending;

use std::{sync::Arc, time::Duration};

use gossip::EndpointState;
use proto::{
    model::{ContainerId, ContainerSpec, Owner, TaskState, TaskStatus, Timestamp, Workload, WorkloadId},
    template::Context,
};
use runtime::{
    Container, ContainerFile, ContainerRecord, ContainerState, ExitStatus, Health, NewContainer,
    RuntimeError, TaskRef,
};
use tokio::sync::{mpsc, watch};

use super::{
    TaskNetwork,
    advertise::{self, records},
    families::Families,
    files,
    health::{HealthState, Monitor},
    image,
    lifecycle::{self, Action, Advertised, ContainerPhase, Goal, Observed},
    start_limit::StartPermit,
    supervisor::Deps,
};
use crate::host_gateway;

/// Delay before a failed step is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// Why a step failed.
pub(super) enum Failure {
    /// The task ends in this state, with this error.
    Ends(TaskState, String),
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
    pub(super) deps: Arc<Deps>,
    /// The workload as last wanted.
    pub(super) workload: Arc<Workload>,
    pub(super) desired: watch::Receiver<Option<Arc<Workload>>>,
    pub(super) container: Option<ContainerRecord>,
    pub(super) state: Option<watch::Receiver<ContainerState>>,
    pub(super) network: Option<TaskNetwork>,
    /// Whether there may be a sandbox that this actor has not created or adopted.
    maybe_network: bool,
    advertised: Advertised,
    /// Monitors the running container, if it has a health check or has to be waited for.
    health: Option<Monitor>,
    families: Families,
    status: TaskStatus,
    /// Why its image may not be the one that its user expects.
    pub(super) image_note: Option<String>,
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
            image_note: None,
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
                    // A task with unknown health has not settled: other nodes must not forget it in the meantime.
                    if observed.health != Health::Starting {
                        self.settling = None;
                    }
                    self.say_what_it_waits_for();
                    self.something().await;
                    self.follow_families().await;
                }
                Action::Delete => match self.delete(self.its_volumes()).await {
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
                || (self.maybe_network && (self.status.state.is_terminal() || self.found_over(held))),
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

    fn say_what_it_waits_for(&mut self) {
        let note = self.note();
        if self.status.state == TaskState::Starting && !note.is_empty() && self.status.message != note {
            self.report(TaskState::Starting, &note);
        }
    }

    /// The health monitor's message for the task's status.
    fn note(&self) -> String {
        self.health.as_ref().map(|m| m.finding.borrow().note.clone()).unwrap_or_default()
    }

    fn found_over(&self, held: ContainerPhase) -> bool {
        self.found && matches!(held, ContainerPhase::Exited { .. })
    }

    /// Waits for a change of what is wanted, of the container or of its health.
    async fn something(&mut self) {
        let state = async {
            let over = match &mut self.state {
                Some(state) => state.changed().await.is_err(),
                None => true,
            };
            if over {
                // There is nothing to wait for.
                std::future::pending::<()>().await;
            }
        };
        let health = async {
            let over = match &mut self.health {
                Some(monitor) => monitor.finding.changed().await.is_err(),
                None => true,
            };
            if over {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = state => {}
            () = health => {}
            () = self.families.due(), if self.advertised == Advertised::Ready => {}
            changed = self.desired.changed() => {
                if changed.is_err() {
                    // The supervisor has ended, and is about to abort this task.
                    std::future::pending::<()>().await;
                }
            }
        }
    }

    async fn perform(&mut self, action: Action) -> Step {
        match action {
            Action::Prepare => self.prepare().await,
            Action::Ready => {
                self.report(TaskState::Ready, "prepared");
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
            Failure::Ends(state, err) => {
                tracing::warn!(workload = %self.workload.id, %err, "task {state}");
                self.clean_up().await;
                self.status.err = err;
                let message = match state {
                    TaskState::Rejected => "preparing",
                    TaskState::Shutdown => "shutdown",
                    _ => "starting",
                };
                self.report(state, message);
            }
            Failure::Again(why) => {
                tracing::warn!(workload = %self.workload.id, %why, "trying again in a second");
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    /// Reports a state. States never go back: a task that a reboot has set back is reported again once it runs.
    pub(super) fn report(&mut self, state: TaskState, message: &str) {
        if state < self.status.state {
            return;
        }
        self.status.state = state;
        self.status.message = message.to_owned();
        self.status.at = Timestamp::now();
        if !self.deps.closing.is_cancelled() {
            self.deps.reports.say(&self.workload, self.status.clone());
        }
    }

    async fn prepare(&mut self) -> Step {
        self.report(TaskState::Accepted, "accepted");
        self.report(TaskState::Preparing, "preparing");
        // Pulled before waiting for the start limit, so that a slow registry does not block other tasks.
        let _image = self.image().await?;
        if self.status.message.starts_with(image::LOCAL) {
            // That was about the container that a reboot has ended.
            self.status.message = "started".to_owned();
        }
        let StartPermit::Mine(_turn) = self.permit(TaskState::Preparing).await else {
            return Err(Failure::Ends(TaskState::Shutdown, String::new()));
        };
        let deps = self.deps.clone();
        let rejected = |why: String| Failure::Ends(TaskState::Rejected, why);
        let spec = self.complete_spec().await.map_err(rejected)?;
        let files = self.files(&spec)?;
        // A container started by hand keeps its id, and its files from earlier runs.
        let id = match &self.workload.owner {
            Owner::User { container, .. } | Owner::Runtime { container, .. } => container.clone(),
            Owner::Task(_) => ContainerId::random(),
        };
        self.maybe_network = true;
        let network = deps.network.up(&self.workload, &id).await.map_err(|e| rejected(e.to_string()))?;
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
        let made = deps.runtime.create(config).await.map_err(|e| rejected(e.to_string()))?;
        deps.network.created(&self.workload, &id).await;
        self.status.container_id = id.to_string();
        self.status.ports = network.host_ports.clone();
        self.network = Some(network);
        self.state = Some(deps.runtime.watch(&id).map_err(|e| rejected(e.to_string()))?);
        self.container = Some(made.record);
        self.found = false;
        self.report(TaskState::Ready, "prepared");
        Ok(())
    }

    /// The container spec as the runtime needs it: with the node's defaults, and without templates.
    async fn complete_spec(&self) -> Result<ContainerSpec, String> {
        let defaults = self.deps.defaults.borrow().clone();
        let mut spec = self.expanded()?;
        spec.env.extend(self.workload.task().iter().flat_map(|task| task.generic_resources.environment()));
        defaults.complete(&mut spec);
        host_gateway::fill_in(&mut spec, &*self.deps.network).await.map_err(|e| e.to_string())?;
        Ok(spec)
    }

    /// Its secrets and configs.
    fn files(&mut self, spec: &ContainerSpec) -> Result<Vec<ContainerFile>, Failure> {
        let assigned = self.deps.assigned.borrow().clone();
        match files::of(self.workload.task().map(|task| &**task), spec, &assigned) {
            Ok(files) => Ok(files),
            Err(files::Missing::Yet(what)) => {
                let why = format!("waiting for {what} from the managers");
                self.report(TaskState::Preparing, &why);
                Err(Failure::Again(why))
            }
            Err(files::Missing::Never(why)) => Err(Failure::Ends(TaskState::Rejected, why)),
        }
    }

    /// The container spec with its templates expanded.
    fn expanded(&self) -> Result<ContainerSpec, String> {
        let spec = &self.workload.spec;
        let assigned = self.deps.assigned.borrow();
        // Only services have templates.
        let (Some(node), Some(task)) = (assigned.node.as_ref(), self.workload.task()) else {
            return Ok(spec.clone());
        };
        let service = assigned.services.get(&task.service_id);
        let labels = service.map(|s| s.labels.clone()).unwrap_or_default();
        Context::of(task, node, labels).container(spec)
    }

    async fn adopt(&mut self) -> Step {
        let Some(container) = &self.container else { return Ok(()) };
        let adopted = self.deps.network.adopt(&self.workload, &container.id).await;
        let network = adopted.map_err(|e| Failure::Again(format!("cannot restore its sandbox: {e}")))?;
        self.status.container_id = container.id.to_string();
        self.status.ports = network.host_ports.clone();
        self.network = Some(network);
        self.found = false;
        // A task that was reported as running was healthy, and stays so until a check fails. Others are checked at once,
        // since the stored assignments may be older than their last report.
        let told = self.workload.task().is_some() && self.status.state == TaskState::Running;
        self.watch_health(told.then_some(Health::Healthy)).await;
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
        let StartPermit::Mine(_turn) = self.permit(TaskState::Starting).await else { return Ok(()) };
        self.report(TaskState::Starting, "starting");
        let failed =
            |e: RuntimeError| Failure::Ends(TaskState::Failed, format!("starting container failed: {e}"));
        self.deps.runtime.start(&id).await.map_err(failed)?;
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
            for record in self.records(EndpointState::Ready) {
                self.deps.gossip.publish(record).await;
            }
        }
    }

    async fn announce(&mut self) -> Step {
        let is_advertised = !self.records(EndpointState::Ready).is_empty();
        let netns = self.network.as_ref().filter(|_| is_advertised).and_then(|network| network.netns.clone());
        self.families = Families::of(netns).await;
        let said = advertise::publish(&self.deps.gossip, self.records(EndpointState::Ready)).await;
        if !said.all {
            tracing::warn!(workload = %self.workload.id, missing = ?said.missing, "not all nodes have confirmed the endpoint yet");
        }
        self.advertised = Advertised::Ready;
        if let Some(pid) = self.state.as_ref().and_then(|s| s.borrow().pid()) {
            self.status.pid = u32::try_from(pid).unwrap_or(0);
        }
        let is_adopted = self.health.is_none() || self.status.message.starts_with(image::LOCAL);
        let notes = self.image_note.clone().into_iter().chain([self.note()]).filter(|note| !note.is_empty());
        let note = notes.collect::<Vec<_>>().join("; ");
        let message = match note.is_empty() {
            // Adopted: keep its message.
            true if is_adopted && self.status.state == TaskState::Running => self.status.message.clone(),
            true => "started".to_owned(),
            false => note,
        };
        self.report(TaskState::Running, &message);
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
        all.iter_mut().for_each(|record| record.ipv4_only = self.families.ipv4_only);
        all
    }
}
