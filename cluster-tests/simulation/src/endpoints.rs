//! Invariants 11 and 16: where each node sends traffic, judged by the managers' state alone.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use gossip::{Gossip, PeerView};
use manager::store::State;
use network::{assigned::Assigned, services::ServiceTable};
use parking_lot::Mutex;
use proto::model::{
    NetworkId, NodeId, NodeState, Task, TaskId, TaskState,
    policy::{ALLOW_TO_LABEL, SwarmPolicy},
};
use tokio::sync::watch;

use crate::{invariants::Broken, trace::Trace};

/// Time that a node has to act on assignments, and the interval of checks.
const LOOK: Duration = Duration::from_millis(100);

/// What the managers have declared to be over, and a revision at which it was. Clones refer to the same records.
#[derive(Clone, Default)]
pub struct Ends(Arc<Mutex<Records>>);

#[derive(Default)]
struct Records {
    revision: u64,
    tasks: BTreeMap<TaskId, Option<u64>>,
    nodes: BTreeMap<NodeId, Option<u64>>,
}

impl Ends {
    /// Notes what has ended in a manager's state.
    pub fn note(&self, state: &State) {
        fn note<K: Ord + Clone>(all: &mut BTreeMap<K, Option<u64>>, lives: BTreeSet<&K>, revision: u64) {
            for (_, end) in all.iter_mut().filter(|(id, end)| end.is_none() && !lives.contains(id)) {
                *end = Some(revision);
            }
            for id in lives {
                all.entry(id.clone()).or_default();
            }
        }
        let mut records = self.0.lock();
        let revision = state.revision.0;
        if revision > records.revision {
            records.revision = revision;
            let tasks = state.tasks.values().filter(|task| !task.status.state.is_terminal());
            note(&mut records.tasks, tasks.map(|task| &task.id).collect(), revision);
            note(&mut records.nodes, state.nodes.values().map(|node| &node.id).collect(), revision);
        }
    }

    /// Forgets everything, since the managers have gone back to an earlier state.
    pub fn clear(&self) {
        *self.0.lock() = Records::default();
    }

    /// Invariant 16: the view has nothing that was over at `revision`.
    fn check(&self, view: &PeerView, revision: u64) -> Result<(), Broken> {
        let records = self.0.lock();
        let is_over = |end: Option<&Option<u64>>| end.copied().flatten().is_some_and(|end| end <= revision);
        let task = view.endpoints.iter().find(|record| is_over(records.tasks.get(&record.task)));
        let task = task.map(|record| format!("task {} is {:?}", record.task_name, record.state));
        let node = || view.nodes.keys().find(|node| is_over(records.nodes.get(*node)));
        match task.or_else(|| node().map(|node| format!("node {node} is a member"))) {
            Some(what) => Err(format!("what has ended is there (invariant 16): {what} after {revision}")),
            None => Ok(()),
        }
    }

    /// Checks invariant 16 on a host for as long as its process runs.
    pub async fn watch(
        self,
        host: usize,
        assigned: watch::Receiver<Arc<Assigned>>,
        gossip: Gossip,
        trace: Trace,
    ) {
        loop {
            let revision = assigned.borrow().generation;
            tokio::time::sleep(LOOK).await;
            if let Err(broken) = self.check(&gossip.view().borrow(), revision) {
                trace.fail(format!("host {host}: {broken}"));
            }
            trace.count("views checked", 1);
        }
    }
}

/// A task's addresses on a network, if it is there.
fn addrs(task: &Task, network: &NetworkId, is_ingress: bool) -> Option<Vec<IpAddr>> {
    let allocation = task.allocation.as_ref()?;
    if is_ingress {
        return Some(allocation.ingress_addrs.clone()).filter(|addrs| !addrs.is_empty());
    }
    let attachment = allocation.attachments.iter().find(|a| a.network == *network)?;
    Some(attachment.addrs.iter().map(|a| a.addr).collect())
}

fn has_current_rules(state: &State, assigned: &Assigned) -> Result<(), Broken> {
    if state.cluster.as_ref().is_some_and(|cluster| SwarmPolicy::of(cluster) != assigned.policy) {
        return Err(format!("a node has outdated rules (invariant 34): {:?}", assigned.policy));
    }
    for (id, known) in assigned.services.iter() {
        let rule = known.labels.get(ALLOW_TO_LABEL);
        if state.services.get(id).is_some_and(|service| service.spec.labels.get(ALLOW_TO_LABEL) != rule) {
            return Err(format!("a node has outdated rules (invariant 34): {} has {rule:?}", known.name));
        }
    }
    Ok(())
}

/// Invariant 11, for one node at rest: the backends and `tasks.<name>` of every service on its networks are the running tasks.
///
/// # Errors
/// The first difference.
pub fn at_rest(state: &State, me: &NodeId, assigned: &Assigned, view: &PeerView) -> Result<(), Broken> {
    has_current_rules(state, assigned)?;
    let table = ServiceTable::compute(assigned, view, me);
    let is_ready = |id: &NodeId| state.nodes.get(id).is_some_and(|n| n.status.state == NodeState::Ready);
    let runs =
        |t: &&Arc<Task>| t.status.state == TaskState::Running && t.node_id.as_ref().is_some_and(is_ready);
    for network in assigned.networks.values() {
        let (id, is_ingress) = (&network.id, network.spec.ingress);
        for service in state.services.values() {
            let running = state.tasks_by_service(&service.id).filter(runs);
            let running: BTreeSet<IpAddr> =
                running.filter_map(|t| addrs(t, id, is_ingress)).flatten().collect();
            let all = table.networks.get(id).map_or(&table.mesh_backends, |table| &table.backends);
            let backends = all
                .get(&service.id)
                .into_iter()
                .flat_map(|tasks| &tasks.backends)
                .flat_map(|b| b.addrs.clone())
                .collect();
            let mut found: Vec<(&str, BTreeSet<IpAddr>)> = vec![("backends", backends)];
            if !is_ingress {
                let answer = table.resolve(&[id.clone()], &format!("tasks.{}", service.spec.name));
                let answer = answer.unwrap_or_default();
                let (v4, v6) = (answer.v4.iter().copied(), answer.v6.iter().copied());
                found.push(("names", v4.map(IpAddr::from).chain(v6.map(IpAddr::from)).collect()));
            }
            if let Some((what, found)) = found.into_iter().find(|(_, found)| *found != running) {
                return Err(format!(
                    "traffic goes astray (invariant 11): {what} of {} on {} are {found:?}, its tasks {running:?}",
                    service.spec.name, network.spec.name
                ));
            }
        }
    }
    Ok(())
}
