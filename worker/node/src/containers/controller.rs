//! The life of one container, from its definition to its removal: carries out users' commands, restarts it by
//! its policy, and reacts when the node joins or leaves a swarm.

use std::{collections::BTreeSet, future::pending, net::IpAddr, sync::Arc, time::Duration};

use proto::{
    error::ApiError,
    exit_code,
    model::{
        AttachmentId, BRIDGE_NETWORK, ContainerId, ContainerInterface, ContainerSpec, Definition,
        DefinitionUpdate, Endpoint, EndpointSettings, NetworkId, Owner, RunState, StartFailure, TaskState,
        TaskStatus, Workload, restart_delay,
    },
};
use runtime::{Container, ContainerState, HostsEdit, NameServers, Runtime, RuntimeError};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until, timeout},
};

use super::{
    ContainerStatus, Containers, Exits, Rejoin, StopOptions, SwarmAccess, SwarmServices,
    attach::{AttachProgress, NetworkAttach},
    is_alive, links, not_removable, not_running,
    run::{Run, ended, of_container, released, running, workload},
    store::Definitions,
};
use crate::{failed_start, host_gateway, tasks::Network as _};

/// Delay before a failed write is repeated.
const SAVE_RETRY: Duration = Duration::from_secs(1);

/// How long the removal waits for the container to end.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// After a membership has begun, no container is started automatically for this long.
const RESTART_HOLD: Duration = Duration::from_millis(200);

pub(super) type Answer = oneshot::Sender<Result<(), ApiError>>;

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

/// The definition on disk is out of date.
struct Unsaved {
    error: ApiError,
    retry: Instant,
}

pub(super) struct ContainerController {
    containers: Containers,
    definition: Definition,
    commands: mpsc::Receiver<ContainerCommand>,
    seen: watch::Sender<Arc<ContainerStatus>>,
    access: watch::Receiver<SwarmAccess>,
    run: Option<Run>,
    /// Set while a start waits for the swarm's networks.
    attaching: Option<NetworkAttach>,
    /// The spec of that start.
    spec: ContainerSpec,
    last: Option<TaskStatus>,
    exits: Exits,
    starters: Vec<Answer>,
    /// Callers of a stop, each with what it is told once the container has ended.
    stoppers: Vec<(Answer, Result<(), ApiError>)>,
    /// Callers of a restart. From then until it starts again, the container does not count as at rest.
    restarters: Vec<Answer>,
    restarting: bool,
    /// Time of the next automatic start.
    restart_at: Option<Instant>,
    delay: Duration,
    unsaved: Option<Unsaved>,
}

impl ContainerController {
    pub(super) fn new(
        containers: Containers,
        definition: Definition,
        commands: mpsc::Receiver<ContainerCommand>,
    ) -> (Self, watch::Receiver<Arc<ContainerStatus>>) {
        let access = containers.0.access.subscribe();
        let first = ContainerStatus {
            definition: definition.clone(),
            workload: None,
            status: None,
            active: false,
            up: false,
            exits: Exits::default(),
            restarting: false,
            idle: true,
            unsaved: None,
        };
        let (seen, status) = watch::channel(Arc::new(first));
        let controller = Self {
            containers,
            definition,
            commands,
            seen,
            access,
            run: None,
            attaching: None,
            spec: ContainerSpec::default(),
            last: None,
            exits: Exits::default(),
            starters: Vec::new(),
            stoppers: Vec::new(),
            restarters: Vec::new(),
            restarting: false,
            restart_at: None,
            delay: Duration::ZERO,
            unsaved: None,
        };
        (controller, status)
    }

