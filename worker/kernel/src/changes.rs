//! Finds out where something has changed, so that the reconciler need not read all namespaces to notice damage.
//!
//! The kernel counts the nftables transactions of each namespace, and we count our own. Of links, addresses, routes and the like
//! it sends notifications, which wait in a socket until somebody asks. Those include our own changes, at the price of one
//! needless look.

use std::{io, path::PathBuf};

use netlink_sys::Socket;

use super::{
    linux::Namespace,
    netlink::{
        abi::*,
        wire::{attrs, messages, text},
    },
    nft,
    observed::Links,
    step::Ns,
};

/// `RTNLGRP_LINK` and `RTNLGRP_TC`.
const DEVICE_GROUPS: [u32; 2] = [1, 4];
/// `RTNLGRP_NEIGH`, and `RTNLGRP_IPV4_IFADDR`, `_ROUTE` and `_RULE` with their counterparts for IPv6.
const ROUTING_GROUPS: [u32; 7] = [3, 5, 7, 8, 9, 11, 19];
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
                    let names = attrs(m.payload, 16).filter(|(kind, _)| *kind == IFLA_IFNAME);
                    self.links.add(Links::Named(names.map(|(_, name)| text(name)).collect()));
                }
                RTM_NEWQDISC..=RTM_DELTFILTER => self.filters = true,
                // The kernel resolves neighbours all the time.
                RTM_NEWNEIGH if !super::forwarding::is_permanent(m) => {}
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
            DEVICE_GROUPS.into_iter().chain(routing).try_for_each(|group| socket.add_membership(group))?;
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
