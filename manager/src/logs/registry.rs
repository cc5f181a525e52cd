//! Listening workers and open subscriptions.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    model::{NodeId, TaskId},
    pb,
};
use rand::RngExt;
use tokio::sync::mpsc;

/// An event for a client's stream.
#[derive(Debug)]
pub enum Event {
    /// Log lines, or an error that the node reports.
    Chunk {
        /// The client's subscription.
        subscription: String,
        /// What the node sent.
        chunk: pb::LogChunk,
    },
    /// The node has sent everything.
    Done {
        /// The client's subscription.
        subscription: String,
    },
    /// The node disconnected before it was done.
    Lost {
        /// The client's subscription.
        subscription: String,
    },
}

/// A client's request to one node.
struct Subscription {
    node: NodeId,
    /// Serial of the listener that got the request.
    listener: u64,
    /// The requested tasks.
    tasks: BTreeSet<TaskId>,
    sink: mpsc::Sender<Event>,
}

struct Listener {
    /// Distinguishes successive listeners of one node.
    serial: u64,
    tx: mpsc::UnboundedSender<pb::LogSubscription>,
}

/// The nodes that listen for log requests, and the open requests by id.
#[derive(Default)]
pub struct Registry {
    listeners: BTreeMap<NodeId, Listener>,
    open: BTreeMap<String, Subscription>,
    serial: u64,
}

impl Registry {
    /// Registers `node` and ends its earlier listener's stream. Returns the serial for [`Self::gone`].
    pub fn listen(&mut self, node: &NodeId) -> (u64, mpsc::UnboundedReceiver<pb::LogSubscription>) {
        // Unbounded, since there are few messages per client and node.
        let (tx, rx) = mpsc::unbounded_channel();
        self.serial += 1;
        let serial = self.serial;
        self.listeners.insert(node.clone(), Listener { serial, tx });
        (serial, rx)
    }

    /// Removes a listener. Returns its open requests, which are lost: a newer listener of the node knows nothing of them.
    pub fn gone(&mut self, node: &NodeId, serial: u64) -> Vec<(String, mpsc::Sender<Event>)> {
        if self.listeners.get(node).is_some_and(|l| l.serial == serial) {
            self.listeners.remove(node);
        }
        let lost: Vec<String> =
            self.open.iter().filter(|(_, o)| o.listener == serial).map(|(id, _)| id.clone()).collect();
        lost.into_iter().filter_map(|id| self.open.remove(&id).map(|open| (id, open.sink))).collect()
    }

    /// Sends a request to `node`, with answers going to `sink`; `None` if the node does not listen. `since` applies to single
    /// tasks, instead of that in the options.
    pub fn ask(
        &mut self,
        node: &NodeId,
        tasks: &[TaskId],
        options: pb::LogOptions,
        since: BTreeMap<String, u64>,
        sink: &mpsc::Sender<Event>,
    ) -> Option<String> {
        let listener = self.listeners.get(node)?;
        let id = format!("{:032x}", rand::rng().random::<u128>());
        let request = pb::LogSubscription {
            id: id.clone(),
            task_ids: tasks.iter().map(ToString::to_string).collect(),
            options: Some(options),
            close: false,
            since_nanos: since,
        };
        listener.tx.send(request).ok()?;
        let subscription = Subscription {
            node: node.clone(),
            listener: listener.serial,
            tasks: tasks.iter().cloned().collect(),
            sink: sink.clone(),
        };
        self.open.insert(id.clone(), subscription);
        Some(id)
    }

    /// Where to send answers of `node` to a subscription; none if the client is gone.
    pub fn sink(&self, node: &NodeId, subscription: &str) -> Option<mpsc::Sender<Event>> {
        self.open.get(subscription).filter(|o| o.node == *node).map(|o| o.sink.clone())
    }

    /// Whether the node was asked for this task. Nodes must not send lines of other tasks.
    pub fn asked(&self, node: &NodeId, subscription: &str, task: &str) -> bool {
        let open = self.open.get(subscription).filter(|o| o.node == *node);
        open.is_some_and(|o| o.tasks.iter().any(|t| t.as_str() == task))
    }

    /// The node has finished its answer.
    pub fn finish(&mut self, node: &NodeId, subscription: &str) -> Option<mpsc::Sender<Event>> {
        let sink = self.sink(node, subscription)?;
        self.open.remove(subscription);
        Some(sink)
    }

    /// The client is gone: tells the nodes to stop.
    pub fn close(&mut self, subscription: &str) {
        let Some(open) = self.open.remove(subscription) else { return };
        if let Some(listener) = self.listeners.get(&open.node) {
            let close = pb::LogSubscription {
                id: subscription.to_owned(),
                close: true,
                ..pb::LogSubscription::default()
            };
            // The node may have disconnected.
            let _ = listener.tx.send(close);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    #[test]
    fn questions_reach_the_newest_listener_and_end_with_it() {
        let (node, other) = (NodeId::random(), NodeId::random());
        let (sink, mut events) = mpsc::channel(4);
        let mut registry = Registry::default();
        let options = pb::LogOptions::default();
        assert_eq!(registry.ask(&node, &[], options, BTreeMap::new(), &sink), None, "nobody listens");
        let (first, _old) = registry.listen(&node);
        let unheard = registry.ask(&node, &[], options, BTreeMap::new(), &sink).unwrap();
        let (second, mut new) = registry.listen(&node);
        let task = TaskId::random();
        let id = registry.ask(&node, &[task.clone()], options, BTreeMap::new(), &sink).unwrap();
        assert_eq!(new.try_recv().unwrap().id, id);
        let lost: Vec<String> = registry.gone(&node, first).into_iter().map(|(id, _)| id).collect();
        assert_eq!(lost, [unheard], "an older listener takes only its own with it");
        assert!(registry.sink(&other, &id).is_none(), "only the node that was asked answers");
        assert!(registry.asked(&node, &id, task.as_str()) && !registry.asked(&other, &id, task.as_str()));
        assert!(!registry.asked(&node, &id, TaskId::random().as_str()), "and for what it was asked");
        let lost = registry.gone(&node, second);
        assert_eq!(lost.len(), 1);
        assert!(registry.sink(&node, &id).is_none());
        assert!(events.try_recv().is_err());
    }

    #[test]
    fn a_client_that_goes_closes_its_questions() {
        let node = NodeId::random();
        let (sink, _events) = mpsc::channel(4);
        let mut registry = Registry::default();
        let (_, mut listener) = registry.listen(&node);
        let id = registry.ask(&node, &[], pb::LogOptions::default(), BTreeMap::new(), &sink).unwrap();
        listener.try_recv().unwrap();
        registry.close(&id);
        let close = listener.try_recv().unwrap();
        assert!(close.close && close.id == id);
        registry.close(&id);
        assert!(listener.try_recv().is_err());
    }
}
