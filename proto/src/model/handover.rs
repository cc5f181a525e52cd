//! Published ports that pass between dockerd and this daemon while both run on one machine.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Port, Protocol};

/// One of the two daemons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Side {
    Docker,
    Rn,
}

impl Side {
    #[must_use]
    pub const fn other(self) -> Self {
        match self {
            Self::Docker => Self::Rn,
            Self::Rn => Self::Docker,
        }
    }
}

impl std::fmt::Display for Side {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Docker => "Docker",
            Self::Rn => "rn",
        })
    }
}

/// A change of the ports that both daemons publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HandoverStep {
    /// This side gets new connections, unless the port is shared already.
    Share(Side),
    Switch(Side),
    /// Only one of them publishes the port any more.
    End,
}

/// The ports that both daemons publish, each with the one that gets new connections. rn binds none of them, because dockerd
/// must.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PortHandover(BTreeMap<Protocol, BTreeMap<Port, Side>>);

impl PortHandover {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn side(&self, protocol: Protocol, port: Port) -> Option<Side> {
        self.0.get(&protocol)?.get(&port).copied()
    }

    pub fn apply(&mut self, step: HandoverStep, ports: &[(Protocol, Port)]) {
        for (protocol, port) in ports {
            let sides = self.0.entry(*protocol).or_default();
            match step {
                HandoverStep::Share(side) => _ = sides.entry(*port).or_insert(side),
                HandoverStep::Switch(side) => _ = sides.insert(*port, side),
                HandoverStep::End => _ = sides.remove(port),
            }
        }
        self.0.retain(|_, sides| !sides.is_empty());
    }
}
