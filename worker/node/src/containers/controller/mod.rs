//! The life of one container, from its definition to its removal: carries out users' commands, restarts it by
//! its policy, and reacts when the node joins or leaves a swarm.

mod definition;
mod end;
mod membership;
mod networks;
mod start;

use std::{future::pending, net::IpAddr, sync::Arc, time::Duration};

use proto::{
    error::ApiError,
    model::{ContainerSpec, Definition, DefinitionUpdate, EndpointSettings, TaskStatus},
};
use runtime::{Container, Runtime};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until},
};

use super::{
    ContainerStatus, Containers, Exits, StopOptions, attach::NetworkAttach, connection::Rejoin,
    membership::SwarmAccess, run::Run, store::Definitions,
};
use definition::Unsaved;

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
    /// Those of its last run on local networks.
    earlier_addrs: Vec<IpAddr>,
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
            earlier_addrs: Vec::new(),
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

    fn is_active(&self) -> bool {
        self.run.is_some() || self.attaching.is_some()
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
}
