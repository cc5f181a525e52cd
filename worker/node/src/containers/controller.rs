//! The life of one container, from its definition to its removal: carries out users' commands, restarts it by its policy,
//! and reacts when the node joins or leaves a swarm.

mod change;
mod interfaces;
mod membership;
mod networks;
mod removal;
mod storing;

use std::{future::pending, sync::Arc, time::Duration};

use proto::{
    error::ApiError,
    model::{ContainerSpec, EndpointSettings, TaskState, TaskStatus, Workload},
};
use runtime::{Container, ContainerState, Runtime};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until},
};

use super::{
    ContainerStatus, Containers, Definition, StopOptions, SwarmAccess, SwarmServices,
    attach::{AttachProgress, NetworkAttach},
    definition::{DefinitionUpdate, Definitions},
    is_alive,
    live::Rejoin,
    policy,
    run::{Run, ended, exit_code, running, void, workload},
};

type Answer = oneshot::Sender<Result<(), ApiError>>;

/// Commands from users and from the membership.
pub(super) enum ContainerCommand {
    Start(Answer),
    Stop(StopOptions, Answer),
    /// Stop it because the machine goes down.
    Interrupt(Answer),
    /// Stop it and start it again.
    Restart(StopOptions, Answer),
    Kill(i32, Answer),
    Remove(bool, Answer),
    /// Connect it to a network.
    Connect(EndpointSettings, Answer),
    /// Disconnect it from the network with one of these names.
    Disconnect(Vec<String>, Answer),
    /// Remove a link by its alias.
    Unlink(String, Answer),
    /// Change the swarm's networks of a running container.
    Rejoin(Box<Rejoin>, Answer),
    Rename(String, Answer),
    Update(DefinitionUpdate, Answer),
    /// Answered once the controller has reacted to the latest change of the membership.
    Synchronize(oneshot::Sender<()>),
}

/// Completes at this time, or never.
async fn at(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}

pub(super) struct ContainerController {
    containers: Containers,
    definition: Definition,
    orders: mpsc::Receiver<ContainerCommand>,
    seen: watch::Sender<Arc<ContainerStatus>>,
    access: watch::Receiver<SwarmAccess>,
    run: Option<Run>,
    /// Set while a start waits for the swarm's networks.
    attaching: Option<NetworkAttach>,
    /// The spec of that start.
    spec: ContainerSpec,
    last: Option<TaskStatus>,
    starters: Vec<Answer>,
    /// Callers of a stop, each with what it is told once the container has ended.
    stoppers: Vec<(Answer, Result<(), ApiError>)>,
    /// Callers of a restart. From then until it starts again, the container does not count as at rest.
    restarters: Vec<Answer>,
    restarting: bool,
    /// Time of the next automatic start.
    again: Option<Instant>,
    pause: Duration,
    unsaved: Option<storing::Unsaved>,
}

impl ContainerController {
    pub(super) fn new(
        containers: Containers,
        definition: Definition,
        orders: mpsc::Receiver<ContainerCommand>,
    ) -> (Self, watch::Receiver<Arc<ContainerStatus>>) {
        let access = containers.0.access.subscribe();
        let first = ContainerStatus {
            definition: definition.clone(),
            workload: None,
            status: None,
            active: false,
            restarting: false,
            idle: true,
            unsaved: None,
        };
        let (seen, look) = watch::channel(Arc::new(first));
        let life = Self {
            containers,
            definition,
            orders,
            seen,
            access,
            run: None,
            attaching: None,
            spec: ContainerSpec::default(),
            last: None,
            starters: Vec::new(),
            stoppers: Vec::new(),
            restarters: Vec::new(),
            restarting: false,
            again: None,
            pause: Duration::ZERO,
            unsaved: None,
        };
        (life, look)
    }

