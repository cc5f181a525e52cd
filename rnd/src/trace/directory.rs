//! What the tracing daemon knows of the swarm: everything on a manager, its own part on a worker, nothing outside one.

use std::{collections::BTreeMap, sync::Arc};

use proto::{
    error::ApiError,
    model::{Network, NetworkId, Node, NodeId, ServiceOutline, Task, TaskState, TaskStatus},
};

use super::{
    facts::{Membership, Party},
    walk::short_name,
};
use crate::swarm::Swarm;

#[derive(Default)]
pub struct Directory {
    pub me: Option<NodeId>,
    pub is_manager: bool,
    /// Host names, which a worker has from gossip.
    pub names: BTreeMap<NodeId, String>,
    pub nodes: BTreeMap<NodeId, Arc<Node>>,
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    pub services: Vec<Arc<ServiceOutline>>,
    pub tasks: Vec<Arc<Task>>,
}

impl Directory {
    /// A manager reads its own copy of the state, so that it can trace without a leader.
    pub async fn read(swarm: &Swarm) -> Self {
        let member = swarm.with_member(|m| {
            (
                m.node_id(),
                m.local_manager.store().map(|store| store.read()),
                m.worker.gossip().view().borrow().clone(),
            )
        });
        match member.await {
            None => Self::default(),
            Some((me, Some(state), _)) => Self {
                me: Some(me),
                is_manager: true,
                names: state.nodes.values().map(|n| (n.id.clone(), n.hostname().to_owned())).collect(),
                nodes: state.nodes.values().map(|n| (n.id.clone(), n.clone())).collect(),
                networks: state.networks.values().map(|n| (n.id.clone(), n.clone())).collect(),
                services: state.services.values().map(|s| Arc::new(ServiceOutline::from(&**s))).collect(),
                tasks: state.tasks.values().cloned().collect(),
            },
            Some((me, None, view)) => {
                let assigned = swarm.context.engine.assigned();
                // Assignments do not repeat the states that this node has reported. Of a container that runs, this much is certain.
                let containers = swarm.context.engine.containers().list(false).await;
                let running = containers.iter().filter(|c| c.run.state.is_active()).filter_map(|c| {
                    let mut task = Task::clone(assigned.tasks.get(c.task.as_ref()?)?);
                    task.status = TaskStatus { state: TaskState::Starting, ..TaskStatus::default() };
                    Some(Arc::new(task))
                });
                Self {
                    me: Some(me),
                    is_manager: false,
                    names: view.nodes.values().map(|n| (n.node.clone(), n.hostname.clone())).collect(),
                    nodes: assigned.node.iter().map(|n| (n.id.clone(), n.clone())).collect(),
                    networks: assigned.networks.clone(),
                    services: assigned.services.values().cloned().collect(),
                    tasks: running.collect(),
                }
            }
        }
    }

    pub fn is_worker(&self) -> bool {
        self.me.is_some() && !self.is_manager
    }

    pub fn name_of<'a>(&'a self, node: Option<&'a NodeId>) -> &'a str {
        node.map_or("this machine", |id| self.names.get(id).map_or(id.as_str(), String::as_str))
    }

    /// The task that a user means. One that is still starting will do: it may be waiting for this very connection.
    pub fn task(&self, key: &str) -> Result<&Task, ApiError> {
        let is_meant = |task: &&Task| {
            let name = task.name();
            let on_node = format!("{}.{}", task.service_name, self.name_of(task.node_id.as_ref()));
            [
                &task.service_name,
                task.service_id.as_str(),
                task.id.as_str(),
                task.id.short(),
                &name,
                &short_name(&name, Some(&task.id)),
                &on_node,
            ]
            .contains(&key)
        };
        let meant: Vec<&Task> = self.tasks.iter().map(|task| &**task).filter(is_meant).collect();
        let alive = meant.iter().filter(|task| {
            task.desired == TaskState::Running
                && matches!(task.status.state, TaskState::Starting | TaskState::Running)
        });
        if let Some(task) =
            alive.min_by_key(|t| (t.status.state != TaskState::Running, t.node_id != self.me, t.slot))
        {
            return Ok(task);
        }
        let service = meant.first().map(|task| &task.service_name).or_else(|| {
            self.services.iter().map(|s| &s.name).find(|name| key.split('.').next() == Some(name))
        });
        let unknown = ApiError::not_found(format!("no such container or service: {key}"));
        Err(match service {
            _ if self.names.values().any(|name| name == key) => {
                unknown.help(format!("for a published port of that node, write {key}:PORT"))
            }
            _ if self.is_worker() => ApiError::not_found(format!("{key} does not run on this node"))
                .help("a manager can trace from any node"),
            Some(service) => ApiError::conflict(format!("{key} has no running task"))
                .help(format!("see why: rnctl service ps {service}")),
            None if self.is_manager => {
                unknown.help("for a container of another node: rnctl --node NODE trace")
            }
            None => unknown.help("list the containers: rnctl ps"),
        })
    }

    /// The services and attached containers that have this name or address.
    pub fn owners(&self, host: &str) -> Vec<Party> {
        let network = |id: &str| self.networks.get(id).map(|network| &**network);
        let services = self.services.iter().filter_map(|service| Party::of_service(service, host, network));
        let tasks = self.tasks.iter().filter(|task| !task.status.state.is_terminal()).filter_map(|task| {
            let places = &task.allocation.as_ref()?.attachments;
            let party = Party {
                name: task.service_name.clone(),
                is_service: task.attached_container.is_none(),
                is_stopped: false,
                networks: places
                    .iter()
                    .map(|p| Membership::of(p.network.as_str(), network(p.network.as_str())))
                    .collect(),
            };
            party.if_meant(
                host,
                places.iter().flat_map(|p| &p.aliases),
                places.iter().flat_map(|p| &p.addrs).map(|a| a.addr),
            )
        });
        services.chain(tasks).collect()
    }

    /// What keeps a service from having a ready task: the latest error, else what a task waits for.
    pub fn obstacle(&self, service: &str) -> Option<String> {
        let tasks =
            self.tasks.iter().filter(|task| task.service_name == service && task.desired < TaskState::Remove);
        let task = tasks
            .filter(|task| !task.reason().is_empty())
            .max_by_key(|t| (t.spec_version, !t.status.err.is_empty(), t.meta.created_in))?;
        Some(format!("{}: {}", short_name(&task.name(), Some(&task.id)), task.reason()))
    }
}
