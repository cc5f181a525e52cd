//! The messages of pushes and pulls: JSON, which chitchat's bytes may follow. Long ones without those are compressed with zstd.

use std::{collections::BTreeMap, io::Read};

use proto::model::NodeId;
use serde::{Deserialize, Serialize};

use super::shard::{Scope, Shard};
use crate::{DatagramKind, record::Seq};

/// So many bytes fit into one datagram.
const UNCOMPRESSED_BYTES: usize = 1100;
/// The deltas in one push have about so many bytes at most. That is five datagrams, which a lossy path still carries.
const PUSH_BYTES: usize = 24_000;
/// Bytes of a delta or an entry beside its values.
const OVERHEAD_BYTES: usize = 100;
/// No message is unpacked to more.
const MAX_BYTES: u64 = 4 << 20;

/// A version of one node's state in one scope.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(super) scope: Scope,
    pub(super) owner: NodeId,
    pub(super) version: Seq,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(super) key: String,
    pub(super) version: Seq,
    /// None if it is deleted.
    pub(super) value: Option<String>,
}

/// What has changed in a state between two versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delta {
    pub(super) to: Stamp,
    pub(super) base: Base,
    pub(super) entries: Vec<Entry>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Base {
    /// The receiver needs at least this version.
    Version(Seq),
    /// The delta is the whole state, but for deletions up to this version.
    Reset(Seq),
}

impl Delta {
    fn bytes(&self) -> usize {
        let entries =
            self.entries.iter().map(|entry| OVERHEAD_BYTES + entry.value.as_ref().map_or(0, String::len));
        OVERHEAD_BYTES + entries.sum::<usize>()
    }

    /// One that is too large for a push only names its version, so that receivers pull it.
    pub(super) fn fitted(self) -> Self {
        if self.bytes() <= PUSH_BYTES {
            return self;
        }
        Self { base: Base::Version(self.to.version), to: self.to, entries: Vec::new() }
    }
}

/// As many pushes as these deltas need.
pub(super) fn pushes(deltas: impl IntoIterator<Item = Delta>, onward: &[NodeId]) -> Vec<Message> {
    let mut batches: Vec<Vec<Delta>> = Vec::new();
    let mut bytes = 0;
    for delta in deltas {
        bytes += delta.bytes();
        match batches.last_mut() {
            Some(batch) if bytes <= PUSH_BYTES => batch.push(delta),
            _ => {
                bytes = delta.bytes();
                batches.push(vec![delta]);
            }
        }
    }
    batches.into_iter().map(|deltas| Message::Push { deltas, onward: onward.to_vec() }).collect()
}

/// A position in the reply to a pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The puller's number for the pull.
    pub(super) pull: u64,
    /// The source's number for its reply. A repeated request gets a new one.
    pub(super) reply: u64,
    pub(super) offset: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Message {
    /// With nodes to pass it `onward` to, it is answered by a report. Otherwise by an acknowledgement.
    Push { deltas: Vec<Delta>, onward: Vec<NodeId> },
    /// These versions are in the sender's kernel, or do not concern it. `own` are its own versions in their scopes.
    Ack { applied: Vec<Stamp>, own: Vec<Stamp> },
    /// A relay says who has acknowledged a version, and the own version of each.
    Report { applied: Stamp, by: BTreeMap<NodeId, Seq> },
    /// Asks for [`Message::Versions`].
    Poll,
    /// The sender's versions on the networks that it shares with the receiver.
    Versions { own: Vec<Stamp> },
    /// chitchat's `Syn`, and a checksum of the versions in it.
    Pull {
        id: u64,
        shard: Shard,
        checksum: u64,
        #[serde(skip)]
        bytes: Vec<u8>,
    },
    /// A part of its `SynAck`, which has `total` bytes; none if the sender has the same versions, or could not read the `Syn`.
    Piece {
        at: Cursor,
        total: usize,
        #[serde(skip)]
        bytes: Vec<u8>,
    },
    /// Asks for the next part.
    More { at: Cursor },
}

impl Message {
    pub(super) fn kind(&self) -> DatagramKind {
        match self {
            Self::Push { .. } => DatagramKind::Notice,
            Self::Ack { .. } | Self::Report { .. } => DatagramKind::Answer,
            Self::Poll
            | Self::Versions { .. }
            | Self::Pull { .. }
            | Self::Piece { .. }
            | Self::More { .. } => DatagramKind::Background,
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut text = crate::record::encode(self).into_bytes();
        if let Self::Pull { bytes, .. } | Self::Piece { bytes, .. } = self {
            text.extend(bytes);
        } else if text.len() > UNCOMPRESSED_BYTES {
            return zstd::bulk::compress(&text, 1).unwrap_or(text);
        }
        text
    }

    /// None for an unknown kind, too.
    pub(crate) fn decode(message: &[u8]) -> Option<Self> {
        let mut unpacked = Vec::new();
        let mut text = message;
        if text.starts_with(&zstd::zstd_safe::MAGICNUMBER.to_le_bytes()) {
            zstd::Decoder::with_buffer(text).ok()?.take(MAX_BYTES).read_to_end(&mut unpacked).ok()?;
            text = &unpacked;
        }
        let mut values = serde_json::Deserializer::from_slice(text).into_iter();
        let mut message = values.next()?.ok()?;
        if let Self::Pull { bytes, .. } | Self::Piece { bytes, .. } = &mut message {
            *bytes = text.get(values.byte_offset()..)?.to_vec();
        }
        Some(message)
    }
}
