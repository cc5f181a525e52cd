//! Encodes the whole state, for managers that are too far behind for the log. At the same revision, all managers have the
//! same bytes, so tests use them to compare states.

use std::collections::BTreeMap;

use prost::Message;
use proto::convert;

use super::{
    format,
    kind::{KINDS, list::StateMessage},
    state::State,
};

/// The bytes are not a valid snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("malformed snapshot: {0}")]
    Bytes(#[from] prost::DecodeError),
    #[error("malformed snapshot: {0}")]
    Object(#[from] convert::Malformed),
    #[error(transparent)]
    TooNew(#[from] format::TooNew),
}

/// Encodes all tables, in key order.
pub(crate) fn encode(state: &State) -> Vec<u8> {
    let mut bytes = StateMessage::of(state).encode_to_vec();
    bytes.splice(..0, format::snapshot_header(state.cluster.as_ref().map(|c| c.level).unwrap_or_default()));
    bytes
}

/// A hash of the objects of each kind, by the kind's name.
pub(crate) type Hashes = BTreeMap<String, Vec<u8>>;

/// Hashes a state. That takes about as long as encoding it.
pub(crate) fn hashes(state: &State) -> Hashes {
    KINDS.iter().map(|kind| (kind.name.to_owned(), (kind.hash)(state).as_ref().to_vec())).collect()
}

/// Decodes a state. Its revision is not included; it is part of Raft's snapshot metadata.
pub(crate) fn decode(bytes: &[u8]) -> Result<State, SnapshotError> {
    let mut state = State::default();
    StateMessage::decode(format::snapshot_body(bytes)?)?.put_into(&mut state)?;
    Ok(state)
}
