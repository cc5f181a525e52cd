//! Finds the container that a command enters: a task of a service on whichever node, or a container by its name.

use docker_api::{node::DockerNode, task::Task};
use proto::model::TaskState;

use super::service::{
    self,
    exec::{container, on_node},
};
use crate::{api::Client, context::endpoint::Endpoint, exit::Failure};

/// What `SERVICE`, `SERVICE.SLOT` or `CONTAINER` names. It outlasts the tasks and containers that it stands for.
pub struct Target {
    /// The daemon that the user has named, whatever `--node` says.
    rn: Client,
    kind: Kind,
}

enum Kind {
    Tasks(ServiceTasks),
    Container(Place),
}

/// The tasks of a service, or some of them.
pub struct ServiceTasks {
    /// The service's name.
    pub service: String,
    /// Only those in this slot.
    pub slot: Option<u64>,
    /// Only those on this node.
    pub node: Option<String>,
}

/// A container, and who answers for it.
#[derive(Clone)]
pub struct Place {
    /// A client of its node.
    pub daemon: Client,
    /// Its name or id.
    pub container: String,
    /// What users call it, such as `web.2`.
    pub name: String,
    /// Its node's name or id; none for the daemon's own.
    node: Option<String>,
}

impl Target {
    /// Connects to the daemon and looks `key` up. A service comes before a container of the same name.
    pub async fn find(host: &Endpoint, key: &str, command: &str) -> Result<Self, Failure> {
        let rn = Client::connect(&Endpoint { node: None, ..host.clone() }).await?;
        rn.needs_rnd(command)?;
        let node = host.node.clone();
        let in_slot = key.rsplit_once('.').and_then(|(name, slot)| Some((name, Some(slot.parse().ok()?))));
        let mut is_manager = true;
        for (name, slot) in [(key, None)].into_iter().chain(in_slot) {
            match service::fetch(&rn, name).await {
                Ok(found) => {
                    let tasks = ServiceTasks { service: found.spec.name, slot, node };
                    return Ok(Self { rn, kind: Kind::Tasks(tasks) });
                }
                Err(failure) if failure.is_elsewhere() => is_manager = failure.is_not_found(),
                Err(failure) => return Err(failure),
            }
        }
        let daemon = node.as_deref().map_or_else(|| rn.clone(), |node| rn.on_node(node));
        if node.is_some() {
            // Otherwise a node that does not exist would be reported as a missing container.
            daemon.get(&["_ping"]).done().await?;
        }
        match daemon.get(&["containers", key, "json"]).done().await {
            Err(failure) if failure.is_not_found() => return Err(unknown(key, is_manager)),
            other => other?,
        }
        let place = Place { daemon, container: key.to_owned(), name: key.to_owned(), node };
        Ok(Self { rn, kind: Kind::Container(place) })
    }

    /// The first container that runs, even if it is not ready.
    pub async fn first_running(&self) -> Result<Place, Failure> {
        match &self.kind {
            Kind::Tasks(tasks) => tasks.first_running(&self.rn).await,
            Kind::Container(place) => Ok(place.clone()),
        }
    }

    /// The containers that are ready for connections, of which there is at least one.
    pub async fn ready(&self) -> Result<Vec<Place>, Failure> {
        match &self.kind {
            Kind::Tasks(tasks) => tasks.ready(&self.rn).await,
            Kind::Container(place) => Ok(vec![place.clone()]),
        }
    }

    /// How many connections to open at the same time.
    pub fn parallel_requests(&self) -> usize {
        self.rn.parallel_requests()
    }

    /// Names the node if it does not know a request of `command`.
    pub async fn explain(&self, place: &Place, command: &str, failure: Failure) -> Failure {
        if !failure.is_too_old() {
            return failure;
        }
        let daemon = match &place.node {
            Some(key) => {
                let node = self.rn.get(&["nodes", key]).json::<DockerNode>().await;
                format!("node {}", node.map_or_else(|_| key.clone(), |node| node.description.hostname))
            }
            None => format!("the daemon at {}", self.rn.host()),
        };
        Failure::local(format!("{} is on {daemon}, whose release of rn is too old for {command}", place.name))
            .with_help("upgrade it")
    }
}

fn unknown(key: &str, is_manager: bool) -> Failure {
    if is_manager {
        return Failure::local(format!("no such service or container: {key}"))
            .with_help("see rnctl service ls; a container of another node needs rnctl --node NODE");
    }
    Failure::local(format!("no such container: {key}"))
        .with_help("for a service, ask a manager: this node is not one")
}

impl ServiceTasks {
    /// The running task with the lowest slot, and a ready one if there is any. `rn` is a manager.
    pub async fn first_running(&self, rn: &Client) -> Result<Place, Failure> {
        let tasks = self.list(rn).await?;
        let first = tasks.iter().find_map(|task| self.place(rn, task));
        first.ok_or_else(|| self.none("running", &tasks))
    }

    async fn ready(&self, rn: &Client) -> Result<Vec<Place>, Failure> {
        let tasks = self.list(rn).await?;
        let ready = tasks.iter().filter(|task| task.state() == TaskState::Running);
        let places: Vec<_> = ready.filter_map(|task| self.place(rn, task)).collect();
        if places.is_empty() {
            return Err(self.none("ready", &tasks));
        }
        Ok(places)
    }

    /// Those of all slots, the preferred ones first.
    async fn list(&self, rn: &Client) -> Result<Vec<Task>, Failure> {
        let filters = on_node(rn, self.node.as_deref()).await?.with("service", &self.service);
        let mut tasks = service::tasks(rn, &filters).await?;
        tasks
            .sort_by_cached_key(|task| (task.state() != TaskState::Running, task.slot, task.node_id.clone()));
        Ok(tasks)
    }

    /// None if the task is in another slot, or does not run.
    fn place(&self, rn: &Client, task: &Task) -> Option<Place> {
        let container = container(task).filter(|_| self.slot.is_none_or(|slot| task.slot == slot))?;
        let name = match task.slot {
            0 => format!("{}.{}", self.service, task.node_id),
            slot => format!("{}.{slot}", self.service),
        };
        let daemon = rn.on_node(&task.node_id);
        Some(Place { daemon, container: container.to_owned(), name, node: Some(task.node_id.clone()) })
    }

    /// The error if none of the `tasks` is in this `state`.
    fn none(&self, state: &str, tasks: &[Task]) -> Failure {
        let name = &self.service;
        let slot = self.slot.map(|slot| format!(" in slot {slot}")).unwrap_or_default();
        let node = self.node.as_ref().map(|node| format!(" on node {node}")).unwrap_or_default();
        let help = if self.slot.is_some() && tasks.iter().map(|task| task.slot).max() == Some(0) {
            "its tasks have no slots; choose by node: rnctl --node NODE …".to_owned()
        } else {
            format!("see its tasks: rnctl service ps {name}")
        };
        Failure::local(format!("service {name} has no {state} task{slot}{node}")).with_help(help)
    }
}
