//! What names stand for on one network.

use std::{
    borrow::Borrow,
    collections::{BTreeSet, HashMap},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The addresses of a name. Both empty: the name exists but has no address now (NODATA instead of NXDOMAIN).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Addresses {
    /// For A.
    pub v4: Vec<Ipv4Addr>,
    /// For AAAA.
    pub v6: Vec<Ipv6Addr>,
}

impl Addresses {
    pub(super) fn add<'a>(&mut self, addrs: impl IntoIterator<Item = &'a IpAddr>) {
        for addr in addrs {
            match addr {
                IpAddr::V4(a) if !self.v4.contains(a) => self.v4.push(*a),
                IpAddr::V6(a) if !self.v6.contains(a) => self.v6.push(*a),
                _ => {}
            }
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = IpAddr> {
        self.v4.iter().copied().map(IpAddr::V4).chain(self.v6.iter().copied().map(IpAddr::V6))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.v4.is_empty() && self.v6.is_empty()
    }
}

/// Sorted, and each address once.
impl<A: Borrow<IpAddr>> FromIterator<A> for Addresses {
    fn from_iter<I: IntoIterator<Item = A>>(addrs: I) -> Self {
        let mut all = Self::default();
        for addr in addrs.into_iter().map(|addr| *addr.borrow()).collect::<BTreeSet<IpAddr>>() {
            match addr {
                IpAddr::V4(addr) => all.v4.push(addr),
                IpAddr::V6(addr) => all.v6.push(addr),
            }
        }
        all
    }
}

/// Names with what they stand for, and the reverse. All names are in lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NameIndex<V = Addresses> {
    /// What each name stands for.
    pub exact: HashMap<Box<str>, V>,
    /// Wildcard aliases: `example` for `*.example`.
    pub wildcards: HashMap<Box<str>, V>,
    /// PTR names by address, `name.network`.
    pub reverse: HashMap<IpAddr, Box<str>>,
}

impl<V: Default> NameIndex<V> {
    /// The entry for an alias, which may begin with `*.`.
    pub(super) fn entry(&mut self, alias: &str) -> &mut V {
        let alias = alias.to_ascii_lowercase();
        match alias.strip_prefix("*.") {
            Some(suffix) => self.wildcards.entry(suffix.into()).or_default(),
            None => self.exact.entry(alias.into()).or_default(),
        }
    }
}
