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
    time::{Instant, sleep_until, timeout_at},
};

use crate::listener_watch::Subscription;

/// The first pause between two looks. It doubles, since a program may begin to listen at any time:
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
/// up to this if a look follows the kernel's report,
const LONGEST_PAUSE_AFTER_REPORT: Duration = Duration::from_secs(5);
/// and up to this where the kernel makes none.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// Processes that have entered the namespace from outside the containers' cgroup are not reported.
const LONGEST_SILENCE: Duration = Duration::from_secs(600);

/// What is known about a task's sockets.
#[derive(Default)]
pub(super) struct Families {
    /// None if that cannot be seen.
    serving: Option<Serving>,
    /// Its host's IPv6.
    host: Ipv6,
    /// None if the task has no namespace of its own.
    looks: Option<Looks>,
}

/// When to look into a namespace.
struct Looks {
    netns: PathBuf,
    reports: Option<Subscription>,
    pauses: Backoff,
    /// Not even a report leads to a look before this.
    earliest: Instant,
    next: Instant,
}

impl Looks {
    /// To be called right before a look, so that no change after it is missed.
    fn schedule(&mut self) {
        let (now, pause) = (Instant::now(), self.pauses.next_delay());
        let will_report = self.reports.as_mut().is_some_and(Subscription::renew);
        self.earliest = now + pause.min(LONGEST_PAUSE_AFTER_REPORT);
        self.next = now + if will_report { LONGEST_SILENCE } else { pause };
    }

    /// Cancel safe.
    async fn due(&mut self) {
        if let Some(reports) = &mut self.reports
            && timeout_at(self.next, reports.reported()).await.is_ok()
        {
            // A socket is reported just before it is closed.
            self.next = self.earliest.max(Instant::now() + SHORTEST_PAUSE);
        }
        sleep_until(self.next).await;
    }
}

impl Families {
    /// Looks for the first time. `netns`: none if the task has no namespace of its own.
    pub(super) async fn of(netns: Option<PathBuf>, reports: Option<Subscription>) -> Self {
        let (now, pauses) = (Instant::now(), Backoff::new(SHORTEST_PAUSE, LONGEST_PAUSE));
        let looks = netns.map(|netns| Looks { netns, reports, pauses, earliest: now, next: now });
        let mut families = Self { serving: None, host: facts::ipv6(), looks };
        families.have_changed().await;
        families
    }

    /// Waits until it is time to look again. Cancel safe.
    pub(super) async fn due(&mut self) {
        match &mut self.looks {
            Some(looks) => looks.due().await,
            None => std::future::pending().await,
        }
    }

    /// Looks again if it is time. If the kernel cannot tell, what is known stays.
    pub(super) async fn have_changed(&mut self) -> bool {
        let Some(looks) = self.looks.as_mut().filter(|looks| looks.next <= Instant::now()) else {
            return false;
        };
        looks.schedule();
        let ns = Ns::Path(looks.netns.clone());
        let seen = spawn_blocking(move || Listeners::open(&ns, None)?.serving()).await;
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
