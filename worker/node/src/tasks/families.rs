//! Finds out whether a task listens on IPv4 only. Its IPv6 address is then kept out of DNS answers and backends, because proxies
//! use every address of a name, and would be refused at that one. The same goes for addresses that its host cannot carry.

use std::{path::PathBuf, time::Duration};

use concurrency::Backoff;
use kernel::{
    Ns,
    facts::{self, Ipv6},
    listeners::{Listeners, Serving},
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep_until},
};

/// First interval between two looks. It doubles up to [`LONGEST`], since a program may begin to listen at any time.
const SHORTEST: Duration = Duration::from_millis(20);
const LONGEST: Duration = Duration::from_secs(5);

/// What is known about a task's sockets.
#[derive(Debug, Default)]
pub(super) struct Families {
    /// None if that cannot be seen.
    serving: Option<Serving>,
    /// Its host's IPv6.
    host: Ipv6,
    /// Its namespace, and when to look there next; none = never.
    next: Option<(PathBuf, Instant, Backoff)>,
}

impl Families {
    /// Looks for the first time. `netns`: none if the task has no namespace of its own.
    pub(super) async fn of(netns: Option<PathBuf>) -> Self {
        let next = netns.map(|netns| (netns, Instant::now(), Backoff::new(SHORTEST, LONGEST)));
        let mut families = Self { serving: None, host: facts::ipv6(), next };
        families.have_changed().await;
        families
    }

    /// Waits until it is time to look again.
    pub(super) async fn due(&self) {
        match &self.next {
            Some((_, at, _)) => sleep_until(*at).await,
            None => std::future::pending().await,
        }
    }

    /// Looks again if it is time. If the kernel cannot tell, what is known stays.
    pub(super) async fn have_changed(&mut self) -> bool {
        let Some((netns, _, mut backoff)) = self.next.take_if(|(_, at, _)| *at <= Instant::now()) else {
            return false;
        };
        let ns = Ns::Path(netns.clone());
        let seen = spawn_blocking(move || Listeners::open(&ns, None)?.serving()).await;
        self.next = Some((netns, Instant::now() + backoff.next_delay(), backoff));
        let Ok(Ok(serving)) = seen else { return false };
        let before = (self.serving, self.host);
        (self.serving, self.host) = (Some(serving), facts::ipv6());
        before != (self.serving, self.host)
    }

    pub(super) fn is_silent(&self) -> bool {
        self.serving == Some(Serving::Nothing)
    }

    /// Whether it is reached over IPv4 only. The mesh passes the host's own devices; an overlay does not.
    pub(super) fn is_ipv4_only(&self, by_mesh: bool) -> bool {
        let ipv4_only = self.serving == Some(Serving::Ipv4Only);
        match self.host {
            Ipv6::On => ipv4_only,
            Ipv6::Off => ipv4_only || by_mesh,
            Ipv6::Absent => true,
        }
    }
}
