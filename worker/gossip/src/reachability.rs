//! Tests whether NAT keeps others from reaching this node, as STUN does (RFC 5780, 4.4).
//!
//! A peer answers twice: to the request's source, and from another port to the address that this node advertises. A router that
//! masquerades passes the first, since it is a reply, and only the first.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};

use super::{Command, Gossip};

/// How often a peer is asked, since datagrams get lost, and how long each request waits.
const ATTEMPTS: usize = 5;
const ATTEMPT_TIME: Duration = Duration::from_millis(200);

/// How a peer sees this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mapping {
    /// Where this node's datagrams come from.
    pub source: IpAddr,
    /// Whether a datagram that is no reply arrives.
    pub is_reachable: bool,
}

impl Gossip {
    /// How the node at `peer` sees this one; none if it does not answer, or too seldom to tell. Takes a second at most.
    pub async fn mapping(&self, peer: SocketAddr) -> Option<Mapping> {
        let (sender, mut answers) = mpsc::channel(2 * ATTEMPTS);
        let mut replies = Vec::new();
        for _ in 0..ATTEMPTS {
            self.send(Command::Binding(peer, sender.clone()));
            let end = Instant::now() + ATTEMPT_TIME;
            while let Ok(Some(mapping)) = timeout_at(end, answers.recv()).await {
                if mapping.is_reachable {
                    return Some(mapping);
                }
                replies.push(mapping);
            }
        }
        // With fewer replies, loss would explain the rest.
        replies.get(ATTEMPTS / 2).copied()
    }
}
