//! A small model of nftables: the fixed part of a table as text, the elements of its sets and maps as typed values.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use proto::model::{Mac, Vni};

use crate::accounting;

/// A table's family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// IPv4 and IPv6.
    Inet,
    /// IPv4.
    Ip,
    /// IPv6.
    Ip6,
    /// Ingress and egress of a single device.
    Netdev,
    /// Frames that a bridge forwards.
    Bridge,
}

impl Family {
    /// `nfgen_family` (`linux/netfilter.h`).
    pub const fn number(self) -> u8 {
        match self {
            Family::Inet => 1,
            Family::Ip => 2,
            Family::Netdev => 5,
            Family::Bridge => 7,
            Family::Ip6 => 10,
        }
    }

    /// The family with this number; `None` for those that we do not use.
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Family::Inet),
            2 => Some(Family::Ip),
            5 => Some(Family::Netdev),
            7 => Some(Family::Bridge),
            10 => Some(Family::Ip6),
            _ => None,
        }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Family::Inet => "inet",
            Family::Ip => "ip",
            Family::Ip6 => "ip6",
            Family::Netdev => "netdev",
            Family::Bridge => "bridge",
        })
    }
}

/// One field of a key or value. A key with several fields is a concatenation (`ipv4_addr . inet_service`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Part {
    /// `ipv4_addr`.
    Ipv4(Ipv4Addr),
    /// `ipv6_addr`.
    Ipv6(Ipv6Addr),
    /// `inet_proto`.
    Proto(u8),
    /// `inet_service`.
    Port(u16),
    /// A 16-bit number in the machine's byte order: `ct zone`.
    U16(u16),
    /// A 32-bit number in the machine's byte order: `mark`, and results of `numgen` and `jhash`.
    U32(u32),
    /// The VNI in a VXLAN header: `@th,96,24`.
    Vni(Vni),
    /// `ether_addr`.
    Mac(Mac),
    /// `ifname`, at most 15 characters.
    IfName(String),
    /// A field of a set with intervals (`flags interval`): first and last value, both included. In such a set every field is
    /// a range, if only of one value.
    Range(Box<(Part, Part)>),
}

impl Part {
    /// A range, for a set with intervals.
    pub fn range(first: impl Into<Part>, last: impl Into<Part>) -> Self {
        Part::Range(Box::new((first.into(), last.into())))
    }

    /// A range of one value.
    pub fn just(part: impl Into<Part>) -> Self {
        let part = part.into();
        Self::range(part.clone(), part)
    }

    fn bounds(&self) -> (&Self, &Self) {
        match self {
            Part::Range(range) => (&range.0, &range.1),
            one => (one, one),
        }
    }

    /// Whether both fields have a value in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        let ((first, last), (from, to)) = (self.bounds(), other.bounds());
        first <= to && from <= last
    }
}

impl From<IpAddr> for Part {
    fn from(addr: IpAddr) -> Self {
        match addr {
            IpAddr::V4(a) => Part::Ipv4(a),
            IpAddr::V6(a) => Part::Ipv6(a),
        }
    }
}

impl From<Mac> for Part {
    fn from(mac: Mac) -> Self {
        Part::Mac(mac)
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Part::Ipv4(a) => a.fmt(f),
            Part::Ipv6(a) => a.fmt(f),
            Part::Proto(6) => f.write_str("tcp"),
            Part::Proto(17) => f.write_str("udp"),
            Part::Proto(132) => f.write_str("sctp"),
            Part::Proto(n) => n.fmt(f),
            Part::Port(n) => n.fmt(f),
            Part::U16(n) => n.fmt(f),
            Part::U32(n) => n.fmt(f),
            Part::Vni(n) => n.fmt(f),
            Part::Mac(m) => m.fmt(f),
            Part::IfName(name) => write!(f, "{name:?}"),
            Part::Range(bounds) if bounds.0 == bounds.1 => bounds.0.fmt(f),
            Part::Range(bounds) => write!(f, "{}-{}", bounds.0, bounds.1),
        }
    }
}

/// Several fields, as nft writes a concatenation.
struct Concat<'a>(&'a [Part]);

impl fmt::Display for Concat<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, part) in self.0.iter().enumerate() {
            write!(f, "{}{part}", if i == 0 { "" } else { " . " })?;
        }
        Ok(())
    }
}

/// The result of a verdict map.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// Continue in another chain and do not return.
    Goto(String),
    /// Continue in another chain and return.
    Jump(String),
    /// Accept the packet.
    Accept,
    /// Drop the packet.
    Drop,
    /// Return to the calling chain.
    Return,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Verdict::Goto(chain) => write!(f, "goto {chain}"),
            Verdict::Jump(chain) => write!(f, "jump {chain}"),
            Verdict::Accept => f.write_str("accept"),
            Verdict::Drop => f.write_str("drop"),
            Verdict::Return => f.write_str("return"),
        }
    }
}

