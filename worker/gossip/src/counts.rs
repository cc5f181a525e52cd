//! What gossip has sent and published since its start.

use std::sync::atomic::{AtomicU64, Ordering};

/// What a datagram is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatagramKind {
    /// Changes of facts or endpoints, from their owner or a relay.
    Notice,
    /// Says who has them.
    Answer,
    /// The failure detector's question, its answer, or a suspicion.
    Liveness,
    /// A part of a pull.
    Background,
    /// A message of the prober, or one that finds NAT.
    Other,
}

impl DatagramKind {
    pub const ALL: [Self; 5] = [Self::Notice, Self::Answer, Self::Liveness, Self::Background, Self::Other];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Notice => "notice",
            Self::Answer => "answer",
            Self::Liveness => "liveness",
            Self::Background => "background",
            Self::Other => "other",
        }
    }
}

#[derive(Debug, Default)]
pub struct GossipCounts {
    sent: [AtomicU64; DatagramKind::ALL.len()],
    views: AtomicU64,
}

impl GossipCounts {
    pub fn sent(&self, kind: DatagramKind) -> u64 {
        self.sent[kind as usize].load(Ordering::Relaxed)
    }

    pub fn views(&self) -> u64 {
        self.views.load(Ordering::Relaxed)
    }

    pub(crate) fn add_datagram(&self, kind: DatagramKind) {
        self.sent[kind as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn add_view(&self) {
        self.views.fetch_add(1, Ordering::Relaxed);
    }
}
