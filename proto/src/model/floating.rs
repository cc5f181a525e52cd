//! Floating addresses. The managers decide which exist and who may hold them; the nodes decide who does, by their claims.

use std::{collections::BTreeMap, fmt, net::IpAddr};

use serde::{Deserialize, Serialize};

use super::{Mac, NodeId, Timestamp};

/// Each is a part of every node's gossip.
pub const MAX_FLOATING_ADDRESSES: usize = 32;

/// An address that one node at a time holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FloatingAddress {
    pub addr: IpAddr,
    /// Only nodes that meet all of them may hold it.
    pub constraints: Vec<String>,
    pub created_at: Timestamp,
    pub last_move: Option<AddressMove>,
}

/// A user's request to the holder. It is carried out once, and says nothing about later holders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressMove {
    pub to: NodeId,
    /// Later than that of any earlier move of the address.
    pub at: Timestamp,
}

/// A node's claims, by address.
pub type AddressClaims = BTreeMap<IpAddr, AddressClaim>;

/// What a node tells the others about its part in one floating address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressClaim {
    pub state: ClaimState,
    /// Orders the nodes by when they have last held the address; 0 if this one never has.
    pub term: u64,
    /// Moves up to this time have been dealt with.
    pub moved_at: u64,
    /// The node's own address and MAC on the address's LAN.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub neighbour: Option<(IpAddr, Mac)>,
    /// The MAC of that LAN's router, which tells it from another LAN with the same subnet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub router: Option<Mac>,
    /// Orders such LANs: the address stays on the one with the highest number. 0 if it has never been on this one.
    #[serde(skip_serializing_if = "is_zero")]
    pub lan_version: u64,
    /// The highest number that it has heard of from another LAN.
    #[serde(skip_serializing_if = "is_zero")]
    pub other_lan_version: u64,
    /// It has given the address up, and still serves the connections that were open then.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_draining: bool,
    /// The routing mesh does not reach it from most nodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_impaired: bool,
    /// How many of its tasks publish a port at the address in host mode.
    #[serde(skip_serializing_if = "is_zero")]
    pub host_ports: u64,
    /// It holds the address by a hook, and none of the published ports answers there.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unanswered: bool,
    /// It has lately heard no more than half of the nodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_in_minority: bool,
    /// Its daemon is stopping, while its kernel goes on serving.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_restarting: bool,
    /// A machine outside the swarm that answers for the address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stranger: Option<Mac>,
    /// Why its hook has failed several times in a row.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hook_error: Option<String>,
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClaimState {
    Unable(Inability),
    #[default]
    Standby,
    /// It has the address, but its hook has not succeeded yet.
    Acquiring,
    Holding,
    /// It holds the address until this node does.
    Yielding(NodeId),
}

/// Why a node does not hold an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Inability {
    Constraints,
    Drained,
    Leaving,
    AddressRemoved,
    NoSubnet,
    OwnAddress,
    LinkDown,
    CutOff,
    MeshBroken,
    KernelRefuses,
}

impl AddressClaim {
    /// Whether clients reach the address at this node.
    pub const fn holds(&self) -> bool {
        matches!(self.state, ClaimState::Holding | ClaimState::Yielding(_))
    }

    /// Whether the address belongs on another LAN with the same subnet.
    pub const fn is_elsewhere(&self) -> bool {
        self.other_lan_version > self.lan_version
    }

    /// Of several holders, the one with the highest rank stays. After a partition that is the one whom most nodes, and so
    /// probably most clients, have reached meanwhile.
    pub fn rank<'a>(&self, node: &'a NodeId) -> impl Ord + use<'a> {
        (self.state == ClaimState::Holding, !self.was_in_minority, self.term, node)
    }

    /// What keeps this node from holding the address, or disturbs that.
    pub fn obstacle(&self) -> Option<String> {
        match (&self.state, self.stranger) {
            // Nodes of release 1.0 would drop a claim with a cause that they do not know.
            (ClaimState::Unable(Inability::NoSubnet), _) if self.is_elsewhere() => {
                Some("it is on another LAN with the same subnet".into())
            }
            (ClaimState::Unable(inability), _) => Some(inability.to_string()),
            (_, Some(mac)) => Some(format!("the machine {mac} answers for the address")),
            (_, None) => self.hook_error.clone(),
        }
    }
}

impl fmt::Display for Inability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Constraints => "it does not meet the constraints",
            Self::Drained => "it is drained",
            Self::Leaving => "it is shutting down or leaving the swarm",
            Self::AddressRemoved => "the address has been removed",
            Self::NoSubnet => "none of its interfaces is on the address's subnet, and it has no address-hook",
            Self::OwnAddress => "something else has put the address on one of its interfaces",
            Self::LinkDown => "its link is down",
            Self::CutOff => "it hears nobody on the address's LAN",
            Self::MeshBroken => "its routing mesh has failed, or reaches no task",
            Self::KernelRefuses => "its kernel refuses the address, as its daemon's log says",
        })
    }
}
