//! Typed ids.
//!
//! Ids of swarm objects are 25 random lower-case base-36 characters (swarmkit `identity/randomid.go`). Ids of containers and
//! of local networks are 64 hexadecimal digits, as in Docker.

use std::{
    borrow::Borrow,
    cmp, fmt, hash,
    ops::Deref,
    str::FromStr,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use arrayvec::ArrayString;
use rand::RngExt;

/// Length of a swarm object's id.
pub const SWARM_ID_LEN: usize = 25;
/// Length of the id of a container or a local network.
pub const CONTAINER_ID_LEN: usize = 64;
/// Length of the short form of an id.
const SHORT_ID_LEN: usize = 12;

/// Text that is not a valid id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a {kind} id")]
pub struct InvalidId {
    /// The expected kind of id.
    pub kind: &'static str,
    /// The given text.
    pub text: String,
}

const BASE_36: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

fn base36(len: usize) -> String {
    let mut rng = rand::rng();
    (0..len).map(|_| char::from(BASE_36[rng.random_range(0..36)])).collect()
}

/// Begins with the time, as UUIDs of version 7 do (RFC 9562). Ids of the same moment are neighbours in the managers' tables,
/// where a change copies its neighbours: many at once are cheaper than if they were spread over the whole table.
fn by_time(len: usize) -> String {
    /// Enough for milliseconds until the year 5188.
    const TIME_LEN: usize = 9;
    let mut left = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let mut time = [b'0'; TIME_LEN];
    for digit in time.iter_mut().rev() {
        *digit = BASE_36[(left % 36) as usize];
        left /= 36;
    }
    time.into_iter().map(char::from).chain(base36(len - TIME_LEN).chars()).collect()
}

/// The short form of an id is a container's default host name, and resolvers take a name of digits alone for an address
/// (`inet_aton(3)`). So it has a letter, as in Docker (moby `pkg/stringid`).
fn hex(len: usize) -> String {
    let mut rng = rand::rng();
    loop {
        let id: String = (0..len).map(|_| char::from(b"0123456789abcdef"[rng.random_range(0..16)])).collect();
        if id.bytes().take(SHORT_ID_LEN).any(|byte| byte.is_ascii_alphabetic()) {
            return id;
        }
    }
}

/// The text of an id. Short ones are stored in place, because the managers' tables copy and compare thousands of ids for
/// each change, and would otherwise access as many places in memory.
#[derive(Clone, serde::Deserialize)]
#[serde(from = "String")]
enum Text {
    Short(ArrayString<28>),
    Long(Arc<str>),
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Text::Short(text) => text,
            Text::Long(text) => text,
        }
    }
}

impl<T: AsRef<str> + Into<Arc<str>>> From<T> for Text {
    fn from(text: T) -> Self {
        match ArrayString::from(text.as_ref()) {
            Ok(short) => Text::Short(short),
            Err(_) => Text::Long(text.into()),
        }
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Text {}

impl PartialOrd for Text {
    fn partial_cmp(&self, other: &Self) -> Option<cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Text {
    fn cmp(&self, other: &Self) -> cmp::Ordering {
        (**self).cmp(&**other)
    }
}

impl hash::Hash for Text {
    fn hash<H: hash::Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl serde::Serialize for Text {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self)
    }
}

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident, $kind:literal, $make:expr;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        #[serde(transparent)]
        pub struct $name(Text);

        impl $name {
            /// A new random id.
            pub fn random() -> Self {
                Self($make.into())
            }

            /// The id as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// The first twelve characters, which `ls` commands show.
            pub fn short(&self) -> &str {
                self.0.get(..SHORT_ID_LEN).unwrap_or(&self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            // Peers may run other versions, so any short lower-case word is accepted. That lets the length change.
            fn from_str(text: &str) -> Result<Self, InvalidId> {
                let ok = !text.is_empty()
                    && text.len() <= 64
                    && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
                if ok { Ok(Self(text.into())) } else { Err(InvalidId { kind: $kind, text: text.to_owned() }) }
            }
        }
    )*};
}

ids! {
    /// A cluster.
    ClusterId, "cluster", base36(SWARM_ID_LEN);
    /// A node. It is also the common name of the node's certificate.
    NodeId, "node", base36(SWARM_ID_LEN);
    /// A network.
    NetworkId, "network", base36(SWARM_ID_LEN);
    /// A service.
    ServiceId, "service", base36(SWARM_ID_LEN);
    /// A task.
    TaskId, "task", base36(SWARM_ID_LEN);
    /// A secret.
    SecretId, "secret", base36(SWARM_ID_LEN);
    /// A config.
    ConfigId, "config", base36(SWARM_ID_LEN);
    /// A move of volumes.
    MoveId, "move", base36(SWARM_ID_LEN);
    /// A worker's session with the dispatcher.
    SessionId, "session", base36(SWARM_ID_LEN);
    /// Identifies a user's change across retries.
    IdempotencyKey, "idempotency key", by_time(SWARM_ID_LEN);
    /// A container.
    ContainerId, "container", hex(CONTAINER_ID_LEN);
    /// An additional process in a container.
    ExecId, "exec", hex(CONTAINER_ID_LEN);
}

impl NetworkId {
    /// A new random id for a local network, in Docker's format.
    pub fn of_machine() -> Self {
        Self(hex(CONTAINER_ID_LEN).into())
    }
}

impl IdempotencyKey {
    /// The key for one step of a change that takes several.
    pub fn of_step(&self, step: u8) -> Self {
        // Truncated, so that even a long key from a client yields one that the log accepts.
        Self(format!("{step}{self:.60}").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_a_step_can_be_read_again() {
        for key in [IdempotencyKey::random(), IdempotencyKey("k".repeat(64).into())] {
            let (one, other) = (key.of_step(1), key.of_step(u8::MAX));
            assert!(one != other && one != key);
            for step in [one, other] {
                assert_eq!(step.as_str().parse::<IdempotencyKey>(), Ok(step));
            }
        }
    }

    #[test]
    fn a_container_can_be_found_by_its_default_host_name() {
        // One id in 280 has no letter there by chance.
        assert!((0..5000).all(|_| ContainerId::random().short().parse::<u64>().is_err()));
    }

    #[test]
    fn ids_have_the_documented_form() {
        let id = TaskId::random();
        assert_eq!(id.as_str().len(), 25);
        assert_eq!(id.as_str().parse::<TaskId>(), Ok(id));
        assert_eq!(ContainerId::random().as_str().len(), 64);
        assert!("not an id".parse::<NodeId>().is_err());
        assert!("".parse::<NodeId>().is_err());
        assert!("../../etc".parse::<NodeId>().is_err());
    }
}
