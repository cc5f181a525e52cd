//! Defines, starts and stops a service in either swarm.

use std::time::Duration;

use docker_api::{
    service::{Service, spec::ServiceSpec},
    task::Task,
};
use proto::model::{HAS_RUN, Side};
use serde_json::{Value, json};

use super::{
    definition::{self, Shape, is_parked},
    found,
    group::Mover,
    poll, readiness,
    record::{MachineId, Scale, ServiceMove},
    retry,
    survey::{self, Container},
};
use crate::{
    api::Client,
    cmd::{
        service::{image::AUTH, references},
        stack::import::{convert, make},
    },
    exit::Failure,
    output::{filter::Filters, short_id},
};

/// How the names of the containers begin that keep the anonymous volumes of tasks.
pub const KEEPER_PREFIX: &str = "rn-takeover-keeps-";
/// How much longer than its grace period a task may take to stop.
const STOP_MARGIN: Duration = Duration::from_secs(30);

impl Mover<'_> {
    pub(super) async fn inspect(&self, side: Side, name: &str) -> Result<Option<Service>, Failure> {
        let manager = self.machines.manager(side);
        let service: Option<Service> =
            retry(async || found(manager.get(&["services", name]).json().await)).await?;
        // A name may also be the beginning of another's id.
        Ok(service.filter(|service| service.spec.name == name))
    }

    pub(super) async fn tasks(&self, side: Side, name: &str) -> Result<Vec<Task>, Failure> {
        let Some(service) = self.inspect(side, name).await? else { return Ok(Vec::new()) };
        let (manager, filters) =
            (self.machines.manager(side), Filters::default().with("service", &service.id));
        retry(async || manager.get(&["tasks"]).filters(&filters).json().await).await
    }

    /// Its constraints with the ids that the nodes have on a side.
    fn constraints(&self, side: Side, service: &ServiceMove) -> Vec<String> {
        let translate = |constraint: &String| {
            let (_, id) =
                definition::operands(constraint).filter(|(key, _)| key.eq_ignore_ascii_case("node.id"))?;
            Some(constraint.replace(id, self.machines.get(&MachineId(id.into())).ok()?.node_id(side)))
        };
        service.constraints.iter().map(|text| translate(text).unwrap_or_else(|| text.clone())).collect()
    }

    /// Its definition for a side, with as many tasks as it is to have in the end.
    async fn spec(&self, side: Side, service: &ServiceMove) -> Result<ServiceSpec, Failure> {
        let unknown =
            || Failure::local(format!("{side} does not have it, and an earlier release has begun its move"));
        let mut spec = service.definition.clone().ok_or_else(unknown)?;
        Shape { constraints: self.constraints(side, service), ..Shape::of(&spec) }.apply(&mut spec);
        references::add_ids(&self.machines.manager(side), &mut spec).await?;
        Ok(spec)
    }

    /// The header with which the service pulls its image on a side.
    pub(super) async fn registry_auth(&self, side: Side, name: &str) -> Result<Option<String>, Failure> {
        let Some(service) = self.inspect(side, name).await? else { return Ok(None) };
        Ok(survey::secrets(&self.machines.rn, side).await?.registry_auth.remove(&service.id))
    }

    /// Sees to it that a side has the service with the definition that runs, parked unless it has started there. Returns whether it has.
    pub(super) async fn provide_service(&self, to: Side, service: &ServiceMove) -> Result<bool, Failure> {
        let there = self.inspect(to, &service.name).await?;
        let is_settled =
            there.as_ref().is_some_and(|there| !(service.is_outdated[to] && is_parked(&there.spec)));
        if is_settled || is_created_at_start(to, service) {
            return Ok(false);
        }
        let mut spec = self.spec(to, service).await?;
        match &mut spec.mode.replicated_job {
            Some(job) => job.total_completions = Some(0),
            None => Shape::of(&spec).parked().apply(&mut spec),
        }
        let (manager, auth) =
            (self.machines.manager(to), self.registry_auth(to.other(), &service.name).await?);
        let Some(there) = there else {
            return make::service(&manager, spec, auth.as_deref()).await.map(|()| true);
        };
        let mut update =
            manager.post(&["services", &there.id, "update"]).query("version", there.meta.version.index);
        if let Some(auth) = &auth {
            update = update.header(AUTH, auth);
        }
        update.body(&spec).done().await.map(|()| true)
    }

    /// Creates it in rn as a service whose tasks have just completed.
    async fn create_completed(&self, service: &ServiceMove) -> Result<(), Failure> {
        let rn = &self.machines.rn;
        if let Some(there) = self.inspect(Side::Rn, &service.name).await? {
            if !is_parked(&there.spec) || service.definition.is_none() {
                return Ok(());
            }
            rn.delete(&["services", &there.id]).done().await?;
        }
        let mut spec = self.spec(Side::Rn, service).await?;
        let nodes = self.nodes(Side::Docker).await?;
        let hostname = |id: &MachineId| {
            nodes.iter().find(|node| node.id == id.0).map_or("", |node| node.description.hostname.as_str())
        };
        spec.labels
            .insert(HAS_RUN.into(), service.placement.iter().map(hostname).collect::<Vec<_>>().join(","));
        make::service(rn, spec, self.registry_auth(Side::Docker, &service.name).await?.as_deref()).await
    }

    /// Works on the JSON itself, since dockerd may have fields that this program does not know.
    pub(super) async fn reshape(&self, side: Side, name: &str, shape: &Shape) -> Result<(), Failure> {
        let manager = self.machines.manager(side);
        retry(async || {
            let mut service: Value = manager.get(&["services", name]).json().await?;
            let spec = &mut service["Spec"];
            if let Some(replicas) = shape.replicas {
                spec["Mode"]["Replicated"]["Replicas"] = replicas.into();
            }
            let has_some = spec["TaskTemplate"]["Placement"].get("Constraints").is_some();
            if has_some || !shape.constraints.is_empty() {
                spec["TaskTemplate"]["Placement"]["Constraints"] = json!(shape.constraints);
            }
            let update =
                manager.post(&["services", name, "update"]).query("version", &service["Version"]["Index"]);
            update.body(&service["Spec"]).done().await
        })
        .await
    }

    /// Stops it on the side that it leaves. One that has finished is left as it is, since starting it again would run it.
    pub(super) async fn retire_service(&self, side: Side, service: &ServiceMove) -> Result<(), Failure> {
        if service.scale == Scale::Finished { Ok(()) } else { self.stop_service(side, &service.name).await }
    }

    /// Returns when no container of the service runs any more on that side.
    pub(super) async fn stop_service(&self, side: Side, name: &str) -> Result<(), Failure> {
        let Some(current) = self.inspect(side, name).await? else { return Ok(()) };
        // Any update would run a job again.
        if !is_parked(&current.spec) && !convert::mode(&current.spec).is_job() {
            self.reshape(side, name, &Shape::of(&current.spec).parked()).await?;
        }
        let container =
            current.spec.task_template.container_spec.and_then(|container| container.stop_grace_period);
        let grace = Duration::from_nanos(container.unwrap_or_default().unsigned_abs());
        let stopped = poll(self.ready_timeout.max(2 * grace) + STOP_MARGIN, async || {
            let is_live = |task: &Task| {
                !task.state().is_terminal() && self.machines.by_node(side, &task.node_id).is_some()
            };
            if self.tasks(side, name).await?.iter().any(is_live) {
                return Ok(None);
            }
            let running = self
                .machines
                .each(async |machine| Container::list(&machine.client(side), false).await)
                .await?;
            Ok((!running.iter().flatten().any(|container| container.service() == Some(name))).then_some(()))
        });
        stopped.await?.ok_or_else(|| Failure::local(format!("its tasks in {side} do not stop")))
    }

    /// Returns when its tasks have their nodes.
    pub(super) async fn start_service(&self, side: Side, service: &ServiceMove) -> Result<(), Failure> {
        if is_created_at_start(side, service) {
            return self.create_completed(service).await;
        }
        let name = service.name.as_str();
        let replicas = match service.scale {
            Scale::Finished => return Ok(()),
            Scale::Waiting => service.definition.as_ref().and_then(|spec| Shape::of(spec).replicas),
            Scale::Replicated(replicas) => Some(replicas),
            Scale::Global => None,
        };
        let wanted = Shape { replicas, constraints: self.constraints(side, service) };
        let removed = || Failure::local(format!("it has been removed in {side}"));
        let mut current = Shape::of(&self.inspect(side, name).await?.ok_or_else(removed)?.spec);
        if current == wanted {
            if service.running == 0 || !readiness::is_given_up(&self.tasks(side, name).await?) {
                return Ok(());
            }
            // Parking it makes the orchestrator forget the attempts that it has used up.
            self.stop_service(side, name).await?;
            current = current.parked();
        }
        match current.replicas {
            Some(replicas) => self.place_replicas(side, service, replicas, &wanted).await?,
            None => self.place_globally(side, service, &wanted).await?,
        }
        // The second time, it also becomes what a rollback leads to.
        self.reshape(side, name, &wanted).await?;
        self.reshape(side, name, &wanted).await
    }

    /// Keeps the anonymous volumes of its tasks on a side, which are about to stop.
    pub(super) async fn keep_anonymous_volumes(
        &self,
        side: Side,
        service: &ServiceMove,
    ) -> Result<(), Failure> {
        let Some(spec) = &service.definition else { return Ok(()) };
        let kept = self.machines.each(async |machine| {
            let daemon = machine.client(side);
            for task in Container::list(&daemon, false).await? {
                if task.service() == Some(&service.name) {
                    create_keeper(&daemon, &task, spec).await?;
                }
            }
            Ok(())
        });
        kept.await.map(drop)
    }
}

