//! Commands for tasks. Each part of a task has only one writer, and its observed state never decreases.

use std::collections::BTreeSet;

use proto::model::{
    GenericResources, Network, Node, NodeId, NodeState, PortConfig, PublishMode, Revision, Service,
    ServiceId, Task, TaskAllocation, TaskId, TaskState, TaskStatus, Timestamp,
};

use super::{Applying, refuse};
use crate::store::{
    command::{Outcome, Rejected},
    index::{Owner, holds_resources},
};

impl Applying<'_> {
    pub(super) fn create_task(&mut self, task: &Task) -> Outcome {
        if self.state.tasks.get(&task.id).is_some() {
            return refuse(format!("task {} exists already", task.id));
        }
        self.found::<Service>(&task.service_id)?;
        if let Some(node) = &task.node_id {
            self.found::<Node>(node)?;
        }
        if task.status.state != TaskState::New || task.allocation.is_some() {
            return refuse("a new task cannot have a state or addresses");
        }
        if !self.is_wish(task.desired) || task.desired > TaskState::Running {
            return refuse(format!("a new task cannot have the desired state {}", task.desired));
        }
        let mut task = task.clone();
        task.status.at = self.at;
        self.create(task);
        Ok(())
    }

    pub(super) fn attach(&mut self, task: &Task) -> Outcome {
        let held = self.state.tasks.get(&task.id).cloned();
        let is_its_own = |held: &Task| {
            self.rules >= 2
                && held.attached_container.is_some()
                && (&held.attached_container, &held.node_id) == (&task.attached_container, &task.node_id)
                && !held.status.state.is_terminal()
        };
        if held.as_deref().is_some_and(|held| !is_its_own(held)) {
            return refuse(format!("task {} exists already", task.id));
        }
        let (Some(_), Some(node), Some(allocation)) =
            (&task.attached_container, &task.node_id, &task.allocation)
        else {
            return refuse("an attachment needs a container, a node and addresses");
        };
        let begins = (TaskState::Assigned, TaskState::Running);
        if held.is_none() && (task.status.state, task.desired) != begins {
            return refuse("a new attachment must be assigned, with the desired state running");
        }
        self.found::<Node>(node)?;
        for attachment in &allocation.attachments {
            let network = self.found::<Network>(&attachment.network)?;
            if !network.spec.attachable {
                return refuse(format!("network {} is not attachable", network.spec.name));
            }
        }
        self.attachments_free(task, allocation)?;
        self.host_ports_free(task, node)?;
        if let Some(held) = held {
            self.update(held, |t| {
                t.spec.networks.clone_from(&task.spec.networks);
                t.allocation.clone_from(&task.allocation);
            });
            return Ok(());
        }
        let mut task = task.clone();
        task.status.at = self.at;
        self.create(task);
        Ok(())
    }

    pub(super) fn set_task_desired(
        &mut self,
        id: &TaskId,
        desired: TaskState,
        start_after: Timestamp,
    ) -> Outcome {
        let task = self.found::<Task>(id)?;
        if !self.is_wish(desired) {
            return refuse(format!("a task cannot have the desired state {desired}"));
        }
        if desired < task.desired {
            return refuse(format!(
                "the desired state of task {id} is {} and cannot go back to {desired}",
                task.desired
            ));
        }
        self.update(task, |t| {
            t.desired = desired;
            t.start_after = start_after;
        });
        Ok(())
    }

    /// Whether this can be a task's desired state.
    fn is_wish(&self, state: TaskState) -> bool {
        use TaskState::{Accepted, Ready, Remove, Running, Shutdown};
        matches!(state, Ready | Running | Shutdown | Remove) || state == Accepted && self.rules >= 6
    }

    pub(super) fn set_evictions(&mut self, service: &ServiceId, evicted: &BTreeSet<TaskId>) -> Outcome {
        self.found::<Service>(service)?;
        let wanted = self.state.tasks_by_service(service).filter(|task| task.desired <= TaskState::Running);
        for task in wanted.cloned().collect::<Vec<_>>() {
            let evicted_in = if evicted.contains(&task.id) { self.revision } else { Revision::default() };
            self.update(task, |t| t.evicted_in = evicted_in);
        }
        Ok(())
    }

    pub(super) fn remove_task(&mut self, id: &TaskId) -> Outcome {
        let task = self.found::<Task>(id)?;
        let over = task.status.state.is_terminal();
        let nowhere = task.node_id.is_none() || task.status.state < TaskState::Assigned;
        let node = task.node_id.as_ref().and_then(|id| self.state.nodes.get(id));
        let gone = node.is_none_or(|n| n.status.state == NodeState::Down);
        if !(over || nowhere || gone) {
            return refuse(format!("task {id} is {} on a node that still exists", task.status.state));
        }
        self.forget(task);
        Ok(())
    }

    pub(super) fn allocate_task(&mut self, id: &TaskId, allocation: &TaskAllocation) -> Outcome {
        let task = self.found::<Task>(id)?;
        expect_state(&task, TaskState::New)?;
        let owner = Owner::Task(id.clone());
        self.attachments_free(&task, allocation)?;
        if !allocation.ingress_addrs.is_empty() {
            let Some(ingress) = self.state.ingress_network().cloned() else {
                return refuse("there is no ingress network");
            };
            self.addresses_free(&ingress, &allocation.ingress_addrs, &owner)?;
        }
        self.rise(task, TaskState::Pending, "pending task scheduling", |t| {
            t.allocation = Some(allocation.clone())
        });
        Ok(())
    }

    /// Checks whether the task can have these addresses on these networks.
    fn attachments_free(&self, task: &Task, allocation: &TaskAllocation) -> Outcome {
        let owner = Owner::Task(task.id.clone());
        for (i, attachment) in allocation.attachments.iter().enumerate() {
            let network = self.found::<Network>(&attachment.network)?;
            if allocation.attachments[..i].iter().any(|a| a.network == attachment.network) {
                return refuse(format!("task {} is on network {} twice", task.id, network.spec.name));
            }
            if network.spec.ingress {
                return refuse(format!("network {} belongs to the routing mesh", network.spec.name));
            }
            self.subnet_addresses_free(&network, &attachment.addrs, &owner)?;
        }
        Ok(())
    }

    pub(super) fn place_task(&mut self, id: &TaskId, node: &NodeId, given: &GenericResources) -> Outcome {
        let task = self.found::<Task>(id)?;
        expect_state(&task, TaskState::Pending)?;
        let there = self.found::<Node>(node)?;
        if task.node_id.as_ref().is_some_and(|bound| bound != node) {
            return refuse(format!("task {id} is bound to another node"));
        }
        self.host_ports_free(&task, node)?;
        if let Some(kind) =
            self.state.generic_resources_left(&there, |other| inherits(&task, other)).lacks(given)
        {
            return refuse(format!("node {node} does not have enough {kind} left for task {id}"));
        }
        self.rise(task, TaskState::Assigned, "scheduler assigned task to node", |t| {
            t.node_id = Some(node.clone());
            t.generic_resources = given.clone();
        });
        Ok(())
    }

    /// Refuses if another task on `node` has one of this task's host-mode ports.
    fn host_ports_free(&self, task: &Task, node: &NodeId) -> Outcome {
        let Some((port, holder)) = self.host_port_holder(task, node) else { return Ok(()) };
        Err(Rejected::Taken {
            what: format!("host port {}/{} of node {node}", port.published, port.protocol),
            holder: holder.described(),
        })
    }

    /// A host-mode port that both `task` and another task on `node` need, and that other task.
    fn host_port_holder(&self, task: &Task, node: &NodeId) -> Option<(PortConfig, &Task)> {
        let wanted: Vec<_> = host_ports(task).collect();
        if wanted.is_empty() {
            return None;
        }
        // A global service's tasks are bound to their nodes from the beginning, but only use ports once they are placed.
        let placed = |t: &Task| t.status.state >= TaskState::Assigned && holds_resources(t);
        let others =
            self.state.tasks_by_node(node).filter(|t| t.id != task.id && placed(t) && !inherits(task, t));
        others.flat_map(|t| host_ports(t).map(move |p| (p, &**t))).find_map(|(held, holder)| {
            let same = |p: &&&PortConfig| match self.rules >= 3 {
                true => p.overlaps(held),
                false => (p.protocol, p.published) == (held.protocol, held.published),
            };
            wanted.iter().find(same).map(|p| ((*p).clone(), holder))
        })
    }

    pub(super) fn report_task(&mut self, id: &TaskId, status: &TaskStatus) -> Outcome {
        let task = self.found::<Task>(id)?;
        if status.state == TaskState::Remove {
            return refuse("no task can be reported as removed");
        }
        if task.node_id.is_none() {
            return refuse(format!("task {id} is not assigned to a node"));
        }
        // Reports may arrive late and out of order. The observed state never decreases.
        if status.state >= task.status.state {
            let at = self.at;
            self.update(task, |t| {
                // Use the leader's time: nodes' clocks may differ.
                if status.state == TaskState::Running && t.running_at == Timestamp::default() {
                    t.running_at = at;
                }
                if status.state.is_terminal() && t.ended_at == Timestamp::default() {
                    t.ended_at = at;
                }
                // After a restart, the daemon repeats its reports. Keep the time of the first one.
                if t.status != (TaskStatus { at: t.status.at, ..status.clone() }) {
                    t.status = status.clone();
                }
            });
        }
        Ok(())
    }

    /// Changes a task and its observed state, for steps that the managers make themselves.
    fn rise(
        &mut self,
        task: std::sync::Arc<Task>,
        state: TaskState,
        message: &str,
        edit: impl FnOnce(&mut Task),
    ) {
        let at = self.at;
        self.update(task, |t| {
            edit(t);
            t.status.state = state;
            t.status.at = at;
            t.status.message = message.into();
        });
    }
}

/// Whether `task` may have what `other` holds, because it starts only after that has stopped.
fn inherits(task: &Task, other: &Task) -> bool {
    task.is_successor() && task.slot_id() == other.slot_id()
}

fn expect_state(task: &Task, state: TaskState) -> Outcome {
    if task.desired > TaskState::Running {
        return refuse(format!("the desired state of task {} is {}", task.id, task.desired));
    }
    if task.status.state != state {
        return refuse(format!("task {} is {}, not {state}", task.id, task.status.state));
    }
    Ok(())
}

fn host_ports(task: &Task) -> impl Iterator<Item = &PortConfig> {
    let ports = task.allocation.iter().flat_map(|a| &a.ports);
    ports.filter(|p| p.mode == PublishMode::Host && p.published != 0)
}
