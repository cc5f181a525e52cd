//! Finds out where something has changed, so that the reconciler need not read all namespaces to notice damage.
//!
//! The kernel counts the nftables transactions of each namespace, and we count our own. Of links, addresses, routes and the like
//! it sends notifications, which raise the [`Alarm`] and wait in a socket until somebody asks. Those include our own changes, at the price of one
//! needless look; except for neighbours and forwarding entries, which change with every task in the cluster.

use std::{collections::HashSet, io, os::fd::AsRawFd, path::PathBuf};

use libc::{RTM_DELLINK, RTM_DELNEIGH, RTM_DELTFILTER, RTM_NEWLINK, RTM_NEWNEIGH, RTM_NEWQDISC};
use netlink_sys::Socket;
use rtnetlink::MulticastGroup::{self, *};

use super::{
    alarm::{Alarm, Token},
    events::NFTABLES_GROUP,
    forwarding, link,
    linux::Namespace,
    netlink::{
        socket::read_queued,
        wire::{Received, messages},
    },
    nft,
    observed::Links,
    step::FdbEntry,
};

const GROUPS: [MulticastGroup; 11] = [
    Link,
    Tc,
    Neigh,
    Ipv4Ifaddr,
    Ipv4Route,
    Ipv4Rule,
    Ipv4Netconf,
    Ipv6Ifaddr,
    Ipv6Route,
    Ipv6Rule,
    Ipv6Netconf,
];
/// Notifications that are read at a time. The host may be a router, whose million routes never rest.
const MOST: usize = 1024;
/// Room for one notification.
const ROOM: usize = 32 * 1024;

/// A change of a forwarding entry. The kernel's notification does not say who has made it.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct FdbChange {
    /// `RTM_NEWNEIGH` or `RTM_DELNEIGH`.
    pub kind: u16,
    pub link: u32,
    pub entry: FdbEntry,
}

impl FdbChange {
    fn read(m: Received<'_>) -> Option<Self> {
        let (link, dst, mac) = forwarding::read(m)?;
        Some(Self { kind: m.kind, link, entry: FdbEntry { mac, dst } })
    }
}

/// What may have changed in a namespace since the last time that somebody asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changes {
    /// Another program has changed nftables: any table, rule or element.
    pub tables: bool,
    /// These links, or their settings as ports of a bridge.
    pub links: Links,
    /// Queueing disciplines or filters of a link.
    pub filters: bool,
    /// Addresses, routes, rules, neighbours, or settings such as forwarding and `rp_filter`.
    pub routing: bool,
    /// The namespace is no longer mounted on its file. This path still leads to it, for [`Step::BindNetns`](super::Step).
    pub unmounted: Option<PathBuf>,
}

impl Changes {
    /// Nothing has changed.
    pub const NONE: Self =
        Self { tables: false, links: Links::NONE, filters: false, routing: false, unmounted: None };

    /// Adds what the notifications in a datagram say. `own`: the port of the socket by which we make changes. Each of the
    /// `expected` ones is ignored once.
    pub(super) fn read(&mut self, datagram: &[u8], own: u32, expected: &mut HashSet<FdbChange>) {
        for m in messages(datagram) {
            match m.kind {
                RTM_NEWLINK | RTM_DELLINK => {
                    self.links.add(Links::Named(link::read(m).map(|link| link.name).into_iter().collect()));
                }
                RTM_NEWQDISC..=RTM_DELTFILTER => self.filters = true,
                RTM_NEWNEIGH | RTM_DELNEIGH if m.port == own => {}
                // The kernel resolves neighbours all the time. One that a program deletes is no longer permanent either.
                RTM_NEWNEIGH | RTM_DELNEIGH if m.port == 0 && forwarding::permanent(m).is_none() => {}
                RTM_NEWNEIGH | RTM_DELNEIGH if m.port == 0 => {
                    self.routing |= !FdbChange::read(m).is_some_and(|change| expected.remove(&change));
                }
                _ => self.routing = true,
            }
        }
    }
}

/// Watches one namespace.
#[derive(Debug)]
pub(super) struct Watch {
    notifications: Socket,
    /// Only raises the alarm after a transaction. None if the kernel has no nftables.
    firewall: Option<Socket>,
    /// The number of other programs' nftables transactions, when it was read last.
    transactions: Option<u32>,
    /// Our own changes since then.
    expected: HashSet<FdbChange>,
}

impl Watch {
    /// Starts to watch.
    pub(super) fn open(open: &Namespace, alarm: Option<&Alarm>) -> io::Result<Self> {
        let subscribe = |protocol: i32, groups: &[u32]| {
            let socket = Socket::new(protocol)?;
            socket.bind_auto()?;
            groups.iter().try_for_each(|group| socket.add_membership(*group))?;
            io::Result::Ok(socket)
        };
        let both = || {
            let routing = subscribe(libc::NETLINK_ROUTE, &GROUPS.map(|group| group as u32));
            (routing, subscribe(libc::NETLINK_NETFILTER, &[NFTABLES_GROUP]).ok())
        };
        let (notifications, firewall) = match &open.file {
            Some(file) => super::netns::in_file(file, both)?,
            None => both(),
        };
        let watch = Self {
            notifications: notifications?,
            firewall,
            transactions: nft::foreign_transactions(open).ok(),
            expected: HashSet::new(),
        };
        if let Some(firewall) = &watch.firewall {
            // Nobody reads what the notifications say, so the kernel need not keep more than the first.
            firewall.set_rx_buf_sz(0)?;
        }
        if let Some(alarm) = alarm {
            for socket in watch.firewall.iter().chain([&watch.notifications]) {
                alarm.add(socket, watch.token())?;
            }
        }
        Ok(watch)
    }

