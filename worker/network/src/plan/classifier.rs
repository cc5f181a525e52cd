//! Matches packets against any number of rules in a few look-ups, by tuple space search (Srinivasan, Suri and Varghese, 1999).
//!
//! A subnet is a prefix of addresses, and a range of ports is a few prefixes of ports. All entries with the same prefix lengths are
//! elements of one hash set, and one rule looks the masked packet up there. So a table's text depends only on the lengths in use.
//! Unlike in sets of intervals, entries may overlap, and adding or deleting one takes microseconds at any size.

use std::{collections::BTreeSet, fmt::Write, net::IpAddr};

use ipnet::IpNet;
use kernel::{Element, IpFamily, Part};
use proto::model::{
    Port,
    policy::{PortRange, Ports},
};

use super::elements::Elements;

/// The packets that a rule is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The address on our side, if that matters.
    pub own: Option<IpAddr>,
    pub peer: IpNet,
    pub ports: Ports,
}

/// Which addresses of a packet stand for those of an [`Entry`]: `saddr` or `daddr`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fields {
    pub own: &'static str,
    pub peer: &'static str,
}

pub(crate) const OUTGOING: Fields = Fields { own: "saddr", peer: "daddr" };
pub(crate) const INCOMING: Fields = Fields { own: "daddr", peer: "saddr" };

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    /// The subnet of the peers' prefix length that begins at 0.
    peers: IpNet,
    has_own: bool,
    /// None for all protocols.
    port_bits: Option<u32>,
}

impl Shape {
    fn set(self, name: &str) -> String {
        let family = if self.peers.addr().is_ipv4() { 4 } else { 6 };
        let ports = self.port_bits.map(|bits| format!("_port{bits}")).unwrap_or_default();
        format!("{name}{family}_{}{ports}", self.peers.prefix_len())
    }

    fn key(self, fields: Fields, is_masked: bool) -> String {
        let ip = if self.peers.addr().is_ipv4() { "ip" } else { "ip6" };
        let mut key = if self.has_own { format!("{ip} {} . ", fields.own) } else { String::new() };
        let _ = write!(key, "{ip} {}", fields.peer);
        if is_masked && self.peers.prefix_len() < self.peers.max_prefix_len() {
            let _ = write!(key, " & {}", self.peers.netmask());
        }
        if let Some(bits) = self.port_bits {
            key += " . meta l4proto . th dport";
            if is_masked && bits < Port::BITS {
                let _ = write!(key, " & {:#06x}", !(Port::MAX >> bits));
            }
        }
        key
    }
}

/// The first port and the prefix length of each aligned block in a range.
fn blocks(range: PortRange) -> impl Iterator<Item = (Port, u32)> {
    let (mut next, end) = (u32::from(range.first), u32::from(range.last) + 1);
    std::iter::from_fn(move || {
        let first = Port::try_from(next).ok().filter(|_| next < end)?;
        let free_bits = first.trailing_zeros().min((end - next).ilog2());
        next += 1 << free_bits;
        Some((first, Port::BITS - free_bits))
    })
}

impl Entry {
    fn parts(self) -> Vec<(Shape, Element)> {
        let anywhere = IpFamily::of(self.peer.addr()).all().addr();
        let peers = IpNet::new_assert(anywhere, self.peer.prefix_len());
        let shape = |port_bits| Shape { peers, has_own: self.own.is_some(), port_bits };
        let addrs = || self.own.into_iter().chain([self.peer.network()]).map(Part::from);
        let Ports::Range(range) = self.ports else {
            return vec![(shape(None), Element::key(Vec::from_iter(addrs())))];
        };
        let block = |(first, bits)| {
            let key = addrs().chain([Part::Proto(range.protocol.number()), Part::Port(first)]);
            (shape(Some(bits)), Element::key(Vec::from_iter(key)))
        };
        blocks(range).map(block).collect()
    }

    /// Adds its elements for the classifier of this name.
    pub fn put(self, name: &str, elements: &mut Elements) {
        for (shape, element) in self.parts() {
            elements.entry(shape.set(name)).or_default().insert(element);
        }
    }
}

/// The sets and rules for some entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Classifier {
    name: &'static str,
    shapes: BTreeSet<Shape>,
}

impl Classifier {
    pub fn new(name: &'static str) -> Self {
        Self { name, shapes: BTreeSet::new() }
    }

    /// Makes room for entries like this one.
    pub fn allow_for(&mut self, entry: Entry) {
        self.shapes.extend(entry.parts().into_iter().map(|(shape, _)| shape));
    }

    pub fn add(&mut self, entry: Entry, elements: &mut Elements) {
        self.allow_for(entry);
        entry.put(self.name, elements);
    }

    pub fn sets(&self) -> String {
        let set = |shape: &Shape| {
            format!(" set {} {{ typeof {}; }}\n", shape.set(self.name), shape.key(OUTGOING, false))
        };
        self.shapes.iter().map(set).collect()
    }

    /// `then`: the rest of each rule, for a packet that matches. Long prefixes come first, since most rules name single hosts.
    pub fn rules(&self, fields: Fields, then: &str) -> String {
        let rule =
            |shape: &Shape| format!("  {} @{} {then}\n", shape.key(fields, true), shape.set(self.name));
        self.shapes.iter().rev().map(rule).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proto::model::Protocol;

    use super::*;

    proptest! {
        #[test]
        fn blocks_cover_a_range_exactly(a in 1..=Port::MAX, b in prop_oneof![Just(Port::MAX), 1..=Port::MAX]) {
            let range = PortRange { protocol: Protocol::Tcp, first: a.min(b), last: a.max(b) };
            let mut next = u32::from(range.first);
            for (first, bits) in blocks(range) {
                let size = 1 << (Port::BITS - bits);
                prop_assert_eq!(u32::from(first), next);
                prop_assert_eq!(next % size, 0);
                next += size;
            }
            prop_assert_eq!(next, u32::from(range.last) + 1);
            prop_assert!(blocks(range).count() <= 30);
        }
    }
}
