//! Remembers the names that did not resolve, and who has asked for them.

use std::num::NonZeroUsize;

use hickory_proto::{
    op::{Query, ResponseCode},
    rr::RecordType,
};
use lru::LruCache;
use network::flows::End;
use parking_lot::Mutex;
use proto::model::Timestamp;

/// Beyond these limits, what was not seen for longest is forgotten.
const CALLERS: NonZeroUsize = NonZeroUsize::new(256).unwrap();
/// Per caller, so that one who asks for random names displaces only its own.
const NAMES: NonZeroUsize = NonZeroUsize::new(32).unwrap();

/// Why a name did not resolve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnresolvedCause {
    /// It is on none of the caller's networks, and the name server says that it does not exist.
    NotFound,
    /// It stands for the tasks of a service, and none is ready.
    NoTask,
    /// It is on none of the caller's networks, all of which are internal.
    NoServer,
    /// It is on none of the caller's networks, and no name server has given an answer.
    ServerFailed,
    /// It is on none of the caller's networks, and its `--allow-to` does not name it.
    NotAllowed,
}

impl UnresolvedCause {
    /// The cause in a forwarded reply; none if the name exists.
    pub(crate) fn of(code: ResponseCode) -> Option<Self> {
        match code {
            ResponseCode::NoError => None,
            ResponseCode::NXDomain => Some(Self::NotFound),
            _ => Some(Self::ServerFailed),
        }
    }

    /// Its name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotFound => "not-found",
            Self::NoTask => "no-task",
            Self::NoServer => "no-server",
            Self::ServerFailed => "server-failed",
            Self::NotAllowed => "not-allowed",
        }
    }
}

/// A name that did not resolve for one caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unresolved {
    /// The caller.
    pub from: End,
    /// In lower case and without a trailing dot; unusual bytes are escaped.
    pub name: String,
    /// That of the last query.
    pub cause: UnresolvedCause,
    /// Number of queries. Most programs send two, one per family.
    pub count: u64,
    /// When the last one was answered.
    pub last_seen: Timestamp,
}

/// The latest names that did not resolve on this node.
#[derive(Debug)]
pub struct UnresolvedNames(Mutex<LruCache<End, Caller>>);

#[derive(Debug)]
struct Caller {
    /// Includes the names that are forgotten.
    queries: u64,
    names: LruCache<String, (u64, UnresolvedCause, Timestamp)>,
}

impl Default for UnresolvedNames {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(CALLERS)))
    }
}

impl UnresolvedNames {
    /// Counts a query if it is for something to connect to. Reverse look-ups and the like fail all the time.
    pub(crate) fn note(&self, from: &End, query: &Query, cause: UnresolvedCause) {
        if !matches!(query.query_type(), RecordType::A | RecordType::AAAA | RecordType::SRV) {
            return;
        }
        let (mut name, now) = (query.name().to_lowercase(), Timestamp::now());
        name.set_fqdn(name.is_root());
        let mut callers = self.0.lock();
        let caller =
            callers.get_or_insert_mut_ref(from, || Caller { queries: 0, names: LruCache::new(NAMES) });
        caller.queries += 1;
        let seen = caller.names.get_or_insert_mut(name.to_ascii(), || (0, cause, now));
        *seen = (seen.0 + 1, cause, now);
    }

    /// All names.
    pub fn list(&self) -> Vec<Unresolved> {
        let mut all = Vec::new();
        for (from, caller) in self.0.lock().iter() {
            for (name, &(count, cause, last_seen)) in &caller.names {
                all.push(Unresolved { from: from.clone(), name: name.clone(), cause, count, last_seen });
            }
        }
        all
    }

    /// The number of such queries of each caller.
    pub fn by_caller(&self) -> Vec<(End, u64)> {
        self.0.lock().iter().map(|(from, caller)| (from.clone(), caller.queries)).collect()
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::Name;

    use super::*;

    fn ask(names: &UnresolvedNames, from: &str, label: &str, kind: RecordType) {
        let query = Query::query(Name::from_labels([label.as_bytes()]).unwrap(), kind);
        names.note(&End::Service(from.into()), &query, UnresolvedCause::NotFound);
    }

    #[test]
    fn random_names_displace_only_those_of_their_caller() {
        let names = UnresolvedNames::default();
        for (label, kind) in [("db", RecordType::A), ("DB", RecordType::AAAA), ("db", RecordType::PTR)] {
            ask(&names, "web", label, kind);
        }
        (0..1000).for_each(|n| ask(&names, "crawler", &format!("host{n}"), RecordType::A));
        let all = names.list();
        assert_eq!(all.len(), NAMES.get() + 1);
        assert!(all.iter().any(|one| (one.name.as_str(), one.count) == ("db", 2)), "{all:?}");
        assert!(names.by_caller().contains(&(End::Service("crawler".into()), 1000)));
    }

    #[test]
    fn control_characters_are_escaped() {
        let names = UnresolvedNames::default();
        ask(&names, "web", "a\x1b[2J\n\tb", RecordType::A);
        assert!(names.list()[0].name.bytes().all(|byte| byte.is_ascii_graphic()));
    }
}
