//! Events for `rnctl events`. The most recent ones are kept for clients that connect later, as in dockerd.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use proto::model::Event;
use tokio::sync::broadcast;

/// How many events are kept (dockerd keeps 256).
const KEPT: usize = 1024;

/// The events of this daemon. Publishing never blocks: a reader that is too slow misses some.
#[derive(Debug)]
pub struct Events {
    recent: Mutex<VecDeque<Event>>,
    sender: broadcast::Sender<Event>,
    counts: Mutex<EventCounts>,
}

/// How many events there have been, by kind and action.
pub type EventCounts = BTreeMap<(&'static str, String), u64>;

impl Default for Events {
    fn default() -> Self {
        Self { recent: Mutex::default(), sender: broadcast::Sender::new(KEPT), counts: Mutex::default() }
    }
}

impl Events {
    /// Sends an event to all readers.
    pub fn publish(&self, event: Event) {
        // What follows a colon is a command line or a state, of which there may be any number.
        let action = event.action.split(':').next().unwrap_or_default().to_owned();
        *self.counts.lock().entry((event.kind.as_str(), action)).or_default() += 1;
        let mut recent = self.recent.lock();
        if recent.len() == KEPT {
            recent.pop_front();
        }
        recent.push_back(event.clone());
        // While locked, so that each reader gets each event exactly once. An error only means that there are no readers.
        let _ = self.sender.send(event);
    }

    pub fn counts(&self) -> EventCounts {
        self.counts.lock().clone()
    }

    pub fn subscribers(&self) -> usize {
        self.sender.receiver_count()
    }

    /// The kept events from `since_nanos` on, and a receiver for new ones.
    pub fn subscribe(&self, since_nanos: u64) -> (Vec<Event>, broadcast::Receiver<Event>) {
        let recent = self.recent.lock();
        let past = recent.iter().filter(|event| event.at_nanos >= since_nanos).cloned().collect();
        (past, self.sender.subscribe())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proto::model::EventKind;

    use super::*;

    #[test]
    fn each_event_comes_once() {
        let events = Events::default();
        for n in 0..KEPT + 5 {
            events.publish(Event { at_nanos: n as u64, ..Event::local(EventKind::Image, "tag", "x") });
        }
        let (past, mut rest) = events.subscribe(1000);
        let past: Vec<u64> = past.iter().map(|e| e.at_nanos).collect();
        assert_eq!(past, (1000..1029).collect::<Vec<_>>());
        events.publish(Event { at_nanos: 5000, ..Event::local(EventKind::Image, "tag", "x") });
        assert_eq!(rest.try_recv().unwrap().at_nanos, 5000);
        assert!(rest.try_recv().is_err());
        assert_eq!(events.subscribe(0).0.len(), KEPT);
    }
}
