//! Finds out whether a task listens on IPv4 only. Its IPv6 address is then kept out of DNS answers and backends, because proxies
//! use every address of a name, and would be refused at that one.

use std::{path::PathBuf, time::Duration};

use kernel::{Ns, listeners::Listeners};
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
    /// It listens on IPv4, and not on IPv6.
    pub(super) ipv4_only: bool,
    /// Its namespace, and when to look there next; none = never.
    next: Option<(PathBuf, Instant)>,
    pause: Duration,
}

impl Families {
    /// Looks for the first time. `netns`: none if the task has no namespace of its own.
    pub(super) async fn of(netns: Option<PathBuf>) -> Self {
        let next = netns.map(|netns| (netns, Instant::now()));
        let mut families = Self { ipv4_only: false, next, pause: SHORTEST };
        families.have_changed().await;
        families
    }

    /// Waits until it is time to look again.
    pub(super) async fn due(&self) {
        match &self.next {
            Some((_, at)) => sleep_until(*at).await,
            None => std::future::pending().await,
        }
    }

    /// Looks again if it is time. If the kernel cannot tell, what is known stays.
    pub(super) async fn have_changed(&mut self) -> bool {
        let Some((netns, _)) = self.next.take_if(|(_, at)| *at <= Instant::now()) else { return false };
        let ns = Ns::Path(netns.clone());
        let seen = spawn_blocking(move || Listeners::open(&ns, None)?.is_ipv4_only()).await;
        self.next = Some((netns, Instant::now() + self.pause));
        self.pause = (self.pause * 2).min(LONGEST);
        let Ok(Ok(ipv4_only)) = seen else { return false };
        std::mem::replace(&mut self.ipv4_only, ipv4_only) != ipv4_only
    }
}
