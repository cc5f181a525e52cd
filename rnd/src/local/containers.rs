//! Containers in API responses.

use std::{collections::BTreeMap, sync::Arc};

use docker_api::container::{
    self, ContainerNetwork,
    inspect::{self, ContainerDetail, HealthCheck},
};
use futures::{StreamExt, stream::BoxStream};
use network::reconciler::Status;
use node::containers::ContainerStatus;
use proto::{
    error::ApiError,
    model::{ContainerId, HOST_NETWORK, LogDriver, WorkloadId},
    pb,
};
use runtime::{Check, Container, ContainerState, HealthReport, LogLine, LogOptions, Runtime, Stream};

use super::{Local, container_networks::KnownNetworks};

/// This node's data about its containers' networks.
struct Known {
    networks: KnownNetworks,
    network: Arc<Status>,
}

/// Maximum number of lines sent together; each has at most 16 KiB.
const LINES_AT_ONCE: usize = 128;

impl Local {
    fn known(&self) -> Known {
        let engine = &self.daemon.engine;
        let networks = KnownNetworks { assigned: engine.assigned(), own: engine.networks().clone() };
        Known { networks, network: engine.network_status() }
    }

    /// A container that was never started.
    fn defined(&self, seen: &ContainerStatus, known: &Known) -> container::Container {
        let definition = &seen.definition;
        let (spec, runtime) = (&definition.spec, &self.daemon.runtime);
        let mounts = runtime.files.mount_points(&definition.id, spec);
        container::Container {
            id: definition.id.to_string(),
            name: definition.name.clone(),
            image: spec.image.clone(),
            image_id: runtime.images.store.id_of(&spec.image).unwrap_or_default(),
            command: spec.command.iter().chain(&spec.args).cloned().collect::<Vec<_>>().join(" "),
            created_at: definition.created_at.0,
            state: "created".into(),
            exit_code: definition.not_started().unwrap_or_default(),
            labels: spec.labels.clone(),
            networks: known.networks.by_hand(seen),
            mounts,
            ..Default::default()
        }
    }

    pub(crate) async fn containers(&self, all: bool) -> Vec<container::Container> {
        let known = self.known();
        let mut by_hand: BTreeMap<ContainerId, Arc<ContainerStatus>> =
            self.daemon.containers.list().into_iter().map(|s| (s.definition.id.clone(), s)).collect();
        let runtime = &self.daemon.runtime;
        let made = runtime.list().into_iter().map(|c| {
            let seen = by_hand.remove(&c.record.id);
            let health = runtime.health(&c.record.id);
            shown(c, &known, seen.as_deref(), health.as_ref())
        });
        let mut list: Vec<container::Container> = made.collect();
        // Add defined containers that were never started.
        list.extend(by_hand.values().map(|seen| self.defined(seen, &known)));
        list.retain(|c| all || matches!(c.state.as_str(), "running" | "paused" | "restarting"));
        list.sort_by_key(|c| std::cmp::Reverse(c.created_at));
        list
    }

    pub(crate) async fn container_detail(&self, key: &str) -> Result<ContainerDetail, ApiError> {
        let runtime = &self.daemon.runtime;
        let seen = self.daemon.containers.find(key).and_then(|id| self.daemon.containers.watch(&id));
        let seen = seen.map(|s| s.borrow().clone());
        let id = match (&seen, runtime.find(seen.as_ref().map_or(key, |s| s.definition.id.as_str()))) {
            (Some(seen), Err(_)) => {
                let container = self.defined(seen, &self.known());
                let hostname = seen.definition.spec.hostname.clone();
                let detail = ContainerDetail { container, hostname, ..Default::default() };
                return Ok(self.of_definition(detail, seen));
            }
            (_, found) => found?,
        };
        let detail = runtime.inspect(&id)?;
        let record = detail.container.record.clone();
        let dir = detail.log_path.parent().unwrap_or(&detail.log_path);
        // A container that shares another's network also uses its files.
        let etc =
            record.shares_with.as_ref().map_or_else(|| dir.to_owned(), |id| dir.with_file_name(id.as_str()));
        let known = self.known();
        let health = runtime.health(&id);
        let end = match &detail.container.state {
            ContainerState::Exited(end) => end.clone(),
            ContainerState::Created { .. } | ContainerState::Running { .. } => Default::default(),
        };
        let reply = ContainerDetail {
            container: shown(detail.container, &known, seen.as_deref(), health.as_ref()),
            log_path: detail.log_path.display().to_string(),
            hostname: record.hostname,
            netns_path: record.netns.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
            rootfs_path: detail.rootfs_path.display().to_string(),
            etc_path: etc.display().to_string(),
            health: health.map(report),
            error: end.error,
            oom_killed: end.oom,
            tty: record.tty,
            args: record.command,
            env: record.env,
            log_driver: (!record.logging.driver.is_empty())
                .then_some(LogDriver { name: record.logging.driver, options: record.logging.options }),
            ..Default::default()
        };
        Ok(match &seen {
            Some(seen) => self.of_definition(reply, seen),
            None => reply,
        })
    }

    /// Adds fields that only the definition has.
    fn of_definition(&self, detail: ContainerDetail, seen: &ContainerStatus) -> ContainerDetail {
        let definition = &seen.definition;
        let error = if detail.error.is_empty() { definition.error.clone() } else { detail.error };
        let error = seen.unsaved.clone().unwrap_or(error);
        let usual = &self.daemon.context.config.log_driver;
        // A container that was never started will get the default log driver of that time.
        let driver = || Some(LogDriver::effective(definition.spec.log_driver.as_ref(), usual));
        ContainerDetail {
            error,
            restart: definition.restart.to_string(),
            restarts: definition.restarts,
            log_driver: detail.log_driver.or_else(driver),
            tty: definition.spec.tty,
            open_stdin: definition.spec.open_stdin,
            ..detail
        }
    }

