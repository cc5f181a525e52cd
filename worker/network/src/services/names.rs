//! What names stand for on one network.

use std::{
    collections::{HashMap, hash_map},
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

    /// Adds the addresses of another name. Usually there are none before, which needs no search.
    pub(super) fn join(&mut self, other: &Self) {
        if *self == Self::default() {
            return self.clone_from(other);
        }
        let (v4, v6) = (other.v4.iter().map(|a| IpAddr::V4(*a)), other.v6.iter().map(|a| IpAddr::V6(*a)));
        self.add(&v4.chain(v6).collect::<Vec<_>>());
    }
}

/// Addresses by name.
pub type Names = HashMap<Box<str>, Addresses>;

/// Names with their addresses, and the reverse. All names are in lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NameIndex {
    /// What each name stands for.
    pub exact: Names,
    /// Wildcard aliases: `example` for `*.example`.
    pub wildcards: Names,
    /// PTR names by address, `name.network`.
    pub reverse: HashMap<IpAddr, Box<str>>,
}

impl NameIndex {
    /// The entry for an alias, which may begin with `*.`.
    pub(super) fn entry(&mut self, alias: &str) -> hash_map::Entry<'_, Box<str>, Addresses> {
        let alias = alias.to_ascii_lowercase();
        match alias.strip_prefix("*.") {
            Some(suffix) => self.wildcards.entry(suffix.into()),
            None => self.exact.entry(alias.into()),
        }
    }

    /// What an alias stands for, which may begin with `*.`.
    pub(super) fn get(&self, alias: &str) -> Option<&Addresses> {
        if alias.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return self.get(&alias.to_ascii_lowercase());
        }
        match alias.strip_prefix("*.") {
            Some(suffix) => self.wildcards.get(suffix),
            None => self.exact.get(alias),
        }
    }
}
