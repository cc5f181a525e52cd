//! Applies a user's change once, however often it is sent.
//!
//! When a leader is lost, the outcome of its requests may be unknown. So [`super::forward`] gives each change a key and
//! sends it again to the next leader. The key is logged with the command, and `apply` remembers it.

use http::{HeaderMap, HeaderValue};
use proto::{
    error::{ApiError, Kind},
    model::IdempotencyKey,
};

use super::Api;
use crate::store::command::Command;

/// Header with the key.
const KEY: &str = "rn-idempotency-key";
/// Header of repeated attempts.
const AGAIN: &str = "rn-asked-again";

/// A command without effect. Managers of any version can decode it.
const NOTHING: Command = Command::SetJoinTokens { worker: None, manager: None };

/// One attempt at a user's change.
#[derive(Debug, Clone)]
pub(super) struct Attempt {
    key: IdempotencyKey,
    /// Whether there were earlier attempts, which may have been applied or may still be.
    again: bool,
}

impl Attempt {
    /// Reads the attempt from a request's headers. Without them, it is the first attempt at a new change.
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let key = headers.get(KEY).and_then(|key| key.to_str().ok()?.parse().ok());
        Self { key: key.unwrap_or_else(IdempotencyKey::random), again: headers.contains_key(AGAIN) }
    }

    /// Adds the attempt to a request's headers.
    pub(super) fn stamp(&self, headers: &mut HeaderMap) {
        if let Ok(key) = HeaderValue::from_str(self.key.as_str()) {
            headers.insert(KEY, key);
        }
        if self.again {
            headers.insert(AGAIN, HeaderValue::from_static("true"));
        }
    }

    /// The next attempt at the same change.
    pub(super) fn again(self) -> Self {
        Self { again: true, ..self }
    }

    /// Whether an earlier attempt may have been applied.
    pub(super) fn is_again(&self) -> bool {
        self.again
    }

    /// One step of a change that consists of several commands.
    pub(super) fn step(&self, step: u8) -> Self {
        Self { key: self.key.of_step(step), again: self.again }
    }
}

impl Api {
    /// Applies the command that `plan` returns, and returns the id of the object that it changes.
    ///
    /// A repeated attempt first checks whether an earlier one was applied. An earlier one that is still in progress
    /// cannot be seen. So it is planned again, and whichever comes first in the log is applied. Before a repeated attempt
    /// is refused, its key is logged with a command without effect. After that, no earlier attempt can be applied, and
    /// the refusal is true.
    pub(super) async fn once(
        &self,
        attempt: &Attempt,
        plan: impl Future<Output = Result<(String, Command), ApiError>>,
    ) -> Result<String, ApiError> {
        let planned = async {
            if attempt.again
                && let Some(record) = self.fresh().await?.idempotency_records.get(&attempt.key)
                && !record.object.is_empty()
            {
                return Ok(record.object.clone());
            }
            let (object, command) = plan.await?;
            self.store.propose_once(&attempt.key, object, command).await.map_err(ApiError::from)
        };
        let refusal = match planned.await {
            Ok(object) if object.is_empty() => {
                return Err(ApiError::precondition("this change has already been refused").help("try again"));
            }
            Err(refusal) if attempt.again && refusal.kind != Kind::Unavailable => refusal,
            answer => return answer,
        };
        let object = self.store.propose_once(&attempt.key, String::new(), NOTHING).await?;
        if object.is_empty() { Err(refusal) } else { Ok(object) }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proto::model::NetworkSpec;

    use super::*;
    use crate::{
        api::validate::cluster::Limits,
        dispatcher::Dispatcher,
        store::{Store, fixtures::cluster},
    };

    fn first() -> Attempt {
        Attempt::of(&HeaderMap::new())
    }

    fn app() -> NetworkSpec {
        NetworkSpec { name: "app".into(), ..NetworkSpec::default() }
    }

    async fn api(dir: &std::path::Path) -> Api {
        let store = Store::for_tests(dir).await.unwrap();
        store.propose_one(Command::InitCluster(Box::new(cluster()))).await.unwrap();
        let dispatcher = Some(Dispatcher::new(store.clone()));
        Api {
            store,
            limits: Limits::default(),
            stale: false,
            ca: None,
            dispatcher,
            plugins: None,
            replica: None,
            dry_running: Default::default(),
        }
    }

    #[tokio::test]
    async fn who_asks_again_gets_the_first_answer() {
        let dir = tempfile::tempdir().unwrap();
        let api = api(dir.path()).await;
        let (making, removing) = (first(), first());
        let made = api.new_network(&making, app()).await.unwrap();
        let revision = api.store.read().revision;
        assert_eq!(api.new_network(&making.clone().again(), app()).await.unwrap().id, made.id);
        assert_eq!(api.store.read().revision, revision, "it is not in the log twice");
        assert_eq!(
            api.new_network(&first(), app()).await.unwrap_err().kind,
            Kind::Conflict,
            "somebody else's"
        );

        let removed = api.drop_network(&removing, "app").await.unwrap();
        let other = api.new_network(&first(), app()).await.unwrap();
        assert_eq!(api.drop_network(&removing.again(), "app").await.unwrap(), removed);
        let left = api.store.read();
        assert!(
            left.networks.len() == 1 && left.networks.get(&other.id).is_some(),
            "the next one of that name stays"
        );
        api.store.shutdown().await;
    }

    #[tokio::test]
    async fn what_was_refused_is_not_carried_out_by_an_attempt_that_comes_late() {
        let dir = tempfile::tempdir().unwrap();
        let api = api(dir.path()).await;
        let late = first();
        api.new_network(&first(), app()).await.unwrap();
        let refused = api.new_network(&late.clone().again(), app()).await.unwrap_err();
        assert_eq!(refused.kind, Kind::Conflict);
        api.drop_network(&first(), "app").await.unwrap();
        assert_eq!(api.new_network(&late, app()).await.unwrap_err().kind, Kind::Precondition);
        assert!(api.store.read().networks.is_empty());
        api.store.shutdown().await;
    }

    #[test]
    fn an_attempt_goes_along_in_headers() {
        let mut headers = HeaderMap::new();
        let attempt = first();
        attempt.stamp(&mut headers);
        assert_eq!((Attempt::of(&headers).key, Attempt::of(&headers).again), (attempt.key.clone(), false));
        attempt.clone().again().stamp(&mut headers);
        assert_eq!((Attempt::of(&headers).key, Attempt::of(&headers).again), (attempt.key, true));
    }
}
