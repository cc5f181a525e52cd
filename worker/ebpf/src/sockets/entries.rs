//! The content of the eBPF maps as plain data, and the changes between two states.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    os::{fd::AsRawFd, unix::net::UnixDatagram},
};

/// From `asm-generic/socket.h`; since Linux 5.14.
const SO_NETNS_COOKIE: libc::c_int = 71;

/// Identifies a network namespace for the programs: a cookie that is unique until the next reboot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cookie(pub u64);

impl Cookie {
    /// The cookie of the calling thread's network namespace.
    ///
    /// # Errors
    /// The kernel does not support such cookies.
    pub fn here() -> io::Result<Self> {
        let any = UnixDatagram::unbound()?;
        let (mut cookie, mut length) =
            (0u64, libc::socklen_t::try_from(size_of::<u64>()).unwrap_or_default());
        // SAFETY: the kernel writes at most `length` bytes into `cookie`, which has as many.
        let done = unsafe {
            libc::getsockopt(
                any.as_raw_fd(),
                libc::SOL_SOCKET,
                SO_NETNS_COOKIE,
                (&raw mut cookie).cast(),
                &raw mut length,
            )
        };
        if done == 0 { Ok(Self(cookie)) } else { Err(io::Error::last_os_error()) }
    }
}

/// Identifies a network: 64 bits derived from its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NetworkKey(pub u64);

/// The ports on which a container's resolver listens at 127.0.0.11.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resolver {
    /// Its UDP port.
    pub udp: u16,
    /// Its TCP port.
    pub tcp: u16,
}

/// A container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sandbox {
    /// Its networks, in the order in which virtual IPs are looked up; at most [`MAX_NETWORKS`](super::MAX_NETWORKS).
    pub networks: Vec<NetworkKey>,
    /// Its resolver, once it listens.
    pub resolver: Option<Resolver>,
}

/// A virtual IP on a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vip {
    /// The network.
    pub network: NetworkKey,
    /// The virtual IP.
    pub addr: IpAddr,
}

impl Vip {
    /// A key of [`Entries::services`] that is no virtual IP. While it exists, the programs leave UDP alone on this network, in the
    /// family of `unspecified`, because its packets are translated on their way. It has no map of its own, so that daemons of all
    /// versions share the maps; those that do not know it remove it.
    pub const fn datagram_mark(network: NetworkKey, unspecified: IpAddr) -> Self {
        Self { network: NetworkKey(!network.0), addr: unspecified }
    }
}

/// The destination of a published port of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// A network on which it is reachable.
    pub network: NetworkKey,
    /// The container's address and port.
    pub to: SocketAddr,
}

/// The complete content of the maps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entries {
    /// Containers by network namespace.
    pub sandboxes: BTreeMap<Cookie, Sandbox>,
    /// The backends of each virtual IP, by slot. Without backends, connections are refused.
    pub services: BTreeMap<Vip, Vec<IpAddr>>,
    /// Published TCP ports of the machine, by address; 0.0.0.0 and `::` mean all addresses of the family. Each address of
    /// the machine is also a key, with port 0, whose target is that unspecified address. Connections to ports that are
    /// missing here use the machine's nftables rules.
    pub ports: BTreeMap<SocketAddr, Target>,
}

impl Entries {
    /// Keeps backends in the slots that they have in `old`, if possible, so that senders of datagrams stay with them. Keeps
    /// a container's resolver until the new one is known, because its sockets survive the daemon.
    pub fn settled(mut self, old: &Self) -> Self {
        for (cookie, sandbox) in &mut self.sandboxes {
            let had = old.sandboxes.get(cookie).and_then(|had| had.resolver);
            sandbox.resolver = sandbox.resolver.or(had);
        }
        for (vip, backends) in &mut self.services {
            if let Some(had) = old.services.get(vip).filter(|had| *had != backends) {
                *backends = settle(had, backends);
            }
        }
        self
    }