    /// Runs until the container is removed. `found`: it was created before this start of the daemon.
    pub(super) async fn run(mut self, found: bool) {
        if found {
            self.resume();
        }
        loop {
            self.show();
            if self.is_idle() && self.definition.auto_remove && self.last.is_some() {
                return self.remove_automatically().await;
            }
            let possible = !self.needs_swarm() || matches!(&*self.access.borrow(), SwarmAccess::Member(_));
            let news = async {
                let status = match &mut self.run {
                    Some(run) => run.statuses.recv().await,
                    None => None,
                };
                match status {
                    Some(status) => status,
                    None => pending().await,
                }
            };
            let reached = async {
                match &mut self.attaching {
                    Some(attaching) => attaching.next().await,
                    None => pending().await,
                }
            };
            let due = at(self.again.filter(|_| possible && !self.containers.0.closing.is_cancelled()));
            let retry = at(self.unsaved.as_ref().map(|unsaved| unsaved.retry));
            tokio::select! {
                // In this order, because whoever begins a membership waits until it was noted.
                biased;
                status = news => self.on_status(status),
                order = self.orders.recv() => match order {
                    Some(ContainerCommand::Remove(force, answer)) => match self.remove(force).await {
                        Ok(()) => {
                            let _ = answer.send(Ok(()));
                            return;
                        }
                        Err(error) => _ = answer.send(Err(error)),
                    },
                    Some(order) => self.handle(order).await,
                    None => return,
                },
                changed = self.access.changed() => if changed.is_ok() { self.moved().await },
                reached = reached => self.arrived(reached),
                () = retry => self.keep(),
                () = due => {
                    self.again = None;
                    self.definition.restarts += 1;
                    self.begin().await;
                }
            }
        }
    }

    fn runtime(&self) -> Arc<dyn Runtime> {
        self.containers.0.runtime.clone()
    }

    fn definitions(&self) -> &Definitions {
        &self.containers.0.definitions
    }

    /// The container in the runtime, once it has been created.
    fn runtime_container(&self) -> Option<Container> {
        self.runtime().list().into_iter().find(|c| c.record.id == self.definition.id)
    }

    /// Nothing will happen until a user asks for it.
    fn is_idle(&self) -> bool {
        self.run.is_none() && self.again.is_none() && self.attaching.is_none() && !self.restarting
    }

    /// It has ended and waits to be restarted. Containers started with the daemon do not count.
    fn starts_again(&self) -> bool {
        self.again.is_some() && self.pause > Duration::ZERO
    }

    fn show(&self) {
        let now = ContainerStatus {
            definition: self.definition.clone(),
            workload: self.run.as_ref().map(|run| run.workload.clone()),
            status: self.last.clone(),
            active: self.run.is_some() || self.attaching.is_some(),
            restarting: self.starts_again(),
            idle: self.is_idle(),
            unsaved: self.kept().err().map(|error| error.message),
        };
        self.seen.send_if_modified(|before| {
            let news = **before != now;
            if news {
                *before = Arc::new(now);
            }
            news
        });
    }

    /// Decides what to do with the container after a start of the daemon.
    fn resume(&mut self) {
        let made = self.runtime_container();
        match made {
            Some(container) if is_alive(&container.state) => {
                // Containers on the swarm's networks wait for the membership.
                if !self.needs_swarm() {
                    self.adopt_here(container);
                }
            }
            made => {
                self.leave_networks();
                // With --rm it is removed, as in Docker. It may be gone already, except for its definition.
                let gone = || self.definition.auto_remove.then(TaskStatus::default);
                self.last = made.as_ref().and_then(ended).or_else(gone);
                let ended = self.last.as_ref().and_then(|s| s.exit_code);
                let code = self.definition.not_started().or(ended).unwrap_or_default();
                let never = made.is_none() && self.definition.task.is_none();
                let Definition { restart, restarts, stopped, .. } = self.definition;
                if !never && restart.with_daemon(code, restarts, stopped) {
                    self.definition.stopped = false;
                    self.again = Some(Instant::now());
                }
            }
        }
    }

