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
    pub(super) fn add(&mut self, addrs: &[IpAddr]) {
        for addr in addrs {
            match addr {
                IpAddr::V4(a) if !self.v4.contains(a) => self.v4.push(*a),
                IpAddr::V6(a) if !self.v6.contains(a) => self.v6.push(*a),
                _ => {}
            }
        }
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
