//! Tells readers of the daemon's events what happens to local networks, as Docker does.

use proto::model::{ContainerId, EventKind, Network};
use runtime::Event;

use super::LocalNetworks;

impl LocalNetworks {
    /// Publishes an event about a network, and the container that joins or leaves it.
    pub(super) fn publish(&self, action: &str, network: &Network, container: Option<&ContainerId>) {
        let event = Event::local(EventKind::Network, action, network.id.as_str())
            .with("name", &network.spec.name)
            .with("type", network.spec.driver.name());
        self.0.events.publish(match container {
            Some(container) => event.with("container", container),
            None => event,
        });
    }
}