    /// Adds entries from `old` that may still be in use: containers, ports, virtual IPs, and the backends of those that have
    /// none now.
    pub fn with_what_was(mut self, old: &Self) -> Self {
        for (cookie, sandbox) in &old.sandboxes {
            self.sandboxes.entry(*cookie).or_insert_with(|| sandbox.clone());
        }
        for (at, target) in &old.ports {
            self.ports.entry(*at).or_insert(*target);
        }
        for (vip, had) in &old.services {
            let backends = self.services.entry(*vip).or_default();
            if backends.is_empty() {
                backends.clone_from(had);
            }
        }
        self
    }

    /// The number of elements in the maps.
    pub fn size(&self) -> usize {
        self.sandboxes.len()
            + self.ports.len()
            + self.services.values().map(|all| 1 + all.len()).sum::<usize>()
    }

    /// Whether the programs translate UDP of containers that this mark would leave alone.
    pub fn translates_datagrams(&self, mark: &Vip) -> bool {
        let mut networks = self.sandboxes.values().flat_map(|sandbox| &sandbox.networks);
        !self.services.contains_key(mark) && networks.any(|n| Vip::datagram_mark(*n, mark.addr) == *mark)
    }

    /// Takes the virtual IPs out that `part` has too. Returns them with everything that is not a service, and the others.
    pub fn split(mut self, part: &Self) -> (Self, BTreeMap<Vip, Vec<IpAddr>>) {
        let taken = part.services.keys().filter_map(|vip| self.services.remove_entry(vip)).collect();
        let others = std::mem::replace(&mut self.services, taken);
        (self, others)
    }

    /// The reverse of [`Entries::split`].
    pub fn joined(self, mut others: BTreeMap<Vip, Vec<IpAddr>>) -> Self {
        others.extend(self.services);
        Self { services: others, ..self }
    }

    /// Removes backends from the largest services until at most `room` remain in total. Returns the maximum per service that
    /// results; none if there was enough room.
    pub fn fit(&mut self, room: usize) -> Option<usize> {
        let longest = self.services.values().map(Vec::len).max().unwrap_or_default();
        let needed = |most: usize| self.services.values().map(|all| all.len().min(most)).sum::<usize>();
        let mut most = longest;
        while needed(most) > room {
            most -= most.div_ceil(8);
        }
        if most == longest {
            return None;
        }
        self.services.values_mut().for_each(|all| all.truncate(most));
        Some(most)
    }
}

/// Assigns backends to slots: existing ones keep theirs, new ones fill the gaps.
fn settle(had: &[IpAddr], wanted: &[IpAddr]) -> Vec<IpAddr> {
    let wanted: BTreeSet<&IpAddr> = wanted.iter().collect();
    let mut placed = BTreeSet::new();
    let stays = |addr: &IpAddr| (wanted.contains(addr) && placed.insert(*addr)).then_some(*addr);
    let mut slots: Vec<Option<IpAddr>> = had.iter().take(wanted.len()).map(stays).collect();
    slots.resize(wanted.len(), None);
    let mut others = wanted.into_iter().filter(|addr| !placed.contains(*addr)).copied();
    slots.into_iter().filter_map(|slot| slot.or_else(|| others.next())).collect()
}

/// A change to a single map element.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Sets or removes a container.
    Sandbox(Cookie, Option<Sandbox>),
    /// Sets the number of backends of a virtual IP, or removes it.
    Backends(Vip, Option<u32>),
    /// Sets or empties a slot.
    Slot(Vip, u32, Option<IpAddr>),
    /// Sets or removes a published port.
    Port(SocketAddr, Option<Target>),
}

