//! In a notice, a node tells every live member of a network about changes of its endpoints, and each acknowledges when the change
//! is in its kernel.

use std::net::SocketAddr;

use proto::model::{NetworkId, TaskId};
use serde::{Deserialize, Serialize};

use crate::{
    change::Change,
    control::{PROBES, UNNUMBERED},
    counts::DatagramKind,
    record::{self, NodeFact, Seq},
    sealed::Channel,
    state::State,
};

/// Id of a notice, unique for one start of its sender: [`UNNUMBERED`] if nobody waits for its acknowledgement.
pub(super) type NoticeId = u64;

/// Says that a notice has all of its sender's records for a range of task ids. Others in that range were withdrawn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Coverage {
    /// The range begins behind this task; none = at the beginning.
    pub(super) after: Option<TaskId>,
    /// It ends with this one; none = at the end.
    pub(super) through: Option<TaskId>,
    /// The sender's last change.
    pub(super) upto: Seq,
}

impl Coverage {
    pub(super) fn has(&self, task: &TaskId) -> bool {
        self.after.as_ref().is_none_or(|after| task > after)
            && self.through.as_ref().is_none_or(|last| task <= last)
    }
}

/// Changes, to be acknowledged with the same id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notice {
    pub(super) id: NoticeId,
    /// Facts about the sender, which introduce it to nodes that do not know it yet.
    pub(super) fact: NodeFact,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) network: Option<NetworkId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) changes: Vec<Change>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) covers: Option<Coverage>,
    /// The sender knows nothing of the receiver, and asks for all of it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) hello: bool,
}

impl Notice {
    /// A notice with nothing but its sender's facts.
    pub(super) fn of(fact: &NodeFact) -> Self {
        Self {
            id: UNNUMBERED,
            fact: fact.clone(),
            network: None,
            changes: Vec::new(),
            covers: None,
            hello: false,
        }
    }
}

/// JSON, like the records; receivers ignore unknown kinds and fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "k", rename_all = "lowercase")]
pub(crate) enum Message {
    Notice(Box<Notice>),
    /// The change is in the kernel, or does not concern the sender of this message.
    Ack {
        id: NoticeId,
    },
    /// The answer to a notice that is not in the kernel yet, if it is repeated or has a [`Coverage`].
    Seen {
        id: NoticeId,
    },
}

impl From<Notice> for Message {
    fn from(notice: Notice) -> Self {
        Self::Notice(Box::new(notice))
    }
}

impl Message {
    pub(super) async fn send(&self, state: &State, to: SocketAddr) {
        let kind = match self {
            Self::Notice(notice) if notice.id >= PROBES => DatagramKind::Liveness,
            Self::Ack { id: PROBES.. } => DatagramKind::Liveness,
            Self::Notice(_) => DatagramKind::Notice,
            Self::Ack { .. } | Self::Seen { .. } => DatagramKind::Answer,
        };
        state.mux.send(to, &Channel::DirectMessage, kind, record::encode(self).as_bytes()).await;
    }

    pub(crate) fn decode(bytes: &[u8]) -> serde_json::Result<Self> {
        // To find a tag, serde would first copy the whole message into a tree.
        if bytes.starts_with(br#"{"k":"notice","#) {
            return serde_json::from_slice(bytes).map(Self::Notice);
        }
        serde_json::from_slice(bytes)
    }
}
