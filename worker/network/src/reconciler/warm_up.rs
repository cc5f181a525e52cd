//! After a restart, the kernel knows more about other nodes than the gossip view does. Removing what the view lacks would cut
//! containers off from tasks that still run.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use gossip::{EndpointRecord, EndpointState, Endpoints, PeerView};
use proto::model::NodeId;

use crate::assigned::Assigned;

/// After a start with adopted sandboxes, nothing is removed from the kernel for this long, unless the managers confirm the view
/// earlier: a few gossip rounds.
pub const WARM_UP: Duration = Duration::from_secs(5);
/// How long missing endpoints are awaited once another node was heard. Without managers, nobody would say that they are gone.
const ENDPOINTS_TIMEOUT: Duration = Duration::from_secs(30);

/// The time in which nothing is removed.
pub(super) struct WarmUp {
    began: Instant,
    /// When the view first had another node.
    heard: Option<Instant>,
    /// The endpoints when the view was last full.
    full: Endpoints,
    /// The assignments of the first pass, which are from the disk.
    stored: Option<Arc<Assigned>>,
}

impl WarmUp {
    pub(super) fn since(began: Instant) -> Self {
        Self { began, heard: None, full: Endpoints::default(), stored: None }
    }

    /// Whether the view can be trusted now: it has the endpoints that the managers have counted last, or has had its chance.
    pub(super) fn is_over(
        &mut self,
        me: &NodeId,
        assigned: &Arc<Assigned>,
        view: &PeerView,
        now: Instant,
    ) -> bool {
        let is_from_managers =
            !Arc::ptr_eq(self.stored.get_or_insert_with(|| Arc::clone(assigned)), assigned);
        if is_from_managers && is_confirmed(assigned, view) {
            return true;
        }
        if view.nodes.keys().any(|node| node != me) {
            self.heard.get_or_insert(now);
        }
        let is_full = assigned.digests.iter().all(|(network, theirs)| {
            let ours = view.digest_of(network);
            // While tasks come and go, the hashes rarely agree. But this node's own new tasks must not make up for the others'.
            ours == *theirs || (self.heard.is_some() && ours.count >= theirs.count)
        });
        // A task is about to stop, and counts on being taken out of the kernel first. Waiting on would lose requests for sure.
        let is_ready = |record: &Arc<EndpointRecord>| record.state == EndpointState::Ready;
        let mut changes =
            self.full.networks().flat_map(|id| view.endpoints.on(id).changes_since(self.full.on(id)));
        if changes.any(|change| change.old.is_some_and(is_ready) && !change.new.is_some_and(is_ready)) {
            return true;
        }
        drop(changes);
        if is_full && self.heard.is_some() {
            self.full = view.endpoints.clone();
        }
        now >= self.began + WARM_UP
            && (is_full || self.heard.is_some_and(|heard| now >= heard + ENDPOINTS_TIMEOUT))
    }
}

/// Whether the view has every node and every task that the managers know of.
fn is_confirmed(assigned: &Assigned, view: &PeerView) -> bool {
    let Some(roster) = assigned.roster.as_ref().filter(|roster| !roster.members.is_empty()) else {
        return false;
    };
    let is_met = |node| view.nodes.get(node).is_some_and(|fact| fact.generation != 0);
    let has_tasks =
        |network| roster.holders(network).keys().all(|task| view.endpoints.on(network).get(task).is_some());
    assigned.digests.iter().all(|(network, digest)| view.digest_of(network) == *digest)
        && roster.members.keys().all(is_met)
        && roster.networks.keys().all(has_tasks)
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
        w.view.endpoints.retain(|record| tasks[..endpoints].contains(&record.task));
        let alone = World { view: Default::default(), ..w.clone() };
        let began = Instant::now();
        let mut warm_up = WarmUp::since(began);
        (0..1000).find(|second| {
            let world = if *second < from { &alone } else { &w };
            warm_up.is_over(
                &w.member.me,
                &Arc::new(w.assigned.clone()),
                &world.view,
                began + Duration::from_secs(*second),
            )
        })
    }

    #[test]
    fn it_ends_early_when_an_endpoint_of_a_full_view_goes() {
        for (known, is_over) in [(3, true), (2, false)] {
            let mut w = World::seen_by("a");
            w.service("web", &["10.0.1.2"], 0, &[]);
            let tasks = [11, 12, 13].map(|host| w.task("web", host.into(), "b", host, EndpointState::Ready));
            w.assigned.digests.insert(id("app"), endpoint_digest(&tasks));
            w.view.endpoints.retain(|record| tasks[..known].contains(&record.task));
            let began = Instant::now();
            let mut warm_up = WarmUp::since(began);
            assert!(!warm_up.is_over(&w.member.me, &Arc::new(w.assigned.clone()), &w.view, began));
            w.view.endpoints.retain(|record| record.task != tasks[0]);
            assert_eq!(warm_up.is_over(&w.member.me, &Arc::new(w.assigned.clone()), &w.view, began), is_over);
        }
    }

    #[test]
    fn it_ends_at_once_when_the_managers_confirm_the_view() {
        let ends = |members: &[&str], is_from_managers: bool| {
            let mut w = World::seen_by("a");
            let members = members.iter().map(|node| (id(node), ([10, 77, 0, 9], 7946).into())).collect();
            w.assigned.roster = Some(gossip::Roster { members: Arc::new(members), ..Default::default() });
            let (stored, began) = (Arc::new(w.assigned.clone()), Instant::now());
            let mut warm_up = WarmUp::since(began);
            assert!(!warm_up.is_over(&w.member.me, &stored, &w.view, began));
            let next = if is_from_managers { Arc::new(w.assigned.clone()) } else { stored };
            warm_up.is_over(&w.member.me, &next, &w.view, began)
        };
        assert!(ends(&["a", "b", "c"], true));
        assert!(!ends(&["a", "b", "c"], false));
        assert!(!ends(&["a", "b", "c", "d"], true));
    }

    #[test]
    fn it_lasts_until_the_view_is_full_or_others_have_had_time_to_fill_it() {
        assert_eq!(end(1, 2), Some(5));
        assert_eq!(end(100, 2), Some(100));
        assert_eq!(end(100, 1), Some(130));
        assert_eq!(end(u64::MAX, 2), None);
    }
}
