//! The swarm's changes as events for users.

use std::sync::Arc;

use manager::events::ClusterEvent;
use proto::model::Event;
use runtime::Events;
use tokio::sync::broadcast;

/// Publishes changes in a manager's store until the manager stops.
pub async fn follow(mut changes: manager::store::Changes, events: Arc<Events>) {
    loop {
        match changes.recv().await {
            Ok(batch) => {
                for ClusterEvent { kind, action, id, attributes } in
                    batch.iter().filter_map(manager::store::Change::event)
                {
                    let event = Event::swarm(kind, action, &id);
                    events.publish(Event { attributes, ..event });
                }
            }
            Err(broadcast::error::RecvError::Lagged(missed)) => {
                tracing::warn!(missed, "events of the swarm were missed");
            }
            Err(broadcast::error::RecvError::Closed) => return,
        }
    }
}