    async fn handle(&mut self, order: ContainerCommand) {
        match order {
            ContainerCommand::Start(answer) if self.containers.0.closing.is_cancelled() => {
                if std::mem::take(&mut self.restarting) {
                    // Its user has not meant it to stay stopped.
                    self.definition.stopped = false;
                    self.keep();
                }
                let _ = answer.send(Err(ApiError::unavailable("this machine is shutting down")));
            }
            ContainerCommand::Start(answer) => {
                self.restarting = false;
                if self.run.as_ref().is_some_and(|run| run.up) {
                    let paused = self.runtime().is_paused(&self.definition.id);
                    let _ = answer.send(if paused { Err(change::start_of_paused()) } else { Ok(()) });
                    return;
                }
                self.starters.push(answer);
                if self.run.is_some() || self.attaching.is_some() {
                    return;
                }
                (self.definition.stopped, self.definition.restarts, self.again) = (false, 0, None);
                self.pause = Duration::ZERO;
                self.begin().await;
            }
            ContainerCommand::Stop(how, answer) => {
                if self.stop(how, "was stopped") {
                    self.stoppers.push((answer, self.stop_kept()));
                } else {
                    let _ = answer.send(self.stop_unwatched(how).await.and(self.stop_kept()));
                }
            }
            ContainerCommand::Interrupt(answer) => {
                if self.end_run(StopOptions::default(), "was stopped with its machine") {
                    self.stoppers.push((answer, Ok(())));
                } else {
                    let _ = answer.send(self.stop_unwatched(StopOptions::default()).await);
                }
            }
            ContainerCommand::Restart(how, answer) => self.restart(how, answer).await,
            ContainerCommand::Kill(signal, answer) => _ = answer.send(self.kill(signal).await),
            ContainerCommand::Unlink(alias, answer) => _ = answer.send(self.unlink(&alias).await),
            ContainerCommand::Rename(name, answer) => _ = answer.send(self.rename(name).await),
            ContainerCommand::Update(update, answer) => _ = answer.send(self.update(update).await),
            ContainerCommand::Connect(endpoint, answer) => _ = answer.send(self.connect(endpoint).await),
            ContainerCommand::Disconnect(names, answer) => _ = answer.send(self.disconnect(&names).await),
            ContainerCommand::Rejoin(rejoin, answer) => _ = answer.send(self.rejoin(*rejoin).await),
            ContainerCommand::Synchronize(answer) => {
                if self.access.has_changed().unwrap_or(false) {
                    self.moved().await;
                }
                let _ = answer.send(());
            }
            // Handled by the main loop, because it ends the controller.
            ContainerCommand::Remove(_, answer) => drop(answer),
        }
    }

    async fn stop_unwatched(&self, how: StopOptions) -> Result<(), ApiError> {
        let Some(Container { record, state, .. }) = self.runtime_container() else { return Ok(()) };
        if !is_alive(&state) {
            return Ok(());
        }
        let grace = how.grace.unwrap_or(Duration::from_millis(record.stop_grace_ms));
        self.runtime().stop(&record.id, how.signal.unwrap_or(record.stop_signal), grace).await?;
        Ok(())
    }

    async fn kill(&mut self, signal: i32) -> Result<(), ApiError> {
        let alive = self.runtime_container().filter(|c| matches!(c.state, ContainerState::Running { .. }));
        let Some(container) = alive else {
            return Err(ApiError::conflict(format!(
                "Cannot kill container: {}: container is not running",
                self.definition.name
            )));
        };
        // As in Docker: a signal that stops it also prevents a restart.
        let stops = signal == libc::SIGKILL || signal == container.record.stop_signal;
        if stops {
            self.definition.stopped = true;
            self.keep();
        }
        self.runtime().signal(&self.definition.id, signal).await?;
        if stops { self.stop_kept() } else { Ok(()) }
    }

    /// Starts the container, or, if it needs the swarm's networks, first attaches it to them.
    async fn begin(&mut self) {
        if let Err(error) = self.join_networks().await {
            return self.failed(error);
        }
        match self.completed_spec().await {
            Ok(spec) => self.spec = spec,
            Err(error) => return self.failed(error),
        }
        self.containers.point_to(&self.definition).await;
        // Without its addresses on disk, the next daemon would take its networks away.
        self.keep();
        if let Err(error) = self.kept() {
            return self.failed(error);
        }
        if !self.needs_swarm() {
            let workload = Workload { spec: self.spec.clone(), ..workload(&self.definition, None) };
            return self.supervise(Arc::new(workload), None, None);
        }
        let access = self.access.borrow().clone();
        match access {
            SwarmAccess::Member(swarm) if !self.definition.networks.is_empty() => {
                self.attaching = Some(NetworkAttach::begin(swarm, &self.definition));
            }
            _ => self.failed(self.definition.without_network()),
        }
    }

    /// Handles a step of the attachment, or its failure.
    fn arrived(&mut self, reached: Result<AttachProgress, ApiError>) {
        match reached {
            Ok(AttachProgress::Created(id)) => {
                self.definition.task = Some(id);
                self.keep();
                if let Err(error) = self.kept() {
                    self.arrived(Err(error));
                }
            }
            Ok(AttachProgress::Assigned(task)) => {
                let swarm = self.attaching.take().map(|attaching| attaching.swarm);
                let workload =
                    Workload { spec: self.spec.clone(), ..workload(&self.definition, Some(&task)) };
                self.supervise(Arc::new(workload), swarm, None);
            }
            Err(error) => {
                self.attaching = None;
                self.release_task("its container does not start");
                self.failed(error);
            }
        }
    }

