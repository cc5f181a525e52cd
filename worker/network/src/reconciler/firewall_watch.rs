//! Wakes the reconciler when somebody changes the machine's firewall, so that our rules are restored at once.

use std::{future::pending, time::Duration};

use kernel::{Ns, events::Events};
use tokio::time::{Instant, sleep_until};

/// Minimum time between two alarms, in case another program undoes our changes as quickly as we do theirs.
const REST: Duration = Duration::from_millis(200);

/// Notifies of changes to tables, chains or rules in the daemon's own network namespace.
pub(super) struct FirewallWatch {
    /// None if the kernel does not support it. The periodic checks remain then.
    events: Option<Events>,
    rests_until: Instant,
}

impl FirewallWatch {
    /// Starts listening.
    pub fn listen() -> Self {
        let events = Events::of_firewall(&Ns::Host).inspect_err(|error| {
            tracing::warn!(%error, "cannot watch the firewall for changes: checking it about every second instead");
        });
        Self { events: events.ok(), rests_until: Instant::now() }
    }

    /// Waits for the next change. Cancel safe.
    pub async fn changed(&mut self) {
        let Some(events) = &mut self.events else { return pending().await };
        sleep_until(self.rests_until).await;
        if let Err(error) = events.changed().await {
            tracing::warn!(%error, "stopped watching the firewall for changes");
            self.events = None;
        }
        self.rests_until = Instant::now() + REST;
    }
}
