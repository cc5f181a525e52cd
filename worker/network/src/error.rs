//! Errors in this node's network. They are values that name the object, the cause and what to do, and become text only where
//! they leave the machine or reach a user: in heartbeats, task statuses and `info`.

use std::{path::PathBuf, sync::Arc};

use ebpf::{mesh::MeshError, sockets::SocketsError};
use kernel::{Cause, KernelError};
use proto::{
    error::ApiError,
    model::{ConditionCode, ConditionKind, NetworkId, OverlayEncryption},
};

use crate::{
    plan::{Obstacle, UnitKey, firewall::DroppingChain},
    reconciler::{ConflictCause, PortConflict},
};

/// Why a unit is not as desired.
#[derive(Debug, Clone, thiserror::Error)]
pub enum UnitError {
    /// The kernel refused a step or could not be queried. Contains the equivalent command and the kernel's message.
    #[error("{0}")]
    Kernel(Arc<KernelError>),
    /// Something that is not ours is in the way.
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
    /// The sockets' eBPF programs could not be updated.
    #[error("{0}")]
    Sockets(Arc<SocketsError>),
    /// The eBPF programs of the mesh's fast path could not be loaded or updated.
    #[error(transparent)]
    FastPath(#[from] MeshError),
    /// This machine is configured correctly, but has received nothing encrypted from the node of this name.
    #[error("no encrypted packets from {0} lately; {needs}", needs = needs(.1))]
    Unheard(String, OverlayEncryption),
}

/// What a firewall has to allow between two nodes.
fn needs(by: &OverlayEncryption) -> &'static str {
    match by {
        OverlayEncryption::Esp => {
            "firewalls between the machines must allow IP protocol 50 (ESP), and both nodes need the \
             managers' keys"
        }
        OverlayEncryption::Wireguard => {
            "firewalls between the machines must allow UDP port 51820 (or the one set with rnd \
             --wireguard-port), and gossip, which exchanges the keys"
        }
    }
}

impl From<SocketsError> for UnitError {
    fn from(error: SocketsError) -> Self {
        Self::Sockets(Arc::new(error))
    }
}

impl From<KernelError> for UnitError {
    fn from(error: KernelError) -> Self {
        Self::Kernel(Arc::new(error))
    }
}

impl PartialEq for UnitError {
    /// Errors from the kernel are compared as text, because they do not implement equality.
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Kernel(a), Self::Kernel(b)) => a.to_string() == b.to_string(),
            (Self::Sockets(a), Self::Sockets(b)) => a.to_string() == b.to_string(),
            (Self::FastPath(a), Self::FastPath(b)) => a == b,
            (Self::Obstacle(a), Self::Obstacle(b)) => a == b,
            (Self::Unheard(a, by), Self::Unheard(b, other)) => (a, by) == (b, other),
            (
                Self::Kernel(_)
                | Self::FastPath(_)
                | Self::Obstacle(_)
                | Self::Sockets(_)
                | Self::Unheard(..),
                _,
            ) => false,
        }
    }
}

impl Eq for UnitError {}

/// A unit that is not as desired.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {error}")]
pub struct UnitFailure {
    /// The unit.
    pub key: UnitKey,
    /// The reason.
    pub error: UnitError,
}

/// Why a workload has no network.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    /// A unit that it needs has failed.
    #[error(transparent)]
    Unit(#[from] UnitFailure),
    /// A host-mode port is taken.
    #[error(transparent)]
    Port(#[from] PortConflict),
    /// The assignments do not contain the network.
    #[error("network {0} has not been assigned to this node")]
    NoNetwork(NetworkId),
    /// The request for this container's sandbox has outlived the membership.
    #[error("container {0} needs the swarm, which this node has left")]
    NoSwarm(String),
    /// A rule of the workload cannot hold on one of its networks.
    #[error(transparent)]
    Policy(ApiError),
    /// This machine does not support the network's encryption.
    #[error("network {network} is encrypted, but this node cannot encrypt its traffic: {cause}")]
    Encrypted {
        /// The network's name.
        network: String,
        /// What the kernel lacks.
        cause: String,
    },
    /// The gateway bridge has no free address.
    #[error("no free address in subnet {0} of the gateway bridge")]
    GatewayFull(ipnet::Ipv4Net),
    /// No subnet is free for the gateway bridge.
    #[error("no free subnet for the gateway bridge: all candidates overlap with this host's networks")]
    NoGatewaySubnet,
    /// The gateway bridge cannot be changed now.
    #[error("{0} is using the gateway bridge")]
    GatewayInUse(String),
    /// State on disk could not be read or written.
    #[error("{}: {reason}", .path.display())]
    State {
        /// The file.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// The host's existing networks could not be queried.
    #[error("cannot list the host's networks: {0}")]
    Host(UnitError),
    /// The daemon is stopping.
    #[error("the daemon is stopping")]
    Stopping,
}

/// None of these is the fault of a request. A taken port is an internal error in Docker too.
impl From<NetworkError> for ApiError {
    fn from(error: NetworkError) -> Self {
        let message = error.to_string();
        match error {
            NetworkError::Policy(error) => error,
            NetworkError::NoNetwork(_) => Self::not_found(message),
            NetworkError::NoSwarm(_) | NetworkError::Stopping => Self::unavailable(message),
            NetworkError::Port(PortConflict { cause: ConflictCause::InUse(_), .. }) => {
                // Docker's words, which clients look for.
                Self::internal(format!("port is already allocated: {message}"))
                    .help("publish another port, or stop what uses this one")
            }
            NetworkError::Unit(UnitFailure { error: UnitError::Kernel(error), .. })
                if matches!(error.cause, Cause::NoNft) =>
            {
                Self::internal(message).help("install the package nftables")
            }
            _ => Self::internal(message),
        }
    }
}

/// A problem that this node cannot solve by itself. The managers report it on the node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// Another program uses a published port.
    #[error(transparent)]
    Port(#[from] PortConflict),
    /// Another firewall drops our traffic.
    #[error("{0}")]
    Firewall(DroppingChain),
    /// A unit that all of the node's traffic needs is not as desired.
    #[error(transparent)]
    Network(UnitFailure),
    /// ESP cannot send more packets with one key than there are sequence numbers.
    #[error(
        "has sent more than 2 billion packets with the same key on encrypted networks: the managers are \
         creating new keys"
    )]
    WornKey,
}

impl Fault {
    /// Kind of the node's condition.
    pub fn kind(&self) -> ConditionKind {
        match self {
            Self::Port(conflict) => ConditionKind::port(conflict.port, conflict.protocol),
            Self::Firewall(_) => ConditionCode::FirewallDrops.into(),
            Self::Network(_) => ConditionCode::NetworkFailed.into(),
            Self::WornKey => ConditionCode::KeyWorn.into(),
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn an_error_names_its_object_and_the_cause() {
        let refused = |link: &str| {
            let cause = Cause::NoLink(link.to_owned());
            UnitError::from(KernelError { command: format!("ip link set dev {link} up"), cause })
        };
        let failure = UnitFailure { key: UnitKey::Mesh, error: refused("rn-ingress") };
        let text = "routing mesh: ip link set dev rn-ingress up: no link rn-ingress";
        assert_eq!(NetworkError::from(failure.clone()).to_string(), text);
        assert_eq!(failure.error, refused("rn-ingress"));
        assert_ne!(failure.error, refused("eth0"));
        let obstacle = Obstacle::Link { name: "rn-ingress".into(), alias: Some("wan".into()) };
        assert_ne!(failure.error, UnitError::from(obstacle));
    }
}
