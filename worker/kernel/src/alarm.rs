//! One file descriptor that tells whether the kernel has reported a change in any namespace, and in which. So namespaces at rest cost
//! nothing, however many there are.

use std::{
    collections::HashSet,
    fs::File,
    io,
    os::fd::{AsFd, AsRawFd, RawFd},
    sync::Arc,
};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags},
};
use tokio::io::{Interest, unix::AsyncFd};

/// Identifies what an event is about: the file descriptor of a namespace's notifications, or that of the mount table.
pub(super) type Token = RawFd;

/// An epoll set of all sockets with notifications, and of the mount table.
#[derive(Debug)]
pub struct Alarm {
    set: Epoll,
    mounts: File,
}

/// What has raised the alarm.
#[derive(Debug, Default)]
pub(super) struct Reports {
    pub namespaces: HashSet<Token>,
    pub mounts: bool,
}

impl Alarm {
    pub(super) fn new() -> io::Result<Self> {
        let alarm = Self {
            set: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            mounts: File::open("/proc/self/mountinfo")?,
        };
        // The file is always readable, so only edges say anything. Its `POLLPRI` would be used up by a look at the whole set.
        let edges = EpollFlags::EPOLLIN | EpollFlags::EPOLLET;
        alarm.set.add(&alarm.mounts, EpollEvent::new(edges, data(alarm.mounts.as_raw_fd())))?;
        Ok(alarm)
    }

    /// The socket raises the alarm while it has something to read, until it is closed.
    pub(super) fn add(&self, socket: impl AsFd, token: Token) -> io::Result<()> {
        Ok(self.set.add(socket, EpollEvent::new(EpollFlags::EPOLLIN, data(token)))?)
    }

    /// `sockets`: how many there are at most.
    pub(super) fn reports(&self, sockets: usize) -> io::Result<Reports> {
        let mut events = vec![EpollEvent::empty(); sockets + 1];
        let count = self.set.wait(&mut events, PollTimeout::ZERO)?;
        let tokens = events.iter().take(count).filter_map(|event| Token::try_from(event.data()).ok());
        let mut namespaces: HashSet<Token> = tokens.collect();
        Ok(Reports { mounts: namespaces.remove(&self.mounts.as_raw_fd()), namespaces })
    }

    /// Whether [`Kernel::changes`](crate::Kernel::changes) may have something to tell. In doubt it has.
    pub fn is_raised(&self) -> bool {
        poll(&mut [PollFd::new(self.set.0.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) != Ok(0)
    }

    /// Makes it awaitable. Must be called within a tokio runtime, and once.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn register(self: Arc<Self>) -> io::Result<AsyncFd<Arc<Self>>> {
        // SAFETY: the alarm owns its epoll set, which stays the same and open until it is dropped.
        Ok(unsafe { AsyncFd::register_with_interest(self, Interest::READABLE) }?)
    }
}

impl AsRawFd for Alarm {
    fn as_raw_fd(&self) -> RawFd {
        self.set.0.as_raw_fd()
    }
}

fn data(token: Token) -> u64 {
    token.unsigned_abs().into()
}
