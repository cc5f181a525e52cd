//! The messages that carry no state, and are the same at every cluster level.

use std::net::IpAddr;

use proto::model::NodeId;
use serde::{Deserialize, Serialize};

use crate::{
    counts::DatagramKind,
    record::{Generation, Seq},
};

/// The id of an answer that nobody has asked for.
pub(crate) const UNNUMBERED: u64 = 0;
/// The ids from here on are those of probes: this, and the milliseconds for which their sender has run. So an answer tells its age.
pub(crate) const PROBES: u64 = 1 << 48;

/// How far a node's own state is, for a receiver to compare with what it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) epoch: u64,
    /// The version of its fact.
    pub(crate) fact: Seq,
    /// The sum of its versions on the networks that it shares with the receiver.
    pub(crate) networks: u64,
}

/// JSON, like the records; receivers ignore unknown kinds and fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "k", rename_all = "lowercase")]
pub(crate) enum Control {
    /// Asks for a [`Control::Ack`].
    Ping {
        id: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        summary: Option<Summary>,
    },
    Ack {
        id: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        summary: Option<Summary>,
    },
    /// These nodes do not answer the sender.
    Suspects { nodes: Vec<NodeId> },
    /// These nodes were dead to the sender, and answer again.
    Returned { nodes: Vec<NodeId> },
    /// The sender drops the receiver's datagrams, because it has heard this later start of that node.
    Outranked { generation: Generation },
    /// Asks for two [`Control::Mapped`]: a reply, and one from another port to the advertised address.
    Binding { id: u32 },
    /// Where a [`Control::Binding`] has come from.
    Mapped { id: u32, source: IpAddr, reply: bool },
    /// From one node's prober to another's. Neither repeated nor acknowledged here.
    Probe { body: serde_json::Value },
}

impl Control {
    pub(crate) fn kind(&self) -> DatagramKind {
        match self {
            Self::Ack { id: PROBES.., .. }
            | Self::Ping { .. }
            | Self::Suspects { .. }
            | Self::Returned { .. } => DatagramKind::Liveness,
            Self::Ack { .. } | Self::Outranked { .. } => DatagramKind::Answer,
            Self::Binding { .. } | Self::Mapped { .. } | Self::Probe { .. } => DatagramKind::Other,
        }
    }

    pub(crate) fn summary(&self) -> Option<Summary> {
        match self {
            Self::Ping { summary, .. } | Self::Ack { summary, .. } => *summary,
            _ => None,
        }
    }
}
