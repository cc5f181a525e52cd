//! One pass of the allocator: networks, then nodes, services and tasks, so that objects that depend on each other are
//! allocated in one log entry.

use std::collections::BTreeMap;

use proto::model::{
    ConditionCode::{NoSuitableNode, NotAllocated},
    EndpointMode, Network, NetworkId, Node, Service, Task, TaskAllocation, TaskSpec, Timestamp,
};

use super::{
    AllocateError, Demand, LastAllocated, WorkingSet, grow, growth, mtu, network, node, places::Predecessors,
    service, task,
};
use crate::{
    control_loop::Plan,
    scheduler,
    store::{
        command::{Command, ObjectId},
        state::State,
    },
};

/// The allocator. Its only state between passes are hints for the next-fit search.
#[derive(Debug, Default)]
pub struct Allocator {
    hints: LastAllocated,
}

impl Allocator {
    /// Allocates what is missing. An object that cannot be allocated gets a condition with the reason, and is tried again
    /// whenever the state changes.
    pub fn plan(&mut self, state: &State, now: Timestamp) -> Plan {
        let Some(cluster) = &state.cluster else { return Plan::default() };
        // Before further subnets, which these commands would contradict.
        let mut plan = Plan { commands: mtu::follow(state), ..Plan::default() };
        let mut waiting = Waiting::of(state);
        if waiting.is_empty() {
            plan.commands.extend(growth::shrink(state, &Demand::new()));
            return plan;
        }
        self.hints.forget_all_but(state);
        let mut set = WorkingSet::of(state, &self.hints);
        for network in &waiting.networks {
            let result = network::allocate(network, cluster, state, &mut set);
            let object = ObjectId::Network(network.id.clone());
            if let Some(allocation) = plan.settle(object, &network.conditions, NotAllocated, result, now) {
                plan.push(Command::AllocateNetwork { id: network.id.clone(), allocation });
            }
        }
        waiting.put_off_unplaceable(state, &set, &mut plan, now);
        let demand = waiting.demand(state);
        plan.commands.extend(grow(state, &demand, &mut set));
        // Within this plan, the ingress network exists once it has subnets.
        let ingress = waiting.ingress.filter(|id| set.spaces.contains_key(*id));
        let mut numbers = if waiting.nodes.is_empty() { Default::default() } else { node::numbers(state) };
        for node in waiting.nodes {
            if node::is_settled(node, ingress, &set) {
                continue;
            }
            let result = node::allocate(ingress, &mut numbers, &mut set, &mut self.hints);
            let object = ObjectId::Node(node.id.clone());
            if let Some(ingress_addrs) = plan.settle(object, &node.conditions, NotAllocated, result, now) {
                plan.push(Command::AllocateNode { id: node.id.clone(), ingress_addrs });
            }
        }
        let mut refused = BTreeMap::new();
        for service in waiting.services {
            let result = service::allocate(service, state, &mut set, &mut self.hints);
            if let Err(reason) = &result {
                refused.insert(&service.id, reason.clone());
            }
            let object = ObjectId::Service(service.id.clone());
            if let Some(allocation) = plan.settle(object, &service.conditions, NotAllocated, result, now) {
                plan.push(Command::AllocateService { id: service.id.clone(), allocation });
            }
        }
        let before = Predecessors::of(&waiting.tasks, state);
        for task in waiting.tasks {
            let result = match refused.get(&task.service_id) {
                Some(reason) => Err(reason.clone()),
                None => self.task(task, &before, ingress, state, &mut set),
            };
            let object = ObjectId::Task(task.id.clone());
            plan.settle(object.clone(), &task.conditions, NoSuitableNode, Ok::<_, String>(()), now);
            if let Some(allocation) = plan.settle(object, &task.conditions, NotAllocated, result, now) {
                plan.push(Command::AllocateTask { id: task.id.clone(), allocation });
            }
        }
        // Otherwise the plan may have taken addresses from a subnet that is empty in the state.
        if plan.commands.is_empty() {
            plan.commands = growth::shrink(state, &demand);
        }
        plan
    }

    fn task(
        &mut self,
        task: &Task,
        before: &Predecessors<'_>,
        ingress: Option<&NetworkId>,
        state: &State,
        set: &mut WorkingSet,
    ) -> Result<TaskAllocation, AllocateError> {
        let planned = set.services.get(&task.service_id).cloned();
        let current = || state.services.get(&task.service_id)?.allocation.clone();
        let service =
            planned.or_else(current).ok_or_else(|| AllocateError::NoService(task.service_name.clone()))?;
        task::allocate(task, before, &service, ingress, state, set, &mut self.hints)
    }
}