    /// Cancels a start that waits for its networks, without waiting for the managers' answer.
    fn cancel(&mut self, why: &str) {
        let Some(attaching) = self.attaching.take() else { return };
        attaching.cancel();
        self.release_task("its container does not start");
        let name = &self.definition.name;
        let error = format!("container {name} {why} while it was being attached to its networks");
        self.failed(ApiError::conflict(error));
    }

    /// Tells the managers to delete the task that holds the container's addresses.
    fn release_task(&mut self, why: &str) {
        let Some(task) = self.definition.task.take() else { return };
        self.keep();
        if let SwarmAccess::Member(swarm) = &*self.access.borrow() {
            swarm.reports.report(task, void(why));
        }
    }

    fn supervise(
        &mut self,
        workload: Arc<Workload>,
        swarm: Option<Arc<SwarmServices>>,
        found: Option<Container>,
    ) {
        self.last = None;
        let mode = self.definition.network_mode();
        self.run = Some(Run::begin(&self.containers, mode, workload, swarm, found));
    }

    /// Supervises a running container that is not on the swarm's networks.
    fn adopt_here(&mut self, container: Container) {
        let workload = running(&self.definition, None, &container.record);
        self.supervise(Arc::new(workload), None, Some(container));
    }

    fn on_status(&mut self, status: TaskStatus) {
        let Some(run) = &mut self.run else { return };
        run.forward(status.clone());
        if status.state == TaskState::Running && !run.up {
            run.up = true;
            self.definition.error.clear();
            self.answer_starters(&Ok(()));
        }
        self.last = Some(status.clone());
        if status.state.is_terminal() {
            self.ended(status);
        }
    }

    fn ended(&mut self, status: TaskStatus) {
        let Some(run) = self.run.take() else { return };
        self.definition.task = None;
        self.leave_networks();
        let stoppers = std::mem::take(&mut self.stoppers);
        let told = run.reported();
        let restarters = std::mem::take(&mut self.restarters);
        let (containers, id) = (self.containers.clone(), self.definition.id.clone());
        tokio::spawn(async move {
            told.await;
            for (stopper, result) in stoppers {
                let _ = stopper.send(result);
            }
            change::start_for(containers, id, restarters).await;
        });
        // A program that has ended was started, however briefly. Without an error the container was stopped before.
        let started = run.up || status.exit_code.is_some();
        let said = !self.starters.is_empty() || !status.err.is_empty();
        if !started && said {
            return self.failed(ApiError::precondition(status.err));
        }
        if started {
            self.definition.error.clear();
        }
        self.answer_starters(&Ok(()));
        let Definition { restart, restarts, stopped, .. } = self.definition;
        if restart.again(exit_code(&status), restarts, stopped) {
            self.pause = policy::pause(self.pause, run.began.elapsed());
            self.again = Some(Instant::now() + self.pause);
        }
        // A container that is removed now need not be stored.
        if !self.definition.auto_remove {
            self.keep();
        }
    }

    /// Answers those who wait for its start.
    fn answer_starters(&mut self, result: &Result<(), ApiError>) {
        for starter in self.starters.drain(..) {
            let _ = starter.send(result.clone());
        }
    }

    /// Handles a failed start. If its policy says so, the container is started again later.
    fn failed(&mut self, error: ApiError) {
        tracing::warn!(container = %self.definition.name, error = %error, "the container does not start");
        self.leave_networks();
        self.definition.error = error.to_string();
        let err = error.message.clone();
        let ordered = !self.starters.is_empty();
        self.answer_starters(&Err(error));
        let last = TaskStatus { state: TaskState::Rejected, err, ..TaskStatus::default() };
        let code = exit_code(&last);
        self.last = Some(last);
        let Definition { restart, restarts, stopped, .. } = self.definition;
        if !ordered && restart.again(code, restarts, stopped) {
            self.pause = policy::pause(self.pause, Duration::ZERO);
            self.again = Some(Instant::now() + self.pause);
        }
        self.keep();
    }
}
