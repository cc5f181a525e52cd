//! gRPC (tonic) over our own TLS: [`Listener`] accepts and [`Connector`] opens connections. Both use the
//! [`crate::SharedIdentity`] that is current at each handshake.
//!
//! Below TLS, every connection is `paced` by a `window`, so that no transfer delays others, and reports its [`Progress`].

pub mod admission;
mod connector;
mod error;
mod listener;
mod paced;
mod progress;
pub mod stack;
pub mod tunnel;
mod window;

pub use connector::{Connector, DialOptions, Target};
pub use error::{ConnectError, Refusal, explain, never_sent};
pub use listener::{CloseHandle, Conn, ConnInfo, HANDSHAKE_TIMEOUT, Incoming, Listener, server_builder};
pub use progress::{Progress, idle_timeout};

use std::time::Duration;

use self::paced::KeepAlive;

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

/// The default, on both sides.
const KEEPALIVE: KeepAlive = KeepAlive { interval: Duration::from_secs(5), timeout: Duration::from_secs(5) };
/// HTTP/2's own limit for the answer to a ping, which cannot be turned off. [`KeepAlive`] decides long before.
const PING_TIMEOUT: Duration = Duration::from_secs(600);
/// Bytes that TLS holds for a connection whose window is full: one record. Calls that come later wait behind them.
const TLS_BUFFER: usize = 17 << 10;
