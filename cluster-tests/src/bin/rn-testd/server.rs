//! The event loop. One thread serves all connections: on a busy machine, a thread for each costs more CPU time than a
//! container gets, and the queue of the listener grows until the clients give up.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    sync::OnceLock,
    time::{Duration, Instant},
};

use anyhow::Result;
use mio::{Events, Interest, Poll, Token, Waker, net::TcpListener};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

use crate::{
    connection::{Connection, Next},
    http::Identity,
};

const LISTENER: Token = Token(0);
const SIGTERM: Token = Token(1);

static WAKER: OnceLock<Waker> = OnceLock::new();

extern "C" fn on_term(_: libc::c_int) {
    if let Some(waker) = WAKER.get() {
        let _ = waker.wake();
    }
}

pub struct Server {
    identity: Identity,
    poll: Poll,
    connections: BTreeMap<Token, Connection>,
    /// Tokens are not used twice, so a timer may outlive its connection.
    last_token: Token,
    timers: BTreeSet<(Instant, Token)>,
    is_ending: bool,
    /// How long a silent connection is kept after SIGTERM.
    linger: Duration,
}

impl Server {
    /// From here on, SIGTERM ends the server in good order.
    pub fn new(identity: Identity, linger: Duration) -> Result<Self> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), SIGTERM)?;
        WAKER.get_or_init(|| waker);
        let action = SigAction::new(SigHandler::Handler(on_term), SaFlags::SA_RESTART, SigSet::empty());
        // SAFETY: the handler only writes to an eventfd.
        unsafe { sigaction(Signal::SIGTERM, &action) }?;
        Ok(Self {
            identity,
            poll,
            connections: BTreeMap::new(),
            last_token: SIGTERM,
            timers: BTreeSet::new(),
            is_ending: false,
            linger,
        })
    }

    /// Serves until SIGTERM has come and the last connection is closed.
    pub fn run(mut self, listener: std::net::TcpListener) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        let mut listener = TcpListener::from_std(listener);
        self.poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        let mut events = Events::with_capacity(256);
        while !self.is_ending {
            self.turn(&mut events)?;
            // Also after SIGTERM, since closing the listener resets the connections in its queue.
            if events.iter().any(|event| [LISTENER, SIGTERM].contains(&event.token())) {
                self.accept_all(&listener)?;
            }
        }
        drop(listener);
        let open: Vec<Token> = self.connections.keys().copied().collect();
        open.into_iter().for_each(|token| self.advance(token));
        while !self.connections.is_empty() {
            self.turn(&mut events)?;
        }
        Ok(())
    }

    /// Waits for sockets and timers, and advances their connections.
    fn turn(&mut self, events: &mut Events) -> io::Result<()> {
        let timeout = self.timers.first().map(|(at, _)| at.saturating_duration_since(Instant::now()));
        match self.poll.poll(events, timeout) {
            Err(error) if error.kind() == ErrorKind::Interrupted => events.clear(),
            other => other?,
        }
        self.is_ending |= events.iter().any(|event| event.token() == SIGTERM);
        events.iter().for_each(|event| self.advance(event.token()));
        let later = self.timers.split_off(&(Instant::now(), LISTENER));
        for (_, token) in std::mem::replace(&mut self.timers, later) {
            self.advance(token);
        }
        Ok(())
    }

    fn accept_all(&mut self, listener: &TcpListener) -> io::Result<()> {
        loop {
            let (mut stream, peer) = match listener.accept() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                other => other?,
            };
            self.last_token.0 += 1;
            stream.set_nodelay(true)?;
            let interest = Interest::READABLE | Interest::WRITABLE;
            self.poll.registry().register(&mut stream, self.last_token, interest)?;
            self.connections.insert(self.last_token, Connection::new(stream, peer));
        }
    }

    fn advance(&mut self, token: Token) {
        let Some(connection) = self.connections.get_mut(&token) else { return };
        let linger = self.is_ending.then_some(self.linger);
        let next = connection.advance(&self.identity, linger).unwrap_or_else(|error| {
            eprintln!("{}: {error:#}", connection.peer);
            Next::Close
        });
        match next {
            Next::Wait => {}
            Next::WaitUntil(at) => drop(self.timers.insert((at, token))),
            Next::Close => drop(self.connections.remove(&token)),
        }
    }
}