    pub(super) fn token(&self) -> Token {
        self.notifications.as_raw_fd()
    }

    pub(super) fn expect(&mut self, change: FdbChange) {
        if self.expected.len() < MOST {
            self.expected.insert(change);
        }
    }

    /// The changes since the last call. Takes some microseconds if there are none.
    pub(super) fn changes(&mut self, open: &Namespace) -> Changes {
        let (mut room, own) = (Vec::with_capacity(ROOM), open.route().port);
        // First, so that a transaction that is not counted below raises the alarm again.
        if let Some(firewall) = &self.firewall {
            for _ in 0..MOST {
                if read_queued(firewall, &mut room)
                    .is_err_and(|error| error.raw_os_error() != Some(libc::ENOBUFS))
                {
                    break;
                }
            }
        }
        let before = std::mem::replace(&mut self.transactions, nft::foreign_transactions(open).ok());
        let mut changes = Changes { tables: self.transactions != before, ..Changes::NONE };
        let mut expected = std::mem::take(&mut self.expected);
        for _ in 0..MOST {
            match read_queued(&self.notifications, &mut room) {
                Ok(()) => changes.read(&room, own, &mut expected),
                // The queue has overflowed, so anything may have changed.
                Err(e) if e.raw_os_error() == Some(libc::ENOBUFS) => {
                    changes = Changes { links: Links::All, filters: true, routing: true, ..changes };
                }
                Err(_) => return changes,
            }
        }
        Changes { links: Links::All, filters: true, routing: true, ..changes }
    }
}

#[cfg(test)]
mod tests {
    use libc::{NUD_FAILED, NUD_PERMANENT};
    use proto::model::{Mac, Vni};

    use super::*;
    use crate::{Kernel, LinuxKernel, Ns, Step, netns::Scratch, step::Vxlan};

    #[test]
    fn neighbours_count_if_another_program_has_changed_them() {
        let counts = |port: u32, state: u16| {
            let mut datagram = [0; 28];
            datagram[..4].copy_from_slice(&28_u32.to_ne_bytes());
            datagram[4..6].copy_from_slice(&RTM_NEWNEIGH.to_ne_bytes());
            datagram[12..16].copy_from_slice(&port.to_ne_bytes());
            datagram[24..26].copy_from_slice(&state.to_ne_bytes());
            let mut changes = Changes::NONE;
            changes.read(&datagram, 7, &mut HashSet::new());
            changes.routing
        };
        assert!(counts(8, NUD_FAILED) && counts(8, NUD_PERMANENT) && counts(0, NUD_PERMANENT));
        assert!(!counts(7, NUD_PERMANENT) && !counts(0, NUD_FAILED));
    }

    #[test]
    fn alarm_is_raised_by_changes_until_they_are_taken() {
        if skip::unless(&[
            skip::Need::Root,
            skip::Need::Namespaces,
            skip::Need::Tool { program: "nft", package: "nftables" },
        ]) {
            return;
        }
        let scratch = Scratch::new().unwrap();
        let (ours, other) = (LinuxKernel::new(), LinuxKernel::new());
        let alarm = ours.alarm().unwrap();
        ours.observe(&crate::Scope::of([scratch.ns()])).unwrap();
        let steps = [
            (Step::RunNft { ns: scratch.ns(), script: "add table inet other".into() }, true),
            (Step::SetUp { ns: scratch.ns(), link: "lo".into(), up: true }, false),
        ];
        for (step, is_of_tables) in steps {
            // Other tests change the table of mounts.
            while alarm.is_raised() {
                ours.changes();
            }
            other.execute(&step).unwrap();
            assert!(alarm.is_raised());
            assert_eq!(ours.changes()[&scratch.ns()].tables, is_of_tables);
        }
    }

    #[test]
    fn forwarding_entries_count_if_another_program_has_changed_them() {
        if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
            return;
        }
        let in_scratch = || {
            let (ours, other) = (LinuxKernel::new(), LinuxKernel::new());
            let vxlan = Vxlan {
                vni: Vni::FIRST,
                port: 4789,
                local: [127, 0, 0, 1].into(),
                proxy: true,
                checksums: true,
            };
            let (ns, name, socket) = (Ns::Host, "vx".into(), Ns::Host);
            ours.execute(&Step::CreateVxlan { ns, name, socket, vxlan, mac: None, mtu: 1400, alias: None })
                .unwrap();
            ours.changes();
            let entry = FdbEntry { mac: Mac([2, 0, 0, 0, 0, 1]), dst: [192, 0, 2, 1].into() };
            let add = Step::ReplaceFdb { ns: Ns::Host, link: "vx".into(), entry };
            let delete = Step::DelFdb { ns: Ns::Host, link: "vx".into(), entry };
            let count = |steps: &[(&LinuxKernel, &Step)]| {
                steps.iter().for_each(|(who, step)| who.execute(step).unwrap());
                ours.changes().values().any(|changes| changes.routing)
            };
            assert!(!count(&[(&ours, &add), (&ours, &delete)]));
            assert!(count(&[(&ours, &add), (&other, &delete)]));
            assert!(count(&[(&ours, &add), (&ours, &delete), (&other, &add)]));
        };
        Scratch::new().unwrap().run(in_scratch).unwrap();
    }
}
