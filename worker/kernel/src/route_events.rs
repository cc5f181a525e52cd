//! Tells whether the machine's routes may have changed, so that they need not be read at rest.

use std::io;

use netlink_sys::{Socket, SocketAddr};

/// When a device goes down or loses an address, its IPv4 routes go without a notification of their own.
const GROUPS: i32 =
    libc::RTMGRP_IPV4_ROUTE | libc::RTMGRP_IPV6_ROUTE | libc::RTMGRP_LINK | libc::RTMGRP_IPV4_IFADDR;
/// Notifications that one call takes at most, since a router's may never end.
const BURST: usize = 4096;

/// The kernel's notifications in the calling thread's namespace.
#[derive(Debug)]
pub struct RouteEvents(Socket);

impl RouteEvents {
    /// Starts to listen.
    ///
    /// # Errors
    /// The process has no descriptor left.
    pub fn open() -> io::Result<Self> {
        let mut socket = Socket::new(libc::NETLINK_ROUTE as isize)?;
        socket.bind(&SocketAddr::new(0, GROUPS.unsigned_abs()))?;
        socket.set_non_blocking(true)?;
        Ok(Self(socket))
    }

    /// Whether there were any since the last call. An error means that some were lost, and counts too.
    pub fn take(&mut self) -> bool {
        // Their content does not matter, and the kernel discards what does not fit.
        let next = || self.0.recv(&mut [0_u8; 16].as_mut_slice(), 0).map_err(|error| error.kind());
        let pending = std::iter::repeat_with(next).take_while(|got| *got != Err(io::ErrorKind::WouldBlock));
        pending.take(BURST).count() > 0
    }
}