/// The value of an element in a map.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Value {
    /// Data of one or more fields.
    Data(Vec<Part>),
    /// A verdict.
    Verdict(Verdict),
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Data(parts) => Concat(parts).fmt(f),
            Value::Verdict(verdict) => verdict.fmt(f),
        }
    }
}

/// An element of a set (without a value) or of a map.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Element {
    /// The key.
    pub key: Vec<Part>,
    /// The value, in a map.
    pub value: Option<Value>,
}

impl Element {
    /// Whether nft's language can say it. It has no word for the empty name, which stands for "no device".
    fn has_text(&self) -> bool {
        !self.key.iter().any(|part| matches!(part, Part::IfName(name) if name.is_empty()))
    }

    /// An element of a set.
    pub fn key(key: impl Into<Vec<Part>>) -> Self {
        Self { key: key.into(), value: None }
    }

    /// An element of a map with data as value.
    pub fn map(key: impl Into<Vec<Part>>, data: impl Into<Vec<Part>>) -> Self {
        Self { key: key.into(), value: Some(Value::Data(data.into())) }
    }

    /// An element of a verdict map.
    pub fn verdict(key: impl Into<Vec<Part>>, verdict: Verdict) -> Self {
        Self { key: key.into(), value: Some(Value::Verdict(verdict)) }
    }
}

impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Concat(&self.key).fmt(f)?;
        match &self.value {
            Some(value) => write!(f, " : {value}"),
            None => Ok(()),
        }
    }
}

/// Changes to one set or map. Deletions are applied first; they only look at the key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ElementChange {
    /// The set's name.
    pub set: String,
    /// Elements to delete; their values do not matter.
    pub del: Vec<Element>,
    /// Elements to add.
    pub add: Vec<Element>,
}

/// A whole table: its fixed part as nft text, and the initial elements of its sets and maps.
///
/// The digest of the fixed part is stored in the kernel as the name of an empty chain, by which the table is recognised.
/// Elements are not part of the digest, since [`Step::UpdateElements`](super::Step::UpdateElements) changes them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ruleset {
    /// The table's family.
    pub family: Family,
    /// The table's name.
    pub table: String,
    /// The text between the table's braces, with notes about what is counted (`accounting.rs`).
    pub body: String,
    /// Initial elements, by set.
    pub elements: Vec<(String, Vec<Element>)>,
}

/// Prefix of the marker chain's name.
pub const DIGEST_PREFIX: &str = "rn-digest-";

fn hash(text: &str) -> String {
    let sum = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    sum.as_ref().iter().take(8).map(|b| format!("{b:02x}")).collect()
}

/// The first line of a table that only its creator's socket can change or flush. See [`owner`](super::owner).
pub const OWNED: &str = " flags owner\n";

impl Ruleset {
    pub(crate) fn is_owned(&self) -> bool {
        self.body.starts_with(OWNED)
    }

    /// The digest of the fixed part: 16 hexadecimal digits.
    pub fn digest(&self) -> String {
        hash(&accounting::without(&self.body))
    }

    /// The name of an empty chain that tells whether a table with this digest also counts the same; none if nothing is counted.
    pub fn accounting_chain(&self) -> Option<String> {
        accounting::is_in(&self.body).then(|| format!("rn-counts-{}", hash(&self.body)))
    }

    /// The elements that [`Self::script`] leaves out.
    pub(crate) fn beyond_script(&self) -> Vec<ElementChange> {
        let change = |(set, list): &(String, Vec<Element>)| ElementChange {
            set: set.clone(),
            del: Vec::new(),
            add: list.iter().filter(|element| !element.has_text()).cloned().collect(),
        };
        self.elements.iter().map(change).filter(|change| !change.add.is_empty()).collect()
    }

    /// The nft script that replaces the table in one transaction.
    pub fn script(&self) -> String {
        let Self { family, table, body, elements } = self;
        let marker = self.accounting_chain().map(|name| format!("chain {name} {{ }}\n"));
        let body = marker.unwrap_or_default() + &accounting::expanded(body);
        let mut out = format!("add table {family} {table}\ndelete table {family} {table}\n");
        out +=
            &format!("table {family} {table} {{\nchain {DIGEST_PREFIX}{} {{ }}\n{body}\n}}\n", self.digest());
        for (set, list) in elements {
            let list: Vec<String> = list.iter().filter(|e| e.has_text()).map(Element::to_string).collect();
            if !list.is_empty() {
                out += &format!("add element {family} {table} {set} {{ {} }}\n", list.join(", "));
            }
        }
        out
    }
}
