//! Address allocation within one network.

use std::{collections::HashSet, net::IpAddr};

use ipnet::IpNet;
use proto::model::{Subnet, SubnetAddr};

use crate::{
    IpamError,
    range::{AddressRange, address, is_v6, number},
};

/// MACs are made of an address's last bytes, which half of an IPv6 subnet would leave as they are.
const MAX_SKIP: u128 = 4096;

/// The addresses of one subnet: those in use, those just freed, and where the next search starts.
#[derive(Debug, Clone)]
pub struct SubnetSpace {
    subnet: IpNet,
    /// The addresses that can be assigned.
    span: AddressRange,
    used: HashSet<u128>,
    /// Addresses in use that only a user can request, because they are outside of `span`.
    used_outside: HashSet<u128>,
    /// Freed so recently that peers may still associate them with the former owner; assigned last.
    resting: HashSet<u128>,
    next: u128,
}

impl SubnetSpace {
    /// A subnet in which only the gateway is in use. The IPv4 network and broadcast addresses and the IPv6 subnet-router
    /// anycast address (RFC 4291) are never assigned.
    pub fn new(subnet: &Subnet) -> Self {
        let mut span = hosts(&subnet.subnet);
        if let Some(range) = &subnet.ip_range {
            let range = AddressRange::of(range);
            span.first = span.first.max(range.first);
            span.last = span.last.min(range.last);
        }
        let mut space = Self {
            subnet: subnet.subnet,
            span,
            used: HashSet::new(),
            used_outside: HashSet::new(),
            resting: HashSet::new(),
            next: span.first,
        };
        space.hold(subnet.gateway);
        space
    }

    /// The subnet.
    pub fn subnet(&self) -> IpNet {
        self.subnet
    }

    /// Whether this is an IPv6 subnet.
    pub fn is_v6(&self) -> bool {
        self.span.v6
    }

    /// Marks an address as in use; ignored if it is outside the subnet.
    pub fn hold(&mut self, addr: IpAddr) {
        if self.span.contains(addr) {
            self.used.insert(number(addr));
        } else if self.subnet.contains(&addr) {
            self.used_outside.insert(number(addr));
        }
    }

    /// Frees an address.
    pub fn release(&mut self, addr: IpAddr) {
        if self.subnet.contains(&addr) {
            self.used.remove(&number(addr));
            self.used_outside.remove(&number(addr));
        }
    }

    /// Marks an address as just freed, so that it is assigned only when no other is left.
    pub fn rest(&mut self, addr: IpAddr) {
        if self.span.contains(addr) {
            self.resting.insert(number(addr));
        }
    }

    /// Starts the next search after this address.
    pub fn start_after(&mut self, addr: IpAddr) {
        if self.span.contains(addr) {
            self.next = self.successor(number(addr));
        }
    }

    /// Moves the start of the next search on by half of the subnet, or by [`MAX_SKIP`] addresses.
    pub fn skip_ahead(&mut self) {
        for _ in 0..(self.capacity() / 2).min(MAX_SKIP) {
            self.next = self.successor(self.next);
        }
    }

    /// Whether an address of this subnet is in use.
    fn is_used(&self, addr: IpAddr) -> bool {
        self.used.contains(&number(addr)) || self.used_outside.contains(&number(addr))
    }

    /// Whether this address can be assigned.
    pub fn is_free(&self, addr: IpAddr) -> bool {
        self.span.contains(addr) && !self.used.contains(&number(addr))
    }

    /// The next free address and whether it was just freed; none if the subnet is full.
    fn next_free(&self) -> Option<(u128, bool)> {
        if self.in_use() >= self.capacity() {
            return None;
        }
        let start = self.next;
        let mut rested = None;
        let mut candidate = start;
        loop {
            if !self.used.contains(&candidate) {
                if !self.resting.contains(&candidate) {
                    break Some((candidate, false));
                }
                rested = rested.or(Some((candidate, true)));
            }
            candidate = self.successor(candidate);
            if candidate == start {
                break rested;
            }
        }
    }

