//! Moves connections with Raft messages to Raft's own runtime, so that other work does not delay them.

use std::io;

use certs::transport::{Conn, Incoming, Lane, Progress};
use futures::{Stream, StreamExt};
use proto::model::Role;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// New connections that wait to be taken over.
const WAITING: usize = 32;

/// Accepted connections, separated by purpose.
pub(crate) struct SplitConnections<O, L> {
    pub(crate) others: O,
    pub(crate) lanes: [(Lane, L); 2],
}

/// Separates accepted connections. TLS handshakes run where `others` is polled, so neither strangers nor workers reach
/// Raft's threads. The lanes report to `progress`.
pub(crate) fn sort(
    incoming: Incoming,
    progress: Progress,
) -> SplitConnections<impl Stream<Item = io::Result<Conn>>, impl Stream<Item = io::Result<Conn>>> {
    let (to_pulse, pulse) = mpsc::channel(WAITING);
    let (to_entries, entries) = mpsc::channel(WAITING);
    let others = incoming.filter_map(move |accepted| {
        std::future::ready(match accepted {
            Ok(conn) => {
                let manager = conn.info().peer.as_ref().is_some_and(|peer| peer.role == Role::Manager);
                match conn.lane().filter(|_| manager) {
                    Some(lane) => {
                        let to = match lane {
                            Lane::Pulse => &to_pulse,
                            Lane::Entries => &to_entries,
                        };
                        // If it cannot be handed over it is closed, and the peer reconnects.
                        let handed = conn
                            .with_progress(progress.clone())
                            .detach()
                            .map(|conn| to.try_send(conn).is_ok());
                        if !matches!(handed, Ok(true)) {
                            tracing::debug!(?lane, "cannot move a connection to its raft thread");
                        }
                        None
                    }
                    None => Some(Ok(conn)),
                }
            }
            Err(error) => Some(Err(error)),
        })
    });
    // Polled, and so attached, on the runtime that serves it.
    let taken = |waiting| ReceiverStream::new(waiting).map(Conn::attach);
    SplitConnections { others, lanes: [(Lane::Pulse, taken(pulse)), (Lane::Entries, taken(entries))] }
}