/// rn takes the word that a service has run only at its creation, so such a one cannot be parked there first.
fn is_created_at_start(side: Side, service: &ServiceMove) -> bool {
    side == Side::Rn && matches!(service.scale, Scale::Finished | Scale::Waiting)
}

/// Both daemons delete a task's anonymous volumes with the task, unless another container has them. This one never runs.
async fn create_keeper(daemon: &Client, task: &Container, spec: &ServiceSpec) -> Result<(), Failure> {
    let named = spec.task_template.container_spec.iter().flat_map(|container| &container.mounts);
    let named: Vec<&str> =
        named.filter(|mount| !mount.source.is_empty()).map(|m| m.target.trim_end_matches('/')).collect();
    let anonymous = task.volumes().filter(|mount| !named.contains(&mount.destination.as_str()));
    let binds: Vec<String> =
        anonymous.map(|mount| format!("{}:{}:nocopy", mount.name, mount.destination)).collect();
    let name = format!("{KEEPER_PREFIX}{}-{}", spec.name, short_id(&task.id));
    if binds.is_empty() || found(daemon.get(&["containers", &name, "json"]).done().await)?.is_some() {
        return Ok(());
    }
    let keeper = json!({"Image": task.image_id, "Cmd": ["none"], "HostConfig": {"Binds": binds, "NetworkMode": "none"}});
    daemon.post(&["containers", "create"]).query("name", name).body(&keeper).done().await
}
