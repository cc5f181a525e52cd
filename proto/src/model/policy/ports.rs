//! The ports that a rule is about.

use std::{collections::BTreeSet, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::model::{Port, Protocol};

/// One port, or consecutive ones, of one protocol: `443`, `53/udp`, `8000-8100`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PortRange {
    /// The transport.
    pub protocol: Protocol,
    /// The first port.
    pub first: Port,
    /// The last port, inclusive.
    pub last: Port,
}

impl PortRange {
    /// A single port.
    pub const fn one(protocol: Protocol, port: Port) -> Self {
        Self { protocol, first: port, last: port }
    }

    /// Whether it is a single port.
    pub const fn is_one(self) -> bool {
        self.first == self.last
    }

    /// Whether it has this port.
    pub fn contains(self, protocol: Protocol, port: Port) -> bool {
        self.protocol == protocol && (self.first..=self.last).contains(&port)
    }

    /// The rest of the range without some ports.
    pub fn without(self, taken: &BTreeSet<Port>) -> Vec<Self> {
        let (mut left, mut first) = (Vec::new(), self.first);
        for gap in taken.range(self.first..=self.last) {
            if first < *gap {
                left.push(Self { first, last: gap - 1, ..self });
            }
            match gap.checked_add(1) {
                Some(next) => first = next,
                None => return left,
            }
        }
        if first <= self.last {
            left.push(Self { first, ..self });
        }
        left
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.first)?;
        if !self.is_one() {
            write!(f, "-{}", self.last)?;
        }
        if self.protocol == Protocol::Tcp { Ok(()) } else { write!(f, "/{}", self.protocol) }
    }
}

impl FromStr for PortRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong =
            || format!("{text:?} is no port: write 443, 53/udp or 8000-8100, with numbers from 1 to 65535");
        let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let protocol = protocol.to_ascii_lowercase().parse().map_err(|_| wrong())?;
        let number = |text: &str| text.parse::<Port>().ok().filter(|port| *port != 0).ok_or_else(wrong);
        let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let (first, last) = (number(first)?, number(last)?);
        if first > last { Err(wrong()) } else { Ok(Self { protocol, first, last }) }
    }
}

/// What a rule allows at an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Ports {
    /// Every protocol, also those without ports.
    All,
    Range(PortRange),
}

impl Ports {
    /// The least that includes this port.
    pub fn of(port: Option<(Protocol, Port)>) -> Self {
        port.map_or(Self::All, |(protocol, port)| Self::Range(PortRange::one(protocol, port)))
    }

    /// Whether they include this port. None stands for a protocol without ports.
    pub fn includes(self, port: Option<(Protocol, Port)>) -> bool {
        match self {
            Self::All => true,
            Self::Range(range) => port.is_some_and(|(protocol, port)| range.contains(protocol, port)),
        }
    }

    /// Splits a rule at its last colon.
    pub(super) fn split(rule: &str) -> Result<(&str, Self), String> {
        match rule.rsplit_once(':') {
            Some((subject, ports)) => Ok((subject, Self::Range(ports.parse()?))),
            None => Ok((rule, Self::All)),
        }
    }
}

/// As the end of a rule, with its colon.
impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => Ok(()),
            Self::Range(range) => write!(f, ":{range}"),
        }
    }
}
