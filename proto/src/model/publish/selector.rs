//! Which published ports a label is about.

use std::{fmt, str::FromStr};

use crate::model::{Port, PortConfig, policy::PortRange};

/// The beginning of such a label's key. Its value has [`PortOptions`](super::PortOptions).
pub const PUBLISH_LABEL: &str = "rn.publish.";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PortSelector {
    /// By the container's port, for one whose number on the machine is chosen: `:80`.
    Target(PortRange),
    /// By the machine's ports: `8080`, `53/udp`, `7000-7999`.
    Published(PortRange),
}

impl PortSelector {
    pub fn of(port: &PortConfig) -> Self {
        match port.published {
            0 => Self::Target(PortRange::one(port.protocol, port.target)),
            published => Self::Published(PortRange::one(port.protocol, published)),
        }
    }

    /// Whether it is about a port of a spec.
    pub fn names(self, port: &PortConfig) -> bool {
        self.names_bound(port) && matches!(self, Self::Target(_)) == (port.published == 0)
    }

    /// Whether it is about a port whose number may have been chosen since.
    pub fn names_bound(self, port: &PortConfig) -> bool {
        match self {
            Self::Target(range) => range.contains(port.protocol, port.target),
            Self::Published(range) => range.contains(port.protocol, port.published),
        }
    }

    /// Both as one, if `next` has the following port of the machine.
    pub fn joined(self, next: Self) -> Option<Self> {
        let (Self::Published(range), Self::Published(next)) = (self, next) else { return None };
        let follows = range.protocol == next.protocol && Port::checked_add(range.last, 1) == Some(next.first);
        follows.then_some(Self::Published(PortRange { last: next.last, ..range }))
    }
}

impl fmt::Display for PortSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Target(range) => write!(f, ":{range}"),
            Self::Published(range) => range.fmt(f),
        }
    }
}

impl FromStr for PortSelector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = match text.strip_prefix(':') {
            Some(target) => target.parse().ok().filter(|range: &PortRange| range.is_one()).map(Self::Target),
            None => text.parse().ok().map(Self::Published),
        };
        parsed.ok_or_else(|| {
            "it must end in a published port (8080, 53/udp, 7000-7999) or in the task's port (:80)".to_owned()
        })
    }
}