    /// Streams a container's log, several lines at a time.
    pub(crate) async fn logs(
        &self,
        id: &ContainerId,
        options: LogOptions,
    ) -> Result<BoxStream<'static, Result<Vec<pb::LogLine>, ApiError>>, ApiError> {
        let runtime = self.daemon.runtime.clone();
        let lines = match self.daemon.containers.watch(id) {
            // With `follow`, may begin before the container starts. One with `--rm` stays until it was read.
            Some(mut seen) if options.follow => {
                let id = id.clone();
                futures::stream::once(async move {
                    let made = |_: &Arc<ContainerStatus>| runtime.watch(&id).is_ok();
                    let _ = seen.wait_for(|s| made(s) || (s.idle && s.status.is_some())).await;
                    match runtime.logs(&id, options).await {
                        Ok(lines) => lines.inspect(move |_| _ = &seen).boxed(),
                        // The error is reported by the start itself.
                        Err(_) => futures::stream::empty().boxed(),
                    }
                })
                .flatten()
                .boxed()
            }
            Some(_) if runtime.watch(id).is_err() => futures::stream::empty().boxed(),
            _ => runtime.logs(id, options).await?,
        };
        let line = |line: runtime::Result<LogLine>| {
            let LogLine { at: at_nanos, stream, data, partial, unended, details } = line?;
            let (stderr, details) = (stream == Stream::Stderr, (*details).to_owned());
            Ok(pb::LogLine { at_nanos, stderr, data, partial, unended, details })
        };
        Ok(lines.ready_chunks(LINES_AT_ONCE).map(move |lines| lines.into_iter().map(line).collect()).boxed())
    }
}

fn report(report: HealthReport) -> inspect::HealthReport {
    let check = |c: Check| HealthCheck {
        start_nanos: c.start,
        end_nanos: c.end,
        exit_code: c.exit_code,
        output: c.output,
    };
    inspect::HealthReport {
        status: report.health.as_str().into(),
        failing_streak: report.failing_streak,
        log: report.log.into_iter().map(check).collect(),
    }
}

fn shown(
    container: Container,
    known: &Known,
    by_hand: Option<&ContainerStatus>,
    health: Option<&HealthReport>,
) -> container::Container {
    let Known { networks, network } = known;
    let Container { record, state, paused } = container;
    let (pid, started_at, ended) = match &state {
        ContainerState::Created { pid } => (*pid, 0, None),
        ContainerState::Running { pid, started_at } => (*pid, *started_at, None),
        ContainerState::Exited(status) => (0, status.started_at, Some(status.clone())),
    };
    let shown = match (&state, by_hand) {
        (ContainerState::Exited(_), Some(seen)) if seen.restarting => "restarting",
        // Stopped before its program was started. One that is restarted automatically has run before.
        (ContainerState::Exited(status), seen)
            if status.started_at == 0
                && status.error.is_empty()
                && seen.is_none_or(|seen| seen.definition.restarts == 0) =>
        {
            "created"
        }
        (ContainerState::Running { .. }, _) if paused => "paused",
        (state, _) => state.as_str(),
    };
    let not_started = ended.as_ref().and(by_hand).and_then(|seen| seen.definition.not_started());
    let mut networks = match (by_hand, &record.task) {
        (Some(seen), _) => networks.by_hand(seen),
        (None, Some(task)) => networks.of_task(&task.task),
        (None, None) => Vec::new(),
    };
    if record.netns.is_none() && networks.is_empty() {
        networks.push(ContainerNetwork { name: HOST_NETWORK.into(), ..Default::default() });
    }
    let of_task = record.task.as_ref().map(|t| WorkloadId::from(&t.task));
    let id = of_task.or_else(|| Some(by_hand?.workload.as_ref()?.id.clone()));
    let bound = network.host_ports.get(&id.unwrap_or_else(|| WorkloadId::from(&record.id)));
    let bound = bound.filter(|_| matches!(state, ContainerState::Running { .. }));
    let mut ports: Vec<pb::PortConfig> =
        bound.map(|ports| ports.iter().map(Into::into).collect()).unwrap_or_default();
    let exposed =
        by_hand.filter(|s| matches!(state, ContainerState::Running { .. }) && s.definition.has_sandbox());
    for port in exposed.into_iter().flat_map(|s| &s.definition.exposed) {
        let port = pb::PortConfig::from(port);
        if !ports.iter().any(|p| (p.target_port, p.protocol) == (port.target_port, port.protocol)) {
            ports.push(port);
        }
    }
    container::Container {
        id: record.id.to_string(),
        name: record.name,
        image: record.image,
        command: record.command.join(" "),
        created_at: record.created_at,
        state: shown.into(),
        started_at,
        finished_at: ended.as_ref().map(|e| e.finished_at).unwrap_or_default(),
        exit_code: not_started.or(ended.as_ref().map(|e| e.code)).unwrap_or_default(),
        pid: u32::try_from(pid).unwrap_or(0),
        ports,
        labels: record.labels,
        task_id: record.task.as_ref().map(|t| t.task.to_string()).unwrap_or_default(),
        networks,
        health: health.map(|h| h.health.as_str().into()).unwrap_or_default(),
        image_id: record.image_id,
        mounts: record.mounts,
    }
}
