//! Chooses among the suitable nodes.

use std::collections::BTreeMap;

use proto::model::{Node, Task};

use super::NodeInfo;

/// Chooses from `suitable` (indexes into `nodes`). Placement preferences come first: each balances the service's tasks over
/// the values of a label. Then the node with the fewest tasks of the service, then with the fewest tasks. Nodes where the
/// service keeps failing come last.
pub(super) fn pick(
    task: &Task,
    nodes: &[NodeInfo],
    suitable: &[usize],
    rank: impl Fn(usize) -> Rank,
) -> Option<usize> {
    let service = &task.service_id;
    let mut candidates = suitable.to_vec();
    // The nodes that remain after each preference. Counts include unsuitable nodes.
    let mut branch: Vec<usize> = (0..nodes.len()).collect();
    for label in task.spec.placement.preferences.iter().filter_map(|p| spread_over(p)) {
        let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
        for i in &branch {
            *counts.entry(label.of(&nodes[*i].node)).or_default() += nodes[*i].tasks_of(service);
        }
        let fewest = candidates
            .iter()
            .map(|i| label.of(&nodes[*i].node))
            .min_by_key(|value| (counts.get(value), *value))?;
        let fewest = fewest.to_owned();
        candidates.retain(|i| label.of(&nodes[*i].node) == fewest);
        branch.retain(|i| label.of(&nodes[*i].node) == fewest);
    }
    candidates.into_iter().min_by_key(|i| (rank(*i), *i))
}

/// How crowded each node is with the task's service: the number of tasks in its group under each preference, then its own.
pub(super) fn loads(task: &Task, nodes: &[NodeInfo]) -> Vec<Vec<u64>> {
    let own = |info: &NodeInfo| info.tasks_of(&task.service_id);
    let mut groups: Vec<Vec<&str>> = vec![Vec::new(); nodes.len()];
    let mut loads: Vec<Vec<u64>> = vec![Vec::new(); nodes.len()];
    for label in task.spec.placement.preferences.iter().filter_map(|p| spread_over(p)) {
        groups.iter_mut().zip(nodes).for_each(|(group, info)| group.push(label.of(&info.node)));
        let mut counts: BTreeMap<&[&str], u64> = BTreeMap::new();
        for (group, info) in groups.iter().zip(nodes) {
            *counts.entry(group).or_default() += own(info);
        }
        loads.iter_mut().zip(&groups).for_each(|(load, group)| load.extend(counts.get(group.as_slice())));
    }
    loads.iter_mut().zip(nodes).for_each(|(load, info)| load.push(own(info)));
    loads
}

/// Among nodes that the preferences leave, the lowest is chosen, and of equal ones the first.
pub(super) type Rank = (bool, u64, u64);

pub(super) fn rank(info: &NodeInfo, task: &Task) -> Rank {
    (info.is_failing(task), info.tasks_of(&task.service_id), info.total())
}

/// A label that a preference spreads over.
enum Label<'a> {
    Node(&'a str),
    Engine(&'a str),
}

impl Label<'_> {
    /// Nodes without the label form a group of their own, with an empty value.
    fn of<'n>(&self, node: &'n Node) -> &'n str {
        let value = match self {
            Label::Node(name) => node.spec.labels.get(*name),
            Label::Engine(name) => node.description.as_ref().and_then(|d| d.engine_labels.get(*name)),
        };
        value.map_or("", String::as_str)
    }
}

/// Parses `spread=node.labels.X` or `spread=engine.labels.X`; anything else has no effect.
fn spread_over(preference: &str) -> Option<Label<'_>> {
    let (strategy, descriptor) = preference.split_once('=')?;
    let descriptor = descriptor.trim();
    if !strategy.trim().eq_ignore_ascii_case("spread") {
        return None;
    }
    let node = descriptor.strip_prefix("node.labels.").map(Label::Node);
    node.or_else(|| descriptor.strip_prefix("engine.labels.").map(Label::Engine))
}
