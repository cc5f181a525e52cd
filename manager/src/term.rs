//! State that belongs to one term of leadership.
//!
//! A manager may lead, follow for a while, and lead again. What it knew about the nodes in the first term (sessions and
//! deadlines, log subscriptions, pending reports) is outdated in the next, because others have led in between. So such state
//! is created when a term begins and dropped when it ends, and whoever still holds a reference sees that its term is over.

use std::{ops::Deref, sync::Arc, time::Duration};

use proto::error::ApiError;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::store::Leadership;

/// How long a request waits for a new leader to set up its state, which follows the election at once.
const BEGINS: Duration = Duration::from_secs(1);

/// A value that exists while this manager leads, created anew in each term. Clones share it.
pub struct PerTerm<T> {
    leadership: watch::Receiver<Leadership>,
    current: Arc<watch::Sender<Option<Arc<Term<T>>>>>,
}

impl<T> Clone for PerTerm<T> {
    fn clone(&self) -> Self {
        Self { leadership: self.leadership.clone(), current: self.current.clone() }
    }
}

/// The value during one term.
pub struct Term<T> {
    number: u64,
    over: CancellationToken,
    value: T,
}

impl<T> Term<T> {
    /// Cancelled when the term ends.
    pub fn over(&self) -> &CancellationToken {
        &self.over
    }
}

impl<T> Deref for Term<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

/// Ends the term when dropped.
pub struct TermGuard<T> {
    of: PerTerm<T>,
    term: Arc<Term<T>>,
}

impl<T> TermGuard<T> {
    /// The value of this term.
    pub fn term(&self) -> &Arc<Term<T>> {
        &self.term
    }
}

impl<T> Drop for TermGuard<T> {
    fn drop(&mut self) {
        self.of.current.send_if_modified(|current| {
            let ours = current.as_ref().is_some_and(|c| Arc::ptr_eq(c, &self.term));
            if ours {
                *current = None;
            }
            ours
        });
        self.term.over.cancel();
    }
}

impl<T> PerTerm<T> {
    /// Starts without a value; `leadership` tells in which term this manager leads.
    pub fn new(leadership: watch::Receiver<Leadership>) -> Self {
        Self { leadership, current: Arc::new(watch::Sender::new(None)) }
    }

    /// Starts Raft term `number` with the value that `make` creates. `make` receives the token that is cancelled at the end
    /// of the term.
    pub fn begin(&self, number: u64, make: impl FnOnce(&CancellationToken) -> T) -> TermGuard<T> {
        let over = CancellationToken::new();
        let value = make(&over);
        let term = Arc::new(Term { number, over, value });
        self.current.send_replace(Some(term.clone()));
        TermGuard { of: self.clone(), term }
    }

    /// The value of the current term. Waits for a moment if the manager has just been elected.
    ///
    /// # Errors
    /// This manager is not the leader.
    pub async fn get(&self) -> Result<Arc<Term<T>>, ApiError> {
        if !self.leadership.borrow().is_leader() {
            return Err(no_longer_leads());
        }
        let mut current = self.current.subscribe();
        let begins = async {
            let leads = |term: &Option<Arc<Term<T>>>| term.as_ref().is_some_and(|t| self.leads_in(t.number));
            current.wait_for(leads).await.ok().and_then(|term| term.clone())
        };
        timeout(BEGINS, begins).await.ok().flatten().ok_or_else(no_longer_leads)
    }

    fn leads_in(&self, number: u64) -> bool {
        *self.leadership.borrow() == Leadership::Leader { term: number }
    }
}

/// The error for requests to a term that is over.
pub(crate) fn no_longer_leads() -> ApiError {
    ApiError::unavailable("this manager is no longer the leader of the swarm")
        .help("try again: another manager is the leader, or is about to be")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn nothing_of_a_term_is_there_in_the_next() {
        let lead = watch::Sender::new(Leadership::None);
        let of_term: PerTerm<&str> = PerTerm::new(lead.subscribe());
        assert!(of_term.get().await.is_err(), "it does not lead");

        lead.send_replace(Leadership::Leader { term: 3 });
        let asked = tokio::spawn({
            let of_term = of_term.clone();
            async move { of_term.get().await.map(|term| **term) }
        });
        let first = of_term.begin(3, |_| "first");
        assert_eq!(asked.await.unwrap().unwrap(), "first", "who came early has waited for it");
        let held = of_term.get().await.unwrap();

        // This manager no longer leads. Even if nobody has ended the term yet, its value must not be used.
        lead.send_replace(Leadership::Follower { leader: None });
        assert!(of_term.get().await.is_err());
        lead.send_replace(Leadership::Leader { term: 7 });
        assert!(of_term.get().await.is_err(), "that is another term");
        assert!(!held.over().is_cancelled());
        drop(first);
        assert!(held.over().is_cancelled(), "whoever holds on to it is told");

        let second = of_term.begin(7, |_| "second");
        assert_eq!(**of_term.get().await.unwrap(), "second");
        drop(second);
        assert!(of_term.get().await.is_err());
    }
}
