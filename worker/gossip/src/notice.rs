//! Direct messages. In a notice, a node tells every live member of a network about changes of its endpoints, and each acknowledges
//! when the change is in its kernel. `outbox` repeats notices, `inbox` knows which acknowledgements are due.

use std::net::IpAddr;

use proto::model::{NetworkId, NodeId, TaskId};
use serde::{Deserialize, Serialize};

use super::{
    counts::DatagramKind,
    record::{EndpointRecord, Generation, NodeFact, Seq},
};

/// Id of a notice, unique for one start of its sender.
pub(super) type NoticeId = u64;

/// The id of a notice whose acknowledgement nobody waits for. Others begin above it.
pub(super) const UNNUMBERED: NoticeId = 0;
/// The ids from here on are those of probes: this, and the milliseconds for which their sender has run. So an answer tells its age.
pub(super) const PROBES: NoticeId = 1 << 48;

/// A change of one endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) task: TaskId,
    pub(super) seq: Seq,
    /// None: the endpoint is withdrawn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) record: Option<EndpointRecord>,
}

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
pub(super) struct Notice {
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
pub(super) enum Message {
    Notice(Box<Notice>),
    /// The change is in the kernel, or does not concern the sender of this message.
    Ack {
        id: NoticeId,
    },
    /// The answer to a notice that is not in the kernel yet, if it is repeated or has a [`Coverage`].
    Seen {
        id: NoticeId,
    },
    /// Only asks for an [`Message::Ack`].
    Ping {
        id: NoticeId,
    },
    /// These nodes do not answer the sender.
    Suspects {
        nodes: Vec<NodeId>,
    },
    /// The sender drops the receiver's datagrams, because it has heard this later start of that node.
    Outranked {
        generation: Generation,
    },
    /// Asks for two [`Message::Mapped`]: a reply, and one from another port to the advertised address.
    Binding {
        id: u32,
    },
    /// Where a [`Message::Binding`] has come from.
    Mapped {
        id: u32,
        source: IpAddr,
        reply: bool,
    },
    /// From one node's prober to another's. Neither repeated nor acknowledged here.
    Probe {
        body: serde_json::Value,
    },
}

impl Message {
    pub(super) fn kind(&self) -> DatagramKind {
        match self {
            Self::Notice(notice) if notice.id >= PROBES => DatagramKind::Liveness,
            Self::Ack { id: PROBES.. } | Self::Ping { .. } | Self::Suspects { .. } => DatagramKind::Liveness,
            Self::Notice(_) => DatagramKind::Notice,
            Self::Ack { .. } | Self::Seen { .. } | Self::Outranked { .. } => DatagramKind::Answer,
            Self::Binding { .. } | Self::Mapped { .. } | Self::Probe { .. } => DatagramKind::Other,
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> serde_json::Result<Self> {
        // To find a tag, serde would first copy the whole message into a tree.
        if bytes.starts_with(br#"{"k":"notice","#) {
            return serde_json::from_slice(bytes).map(Self::Notice);
        }
        serde_json::from_slice(bytes)
    }
}
