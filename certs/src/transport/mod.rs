//! gRPC (tonic) over our own TLS: [`Listener`] accepts and [`Connector`] opens connections. Both use the
//! [`crate::SharedIdentity`] that is current at each handshake.

pub mod admission;
mod connector;
mod error;
mod listener;
pub mod stack;
pub mod tunnel;

pub use connector::{Connector, DialOptions, Target};
pub use error::{ConnectError, Refusal, explain, never_sent};
pub use listener::{CloseHandle, Conn, ConnInfo, HANDSHAKE_TIMEOUT, Incoming, Listener, server_builder};

use std::time::Duration;

/// A connection reserved for one kind of Raft messages. Both sides agree on it by ALPN; an older version on either side
/// treats it like any other connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lane {
    /// Heartbeats and votes.
    Pulse,
    /// Entries and snapshots.
    Entries,
}

impl Lane {
    const ALL: [Self; 2] = [Self::Pulse, Self::Entries];

    /// Its ALPN protocol name.
    pub(crate) const fn alpn(self) -> &'static [u8] {
        match self {
            Self::Pulse => b"rn-raft-pulse",
            Self::Entries => b"rn-raft-entries",
        }
    }

    fn of(alpn: Option<&[u8]>) -> Option<Self> {
        Self::ALL.into_iter().find(|lane| Some(lane.alpn()) == alpn)
    }
}

/// Interval of HTTP/2 pings on idle connections, on both sides.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a ping may remain unanswered before the connection is closed.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
