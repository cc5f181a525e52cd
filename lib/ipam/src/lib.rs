//! IP address management: which subnet a network gets from the pools, and which address an endpoint gets from a subnet.
//!
//! Pure functions without state. The caller derives what is in use from its own records (the managers from the replicated
//! state, a machine from its local networks), builds a [`NetworkSpace`] or a list of [`AllocatedSubnet`]s from that, and
//! records the result. So there is no bitmap or cache that could disagree with those records.
//!
//! * [`pool`]: cuts subnets from pools, in the pools' order.
//! * [`network`]: all subnets of a new network.
//! * [`addr`]: addresses in a subnet or network, by next fit; those just freed come last.

use std::net::IpAddr;

use ipnet::IpNet;

pub mod addr;
pub mod network;
pub mod pool;
mod range;

pub use addr::{NetworkSpace, SubnetSpace};
pub use network::Pool;
pub use pool::AllocatedSubnet;

/// Why no subnet or address could be assigned. The message is for users: it names the pool or network, and the holder.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IpamError {
    /// The pools have no free subnet of this size.
    #[error(
        "no free /{prefix} left in {pools}: {networks} networks hold subnets there; prune unused networks, or add an address pool"
    )]
    PoolExhausted {
        /// The wanted prefix length.
        prefix: u8,
        /// The pools, comma separated.
        pools: String,
        /// Number of networks that hold a subnet.
        networks: usize,
    },
    /// All addresses of a family are in use.
    #[error("network {network} has no free address in {subnet}: {used} of {capacity} are in use")]
    SubnetExhausted {
        /// The network's name.
        network: String,
        /// Its subnets of that family, comma separated.
        subnet: String,
        /// Number of addresses in use.
        used: u128,
        /// Number of addresses in total.
        capacity: u128,
    },
    /// A requested address is in no subnet of the network.
    #[error("address {addr} is in no subnet of network {network} ({subnets})")]
    Outside {
        /// The requested address.
        addr: IpAddr,
        /// The network's name.
        network: String,
        /// Its subnets, comma separated.
        subnets: String,
    },
    /// Two addresses of one family were requested; a container can have one.
    #[error("a container can have only one address per family on network {network}: {addr} is one too many")]
    TwoOfAFamily {
        /// The second one.
        addr: IpAddr,
        /// The network's name.
        network: String,
    },
    /// A requested address is in use, or no host can have it.
    #[error("address {addr} on network {network} is in use or reserved")]
    AddressTaken {
        /// The requested address.
        addr: IpAddr,
        /// The network's name.
        network: String,
    },
    /// A requested subnet overlaps with another one.
    #[error("subnet {subnet} overlaps with {taken} of network {holder}")]
    SubnetTaken {
        /// The requested subnet.
        subnet: IpNet,
        /// The existing subnet.
        taken: IpNet,
        /// Name of the network that holds it.
        holder: String,
    },
}
