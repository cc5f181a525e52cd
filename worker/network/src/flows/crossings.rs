//! What has crossed a border, or has tried to: by destination and port, for all protocols. Rules are suggested from these. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::IpAddr,
    num::NonZeroUsize,
};

use lru::LruCache;
use proto::model::{Port, Protocol, Timestamp};

use super::End;

/// Beyond these limits, what was not seen for longest is forgotten.
const CALLERS: NonZeroUsize = NonZeroUsize::new(256).unwrap();
/// For each caller, so that a crawler or the Internet's scanners displace only their own.
pub const MAX_CROSSINGS: NonZeroUsize = NonZeroUsize::new(1024).unwrap();
/// A name may have new ones at each question.
const SAMPLED_ADDRS: usize = 4;

/// What the rules have made of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// Also if there are no rules.
    Allowed,
    /// It would have been refused.
    Audited,
    Refused,
}

impl Verdict {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Allowed => "allowed",
            Self::Audited => "audited",
            Self::Refused => "refused",
        }
    }
}

/// The end of a connection that is outside.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Remote {
    /// The container has got the address for this name.
    Name(String),
    Addr(IpAddr),
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => name.fmt(f),
            Self::Addr(addr) => addr.fmt(f),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Transport {
    /// With the IP protocol number. The port is 0 for a protocol that has none.
    Packets { protocol: u8, port: Port },
    /// The name was looked up for other records than addresses, such as SRV.
    Lookup,
}

impl Transport {
    /// The name of an IP protocol, or its number.
    pub fn protocol_name(number: u8) -> String {
        match (Protocol::of_number(number), i32::from(number)) {
            (Some(protocol), _) => protocol.to_string(),
            (None, libc::IPPROTO_ICMP | libc::IPPROTO_ICMPV6) => "icmp".to_owned(),
            (None, _) => number.to_string(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Crossing {
    pub from: End,
    pub to: End,
    /// None between containers.
    pub remote: Option<Remote>,
    pub transport: Transport,
    pub verdict: Verdict,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    /// First packets, also those that were sent again.
    pub count: u64,
    pub last_seen: Timestamp,
    /// Some of the name's.
    pub addrs: BTreeSet<IpAddr>,
}

struct OfCaller {
    crossings: LruCache<Crossing, Tally>,
    has_forgotten: bool,
}

pub(super) struct Crossings {
    callers: LruCache<End, OfCaller>,
    /// Nothing is forgotten of these.
    pub totals: BTreeMap<Verdict, u64>,
}

impl Crossings {
    pub fn new() -> Self {
        Self { callers: LruCache::new(CALLERS), totals: BTreeMap::new() }
    }

    pub fn add(&mut self, crossing: Crossing, addr: Option<IpAddr>, count: u64, now: Timestamp) {
        let total = self.totals.entry(crossing.verdict).or_default();
        *total = total.saturating_add(count);
        let new = || OfCaller { crossings: LruCache::sparse(MAX_CROSSINGS), has_forgotten: false };
        let OfCaller { crossings, has_forgotten } = self.callers.get_or_insert_mut_ref(&crossing.from, new);
        *has_forgotten |= crossings.len() == MAX_CROSSINGS.get() && !crossings.contains(&crossing);
        let tally = crossings.get_or_insert_mut(crossing, Tally::default);
        (tally.count, tally.last_seen) = (tally.count.saturating_add(count), now);
        if tally.addrs.len() < SAMPLED_ADDRS {
            tally.addrs.extend(addr);
        }
    }

    pub fn list(&self) -> Vec<(Crossing, Tally)> {
        let all = self.callers.iter().flat_map(|(_, caller)| &caller.crossings);
        all.map(|(crossing, tally)| (crossing.clone(), tally.clone())).collect()
    }

    pub fn incomplete(&self) -> Vec<End> {
        self.callers.iter().filter(|(_, caller)| caller.has_forgotten).map(|(end, _)| end.clone()).collect()
    }
}
