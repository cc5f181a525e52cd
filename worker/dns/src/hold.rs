//! A daemon that has just started does not know all names yet. Containers' questions have waited in their sockets while there
//! was no daemon, and had better wait a moment longer than be told that a name does not exist.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// How long questions wait at most. Resolvers ask again after 5 s, and the missing names may be those of a dead node.
const LIMIT: Duration = Duration::from_secs(3);

/// Keeps the resolver from reading the sockets that it is given meanwhile. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Hold(watch::Sender<Option<Instant>>);

impl Hold {
    /// The service table lacks names.
    pub fn begin(&self) {
        self.0.send_replace(Some(Instant::now() + LIMIT));
    }

    /// It has them.
    pub fn end(&self) {
        self.0.send_replace(None);
    }

    /// Whether it has begun, and has neither ended nor reached its limit.
    pub fn is_on(&self) -> bool {
        self.0.borrow().is_some_and(|until| Instant::now() < until)
    }

    /// Does the work once it is over.
    pub(crate) async fn then(self, work: impl Future<Output = ()>) {
        let mut held = self.0.subscribe();
        loop {
            let Some(until) = *held.borrow_and_update() else { break };
            if timeout_at(until, held.changed()).await.is_err() {
                break;
            }
        }
        work.await;
    }
}
