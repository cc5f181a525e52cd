//! After a restart, the kernel knows more about other nodes than the gossip view does. Removing what the view lacks would cut
//! containers off from tasks that still run.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use gossip::EndpointState;
use proto::model::{NetworkId, TaskId};

use crate::desired::Swarm;

/// After a start with adopted sandboxes, nothing is removed from the kernel for this long: a few gossip rounds.
pub const WARM_UP: Duration = Duration::from_secs(5);
/// How long missing endpoints are awaited once another node was heard. Without managers, nobody would say that they are gone.
const ENDPOINTS_TIMEOUT: Duration = Duration::from_secs(30);

/// The time in which nothing is removed.
pub(super) struct WarmUp {
    began: Instant,
    /// When the view first had another node.
    heard: Option<Instant>,
    /// The endpoints that were ready when the view was last full.
    ready: BTreeSet<(NetworkId, TaskId)>,
}

impl WarmUp {
    pub(super) fn since(began: Instant) -> Self {
        Self { began, heard: None, ready: BTreeSet::new() }
    }

    /// Whether the view can be trusted now: it has the endpoints that the managers have counted last, or has had its chance.
    pub(super) fn is_over(&mut self, Swarm { member, assigned, view }: Swarm<'_>, now: Instant) -> bool {
        if view.nodes.keys().any(|node| *node != member.me) {
            self.heard.get_or_insert(now);
        }
        let is_full = assigned.digests.iter().all(|(network, theirs)| {
            let ours = view.digest_of(network);
            // While tasks come and go, the hashes rarely agree. But this node's own new tasks must not make up for the others'.
            ours == *theirs || (self.heard.is_some() && ours.count >= theirs.count)
        });
        // A task is about to stop, and counts on being taken out of the kernel first. Waiting on would lose requests for sure.
        let is_ready = |key: &(NetworkId, TaskId)| {
            view.endpoints.get(key).is_some_and(|e| e.state == EndpointState::Ready)
        };
        if !self.ready.iter().all(is_ready) {
            return true;
        }
        if is_full && self.heard.is_some() {
            self.ready = view.endpoints.keys().filter(|key| is_ready(key)).cloned().collect();
        }
        now >= self.began + WARM_UP
            && (is_full || self.heard.is_some_and(|heard| now >= heard + ENDPOINTS_TIMEOUT))
    }
}

#[cfg(test)]
mod tests {
    use proto::model::endpoint_digest;

    use super::*;
    use crate::fixture::{World, id};

    /// The second in which it ends, if the view is empty until second `from`, and then has so many of two endpoints.
    fn end(from: u64, endpoints: usize) -> Option<u64> {
        let mut w = World::seen_by("a");
        w.service("web", &["10.0.1.2"], 0, &[]);
        let tasks = [11, 12].map(|host| w.task("web", host.into(), "b", host, EndpointState::Ready));
        w.assigned.digests.insert(id("app"), endpoint_digest(&tasks));
        w.view.endpoints.retain(|(_, task), _| tasks[..endpoints].contains(task));
        let alone = World { view: Default::default(), ..w.clone() };
        let began = Instant::now();
        let mut warm_up = WarmUp::since(began);
        (0..1000).find(|second| {
            let world = if *second < from { &alone } else { &w };
            warm_up.is_over(world.swarm(), began + Duration::from_secs(*second))
        })
    }

    #[test]
    fn it_ends_early_when_an_endpoint_of_a_full_view_goes() {
        for (known, is_over) in [(3, true), (2, false)] {
            let mut w = World::seen_by("a");
            w.service("web", &["10.0.1.2"], 0, &[]);
            let tasks = [11, 12, 13].map(|host| w.task("web", host.into(), "b", host, EndpointState::Ready));
            w.assigned.digests.insert(id("app"), endpoint_digest(&tasks));
            w.view.endpoints.retain(|(_, task), _| tasks[..known].contains(task));
            let began = Instant::now();
            let mut warm_up = WarmUp::since(began);
            assert!(!warm_up.is_over(w.swarm(), began));
            w.view.endpoints.retain(|(_, task), _| *task != tasks[0]);
            assert_eq!(warm_up.is_over(w.swarm(), began), is_over);
        }
    }

    #[test]
    fn it_lasts_until_the_view_is_full_or_others_have_had_time_to_fill_it() {
        assert_eq!(end(1, 2), Some(5));
        assert_eq!(end(100, 2), Some(100));
        assert_eq!(end(100, 1), Some(130));
        assert_eq!(end(u64::MAX, 2), None);
    }
}