/// Objects without an allocation. Collected first, so that a pass over a settled state does no other work.
struct Waiting<'a> {
    networks: Vec<&'a Network>,
    nodes: Vec<&'a Node>,
    services: Vec<&'a Service>,
    tasks: Vec<&'a Task>,
    ingress: Option<&'a NetworkId>,
}

impl<'a> Waiting<'a> {
    fn of(state: &'a State) -> Self {
        let ingress = state.ingress_network();
        let mut networks: Vec<&Network> =
            state.networks.values().map(|n| &**n).filter(|n| n.lacks_subnets()).collect();
        // The ingress network gets the first block of the pools, whatever was created along with it.
        networks.sort_by_key(|n| (!n.spec.ingress, n.meta.created_in));
        let is_off = |node: &&Node| match ingress {
            Some(network) => {
                let subnets = network.allocation.iter().flat_map(|a| &a.subnets);
                let families = || subnets.clone().map(|s| s.subnet);
                network.allocation.is_none()
                    || !node.ingress_addrs.iter().all(|a| families().any(|s| s.contains(a)))
                    || [false, true].into_iter().any(|v6| {
                        families().any(|s| s.addr().is_ipv6() == v6)
                            != node.ingress_addrs.iter().any(|a| a.is_ipv6() == v6)
                    })
            }
            None => !node.ingress_addrs.is_empty(),
        };
        let mut tasks: Vec<&Task> =
            state.tasks.values().map(|t| &**t).filter(|t| task::is_waiting(t)).collect();
        // Oldest first, then by slot, so that addresses are in the order of the slots.
        tasks.sort_by(|a, b| (a.meta.created_in, a.slot, &a.id).cmp(&(b.meta.created_in, b.slot, &b.id)));
        Self {
            networks,
            nodes: state.nodes.values().map(|n| &**n).filter(is_off).collect(),
            services: state.services.values().map(|s| &**s).filter(|s| !service::is_settled(s)).collect(),
            tasks,
            ingress: ingress.map(|n| &n.id),
        }
    }

    /// Takes out the tasks that a network would have to grow for, although no node would take them. They get the scheduler's
    /// condition, since that is what they wait for.
    fn put_off_unplaceable(&mut self, state: &State, set: &WorkingSet, plan: &mut Plan, now: Timestamp) {
        let short = growth::short(state, &self.demand(state), set);
        if short.is_empty() {
            return;
        }
        let mut unplaceable = scheduler::unplaceable(state, &self.tasks, now);
        for task in std::mem::take(&mut self.tasks) {
            let service = state.services.get(&task.service_id).map(|service| &**service);
            let is_short = self.networks_of(&task.spec, service, state).any(|id| short.contains(id));
            let Some(why) = unplaceable.remove(&task.id).filter(|_| is_short) else {
                self.tasks.push(task);
                continue;
            };
            let object = ObjectId::Task(task.id.clone());
            plan.settle(object.clone(), &task.conditions, NotAllocated, Ok::<_, String>(()), now);
            plan.settle(object, &task.conditions, NoSuitableNode, Err::<(), _>(why), now);
        }
    }

    /// The networks on which the tasks of a spec have addresses.
    fn networks_of<'s>(
        &self,
        spec: &TaskSpec,
        service: Option<&Service>,
        state: &'s State,
    ) -> impl Iterator<Item = &'s NetworkId> + use<'s, 'a>
    where
        'a: 's,
    {
        let own = task::networks(spec, state).unwrap_or_default().into_iter().map(|network| &network.id);
        own.chain(self.ingress.filter(|_| service.is_some_and(|service| service.spec.uses_ingress())))
    }

    /// The addresses that they need.
    fn demand(&self, state: &State) -> Demand {
        let mut demand = Demand::new();
        let mut need = |network: &NetworkId, count| *demand.entry(network.clone()).or_default() += count;
        let networks = |spec: &TaskSpec, service: Option<&Service>| self.networks_of(spec, service, state);
        for task in &self.tasks {
            networks(&task.spec, state.services.get(&task.service_id).map(|s| &**s))
                .for_each(|id| need(id, 1));
        }
        for service in self.services.iter().filter(|service| service.spec.endpoint.mode == EndpointMode::Vip)
        {
            let has_vip = |id: &NetworkId| {
                service.allocation.iter().flat_map(|a| &a.vips).any(|vip| vip.network == *id)
            };
            networks(&service.spec.task, Some(service)).filter(|id| !has_vip(id)).for_each(|id| need(id, 1));
        }
        // Not every address suits a node.
        self.ingress.into_iter().for_each(|id| need(id, 2 * self.nodes.len() as u128));
        demand
    }

    fn is_empty(&self) -> bool {
        self.networks.is_empty() && self.nodes.is_empty() && self.services.is_empty() && self.tasks.is_empty()
    }
}
