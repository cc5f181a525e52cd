//! What a workload needs before it runs: its image, its sandbox, its container, and its turn.

use std::time::Duration;

use gossip::EndpointState;
use image::{Credentials, ImagePin};
use proto::{
    error::ApiError,
    model::{ContainerId, ContainerSpec, Health, MountKind, NetworkDriver, Owner, TaskState},
    parse::Reference,
};
use runtime::{
    Container, ContainerFile, ContainerRecord, ContainerState, Freshness, NewContainer, RuntimeError, TaskRef,
};
use tokio::time::{sleep, timeout};

use super::{Actor, Failure, Step, rejected, unwanted};
use crate::{
    host_gateway,
    tasks::{
        access, expanded_spec, files,
        lifecycle::Advertised,
        predecessors,
        pull::{self, PullProgress},
        start_limit::{OUTSIDE_AFTER, Permit},
    },
};

/// Minimum interval between progress reports, since each is an entry in the managers' log.
const PULL_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A task that waits longer reports it. Shorter waits are not worth an entry in the managers' log.
const PERMIT_REPORT_DELAY: Duration = Duration::from_secs(1);

impl Actor {
    pub(super) async fn prepare(&mut self) -> Step {
        self.report(TaskState::Accepted);
        self.report(TaskState::Preparing);
        // Pulled before waiting for the start limit, so that a slow registry does not block other tasks.
        let _image = match self.fetched.take() {
            // The slot has no running task now, so the registry is not asked again.
            Some(fetched) => Some(fetched),
            None => self.image().await?,
        };
        self.await_unassigned().await?;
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
        deps.gossip.publish_all(self.records(EndpointState::Starting)).await;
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

    async fn await_unassigned(&mut self) -> Step {
        for old in std::mem::take(&mut self.unassigned).iter() {
            let spec = expanded_spec(&self.workload, &self.deps.assigned.borrow()).map_err(rejected)?;
            if predecessors::precedes(old, &self.workload, &spec) {
                self.await_exit(old, TaskState::Preparing).await?;
            }
        }
        Ok(())
    }

    async fn await_stopping(&mut self) -> Step {
        let assigned = self.deps.assigned.borrow().clone();
        let Some(task) = self.workload.task().cloned() else { return Ok(()) };
        for old in predecessors::stopping(&task, &assigned) {
            let mut records = self.deps.runtime.list().into_iter().map(|container| container.record);
            if let Some(old) = records.find(|record| record.task.as_ref().is_some_and(|of| of.task == *old)) {
                self.await_exit(&old, TaskState::Ready).await?;
            }
        }
        Ok(())
    }

    /// Waits for the end of another task's container. `step`: the state in which this task reports that.
    async fn await_exit(&mut self, old: &ContainerRecord, step: TaskState) -> Step {
        // An error, here and below, means that the container was deleted.
        let Ok(mut state) = self.deps.runtime.watch(&old.id) else { return Ok(()) };
        self.report_with(step, &format!("waiting for {} to stop", old.name));
        tokio::select! {
            _ = state.wait_for(|state| matches!(state, ContainerState::Exited(_))) => Ok(()),
            () = unwanted(&mut self.desired) => Err(Failure::Unwanted),
        }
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
        // The node has declared these, so they need no grant.
        spec.machine
            .devices
            .extend(self.workload.task().iter().flat_map(|task| task.generic_resources.devices()));
        defaults.complete(&mut spec);
        if let Some(paths) = &defaults.docker_paths {
            concurrency::blocking(|| paths.check_volumes(&spec.mounts))?;
        }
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

    /// Makes sure that the image is present and, for a task, as new as its tag. Pins it while the result is
    /// held. Aborts the pull if the task is no longer wanted.
    pub(super) async fn image(&mut self) -> Result<Option<ImagePin>, Failure> {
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

    pub(super) async fn start(&mut self) -> Step {
        let Some(container) = &self.container else { return Ok(()) };
        let id = container.id.clone();
        // If it is not wanted any more, the next call of `next` decides what to do instead.
        let Ok(()) = self.await_stopping().await else { return Ok(()) };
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
}
