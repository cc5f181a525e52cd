//! Wakes the streams of the nodes that a change concerns, and of no others.

use std::{mem, sync::Arc, time::Duration};

use concurrency::{Pacer, ScaledPause};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    Nodes, grace,
    view::{Concerned, View},
};
use crate::store::state::State;

/// Nodes that only have to know of changes are woken together: at once after a calm, and then with a pause of so much for each
/// node of the cluster. So the leader sends about as many such messages a second at any size.
const SWEEP_PAUSE: ScaledPause = ScaledPause { per_member: Duration::from_millis(1), longest: LONGEST_PAUSE };
/// While changes keep coming, the pause grows to so many times that.
const MAX_PAUSE_FACTOR: u32 = 8;
/// Below the time for which nodes bear a difference between their roster and gossip.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// Changes that only concern the roster's tasks are collected for so long, or for a heartbeat period if that is shorter.
const ROSTER_DELAY: Duration = LONGEST_PAUSE;
const VIEW_PACER: Pacer = Pacer { factor: 4, longest_pause: LONGEST_PAUSE };

/// The newest view, and who has yet to hear of it.
#[derive(Default)]
pub(super) struct Views(Mutex<(Arc<View>, Concerned)>);

impl Views {
    fn lock(&self) -> MutexGuard<'_, (Arc<View>, Concerned)> {
        self.0.lock()
    }

    /// The view of `state`, or of a newer one.
    pub(super) fn at(&self, state: Arc<State>) -> Arc<View> {
        let (view, concerned) = &mut *self.lock();
        // Any state that is not empty has a higher revision than the default view.
        if view.state.revision < state.revision {
            *view = Arc::new(view.following(state, concerned));
        }
        view.clone()
    }

    /// The view for which the last nodes were woken, or a newer one.
    pub(super) fn newest(&self) -> Arc<View> {
        self.lock().0.clone()
    }
}

/// When the nodes that only have to know may be woken again.
struct Sweeps {
    next: Instant,
    /// Since when each sweep has closely followed the one before.
    busy_since: Instant,
}

impl Sweeps {
    fn record(&mut self, now: Instant, nodes: usize) {
        let shortest = SWEEP_PAUSE.among(nodes);
        if now > self.next + shortest {
            self.busy_since = now;
        }
        let longest = (shortest * MAX_PAUSE_FACTOR).min(LONGEST_PAUSE);
        self.next = now + ((now - self.busy_since) / 2).clamp(shortest, longest);
    }
}

impl Nodes {
    /// Runs as long as the store.
    pub(crate) async fn wake_streams(&self) {
        let mut changed = self.store.watch();
        let mut sweeps = Sweeps { next: Instant::now(), busy_since: Instant::now() };
        let mut roster_due = None;
        loop {
            changed.mark_unchanged();
            let began = Instant::now();
            self.views.at(self.store.read());
            let (view, taken, is_swept) = {
                let (view, concerned) = &mut *self.views.lock();
                let mut taken =
                    Concerned { urgently: mem::take(&mut concerned.urgently), ..Concerned::default() };
                if began >= sweeps.next {
                    taken.soon = mem::take(&mut concerned.soon);
                }
                if taken.soon.is_everybody || roster_due.is_some_and(|due| due <= began) {
                    taken.eventually = mem::take(&mut concerned.eventually);
                }
                let delay = ROSTER_DELAY.min(grace(&view.state, 1));
                roster_due = (!concerned.eventually.is_empty()).then(|| roster_due.unwrap_or(began + delay));
                (view.clone(), taken, concerned.soon.is_empty())
            };
            if !taken.soon.is_empty() || !taken.eventually.is_empty() {
                sweeps.record(began, view.state.nodes.len());
            }
            for audience in [taken.urgently, taken.soon, taken.eventually] {
                let nodes = audience.resolve(&view);
                self.sessions().wake(nodes, view.state.revision);
            }
            if is_swept && roster_due.is_none() {
                self.sessions().swept = view.state.revision;
            }
            drop(view);
            if let Some(pause) = VIEW_PACER.pause_after(began.elapsed()) {
                sleep(pause).await;
            }
            tokio::select! {
                alive = changed.changed() => if alive.is_err() { return },
                () = sleep_until(sweeps.next), if !is_swept => {}
                () = sleep_until(roster_due.unwrap_or(began)), if roster_due.is_some() => {}
                () = self.roster_awaited.notified() => roster_due = roster_due.map(|due| due.min(sweeps.next)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweeps_thin_out_under_churn_and_are_quick_again_after_it() {
        let start = Instant::now();
        let mut sweeps = Sweeps { next: start, busy_since: start };
        let pause_after = |calm| {
            let now = sweeps.next + Duration::from_secs(calm);
            sweeps.record(now, 100);
            (sweeps.next - now).as_millis()
        };
        assert_eq!(
            [0, 0, 0, 0, 0, 0, 0, 0, 0, 1].map(pause_after),
            [100, 100, 100, 150, 225, 337, 506, 759, 800, 100]
        );
    }
}