    /// Runs until the container is removed. `found`: it was created before this start of the daemon.
    pub(super) async fn run(mut self, found: bool) {
        if found {
            self.resume();
        }
        loop {
            self.publish_status();
            if self.is_idle() && self.definition.auto_remove && self.last.is_some() {
                return self.remove_automatically().await;
            }
            let possible = !self.needs_swarm() || matches!(&*self.access.borrow(), SwarmAccess::Member(_));
            let report = async {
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
            let due = at(self.restart_at.filter(|_| possible && !self.containers.0.closing.is_cancelled()));
            let retry = at(self.unsaved.as_ref().map(|unsaved| unsaved.retry));
            tokio::select! {
                // In this order, because whoever begins a membership waits until it was noted.
                biased;
                (status, failure) = report => self.on_status(status, failure),
                command = self.commands.recv() => match command {
                    Some(ContainerCommand::Remove(force, answer)) => match self.remove(force).await {
                        Ok(()) => {
                            let _ = answer.send(Ok(()));
                            return;
                        }
                        Err(error) => _ = answer.send(Err(error)),
                    },
                    Some(command) => self.handle(command).await,
                    None => return,
                },
                changed = self.access.changed() => if changed.is_ok() { self.on_membership().await },
                reached = reached => self.on_attach_progress(reached),
                () = retry => self.save(),
                () = due => {
                    self.restart_at = None;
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
        self.containers.in_runtime(&self.definition.id)
    }

    /// Nothing will happen until a user asks for it.
    fn is_idle(&self) -> bool {
        self.run.is_none() && self.restart_at.is_none() && self.attaching.is_none() && !self.restarting
    }

    /// It has ended and waits to be restarted. Containers started with the daemon do not count.
    fn starts_again(&self) -> bool {
        self.restart_at.is_some() && self.delay > Duration::ZERO
    }

    fn publish_status(&self) {
        let up = self.run.as_ref().is_some_and(|run| run.up);
        let now = ContainerStatus {
            definition: self.definition.clone(),
            workload: self.run.as_ref().map(|run| run.workload.clone()),
            status: self.last.clone(),
            active: self.is_active(),
            up,
            exits: self.exits,
            restarting: self.starts_again() || (self.is_active() && !up && self.delay > Duration::ZERO),
            idle: self.is_idle(),
            unsaved: self.saved().err().map(|error| error.message),
        };
        self.seen.send_if_modified(|before| {
            let changed = **before != now;
            if changed {
                *before = Arc::new(now);
            }
            changed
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
                let code = self
                    .definition
                    .failure
                    .as_ref()
                    .map(|failure| failure.exit_code)
                    .or(ended)
                    .unwrap_or_default();
                let never = made.is_none() && self.definition.task.is_none();
                let Definition { restart, restarts, stopped, .. } = self.definition;
                if !never && restart.at_daemon_start(code, restarts, stopped) {
                    self.definition.stopped = false;
                    self.restart_at = Some(Instant::now());
                }
            }
        }
    }

    async fn handle(&mut self, command: ContainerCommand) {
        match command {
            ContainerCommand::Start(answer) if self.containers.0.closing.is_cancelled() => {
                if std::mem::take(&mut self.restarting) {
                    // Its user has not meant it to stay stopped.
                    self.definition.stopped = false;
                    self.save();
                }
                let _ = answer.send(Err(ApiError::unavailable("this machine is shutting down")));
            }
            ContainerCommand::Start(answer) => {
                self.catch_up().await;
                self.restarting = false;
                if self.run.as_ref().is_some_and(|run| run.up) {
                    let _ = answer.send(match self.runtime().is_paused(&self.definition.id) {
                        true => {
                            Err(ApiError::conflict("cannot start a paused container, try unpause instead"))
                        }
                        false => Ok(()),
                    });
                    return;
                }
                self.starters.push(answer);
                if self.is_active() {
                    return;
                }
                (self.definition.stopped, self.definition.restarts, self.restart_at) = (false, 0, None);
                self.delay = Duration::ZERO;
                self.begin().await;
            }
            ContainerCommand::Stop(how, answer) => {
                if self.stop(how, "was stopped") {
                    self.stoppers.push((answer, self.stop_saved()));
                } else {
                    let _ = answer.send(self.stop_unwatched(how).await.and(self.stop_saved()));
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
                    self.on_membership().await;
                }
                let _ = answer.send(());
            }
            // Handled by the main loop, because it ends the controller.
            ContainerCommand::Remove(_, answer) => drop(answer),
        }
    }

    /// Users see a program's end as soon as the runtime does, and may act on it before its supervisor has reported.
    async fn catch_up(&mut self) {
        let has_ended = self.runtime_container().is_some_and(|c| !is_alive(&c.state));
        while let Some(run) = self.run.as_mut().filter(|run| run.up && has_ended) {
            let Ok(Some((status, failure))) = timeout(REMOVAL_TIMEOUT, run.statuses.recv()).await else {
                return;
            };
            self.on_status(status, failure);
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
        let name = &self.definition.name;
        let Container { record, state, .. } = self.runtime_container().ok_or_else(|| not_running(name))?;
        // As in Docker: a signal that stops it also prevents a restart.
        let stops = signal == libc::SIGKILL || signal == record.stop_signal;
        if !matches!(state, ContainerState::Running { .. }) {
            let code = if let ContainerState::Exited(end) = state { end.code } else { 0 };
            if !self.seen.borrow().is_between_runs(code) {
                return Err(not_running(name));
            }
            if stops {
                self.stop(StopOptions { signal: Some(signal), grace: None }, "was killed");
            }
            return Ok(());
        }
        if stops {
            self.definition.stopped = true;
            self.save();
            self.publish_status();
        }
        self.runtime().signal(&self.definition.id, signal).await?;
        if stops { self.stop_saved() } else { Ok(()) }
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
        links::update_linkers(&self.containers, &self.definition).await;
        // Without its addresses on disk, the next daemon would take its networks away.
        self.save();
        if let Err(error) = self.saved() {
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
            _ => self.failed(without_network(&self.definition)),
        }
    }

    /// Handles a step of the attachment, or its failure.
    fn on_attach_progress(&mut self, reached: Result<AttachProgress, ApiError>) {
        match reached {
            Ok(AttachProgress::Created(id)) => {
                self.definition.task = Some(id);
                self.save();
                if let Err(error) = self.saved() {
                    self.on_attach_progress(Err(error));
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
        self.save();
        if let SwarmAccess::Member(swarm) = &*self.access.borrow() {
            swarm.reports.report(task, released(why));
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

    fn on_status(&mut self, status: TaskStatus, failure: Option<ApiError>) {
        let Some(run) = &mut self.run else { return };
        run.forward(status.clone());
        if status.state == TaskState::Running && !run.up {
            run.up = true;
            self.definition.failure = None;
            self.answer_starters(&Ok(()));
        }
        self.last = Some(status.clone());
        if status.state.is_terminal() {
            self.ended(&status, failure);
        }
    }

    fn ended(&mut self, status: &TaskStatus, failure: Option<ApiError>) {
        let Some(run) = self.run.take() else { return };
        self.definition.task = None;
        self.leave_networks();
        let stoppers = std::mem::take(&mut self.stoppers);
        let reported = run.reported();
        let restarters = std::mem::take(&mut self.restarters);
        self.conclude(&run, status, failure);
        // Whoever gets the answer may inspect it next.
        self.publish_status();
        let (containers, id) = (self.containers.clone(), self.definition.id.clone());
        tokio::spawn(async move {
            reported.await;
            for (stopper, result) in stoppers {
                let _ = stopper.send(result);
            }
            start_for(containers, id, restarters).await;
        });
    }

    /// Records how a run has ended, and plans the next one.
    fn conclude(&mut self, run: &Run, status: &TaskStatus, failure: Option<ApiError>) {
        // A program that has ended was started, however briefly.
        if run.up || status.exit_code.is_some() {
            self.definition.failure = None;
        } else if let Some(error) = failure {
            return self.failed(error);
        } else if !self.starters.is_empty() {
            let name = &self.definition.name;
            return self
                .failed(ApiError::conflict(format!("container {name} was stopped before it started")));
        }
        self.answer_starters(&Ok(()));
        let Definition { restart, restarts, stopped, .. } = self.definition;
        let code = status.exit_code.unwrap_or_default();
        self.exits.add(code);
        if restart.after_exit(code, restarts, stopped) {
            self.delay = restart_delay(self.delay, run.began.elapsed());
            self.restart_at = Some(Instant::now() + self.delay);
        }
        // A container that is removed now need not be stored.
        if !self.definition.auto_remove {
            self.save();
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
        let code = exit_code::of(&error);
        self.exits.add(code);
        self.definition.failure = Some(StartFailure { message: error.to_string(), exit_code: code });
        let (state, err) = (TaskState::Rejected, error.message.clone());
        self.last = Some(TaskStatus { state, err, exit_code: Some(code), ..TaskStatus::default() });
        let ordered = !self.starters.is_empty();
        let Definition { restart, restarts, stopped, .. } = self.definition;
        if !ordered && restart.after_exit(code, restarts, stopped) {
            self.delay = restart_delay(self.delay, Duration::ZERO);
            self.restart_at = Some(Instant::now() + self.delay);
        }
        self.save();
        // Whoever gets the answer may inspect or list it next.
        self.publish_status();
        if ordered && self.is_idle() && self.definition.auto_remove {
            self.containers.table().remove(&self.definition.id);
        }
        self.answer_starters(&Err(failed_start(error)));
    }

    /// Stops it until a user starts it; false if it is not supervised.
    fn stop(&mut self, how: StopOptions, why: &str) -> bool {
        (self.definition.stopped, self.restart_at) = (true, None);
        self.save();
        self.end_run(how, why)
    }

    /// Ends its current run; false if it is not supervised.
    fn end_run(&mut self, how: StopOptions, why: &str) -> bool {
        self.cancel(why);
        let own = self.runtime_container().map(|c| Duration::from_millis(c.record.stop_grace_ms));
        let Some(run) = &mut self.run else { return false };
        let mut workload = Workload { desired: TaskState::Shutdown, ..(*run.workload).clone() };
        let now = Instant::now();
        let kill_at = how.grace.or(own).and_then(|grace| now.checked_add(grace));
        // A second request cannot extend the time until it is killed.
        run.kill_at = [run.kill_at, kill_at].into_iter().flatten().min();
        workload.spec.stop_grace_period = run.kill_at.map(|at| (at - now).into());
        if let Some(signal) = how.signal {
            workload.spec.stop_signal = signal.to_string();
        }
        run.desired.send_replace(Some(Arc::new(workload)));
        true
    }

    /// Stops and starts it. `--rm` does not remove it in between.
    async fn restart(&mut self, how: StopOptions, answer: Answer) {
        self.restarting = true;
        if self.stop(how, "is restarted") {
            self.restarters.push(answer);
            return;
        }
        if let Err(error) = self.stop_unwatched(how).await {
            self.restarting = false;
            let _ = answer.send(Err(error));
            return;
        }
        let (containers, id) = (self.containers.clone(), self.definition.id.clone());
        tokio::spawn(start_for(containers, id, vec![answer]));
    }

    /// Removes a link on the default bridge by its alias.
    async fn unlink(&mut self, alias: &str) -> Result<(), ApiError> {
        let mut wanted = self.definition.clone();
        let bridge = wanted.networks.iter_mut().filter(|n| n.network == BRIDGE_NETWORK);
        let gone: usize = bridge.map(|n| n.links.extract_if(.., |link| link.alias == alias).count()).sum();
        if gone == 0 {
            let name = &wanted.name;
            return Err(ApiError::not_found(format!(
                "Cannot get parent /{name} for link name /{name}/{alias}"
            )));
        }
        self.redefine(wanted)?;
        if let Some(run) = self.run.as_ref().filter(|run| run.up) {
            let mut workload = Workload::clone(&run.workload);
            let stays = |id: &ContainerId| self.definition.links().iter().any(|l| l.container == id.as_str());
            workload.endpoints.iter_mut().for_each(|endpoint| endpoint.linked.retain(stays));
            self.rewire(workload).await?;
            let edits = vec![HostsEdit::Unlink(alias.to_owned())];
            self.runtime().edit_resolution(&self.definition.id, edits, false).await?;
        }
        Ok(())
    }

    /// Changes its name. The caller has made sure that it is free.
    async fn rename(&mut self, name: String) -> Result<(), ApiError> {
        let before = std::mem::replace(&mut self.definition.name, name.clone());
        let saved = self.definitions().save(&self.definition);
        let renamed = match saved {
            Ok(()) => match self.runtime().rename(&self.definition.id, &name).await {
                // It has never been started.
                Ok(()) | Err(RuntimeError::NoSuchContainer(_)) => Ok(()),
                Err(error) => Err(error.into()),
            },
            Err(error) => Err(error),
        };
        if renamed.is_err() {
            self.definition.name = before;
            self.save();
        } else if let Some(run) = self.run.as_ref().filter(|run| run.has_sandbox && run.up) {
            // Local networks resolve the new name at once.
            let workload = Workload { name: self.definition.name.clone(), ..(*run.workload).clone() };
            if let Err(error) = self.rewire(workload).await {
                tracing::warn!(container = %self.definition.id, %error, "the container is found by its new name after its next start");
            }
        }
        self.publish_status();
        renamed
    }

    /// Changes resource limits and restart policy.
    async fn update(&mut self, update: DefinitionUpdate) -> Result<(), ApiError> {
        let wanted = self.definition.updated(&update)?;
        let (before, after) = (&self.definition.spec.machine.shares, &wanted.spec.machine.shares);
        if wanted.limits != self.definition.limits || before != after {
            match self.runtime().limit(&self.definition.id, wanted.limits, after).await {
                Ok(()) | Err(RuntimeError::NoSuchContainer(_)) => {}
                Err(error) => {
                    // Undo the limits that were already set.
                    let _ = self.runtime().limit(&self.definition.id, self.definition.limits, before).await;
                    return Err(error.into());
                }
            }
        }
        self.redefine(wanted)
    }

    /// Whether it needs the swarm's networks: any of its networks is not a local one.
    fn needs_swarm(&self) -> bool {
        let networks = &self.containers.0.networks;
        let is_own = |name: &str| networks.find(name).is_some();
        let on = &self.definition.networks;
        self.definition.has_sandbox() && (on.is_empty() || !on.iter().all(|n| is_own(&n.network)))
    }

    /// Assigns an interface on each of its networks.
    ///
    /// # Errors
    /// A local network has no address for it. Interfaces assigned before that remain until
    /// [`Self::leave_networks`].
    async fn join_networks(&mut self) -> Result<(), ApiError> {
        let networks = self.containers.0.networks.clone();
        self.leave_networks();
        if !self.definition.has_sandbox() {
            return Ok(());
        }
        let numbers: Vec<u32> = self.definition.free_numbers().take(self.definition.networks.len()).collect();
        for (number, endpoint) in numbers.into_iter().zip(self.definition.networks.clone()) {
            let local = match networks.find(&endpoint.network) {
                None if endpoint.network == BRIDGE_NETWORK => return Err(no_default_bridge()),
                None => None,
                Some(network) => {
                    let addrs = networks.join(&network.id, &self.definition.id, &endpoint).await?;
                    Some((network.id.clone(), addrs))
                }
            };
            self.definition.interfaces.push(ContainerInterface { number, network: endpoint.network, local });
        }
        Ok(())
    }

    /// The spec to run: completed with the addresses and variables of linked containers, and with the host's
    /// addresses.
    ///
    /// # Errors
    /// A linked container, or one whose namespaces it joins, does not run.
    async fn completed_spec(&self) -> Result<ContainerSpec, ApiError> {
        let mut spec = self.definition.spec.clone();
        host_gateway::fill_in(&mut spec, &*self.containers.0.network).await?;
        for (namespace, other) in &spec.machine.joined {
            self.containers.to_join(namespace.as_str(), other).await?;
        }
        let linked = links::linked(&self.containers, &self.definition).await?;
        spec.hosts.extend(linked.hosts);
        // First, so that the container's own variables override them.
        spec.env.splice(0..0, linked.env);
        Ok(spec)
    }

    /// Releases its addresses.
    fn leave_networks(&mut self) {
        for interface in std::mem::take(&mut self.definition.interfaces) {
            if let Some((network, _)) = interface.local {
                self.containers.0.networks.leave(&network, &self.definition.id);
            }
        }
    }

    /// Connects it to a local network or, if it does not run, to any.
    async fn connect(&mut self, wanted: EndpointSettings) -> Result<(), ApiError> {
        let networks = self.containers.0.networks.clone();
        networks.check(&wanted)?;
        if !self.is_active() {
            return self.redefine(self.definition.with_endpoint(wanted)?);
        }
        let mut after = self.definition.connected(wanted.clone(), false)?;
        let mut workload = Workload::clone(&self.changeable()?.workload);
        // The swarm's networks come through `rejoin`, unless the container was started after that was
        // decided.
        let network = networks.find(&wanted.network).ok_or_else(|| self.in_transition())?;
        let addrs = networks.join(&network.id, &after.id, &wanted).await?;
        if let Some(interface) = after.interfaces.last_mut() {
            let endpoint = Endpoint::new(network.id.clone(), interface.number, addrs.clone());
            interface.local = Some((network.id.clone(), addrs));
            workload.endpoints.push(of_container(endpoint, &wanted, &after));
        }
        let done = self.change(after, workload).await;
        if done.is_err() {
            networks.leave(&network.id, &self.definition.id);
        }
        done
    }

    /// Disconnects it from the network with one of these names: a local one or, if it does not run, any.
    async fn disconnect(&mut self, names: &[String]) -> Result<(), ApiError> {
        let after = self.definition.disconnected(names)?;
        if !self.is_active() {
            return self.redefine(after);
        }
        let mut workload = Workload::clone(&self.changeable()?.workload);
        let interface = self.definition.interfaces.iter().find(|i| names.contains(&i.network));
        let left = interface.and_then(|i| i.local.as_ref()).map(|(network, _)| network.clone());
        let left = left.ok_or_else(|| self.in_transition())?;
        workload.endpoints.retain(|endpoint| endpoint.network != left);
        self.change(after, workload).await?;
        self.containers.0.networks.leave(&left, &self.definition.id);
        Ok(())
    }

    /// Follows a change of its attachment to the swarm's networks. If the task is a new one, the supervisor
    /// is replaced, as after a restart of the daemon; the container does not notice.
    ///
    /// # Errors
    /// It has changed meanwhile, is ending, or cannot be connected. It is unchanged then.
    async fn rejoin(&mut self, rejoin: Rejoin) -> Result<(), ApiError> {
        let Rejoin { before, after, task: attachment, swarm } = rejoin;
        let (is, was) = (&self.definition, &before.definition);
        if (&is.networks, &is.interfaces, &is.task) != (&was.networks, &was.interfaces, &was.task) {
            return Err(ApiError::conflict(format!(
                "container {} has changed while it was being attached to its networks",
                is.name
            ))
            .help("try again"));
        }
        let run = self.changeable()?;
        let (old, began) = (run.workload.clone(), run.began);
        // A new supervisor would not know that the container has to stop.
        let stops = run.desired.borrow().as_ref().is_none_or(|wished| wished.desired != TaskState::Running);
        let container = self.runtime_container().filter(|c| is_alive(&c.state) && !stops);
        let container = container.ok_or_else(|| self.in_transition())?;

        // Other fields may have changed while the managers were asked.
        let Definition { networks, interfaces, .. } = after;
        let task = attachment.as_ref().map(|task| task.id.clone());
        let after = Definition { networks, interfaces, task, ..self.definition.clone() };
        let workload = running(&after, attachment.as_deref(), &container.record);
        let stays = |e: &Endpoint| workload.endpoints.iter().any(|new| new.network == e.network);
        let left = old.endpoints.iter().filter(|e| !stays(e)).map(|e| e.network.clone());
        let left: Vec<NetworkId> = left.collect();
        self.change(after, workload).await?;

        if let Owner::User { attachment: Some(AttachmentId { task, .. }), .. } = &old.owner {
            for network in left {
                swarm.gossip.withdraw(network, task.clone()).await;
            }
            if attachment.is_none() {
                swarm.reports.report(task.clone(), released("its container has left the swarm's networks"));
            }
        }
        if attachment.is_some()
            && let Some(run) = self.run.take()
        {
            let workload = run.workload.clone();
            drop(run);
            self.supervise(workload, Some(swarm), Some(container));
            if let Some(run) = &mut self.run {
                run.began = began;
            }
        }
        Ok(())
    }

    fn is_active(&self) -> bool {
        self.run.is_some() || self.attaching.is_some()
    }

    /// Its run, if its networks can be changed now.
    fn changeable(&self) -> Result<&Run, ApiError> {
        let name = &self.definition.name;
        match &self.run {
            Some(run) if run.up && run.has_sandbox => Ok(run),
            Some(run) if !run.has_sandbox => Err(ApiError::precondition(format!(
                "container {name} runs without a network, which can only change while it is stopped"
            ))
            .help(format!(
                "stop it first: rnctl stop {name}; then disconnect it from network none, if necessary, and \
                 connect it to others"
            ))),
            _ => Err(self.in_transition()),
        }
    }

    /// Changes a running container's definition and networks, or neither.
    async fn change(&mut self, after: Definition, workload: Workload) -> Result<(), ApiError> {
        // Stored first: after a restart, the daemon configures the kernel by what is stored.
        self.definitions().save(&after)?;
        if let Err(error) = self.rewire(workload).await {
            self.save();
            return Err(error);
        }
        self.definition = after;
        self.publish_status();
        Ok(())
    }

    /// Changes the networks of a running container in kernel and resolver, and updates its `/etc/hosts`.
    ///
    /// # Errors
    /// The change failed and was undone, or the container has ended.
    async fn rewire(&mut self, workload: Workload) -> Result<(), ApiError> {
        let Some(run) = &self.run else { return Err(self.in_transition()) };
        let (before, workload) = (run.workload.clone(), Arc::new(workload));
        let network = self.containers.0.network.clone();
        let resolved = network.with_addresses(&before);
        let changed = network.change(&workload).await;
        if changed.is_err() {
            // Otherwise the reconciler would keep trying.
            let _ = network.change(&before).await;
        }
        if !self.runtime_container().is_some_and(|c| is_alive(&c.state)) {
            // If its supervisor has removed the sandbox in the meantime, this change has recreated it for
            // nobody.
            network.down(&workload.id).await;
            return Err(self.in_transition());
        }
        let name = &self.definition.name;
        let changed = changed
            .map_err(ApiError::from)
            .map_err(|e| ApiError { message: format!("container {name}: {}", e.message), ..e })?;
        let edits = edits(&resolved, &network.with_addresses(&workload));
        let has_resolver = changed.name_servers == NameServers::Resolver;
        if let Err(error) = self.runtime().edit_resolution(&self.definition.id, edits, has_resolver).await {
            tracing::warn!(container = %name, %error, "cannot update the container's /etc/hosts");
        }
        if let Some(run) = &mut self.run {
            run.workload = workload;
        }
        Ok(())
    }

    fn in_transition(&self) -> ApiError {
        let name = &self.definition.name;
        ApiError::conflict(format!(
            "container {name} is being started or stopped: its networks cannot change now"
        ))
        .help("try again in a moment")
    }

    /// Replaces the definition, if the new one can be stored.
    fn redefine(&mut self, wanted: Definition) -> Result<(), ApiError> {
        self.definitions().save(&wanted)?;
        self.definition = wanted;
        self.publish_status();
        Ok(())
    }

    /// Reacts to a change of the node's membership.
    async fn on_membership(&mut self) {
        let access = self.access.borrow_and_update().clone();
        if !self.needs_swarm() {
            return;
        }
        let alive = self.runtime_container().filter(|c| is_alive(&c.state));
        match access {
            SwarmAccess::Member(swarm) => {
                self.restart_at = self.restart_at.map(|at| at.max(Instant::now() + RESTART_HOLD));
                if self.attaching.as_ref().is_some_and(|attaching| !Arc::ptr_eq(&attaching.swarm, &swarm)) {
                    self.cancel("lost this node's membership in the swarm");
                }
                if self.is_active() {
                    return;
                }
                let assigned = swarm.assigned.borrow().clone();
                let task = self.definition.task.as_ref().and_then(|id| assigned.tasks.get(id)).cloned();
                match (alive, task) {
                    (Some(container), Some(task)) => {
                        let workload = running(&self.definition, Some(&task), &container.record);
                        self.supervise(Arc::new(workload), Some(swarm), Some(container));
                    }
                    (Some(container), None) => self.unplug(Some(container)).await,
                    (None, _) => self.release_task("its container has ended"),
                }
            }
            SwarmAccess::Detached => {
                self.cancel("lost this node's membership in the swarm");
                if self.run.as_ref().is_some_and(|run| run.swarm.is_some()) {
                    self.run = None;
                }
            }
            SwarmAccess::Left => {
                self.cancel("lost the swarm, which this node has left,");
                self.unplug(alive).await;
            }
        }
    }

    /// Continues without the swarm's networks.
    async fn unplug(&mut self, alive: Option<Container>) {
        if let Some(run) = self.run.take()
            && let Some((swarm, task)) = run.attachment().map(|(swarm, task)| (swarm.clone(), task.clone()))
        {
            let id = run.workload.id.clone();
            drop(run);
            // Local networks stay connected.
            if self.definition.interfaces.iter().all(|i| i.local.is_none()) {
                self.containers.0.network.down(&id).await;
            }
            swarm.reports.report(task, released("the node has left the swarm"));
        }
        self.definition.task = None;
        self.definition.interfaces.retain(|i| i.local.is_some());
        let own = self.containers.0.networks.clone();
        self.definition.networks.retain(|n| own.find(&n.network).is_some());
        self.save();
        match alive {
            Some(container) => self.adopt_here(container),
            None => self.restart_at = self.restart_at.filter(|_| !self.definition.networks.is_empty()),
        }
    }

    /// Removes the container and its files. If it runs, only with `force`.
    async fn remove(&mut self, force: bool) -> Result<(), ApiError> {
        self.catch_up().await;
        let alive = self.runtime_container().is_some_and(|c| is_alive(&c.state));
        let running = alive || self.is_active();
        if !force && (running || self.starts_again()) {
            let state = match running {
                true if self.runtime().is_paused(&self.definition.id) => RunState::Paused,
                true => RunState::Running,
                false => RunState::Restarting,
            };
            return Err(not_removable(&self.definition.name, state));
        }
        (self.definition.stopped, self.restart_at) = (true, None);
        self.cancel("was removed");
        if alive {
            // It may have ended by itself at this moment.
            let _ = self.runtime().signal(&self.definition.id, libc::SIGKILL).await;
        }
        if let Some(mut run) = self.run.take() {
            run.desired.send_replace(None);
            if timeout(REMOVAL_TIMEOUT, &mut run.actor).await.is_err() {
                tracing::warn!(container = %self.definition.id, "the container's supervisor does not stop");
            }
            while let Ok((status, _)) = run.statuses.try_recv() {
                run.forward(status);
            }
            run.reported().await;
            self.definition.task = None;
        }
        self.release_task("its container has been removed");
        self.leave_networks();
        // Before those who wait for its removal remove its volumes too.
        self.runtime().claim_volumes(&self.definition.id, BTreeSet::new());
        let (runtime, id) = (self.runtime(), &self.definition.id);
        let deleted = match self.definition.auto_remove {
            true => runtime.delete_with_volumes(id).await,
            false => runtime.delete(id, true).await,
        };
        match deleted {
            Ok(()) | Err(RuntimeError::NoSuchContainer(_)) => {}
            Err(error) => return Err(error.into()),
        }
        self.definitions().forget(&self.definition.id).map_err(|error| {
            ApiError::internal(format!("cannot delete the container's definition: {error}"))
        })?;
        self.containers.table().remove(&self.definition.id);
        Ok(())
    }

    /// Removes it for `--rm`, once nobody watches it any more.
    async fn remove_automatically(mut self) {
        self.containers.table().remove(&self.definition.id);
        self.seen.closed().await;
        if let Err(error) = self.remove(true).await {
            tracing::warn!(container = %self.definition.id, %error, "cannot remove the container");
        }
    }

    /// Stores the definition after a change that cannot be refused. A failed write is shown in the
    /// container's status, and repeated until it succeeds.
    fn save(&mut self) {
        let error = self.definitions().save(&self.definition).err();
        if let (Some(error), None) = (&error, &self.unsaved) {
            tracing::error!(container = %self.definition.id, %error, "cannot store a container's definition; trying again");
        }
        self.unsaved = error.map(|error| Unsaved { error, retry: Instant::now() + SAVE_RETRY });
    }

    /// Whether the last change is on disk.
    fn saved(&self) -> Result<(), ApiError> {
        self.unsaved.as_ref().map_or(Ok(()), |unsaved| Err(unsaved.error.clone()))
    }

    /// The answer to a user who has stopped it. It is stopped in any case, since it may be what fills the
    /// disk.
    fn stop_saved(&self) -> Result<(), ApiError> {
        self.saved().map_err(|error| {
            ApiError::internal(format!(
                "container {} was stopped, but that is not on disk yet, so the next daemon may start it again: {}",
                self.definition.name, error.message
            ))
            .help("free some space, and the daemon stores it by itself; or remove the container")
        })
    }
}

/// Starts a container that was stopped for a restart, and answers the callers.
async fn start_for(containers: Containers, id: ContainerId, restarters: Vec<Answer>) {
    if restarters.is_empty() {
        return;
    }
    let started = containers.send(&id, ContainerCommand::Start).await.and_then(|started| started);
    for restarter in restarters {
        let _ = restarter.send(started.clone());
    }
}

fn no_default_bridge() -> ApiError {
    ApiError::not_found(format!(
        "network {BRIDGE_NETWORK} not found: it is disabled in the daemon's settings (\"bridge\": \"none\")"
    ))
    .help("use another network: rnctl network create NAME, then --network NAME")
}

/// The changes to `/etc/hosts` that follow from a change of networks.
fn edits(before: &Workload, after: &Workload) -> Vec<HostsEdit> {
    let addrs = |workload: &Workload| -> Vec<IpAddr> {
        workload.endpoints.iter().flat_map(|endpoint| &endpoint.addrs).map(|addr| addr.addr).collect()
    };
    let (before, after) = (addrs(before), addrs(after));
    let gone = before.iter().filter(|addr| !after.contains(addr)).copied().map(HostsEdit::Remove);
    gone.chain(after.iter().filter(|addr| !before.contains(addr)).copied().map(HostsEdit::Add)).collect()
}

/// The error if it needs the swarm's networks and there is no swarm.
fn without_network(definition: &Definition) -> ApiError {
    let names: Vec<&str> = definition.networks.iter().map(|n| n.network.as_str()).collect();
    if names.is_empty() {
        return ApiError::precondition(format!(
            "container {} has no network: it was disconnected, or its networks belonged to a swarm that \
             this node has left",
            definition.name
        ))
        .help("create it again with --network");
    }
    ApiError::not_found(format!("network {} not found", names.join(", ")))
        .help("create it: rnctl network create; for attachable overlays, this node must be in a swarm")
}