/// The changes from `old` to `new`, ordered so that every state in between is valid. A slot is filled before the number of
/// backends includes it, and emptied after that number has excluded it; a container gets a network once that is complete.
/// Removals come first, to make room in full maps.
pub fn writes(old: &Entries, new: &Entries) -> Vec<Write> {
    let number = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let ended = old.sandboxes.keys().filter(|cookie| !new.sandboxes.contains_key(cookie));
    let mut less: Vec<Write> = ended.map(|cookie| Write::Sandbox(*cookie, None)).collect();
    for (vip, had) in old.services.iter().filter(|(vip, _)| !new.services.contains_key(vip)) {
        less.push(Write::Backends(*vip, None));
        less.extend((0..had.len()).map(|n| Write::Slot(*vip, number(n), None)));
    }
    let closed = old.ports.keys().filter(|at| !new.ports.contains_key(at));
    less.extend(closed.map(|at| Write::Port(*at, None)));
    let opened = new.ports.iter().filter(|(at, target)| old.ports.get(at) != Some(target));
    let mut more: Vec<Write> = opened.map(|(at, target)| Write::Port(*at, Some(*target))).collect();
    for (vip, slots) in &new.services {
        let before = old.services.get(vip);
        let had = before.map_or(&[][..], Vec::as_slice);
        let steps = if slots.len() < had.len() { &mut less } else { &mut more };
        for (n, addr) in slots.iter().enumerate().filter(|(n, addr)| had.get(*n) != Some(addr)) {
            steps.push(Write::Slot(*vip, number(n), Some(*addr)));
        }
        if before.is_none_or(|before| before.len() != slots.len()) {
            steps.push(Write::Backends(*vip, Some(number(slots.len()))));
        }
        steps.extend((slots.len()..had.len()).map(|n| Write::Slot(*vip, number(n), None)));
    }
    let changed = new.sandboxes.iter().filter(|(cookie, sandbox)| old.sandboxes.get(cookie) != Some(sandbox));
    let changed = changed.map(|(cookie, sandbox)| Write::Sandbox(*cookie, Some(sandbox.clone())));
    less.into_iter().chain(more).chain(changed).collect()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proptest::prelude::*;

    use super::*;

    const NET: NetworkKey = NetworkKey(7);

    fn addr(n: u8) -> IpAddr {
        Ipv4Addr::new(10, 0, 2, n).into()
    }

    fn vip(n: u8) -> Vip {
        Vip { network: NET, addr: Ipv4Addr::new(10, 0, 1, n).into() }
    }

    /// The content of the kernel's maps.
    #[derive(Debug, Clone, Default, PartialEq)]
    struct Maps {
        sandboxes: BTreeMap<Cookie, Sandbox>,
        backends: BTreeMap<Vip, u32>,
        slots: BTreeMap<(Vip, u32), IpAddr>,
        ports: BTreeMap<SocketAddr, Target>,
    }

    impl Maps {
        fn apply(&mut self, write: &Write) {
            fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
                match value {
                    Some(value) => _ = map.insert(key, value),
                    None => assert!(map.remove(&key).is_some(), "nothing is deleted that is not there"),
                }
            }
            match write.clone() {
                Write::Sandbox(cookie, sandbox) => set(&mut self.sandboxes, cookie, sandbox),
                Write::Backends(vip, count) => set(&mut self.backends, vip, count),
                Write::Slot(vip, slot, addr) => set(&mut self.slots, (vip, slot), addr),
                Write::Port(at, target) => set(&mut self.ports, at, target),
            }
        }

        fn of(entries: &Entries) -> Self {
            let mut maps = Self::default();
            writes(&Entries::default(), entries).iter().for_each(|write| maps.apply(write));
            maps
        }
    }

    fn any_entries() -> impl Strategy<Value = Entries> {
        let backends = proptest::collection::btree_set(0u8..12, 0..8);
        let services = proptest::collection::btree_map(0u8..4, backends, 0..4);
        let sandboxes = proptest::collection::btree_map(0u64..4, 0u16..3, 0..4);
        let ports = proptest::collection::btree_map(0u16..4, 0u8..3, 0..4);
        (services, sandboxes, ports).prop_map(|(services, sandboxes, ports)| Entries {
            ports: ports
                .into_iter()
                .map(|(port, n)| {
                    let target = Target { network: NET, to: SocketAddr::new(addr(n), 80) };
                    (SocketAddr::new(addr(0), port), target)
                })
                .collect(),
            services: services
                .into_iter()
                .map(|(n, all)| (vip(n), all.into_iter().map(addr).collect()))
                .collect(),
            sandboxes: sandboxes
                .into_iter()
                .map(|(cookie, port)| {
                    let resolver = (port != 0).then_some(Resolver { udp: port, tcp: port + 1 });
                    (Cookie(cookie), Sandbox { networks: vec![NET], resolver })
                })
                .collect(),
        })
    }

    proptest! {
        #[test]
        fn each_write_leaves_a_valid_state_and_the_last_one_what_is_wanted(old in any_entries(), wanted in any_entries()) {
            let new = wanted.clone().settled(&old);
            let mut maps = Maps::of(&old);
            let sizes =
                |maps: &Maps| [maps.sandboxes.len(), maps.backends.len(), maps.slots.len(), maps.ports.len()];
            let (before, after) = (sizes(&maps), sizes(&Maps::of(&new)));
            for write in writes(&old, &new) {
                maps.apply(&write);
                let now = sizes(&maps);
                prop_assert!((0..4).all(|map| now[map] <= before[map].max(after[map])), "no room for {:?}", write);
                let mut stay = old.services.keys().filter(|vip| new.services.contains_key(vip));
                prop_assert!(stay.all(|vip| maps.backends.contains_key(vip)), "a gap after {:?}", write);
                for (vip, count) in &maps.backends {
                    prop_assert!((0..*count).all(|slot| maps.slots.contains_key(&(*vip, slot))), "{:?} after {:?}", vip, write);
                }
            }
            prop_assert_eq!(&maps, &Maps::of(&new));
            prop_assert!(writes(&new, &wanted.clone().settled(&new)).is_empty(), "a second time there is nothing to do");
            for (vip, backends) in &wanted.services {
                let sorted = |all: &Vec<IpAddr>| all.iter().copied().collect::<BTreeSet<_>>();
                prop_assert_eq!(sorted(&new.services[vip]), sorted(backends));
            }
        }

        #[test]
        fn what_was_stays_until_it_is_known_to_be_gone(old in any_entries(), new in any_entries()) {
            let kept = new.clone().with_what_was(&old).settled(&old);
            let removes = |write: &Write| {
                matches!(write, Write::Sandbox(_, None) | Write::Backends(_, None) | Write::Port(_, None))
            };
            prop_assert!(!writes(&old, &kept).iter().any(removes));
            prop_assert!(old.services.iter().all(|(vip, had)| had.is_empty() || !kept.services[vip].is_empty()));
        }
    }

    #[test]
    fn without_room_for_all_the_services_with_most_backends_have_fewer() {
        let backends = |count: u8| (0..count).map(addr).collect::<Vec<_>>();
        let services = [(vip(1), backends(2)), (vip(2), backends(100)), (vip(3), backends(60))];
        let all = Entries { services: services.into(), ..Entries::default() };
        let mut entries = all.clone();
        assert_eq!(entries.fit(162), None);
        assert_eq!(entries, all);
        let most = entries.fit(50).unwrap();
        let left: Vec<usize> = entries.services.values().map(Vec::len).collect();
        assert_eq!(left, [2, most, most]);
        assert!((40..=50).contains(&left.iter().sum::<usize>()), "{left:?}");
    }

    #[test]
    fn who_stays_keeps_its_slot() {
        let old =
            Entries { services: [(vip(1), vec![addr(1), addr(2), addr(3)])].into(), ..Entries::default() };
        let wanted = |all: &[u8]| {
            let backends = all.iter().copied().map(addr).collect();
            Entries { services: [(vip(1), backends)].into(), ..Entries::default() }.settled(&old)
        };
        assert_eq!(wanted(&[3, 2, 1]), old);
        assert_eq!(wanted(&[2, 3]).services[&vip(1)], [addr(3), addr(2)]);
        assert_eq!(wanted(&[4, 3, 1]).services[&vip(1)], [addr(1), addr(4), addr(3)]);
        let one = writes(&old, &wanted(&[4, 3, 1]));
        assert_eq!(
            one,
            [Write::Slot(vip(1), 1, Some(addr(4)))],
            "a task that takes another one's place is one write"
        );
    }
}
