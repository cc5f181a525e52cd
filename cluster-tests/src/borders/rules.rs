//! Services, containers and their rules, and how users write the rules.

use std::{collections::BTreeMap, fmt, net::IpAddr, ops::RangeInclusive};

use ipnet::IpNet;

use super::calls::Protocol;

/// The label that some services have, and by which others let them in.
pub const FRONT_LABEL: &str = "tier=front";

/// A service with one task, or a container started by hand.
#[derive(Debug, Clone)]
pub struct Member {
    pub name: &'static str,
    pub is_service: bool,
    pub host: usize,
    pub network: Network,
    /// For both TCP and UDP.
    pub published: Published,
    pub has_front_label: bool,
    pub has_net_admin: bool,
    /// Its rules are given by flags where there are any, and else by labels.
    pub uses_flags: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    Overlay,
    DefaultBridge,
    /// It has no IPv6, so the daemon relays the clients of that family.
    OwnBridge,
}

#[derive(Debug, Clone, Copy)]
pub struct Published {
    pub number: u16,
    pub target: u16,
    pub mode: Mode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Mesh,
    /// Of the mesh, at the floating addresses alone.
    Floating,
    /// On the member's own node.
    Host,
}

/// All rules of the swarm at one time.
#[derive(Debug, Clone)]
pub struct Policy {
    /// In the order of the members.
    pub rules: Vec<Rules>,
    pub publish_from: Option<Clients>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    pub allow_to: Option<Vec<AllowTo>>,
    pub allow_from: Option<Vec<AllowFrom>>,
    /// Of the published port.
    pub from: BTreeMap<Protocol, Clients>,
    pub egress: Vec<IpAddr>,
    pub is_audit: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowTo {
    pub destination: Destination,
    pub ports: Option<Ports>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    Any,
    Subnet(IpNet),
    Name(&'static str),
    Below(&'static str),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowFrom {
    /// Without a name, it stands for the services with the [`FRONT_LABEL`].
    pub service: Option<&'static str>,
    pub ports: Option<Ports>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ports {
    pub range: RangeInclusive<u16>,
    pub protocol: Protocol,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Clients {
    Any,
    Subnets(Vec<IpNet>),
}

impl Clients {
    /// The values of `from=` and `--publish-from`.
    pub fn values(&self) -> Vec<String> {
        match self {
            Self::Any => vec!["any".into()],
            Self::Subnets(subnets) if subnets.is_empty() => vec!["none".into()],
            Self::Subnets(subnets) => subnets.iter().map(subnet_text).collect(),
        }
    }
}

fn subnet_text(subnet: &IpNet) -> String {
    if subnet.prefix_len() == subnet.max_prefix_len() {
        subnet.addr().to_string()
    } else {
        subnet.to_string()
    }
}

impl fmt::Display for AllowTo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.destination {
            Destination::Any => write!(f, "any"),
            Destination::Subnet(subnet @ IpNet::V6(_)) if self.ports.is_some() => {
                write!(f, "[{}]", subnet_text(subnet))
            }
            Destination::Subnet(subnet) => write!(f, "{}", subnet_text(subnet)),
            Destination::Name(name) => write!(f, "{name}"),
            Destination::Below(name) => write!(f, "*.{name}"),
        }?;
        self.ports.iter().try_for_each(|ports| write!(f, ":{ports}"))
    }
}

impl fmt::Display for AllowFrom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.service {
            Some(name) => write!(f, "{name}"),
            None => write!(f, "label={FRONT_LABEL}"),
        }?;
        self.ports.iter().try_for_each(|ports| write!(f, ":{ports}"))
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, last) = (self.range.start(), self.range.end());
        write!(f, "{first}")?;
        if last != first {
            write!(f, "-{last}")?;
        }
        write!(f, "{}", self.protocol.suffix())
    }
}
