//! Chooses the tasks whose move spreads a service evenly.
//!
//! A task is taken from the most crowded node and offered to the scheduler. It moves only if it would land on a node that is
//! less crowded than the one that it leaves, so every move is needed.

use std::{collections::BTreeMap, sync::Arc};

use proto::model::{Mount, Node, RestartCondition, Service, Task, TaskState, Timestamp};

use super::{NodeInfo, equipment::is_equipped, filter, spread, succession::Successions};
use crate::store::state::State;

/// A task that is to be replaced on another node.
pub struct Move<'a> {
    pub task: &'a Arc<Task>,
    pub from: Arc<Node>,
    /// Where the scheduler would put it now.
    pub to: Arc<Node>,
}

/// Why no task of a service can move.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("its tasks have data in volume {0}; if that need not move with them, set --follow-volumes=false")]
    Volume(String),
    #[error("its restart condition is none, so its tasks would not be replaced")]
    RunsOnce,
}

/// The moves, including those of an earlier rebalance that are still to be made.
pub fn plan<'a>(state: &'a State, service: &Service, now: Timestamp) -> Result<Vec<Move<'a>>, Obstacle> {
    let spec = &service.spec.task;
    if spec.restart.as_ref().is_some_and(|restart| restart.condition == RestartCondition::None) {
        return Err(Obstacle::RunsOnce);
    }
    let mut data = spec.container.mounts.iter().filter(|_| service.spec.follows_volumes() != Some(false));
    if let Some(Mount { source, .. }) = data.find(|mount| mount.is_local_data()) {
        return Err(Obstacle::Volume(source.clone()));
    }
    let mut counted = Counted::of(state, service, now);
    let mut moves = Vec::new();
    while let Some((from, task)) = counted.most_crowded() {
        match counted.try_move(from, task) {
            Some(to) => {
                let [from, to] = [from, to].map(|i| counted.nodes[i].node.clone());
                moves.push(Move { task, from, to });
            }
            None => _ = counted.movable.remove(&from),
        }
    }
    moves.sort_by_key(|one| one.task.slot);
    Ok(moves)
}

/// The nodes as they are after the moves so far.
struct Counted<'a> {
    state: &'a State,
    nodes: Vec<NodeInfo>,
    /// The tasks that may still move, by the index of their node.
    movable: BTreeMap<usize, Vec<&'a Arc<Task>>>,
}

impl<'a> Counted<'a> {
    fn of(state: &'a State, service: &Service, now: Timestamp) -> Self {
        // A slot with two tasks is being handed over, and counts where its newer task is.
        let mut live: Vec<_> =
            state.tasks_by_service(&service.id).filter(|task| task.desired <= TaskState::Running).collect();
        live.sort_by_key(|task| (task.slot, task.meta.created_in));
        let info = |node| NodeInfo::of(node, state, now, &Successions::default());
        let mut nodes: Vec<NodeInfo> = state.nodes.values().map(info).collect();
        nodes.iter_mut().for_each(|info| *info.leaving_mut(&service.id) = 0);
        let index: BTreeMap<_, _> = state.nodes.values().enumerate().map(|(i, node)| (&node.id, i)).collect();
        let mut movable: BTreeMap<usize, Vec<_>> = BTreeMap::new();
        for slot in live.chunk_by(|a, b| a.slot == b.slot) {
            let Some(task) = slot.first() else { continue };
            let Some(&i) = task.node_id.as_ref().and_then(|id| index.get(id)) else { continue };
            if slot.len() > 1 {
                *nodes[i].leaving_mut(&service.id) += 1;
            } else if task.status.state == TaskState::Running && filter::is_available(&nodes[i].node) {
                movable.entry(i).or_default().push(*task);
            }
        }
        Self { state, nodes, movable }
    }

    /// Takes the task with the highest slot from the most crowded node.
    fn most_crowded(&mut self) -> Option<(usize, &'a Arc<Task>)> {
        self.movable.retain(|_, tasks| !tasks.is_empty());
        let loads = spread::loads(self.movable.values().flatten().next()?, &self.nodes);
        let (from, tasks) = self.movable.iter_mut().max_by_key(|(i, _)| &loads[**i])?;
        Some((*from, tasks.pop()?))
    }

    /// Moves the task if that improves the spread, and returns where to.
    fn try_move(&mut self, from: usize, task: &Arc<Task>) -> Option<usize> {
        *self.nodes[from].leaving_mut(&task.service_id) += 1;
        let nodes = &self.nodes;
        let has_all = |i: usize| is_equipped(&nodes[i].node, &task.spec);
        let fits = |i: &usize| {
            let info = &nodes[*i];
            filter::check(task, info, self.state).is_ok()
                && has_all(*i) >= has_all(from)
                && !info.is_failing(task)
        };
        let suitable: Vec<usize> = (0..nodes.len()).filter(fits).collect();
        let loads = spread::loads(task, nodes);
        let to = spread::pick(task, nodes, &suitable, |i| spread::rank(&nodes[i], task))
            .filter(|to| loads[*to] < loads[from]);
        match to {
            Some(to) => _ = self.nodes[to].give(task),
            None => *self.nodes[from].leaving_mut(&task.service_id) -= 1,
        }
        to
    }
}