    /// Assigns the next free address; none if the subnet is full.
    pub fn take(&mut self) -> Option<IpAddr> {
        let (found, _) = self.next_free()?;
        Some(self.hand_out(found))
    }

    fn hand_out(&mut self, found: u128) -> IpAddr {
        self.used.insert(found);
        self.next = self.successor(found);
        address(self.span.v6, found)
    }

    /// Number of addresses in use among those that can be assigned, including the gateway.
    pub fn in_use(&self) -> u128 {
        self.used.len() as u128
    }

    /// Number of addresses that can be assigned, including the gateway.
    pub fn capacity(&self) -> u128 {
        if self.span.first > self.span.last { 0 } else { self.span.last - self.span.first + 1 }
    }

    fn successor(&self, n: u128) -> u128 {
        if n >= self.span.last { self.span.first } else { n + 1 }
    }
}

/// The first address of a subnet that can be its gateway, skipping those for which `kept` is true.
pub fn gateway(subnet: &IpNet, kept: impl Fn(IpAddr) -> bool) -> Option<IpAddr> {
    let span = hosts(subnet);
    (span.first..=span.last).map(|n| address(span.v6, n)).find(|addr| !kept(*addr))
}

/// The addresses of a subnet that hosts can have.
fn hosts(subnet: &IpNet) -> AddressRange {
    let mut span = AddressRange::of(subnet);
    let spare = subnet.max_prefix_len() - subnet.prefix_len();
    if spare >= 2 {
        span.first += 1;
        if !is_v6(subnet) {
            span.last -= 1;
        }
    }
    span
}

/// The addresses of one network: all subnets, IPv4 and IPv6.
#[derive(Debug, Clone)]
pub struct NetworkSpace {
    name: String,
    subnets: Vec<SubnetSpace>,
}

impl NetworkSpace {
    /// The addresses of the network `name`, of which only the gateways are in use.
    pub fn new(name: &str, subnets: &[Subnet]) -> Self {
        Self { name: name.to_owned(), subnets: subnets.iter().map(SubnetSpace::new).collect() }
    }

    /// Marks an address as in use.
    pub fn hold(&mut self, addr: IpAddr) {
        self.subnets.iter_mut().for_each(|s| s.hold(addr));
    }

    /// Marks an address as just freed.
    pub fn rest(&mut self, addr: IpAddr) {
        self.subnets.iter_mut().for_each(|s| s.rest(addr));
    }

    /// Frees an address.
    pub fn release(&mut self, addr: IpAddr) {
        self.subnets.iter_mut().for_each(|s| s.release(addr));
    }

    /// Frees an address that may be in use outside of this network. It is assigned on request, or when no other is left.
    pub fn leave_for_last(&mut self, addr: IpAddr) {
        for subnet in &mut self.subnets {
            subnet.release(addr);
            subnet.rest(addr);
        }
    }

    /// Starts the next search in this address's subnet after it.
    pub fn start_after(&mut self, addr: IpAddr) {
        self.subnets.iter_mut().for_each(|s| s.start_after(addr));
    }

    /// [`SubnetSpace::skip_ahead`] in each subnet.
    pub fn skip_ahead(&mut self) {
        self.subnets.iter_mut().for_each(SubnetSpace::skip_ahead);
    }

    /// Whether `addrs` are exactly one address per family of this network, in use or not.
    pub fn covers(&self, addrs: &[IpAddr]) -> bool {
        let families = self.families();
        addrs.len() == families.len()
            && addrs.iter().all(|a| self.subnets.iter().any(|s| s.span.contains(*a)))
            && families.iter().all(|v6| addrs.iter().any(|a| a.is_ipv6() == *v6))
    }

    /// Adds a subnet.
    pub fn add(&mut self, subnet: &Subnet) {
        self.subnets.push(SubnetSpace::new(subnet));
    }

    /// How many IPv4 addresses are free, and how many there are.
    pub fn ipv4_room(&self) -> (u128, u128) {
        let subnets = || self.subnets.iter().filter(|s| !s.is_v6());
        let capacity: u128 = subnets().map(SubnetSpace::capacity).sum();
        (capacity.saturating_sub(subnets().map(SubnetSpace::in_use).sum()), capacity)
    }

