//! Tells tasks' supervisors when the families over which their tasks are reached may have changed: a program has begun or ended to
//! listen, or the machine's IPv6 was switched.

use std::{collections::HashMap, path::Path, sync::Arc};

use kernel::{Ns, netns};
use network::{
    flows::{ConnectionCounter, Cookie, ListenerReports},
    reconciler::Status,
};
use parking_lot::Mutex;
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::watch,
};
use tokio_util::sync::CancellationToken;

pub struct ListenerWatch {
    programs: Arc<ConnectionCounter>,
    namespaces: Mutex<HashMap<Cookie, watch::Sender<()>>>,
}

impl ListenerWatch {
    /// Passes the kernel's reports on until `stop`; none if there will be none.
    pub fn start(
        programs: Arc<ConnectionCounter>,
        status: watch::Receiver<Arc<Status>>,
        stop: CancellationToken,
    ) -> Option<Arc<Self>> {
        let reports = programs.take_listener_reports()?;
        // SAFETY: `reports` owns the map's file descriptor, which stays the same and open until it is dropped.
        let reports = unsafe { AsyncFd::register_with_interest(reports, Interest::READABLE) }.ok()?;
        let watch = Arc::new(Self { programs, namespaces: Mutex::default() });
        tokio::spawn(stop.run_until_cancelled_owned(Arc::clone(&watch).run(reports, status)));
        Some(watch)
    }

    async fn run(
        self: Arc<Self>,
        mut reports: AsyncFd<ListenerReports>,
        mut status: watch::Receiver<Arc<Status>>,
    ) {
        let mut ipv6 = status.borrow().ipv6;
        loop {
            tokio::select! {
                Ok(mut ready) = reports.readable_mut() => {
                    let namespaces = self.namespaces.lock();
                    for reported in ready.get_inner_mut().filter_map(|cookie| namespaces.get(&cookie)) {
                        reported.send_replace(());
                    }
                    ready.clear_ready();
                }
                Ok(now) = status.wait_for(|status| status.ipv6 != ipv6) => {
                    ipv6 = now.ipv6;
                    self.namespaces.lock().values().for_each(|namespace| namespace.send_replace(()));
                }
                else => return,
            }
        }
    }

    /// None if the namespace is gone.
    pub(crate) fn subscribe(self: &Arc<Self>, netns: &Path) -> Option<Subscription> {
        let cookie = netns::in_ns(&Ns::Path(netns.to_owned()), Cookie::here).ok()?.ok()?;
        let reports = self.namespaces.lock().entry(cookie).or_default().subscribe();
        Some(Subscription { watch: Arc::clone(self), cookie, reports })
    }
}

/// The reports for one namespace.
pub struct Subscription {
    watch: Arc<ListenerWatch>,
    cookie: Cookie,
    reports: watch::Receiver<()>,
}

impl Subscription {
    /// Asks for a report of the first change from now on. Returns whether there will be one.
    pub(crate) fn renew(&mut self) -> bool {
        self.reports.mark_unchanged();
        self.watch.programs.watch_listeners(self.cookie)
    }

    /// Waits for that report. Cancel safe.
    pub(crate) async fn reported(&mut self) {
        // The sender stays as long as any subscription.
        _ = self.reports.changed().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut namespaces = self.watch.namespaces.lock();
        if namespaces.get(&self.cookie).is_some_and(|namespace| namespace.receiver_count() == 1) {
            namespaces.remove(&self.cookie);
            self.watch.programs.forget_listeners(self.cookie);
        }
    }
}
