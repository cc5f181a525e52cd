//! Services that prefer near tasks. The others are no backends for this node while a nearer one is ready.

use gossip::PeerView;
use proto::model::{NodeId, Preference};

use super::table::{Backend, Backends};
use crate::assigned::Assigned;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    SameNode,
    SameZone,
    Elsewhere,
}

/// Takes the farther tasks out, and returns them.
pub(super) fn keep_nearest(
    backends: &mut Backends,
    assigned: &Assigned,
    view: &PeerView,
    me: &NodeId,
) -> Backends {
    let zone = assigned.zone();
    let mut farther = Backends::new();
    for (id, tasks) in backends {
        let near_enough = match assigned.services.get(id).map(|service| Preference::of(&service.labels)) {
            Some(Ok(Preference::Nearest)) => Distance::SameNode,
            Some(Ok(Preference::Zone)) => Distance::SameZone,
            _ => continue,
        };
        let distance = |task: &Backend| match view.nodes.get(&task.node) {
            _ if task.node == *me => Distance::SameNode,
            Some(node) if !zone.is_empty() && node.zone == zone => Distance::SameZone,
            _ => Distance::Elsewhere,
        };
        // The service's name has an IPv6 address as long as any task listens on one, so such a task has to stay.
        let nearest = tasks.iter().map(|task| (task.ipv4_only, distance(task))).min();
        let limit = nearest.map_or(near_enough, |(_, distance)| distance.max(near_enough));
        farther.insert(id.clone(), tasks.extract_if(.., |task| distance(task) > limit).collect());
    }
    farther
}
