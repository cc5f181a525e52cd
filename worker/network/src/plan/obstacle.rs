//! Objects that prevent a plan from being carried out.

use kernel::{IpFamily, forward::ForwardChain};

/// An object on this machine that is not ours and is in our way, or that is missing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// A link already has the name.
    #[error(
        "this host already has a network interface {name}, which rn did not create ({}); rename or delete \
         it, or start rnd with --shared-namespace if it belongs to another rnd",
        .alias.as_deref().unwrap_or("without an alias")
    )]
    Link {
        /// The link.
        name: String,
        /// Its alias, which identifies the owner if that is an rn daemon.
        alias: Option<String>,
    },
    /// An interface in another runtime's container already has the name.
    #[error("the container already has an interface {0}, which rn did not create; use another name")]
    Interface(String),
    /// The network's parent device does not exist.
    #[error(
        "this machine has no network interface {name}; ip link lists them, and NAME.10 creates VLAN 10 of one"
    )]
    NoParent {
        /// Its name.
        name: String,
    },
    /// The parent device is a port of a bridge.
    #[error(
        "{name} is a port of bridge {bridge} and cannot be the parent of containers' interfaces; use -o \
         parent={bridge}"
    )]
    Port {
        /// Its name.
        name: String,
        /// The bridge.
        bridge: String,
    },
    /// The network has IPv6, and the kernel has none.
    #[error("this kernel has no IPv6 (ipv6.disable=1); create the network without --ipv6")]
    NoIpv6,
    /// Another firewall drops our traffic, and does not let us change that.
    #[error(
        "a firewall drops the containers' traffic ({chain}), and {reason}; allow rn's bridges and rn-ingress there \
         yourself, and set firewall-compat to false"
    )]
    Firewall {
        /// Its chain.
        chain: Box<ForwardChain>,
        /// Why we cannot.
        reason: String,
    },
    /// Another program's routing rule comes first, and takes the packets to containers.
    #[error(
        "another program's routing rule with priority 0 takes all packets (ip -{} rule); give it a higher number",
        if *.0 == IpFamily::V4 { 4 } else { 6 }
    )]
    RoutingRule(IpFamily),
    /// The bridge that the settings name for the default network does not exist, or is not a bridge.
    #[error(
        "this host has no bridge {name}, which the daemon's setting \"bridge\" needs; create it: ip link add \
         {name} type bridge"
    )]
    NoBridge {
        /// The link.
        name: String,
    },
}
