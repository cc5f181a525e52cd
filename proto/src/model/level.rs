//! The cluster level: which rules, features and formats a swarm uses.
//!
//! Nodes of different releases work together because the swarm stays at the level of the oldest one. The level only rises.

use std::fmt;

/// A cluster level.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(transparent)]
pub struct Level(pub u32);

/// Separates the level from the rest of an engine version, as build metadata of a semantic version.
const MARK: &str = "+level.";
/// The engine version of both releases that do not name their level.
const UNMARKED: &str = "0.1.0";

impl Level {
    /// The first release: overlays, replicated and global services.
    pub const FIRST: Self = Self(0);
    /// Adds secrets, configs, jobs, encrypted networks and many options.
    pub const SECRETS: Self = Self(1);
    /// The managers record the level itself, and the nodes' public keys.
    pub const NODE_KEYS: Self = Self(2);
    /// A task keeps running until its successor can take over. Nodes report their volumes, and may give tasks devices.
    pub const HANDOVER: Self = Self(3);
    /// The network of the routing mesh may have several subnets.
    pub const GROWING_INGRESS: Self = Self::HANDOVER;
    /// The MTU of overlays follows the paths between the nodes, also below what IPv6 needs.
    pub const PATH_MTU: Self = Self(4);
    /// The managers remember which node has the data of each slot, and on which families tasks listen.
    pub const VOLUME_CLAIMS: Self = Self(5);
    /// Networks that have grown give empty subnets back.
    pub const SHRINKING_NETWORKS: Self = Self::VOLUME_CLAIMS;
    /// Addresses that one node at a time holds.
    pub const FLOATING_ADDRESSES: Self = Self(6);
    /// Nodes tell each other their zones, and services can prefer near tasks.
    pub const ZONES: Self = Self::FLOATING_ADDRESSES;
    /// Everything between the nodes can be inside WireGuard.
    pub const VPN: Self = Self::FLOATING_ADDRESSES;
    /// Local volumes can move between nodes.
    pub const VOLUME_MOVES: Self = Self(7);
    /// A rotation of the root CA also replaces the keys that the nodes share.
    pub const KEY_RENEWAL: Self = Self::VOLUME_MOVES;
    /// Nodes inside WireGuard say whether they are behind NAT.
    pub const TRANSLATED_NODES: Self = Self::VOLUME_MOVES;
    /// Gossip keeps its state in cells, and pushes changes through relays.
    pub const GOSSIP_CELLS: Self = Self::VOLUME_MOVES;
    /// A task has the count of its slot's restarts, so that the history need not.
    pub const RESTART_COUNTS: Self = Self::VOLUME_MOVES;
    /// A service keeps the reason for which its update was paused or rolled back.
    pub const UPDATE_FAILURES: Self = Self::VOLUME_MOVES;
    /// A stack's service knows which of its settings were changed by hand.
    pub const MANUAL_CHANGES: Self = Self::VOLUME_MOVES;
    /// Rules for clients, destinations and callers' ports, and egress addresses.
    pub const BORDER: Self = Self::VOLUME_MOVES;
    /// That of the last release, at which a swarm begins that is held from the start.
    pub const PREVIOUS: Self = Self::VPN;
    /// The highest level that this version can do.
    pub const NEWEST: Self = Self::VOLUME_MOVES;

    /// The highest level that a node with this engine version may be able to do; `None` if the text does not say.
    pub fn of_engine(version: &str) -> Option<Self> {
        match version.rsplit_once(MARK) {
            Some((_, level)) => level.parse().ok().map(Self),
            None => (version == UNMARKED).then_some(Self::SECRETS),
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The version that this node reports: `1.0.0+level.6`. The level is part of it because managers of all releases store and
/// show this text, while they would drop a new field.
pub fn engine_version() -> String {
    format!("{}{MARK}{}", env!("CARGO_PKG_VERSION"), Level::NEWEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engine_versions_tell_their_level() {
        assert_eq!(Level::of_engine(&engine_version()), Some(Level::NEWEST));
        assert_eq!(Level::of_engine("3.1.4+level.15"), Some(Level(15)));
        assert_eq!(Level::of_engine("0.1.0"), Some(Level::SECRETS));
        for silent in ["", "20.10.24+dfsg1", "0.1.0+level.", "0.1.0+level.-1", "0.1.0+level.99999999999"] {
            assert_eq!(Level::of_engine(silent), None, "{silent}");
        }
    }
}
