//! Calls that give something back to a plugin in the background. Whoever may ask for the same thing again waits for them, since
//! each call has its own connection and could overtake them.

use std::collections::HashMap;

use futures::future::join_all;
use parking_lot::Mutex;
use proto::model::NetworkId;
use tokio_util::task::TaskTracker;

/// The calls in progress, by network.
#[derive(Default)]
pub(crate) struct Releases(Mutex<HashMap<NetworkId, TaskTracker>>);

impl Releases {
    pub(super) fn spawn(&self, network: &NetworkId, release: impl Future<Output = ()> + Send + 'static) {
        let mut all = self.0.lock();
        all.retain(|_, calls| !calls.is_empty());
        let calls = all.entry(network.clone()).or_default();
        // Only a closed tracker can be waited for. It still accepts tasks.
        calls.close();
        calls.spawn(release);
    }

    /// Returns when the network's plugins have answered them, or the calls have timed out.
    pub(crate) async fn wait(&self, network: &NetworkId) {
        let calls = self.0.lock().get(network).cloned();
        if let Some(calls) = calls {
            calls.wait().await;
        }
    }

    pub(crate) async fn wait_for_all(&self) {
        let all: Vec<TaskTracker> = self.0.lock().values().cloned().collect();
        join_all(all.iter().map(TaskTracker::wait)).await;
    }
}
