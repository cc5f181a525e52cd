//! Between passes: whether there is a reason for one.

use std::time::Duration;

use kernel::facts::has_legacy_iptables;

use super::{Depth, State};

/// The interval of checks while there is something to check.
pub(in crate::reconciler) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl State {
    /// Whether something is unfinished, or there are objects of whose changes the kernel says nothing.
    fn needs_light_pass(&self) -> bool {
        let Some((desired, _)) = &self.last else { return true };
        !self.failed.is_empty()
            || !self.local.port_conflicts.is_empty()
            || self.ports.has_unreserved()
            || !self.networks_to_recheck.is_empty()
            || desired.others().next().is_some()
            || desired.tunnel.is_some()
            || self.has_legacy_iptables
    }

    /// Whether [`Self::check`] is due in each interval, even if the kernel reports nothing.
    pub fn needs_polling(&self) -> bool {
        !self.is_idle() && (self.removals_deferred || self.needs_light_pass())
    }

    /// The pass that is needed, if any.
    pub fn check(&mut self) -> Option<Depth> {
        if self.needs_light_pass() {
            return Some(Depth::Light);
        }
        self.noticed = Some(self.kernel.changes()).filter(|changes| !changes.is_empty());
        if self.noticed.is_some() {
            return Some(Depth::Light);
        }
        // A pass finds out whether the warm-up is over.
        self.removals_deferred.then_some(Depth::Changes)
    }

    /// Takes the kernel's counts of connections.
    pub fn collect_flows(&mut self) {
        if let Some((desired, _)) = self.last.as_ref().filter(|_| !self.removals_deferred) {
            self.collector.between_passes(desired);
        }
        self.border_collector.collect();
    }

    /// Looks after what is cheap to ask for, and that the kernel does not report. Returns the pass that is needed, if any.
    pub fn inspect(&mut self) -> Option<Depth> {
        self.collect_flows();
        self.has_legacy_iptables = has_legacy_iptables();
        let has_lost_programs = !self.local.sandboxes.is_empty() && self.at_sockets.were_detached();
        has_lost_programs.then_some(Depth::Light)
    }
}
