//! RPCs for tasks.

use std::{collections::BTreeSet, sync::Arc};

use proto::{
    error::ApiError,
    model::{NodeId, ServiceId, Task},
    pb,
};

use crate::store::state::State;

/// Lists the tasks of the requested services, nodes and networks. An empty list means all.
pub(super) fn list(state: &State, request: &pb::ListTasksRequest) -> Result<Vec<Arc<Task>>, ApiError> {
    let services = request.services.iter().map(|key| Ok(state.find_service(key)?.id.clone()));
    let services = services.collect::<Result<BTreeSet<ServiceId>, ApiError>>()?;
    let nodes = request.nodes.iter().map(|key| Ok(state.find_node(key)?.id.clone()));
    let nodes = nodes.collect::<Result<BTreeSet<NodeId>, ApiError>>()?;
    let tasks: Box<dyn Iterator<Item = &Arc<Task>>> = if !services.is_empty() {
        Box::new(services.iter().flat_map(|id| state.tasks_by_service(id)))
    } else if !nodes.is_empty() {
        Box::new(nodes.iter().flat_map(|id| state.tasks_by_node(id)))
    } else {
        Box::new(state.tasks.values())
    };
    let networks: BTreeSet<&str> = request.networks.iter().map(String::as_str).collect();
    let is_on_one = |t: &Task| {
        !t.status.state.is_terminal() && t.spec.networks.iter().any(|n| networks.contains(n.target.as_str()))
    };
    // Users do not see the attachments of containers that were started by hand as tasks.
    let wanted = |t: &&Arc<Task>| {
        (request.attached || t.attached_container.is_none())
            && (nodes.is_empty() || t.node_id.as_ref().is_some_and(|n| nodes.contains(n)))
            && (networks.is_empty() || is_on_one(t))
    };
    Ok(tasks.filter(wanted).cloned().collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::{ContainerId, NetworkAttachmentConfig, TaskAllocation, TaskSpec, TaskState};

    use super::*;
    use crate::tests::fixture;

    #[test]
    fn network_filter_leaves_out_other_networks_and_ended_tasks() {
        let mut state = fixture::state();
        for (name, network, now) in [
            ("wanted", "one", TaskState::Running),
            ("ended", "one", TaskState::Failed),
            ("elsewhere", "two", TaskState::Running),
        ] {
            let networks = vec![NetworkAttachmentConfig {
                target: network.into(),
                aliases: Vec::new(),
                driver_opts: Default::default(),
            }];
            let spec = TaskSpec { networks, ..TaskSpec::default() };
            let mut task =
                Task::attached(ContainerId::random(), name.into(), spec, TaskAllocation::default());
            task.status.state = now;
            state.put(task);
        }
        let request =
            pb::ListTasksRequest { attached: true, networks: vec!["one".into()], ..Default::default() };
        let names: Vec<String> = list(&state, &request).unwrap().iter().map(|task| task.name()).collect();
        assert_eq!(names, ["wanted"]);
    }
}
