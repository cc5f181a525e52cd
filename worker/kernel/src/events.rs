//! Reports changes of the firewall and of the routes, so that the daemon can act at once instead of at the next tick.

use std::{
    io,
    os::fd::{AsRawFd, RawFd},
};

use netlink_sys::{Socket, SocketAddr};
use rtnetlink::MulticastGroup::{Ipv4Ifaddr, Ipv4Route, Ipv4Rule, Ipv6Ifaddr, Ipv6Route, Ipv6Rule, Link};
use tokio::io::{Interest, unix::AsyncFd};

use super::{
    netlink::{abi::*, socket::read_queued, wire::messages},
    netns,
    step::Ns,
};

/// `NFNLGRP_NFTABLES`.
pub(super) const NFTABLES_GROUP: u32 = 7;
/// Size of the receive buffer.
const ROOM: usize = 64 * 1024;

/// The messages that count: tables, chains and rules. Elements of sets change all the time and are ignored.
const TOLD: [u16; 6] = [
    NFT_MSG_NEWTABLE,
    NFT_MSG_DELTABLE,
    NFT_MSG_NEWCHAIN,
    NFT_MSG_DELCHAIN,
    NFT_MSG_NEWRULE,
    NFT_MSG_DELRULE,
];

/// Reports changes in a namespace. Our own changes are reported too, which costs one needless look.
#[derive(Debug)]
pub struct Events {
    socket: AsyncFd<Fd>,
    counts: fn(u16) -> bool,
    /// Kept, because the allocator would wake up to return so large a buffer to the kernel after each look.
    room: Vec<u8>,
}

#[derive(Debug)]
struct Fd(Socket);

impl AsRawFd for Fd {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

impl Events {
    /// Starts to listen for changes of nftables rules. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// The namespace does not exist, or the kernel has no nftables.
    pub fn of_firewall(ns: &Ns) -> io::Result<Self> {
        Self::open(ns, libc::NETLINK_NETFILTER, &[NFTABLES_GROUP], |kind| TOLD.contains(&kind))
    }

    /// The same for links, addresses, routes and routing rules.
    ///
    /// # Errors
    /// The namespace does not exist.
    pub fn of_routing(ns: &Ns) -> io::Result<Self> {
        let groups = [Link, Ipv4Ifaddr, Ipv4Route, Ipv4Rule, Ipv6Ifaddr, Ipv6Route, Ipv6Rule];
        Self::open(ns, libc::NETLINK_ROUTE, &groups.map(|group| group as u32), |_| true)
    }

    /// The same for addresses alone.
    ///
    /// # Errors
    /// The namespace does not exist.
    pub fn of_addresses(ns: &Ns) -> io::Result<Self> {
        Self::open(ns, libc::NETLINK_ROUTE, &[Ipv4Ifaddr as u32, Ipv6Ifaddr as u32], |_| true)
    }

    fn open(ns: &Ns, protocol: i32, groups: &[u32], counts: fn(u16) -> bool) -> io::Result<Self> {
        let socket = netns::in_ns(ns, || {
            let socket = Socket::new(protocol)?;
            socket.bind(&SocketAddr::new(0, 0))?;
            groups.iter().try_for_each(|group| socket.add_membership(*group))?;
            socket.set_nonblocking(true)?;
            io::Result::Ok(socket)
        })??;
        // SAFETY: `Fd` owns one socket, which stays the same and open until it is dropped.
        let watched = unsafe { AsyncFd::register_with_interest(Fd(socket), Interest::READABLE) };
        Ok(Self { socket: watched?, counts, room: Vec::with_capacity(ROOM) })
    }

    /// Waits for a change. Changes between two calls are not lost; they are reported once. Cancel safe.
    ///
    /// # Errors
    /// The socket is broken; open a new one.
    pub async fn changed(&mut self) -> io::Result<()> {
        loop {
            let mut ready = self.socket.readable().await?;
            let told = drain(&ready.get_inner().0, self.counts, &mut self.room)?;
            ready.clear_ready();
            if told {
                return Ok(());
            }
        }
    }

    /// Whether there was a change since the last call, without waiting. In doubt there was.
    pub fn has_changed(&mut self) -> bool {
        drain(&self.socket.get_ref().0, self.counts, &mut self.room).unwrap_or(true)
    }
}

/// Reads all queued messages; returns whether one of them counts.
fn drain(socket: &Socket, counts: fn(u16) -> bool, room: &mut Vec<u8>) -> io::Result<bool> {
    let mut told = false;
    loop {
        match read_queued(socket, room) {
            Ok(()) => told |= messages(room).any(|message| counts(message.kind)),
            // The queue overflowed, so some changes were lost: assume that one of them counted.
            Err(e) if e.raw_os_error() == Some(libc::ENOBUFS) => told = true,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(told),
            Err(e) => return Err(e),
        }
    }
}
