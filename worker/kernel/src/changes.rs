//! Finds out where something has changed, so that the reconciler need not read all namespaces to notice damage.
//!
//! The kernel counts the nftables transactions of each namespace, and we count our own. Of links, addresses, routes and the like
//! it sends notifications, which wait in a socket until somebody asks. Those include our own changes, at the price of one
//! needless look.

use std::{io, path::PathBuf};

use libc::{RTM_DELLINK, RTM_DELTFILTER, RTM_NEWLINK, RTM_NEWNEIGH, RTM_NEWQDISC};
use netlink_sys::Socket;
use rtnetlink::MulticastGroup::{self, *};

use super::{forwarding, link, linux::Namespace, netlink::wire::messages, nft, observed::Links, step::Ns};

const DEVICE_GROUPS: [MulticastGroup; 2] = [Link, Tc];
const ROUTING_GROUPS: [MulticastGroup; 7] =
    [Neigh, Ipv4Ifaddr, Ipv4Route, Ipv4Rule, Ipv6Ifaddr, Ipv6Route, Ipv6Rule];
/// Room for one notification.
const ROOM: usize = 32 * 1024;

/// What may have changed in a namespace since the last time that somebody asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changes {
    /// Another program has changed nftables: any table, rule or element.
    pub tables: bool,
    /// These links, or their settings as ports of a bridge.
    pub links: Links,
    /// Queueing disciplines or filters of a link.
    pub filters: bool,
    /// Addresses, routes, rules or neighbours. Not reported for the host, which may be a router with a million routes.
    pub routing: bool,
    /// The namespace is no longer mounted on its file. This path still leads to it, for [`Step::BindNetns`](super::Step).
    pub unmounted: Option<PathBuf>,
}

impl Changes {
    /// Nothing has changed.
    pub const NONE: Self =
        Self { tables: false, links: Links::NONE, filters: false, routing: false, unmounted: None };

    /// Adds what the notifications in a datagram say.
    pub(super) fn read(&mut self, datagram: &[u8]) {
        for m in messages(datagram) {
            match m.kind {
                RTM_NEWLINK | RTM_DELLINK => {
                    self.links.add(Links::Named(link::read(m).map(|link| link.name).into_iter().collect()));
                }
                RTM_NEWQDISC..=RTM_DELTFILTER => self.filters = true,
                // The kernel resolves neighbours all the time.
                RTM_NEWNEIGH if forwarding::permanent(m).is_none() => {}
                _ => self.routing = true,
            }
        }
    }
}

/// Watches one namespace.
#[derive(Debug)]
pub(super) struct Watch {
    notifications: Socket,
    /// The number of other programs' nftables transactions, when it was read last.
    transactions: Option<u32>,
}

impl Watch {
    /// Starts to watch.
    pub(super) fn open(ns: &Ns, open: &Namespace) -> io::Result<Self> {
        let subscribe = || {
            let mut socket = Socket::new(libc::NETLINK_ROUTE as isize)?;
            socket.bind_auto()?;
            let routing = ROUTING_GROUPS.into_iter().filter(|_| *ns != Ns::Host);
            let mut groups = DEVICE_GROUPS.into_iter().chain(routing);
            groups.try_for_each(|group| socket.add_membership(group as u32))?;
            io::Result::Ok(socket)
        };
        let notifications = match &open.file {
            Some(file) => super::netns::in_file(file, subscribe)?,
            None => subscribe(),
        }?;
        Ok(Self { notifications, transactions: nft::foreign_transactions(open).ok() })
    }

    /// The changes since the last call. Takes some microseconds if there are none.
    pub(super) fn changes(&mut self, open: &Namespace) -> Changes {
        let before = std::mem::replace(&mut self.transactions, nft::foreign_transactions(open).ok());
        let mut changes = Changes { tables: self.transactions != before, ..Changes::NONE };
        let mut room = Vec::with_capacity(ROOM);
        loop {
            room.clear();
            match self.notifications.recv(&mut room, libc::MSG_DONTWAIT) {
                Ok(_) => changes.read(&room),
                // The queue has overflowed, so anything may have changed.
                Err(e) if e.raw_os_error() == Some(libc::ENOBUFS) => {
                    changes = Changes { links: Links::All, filters: true, routing: true, ..changes };
                }
                Err(_) => return changes,
            }
        }
    }
}