    /// Assigns one free address per family, IPv4 first; all or none.
    ///
    /// # Errors
    /// [`IpamError::SubnetExhausted`] for a family without free addresses.
    pub fn take(&mut self) -> Result<Vec<SubnetAddr>, IpamError> {
        self.take_with(&[])
    }

    /// `given` have been checked.
    fn complete(&mut self, given: &[SubnetAddr]) -> Result<Vec<SubnetAddr>, IpamError> {
        let mut taken: Vec<SubnetAddr> = Vec::new();
        for v6 in self.families() {
            if let Some(given) = given.iter().find(|given| given.addr.is_ipv6() == v6) {
                self.hold(given.addr);
                taken.push(*given);
                continue;
            }
            // Addresses that were just freed come last across all subnets of the family.
            let free = self.subnets.iter_mut().filter(|s| s.is_v6() == v6);
            let free = free.filter_map(|s| Some((s.next_free()?, s))).min_by_key(|((_, rests), _)| *rests);
            let free = free
                .map(|((found, _), s)| SubnetAddr { addr: s.hand_out(found), prefix: s.subnet.prefix_len() });
            match free {
                Some(addr) => taken.push(addr),
                None => {
                    taken.iter().for_each(|taken| self.release(taken.addr));
                    return Err(self.exhausted(v6));
                }
            }
        }
        Ok(taken)
    }

    /// Whether it has subnets of this family, and none of them has a free address.
    pub fn is_exhausted(&self, v6: bool) -> bool {
        let mut subnets = self.subnets.iter().filter(|s| s.is_v6() == v6).peekable();
        subnets.peek().is_some() && subnets.all(|s| s.next_free().is_none())
    }

    /// Like [`Self::take`], but with these addresses for the families that they belong to.
    ///
    /// # Errors
    /// An address is outside the network or in use, or a family has no free address. Then nothing is assigned.
    pub fn take_with(&mut self, wanted: &[IpAddr]) -> Result<Vec<SubnetAddr>, IpamError> {
        let mut given = Vec::new();
        for (i, addr) in wanted.iter().enumerate() {
            if wanted[..i].iter().any(|other| other.is_ipv4() == addr.is_ipv4()) {
                return Err(IpamError::TwoOfAFamily { addr: *addr, network: self.name.clone() });
            }
            let Some(subnet) = self.subnets.iter().find(|s| s.subnet.contains(addr)) else {
                let subnets =
                    self.subnets.iter().map(|s| s.subnet.to_string()).collect::<Vec<_>>().join(", ");
                return Err(IpamError::Outside { addr: *addr, network: self.name.clone(), subnets });
            };
            // Any host address is accepted: `--ip-range` only limits automatic assignment.
            if !hosts(&subnet.subnet).contains(*addr) || subnet.is_used(*addr) {
                return Err(IpamError::AddressTaken { addr: *addr, network: self.name.clone() });
            }
            given.push(SubnetAddr { addr: *addr, prefix: subnet.subnet.prefix_len() });
        }
        self.complete(&given)
    }

    /// Like [`Self::take`], but prefers these addresses if they are free; the first free one of each family counts.
    ///
    /// # Errors
    /// A family has no free address.
    pub fn take_preferring(&mut self, rather: &[IpAddr]) -> Result<Vec<SubnetAddr>, IpamError> {
        let mut free: Vec<IpAddr> = Vec::new();
        for addr in rather {
            let is_first = !free.iter().any(|other| other.is_ipv4() == addr.is_ipv4());
            if is_first && self.subnets.iter().any(|s| s.is_free(*addr)) {
                free.push(*addr);
            }
        }
        self.take_with(&free)
    }

    fn families(&self) -> Vec<bool> {
        [false, true].into_iter().filter(|v6| self.subnets.iter().any(|s| s.is_v6() == *v6)).collect()
    }

