//! Wakes the streams of the nodes that a change concerns, and of no others.

use std::{sync::Arc, time::Duration};

use concurrency::{Pacer, ScaledPause};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    Nodes,
    view::{Audience, Concerned, View},
};
use crate::store::state::State;

/// Nodes that only have to know of changes are woken together: at once after a calm, and then with a pause of so much for each
/// node of the cluster. So the leader sends about as many such messages a second at any size.
const SWEEP_PAUSE: ScaledPause = ScaledPause { per_member: Duration::from_millis(1), longest: LONGEST_PAUSE };
/// While changes keep coming, the pause grows to so many times that.
const MAX_PAUSE_FACTOR: u32 = 8;
/// Below the time for which nodes bear a difference between their roster and gossip.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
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
        loop {
            changed.mark_unchanged();
            let began = Instant::now();
            self.views.at(self.store.read());
            let (view, urgently, soon) = {
                let (view, Concerned { urgently, soon }) = &mut *self.views.lock();
                let is_due = began >= sweeps.next || *soon == Audience::default();
                (view.clone(), std::mem::take(urgently), is_due.then(|| std::mem::take(soon)))
            };
            let (revision, is_swept) = (view.state.revision, soon.is_some());
            self.sessions().wake(urgently.resolve(&view), revision);
            if let Some(soon) = soon {
                if soon != Audience::default() {
                    sweeps.record(began, view.state.nodes.len());
                }
                let nodes = soon.resolve(&view);
                let mut sessions = self.sessions();
                sessions.wake(nodes, revision);
                sessions.swept = revision;
            }
            drop(view);
            if let Some(pause) = VIEW_PACER.pause_after(began.elapsed()) {
                sleep(pause).await;
            }
            tokio::select! {
                alive = changed.changed() => if alive.is_err() { return },
                () = sleep_until(sweeps.next), if !is_swept => {}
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