    fn exhausted(&self, v6: bool) -> IpamError {
        let of_family = || self.subnets.iter().filter(|s| s.is_v6() == v6);
        IpamError::SubnetExhausted {
            network: self.name.clone(),
            subnet: of_family().map(|s| s.subnet.to_string()).collect::<Vec<_>>().join(", "),
            used: of_family().map(SubnetSpace::in_use).sum(),
            capacity: of_family().map(SubnetSpace::capacity).sum(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use proptest::prelude::*;

    use super::*;

    fn space(subnet: &str, gateway: &str, range: Option<&str>) -> SubnetSpace {
        SubnetSpace::new(&Subnet {
            subnet: subnet.parse().unwrap(),
            gateway: gateway.parse().unwrap(),
            ip_range: range.map(|r| r.parse().unwrap()),
        })
    }

    fn take(space: &mut SubnetSpace) -> String {
        space.take().map_or("-".into(), |a| a.to_string())
    }

    #[test]
    fn serial_from_the_second_address_round_and_round() {
        let mut s = space("10.0.1.0/29", "10.0.1.1", None);
        let all: Vec<String> = (0..5).map(|_| take(&mut s)).collect();
        assert_eq!(all, ["10.0.1.2", "10.0.1.3", "10.0.1.4", "10.0.1.5", "10.0.1.6"]);
        assert_eq!(take(&mut s), "-");
        s.release("10.0.1.3".parse().unwrap());
        s.release("10.0.1.5".parse().unwrap());
        assert_eq!((s.in_use(), s.capacity()), (4, 6));
        assert_eq!(take(&mut s), "10.0.1.3");
        s.release("10.0.1.3".parse().unwrap());
        assert_eq!(take(&mut s), "10.0.1.5", "the freed address waits for its turn");
    }

    #[test]
    fn a_resting_address_is_the_last_choice() {
        let mut s = space("10.0.1.0/29", "10.0.1.1", None);
        s.rest("10.0.1.2".parse().unwrap());
        s.rest("10.0.1.3".parse().unwrap());
        let all: Vec<String> = (0..6).map(|_| take(&mut s)).collect();
        assert_eq!(all, ["10.0.1.4", "10.0.1.5", "10.0.1.6", "10.0.1.2", "10.0.1.3", "-"]);
    }

    #[test]
    fn a_range_bounds_the_choice_and_the_gateway_may_lie_outside() {
        let mut s = space("10.0.0.0/16", "10.0.0.1", Some("10.0.255.252/30"));
        let all: Vec<String> = (0..4).map(|_| take(&mut s)).collect();
        assert_eq!(all, ["10.0.255.252", "10.0.255.253", "10.0.255.254", "-"]);
    }

    #[test]
    fn an_address_outside_the_range_belongs_to_one_too() {
        let subnet = Subnet {
            subnet: "10.0.0.0/16".parse().unwrap(),
            gateway: "10.0.0.1".parse().unwrap(),
            ip_range: Some("10.0.1.0/24".parse().unwrap()),
        };
        let mut space = NetworkSpace::new("app", &[subnet]);
        let mut take = |addr: &str| space.take_with(&[addr.parse().unwrap()]).map(|got| got[0].to_string());
        assert_eq!(take("10.0.0.9").unwrap(), "10.0.0.9/16");
        for taken in ["10.0.0.9", "10.0.0.1"] {
            assert!(matches!(take(taken), Err(IpamError::AddressTaken { .. })), "{taken}");
        }
        space.leave_for_last("10.0.0.9".parse().unwrap());
        assert!(space.take_with(&["10.0.0.9".parse().unwrap()]).is_ok(), "it was released");
    }

    #[test]
    fn ipv6_and_point_to_point_subnets() {
        let mut s = space("fd00:1::/64", "fd00:1::1", None);
        assert_eq!(take(&mut s), "fd00:1::2");
        s.start_after("fd00:1::ffff:ffff:ffff:ffff".parse().unwrap());
        assert_eq!(take(&mut s), "fd00:1::3", "the cursor wraps, past what is held");
        let mut s = space("10.1.1.0/31", "10.1.1.0", None);
        assert_eq!((take(&mut s), take(&mut s)), ("10.1.1.1".into(), "-".into()));
        let subnet = "10.1.1.0/24".parse().unwrap();
        assert_eq!(gateway(&subnet, |a| a.to_string() == "10.1.1.1").unwrap().to_string(), "10.1.1.2");
        assert_eq!(gateway(&"fd00::/64".parse().unwrap(), |_| false).unwrap().to_string(), "fd00::1");
    }

    #[test]
    fn one_of_each_family_or_nothing() {
        let subnet = |s: &str, g: &str| Subnet {
            subnet: s.parse().unwrap(),
            gateway: g.parse().unwrap(),
            ip_range: None,
        };
        let subnets = [subnet("fd00::/127", "fd00::"), subnet("10.0.1.0/29", "10.0.1.1")];
        let mut space = NetworkSpace::new("app", &subnets);
        let first: Vec<String> = space.take().unwrap().iter().map(SubnetAddr::to_string).collect();
        assert_eq!(first, ["10.0.1.2/29", "fd00::1/127"]);
        let error = space.take().unwrap_err().to_string();
        assert_eq!(error, "network app has no free address in fd00::/127: 2 of 2 are in use");
        // The IPv4 address was released again.
        assert!(space.subnets.iter().any(|s| s.is_free("10.0.1.3".parse().unwrap())));
        assert!(space.covers(&["10.0.1.2".parse().unwrap(), "fd00::1".parse().unwrap()]));
        assert!(!space.covers(&["10.0.1.2".parse().unwrap()]));
        assert!(!space.covers(&["10.0.1.2".parse().unwrap(), "fd99::1".parse().unwrap()]));
    }

    #[test]
    fn what_is_free_may_be_had_again_and_a_second_subnet_comes_before_what_rests() {
        let subnet = |s: &str, g: &str| Subnet {
            subnet: s.parse().unwrap(),
            gateway: g.parse().unwrap(),
            ip_range: None,
        };
        let mut space =
            NetworkSpace::new("app", &[subnet("10.0.1.0/29", "10.0.1.1"), subnet("10.0.2.0/29", "10.0.2.1")]);
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let text = |addrs: Vec<SubnetAddr>| addrs[0].to_string();
        (2..=6).for_each(|n| space.rest(ip(&format!("10.0.1.{n}"))));
        assert_eq!(text(space.take().unwrap()), "10.0.2.2/29");
        assert_eq!(text(space.take_preferring(&[ip("10.0.1.4")]).unwrap()), "10.0.1.4/29");
        assert_eq!(text(space.take_preferring(&[ip("10.0.1.4"), ip("10.0.1.5")]).unwrap()), "10.0.1.5/29");
        assert_eq!(text(space.take_preferring(&[ip("10.0.1.4"), ip("192.0.2.1")]).unwrap()), "10.0.2.3/29");
    }

    proptest! {
        #[test]
        fn never_twice_never_outside(
            prefix in 24u8..=31,
            held in prop::collection::vec(any::<u8>(), 0..40),
            resting in prop::collection::vec(any::<u8>(), 0..40),
            start in any::<u8>(),
        ) {
            let subnet: IpNet = format!("10.0.3.0/{prefix}").parse().unwrap();
            let at = |n: u8| IpAddr::from([10, 0, 3, n]);
            let mut s = space(&subnet.to_string(), "10.0.3.1", None);
            held.iter().for_each(|n| s.hold(at(*n)));
            resting.iter().for_each(|n| s.rest(at(*n)));
            s.start_after(at(start));
            let free = s.capacity() - s.in_use();
            let mut seen = HashSet::new();
            while let Some(addr) = s.take() {
                prop_assert!(subnet.contains(&addr));
                prop_assert!(seen.insert(addr));
                prop_assert!(!held.iter().any(|n| at(*n) == addr));
                prop_assert!(prefix == 31 || (addr != subnet.network() && addr != subnet.broadcast()));
            }
            prop_assert_eq!(seen.len() as u128, free);
        }
    }
}
