//! This node's membership in a swarm. The crate `member` runs it; [`context`] is the machine on which it does.

mod context;
mod events;
mod plugins;

use std::{ops::Deref, sync::Arc, time::Duration};

use kernel::{Ns, events::Events};
use worker::worker::Worker;

pub use self::context::NodeContext;
use crate::disk::{self, Reserve};

/// Interval at which the disk's space, the plugins and the machine's other facts are checked for the managers.
const WATCH_INTERVAL: Duration = Duration::from_secs(4);
/// A DHCP client takes an address away before it gives the same one back.
const ADDRESS_DELAY: Duration = Duration::from_secs(1);

pub type Member = member::Member<Worker>;
pub type SwarmState = membership::State<Member>;

/// This node, in a swarm or not. Cheap to clone.
#[derive(Clone)]
pub struct Swarm {
    pub context: Arc<NodeContext>,
    membership: Arc<member::Swarm<NodeContext>>,
}

impl Deref for Swarm {
    type Target = member::Swarm<NodeContext>;

    fn deref(&self) -> &Self::Target {
        &self.membership
    }
}

impl Swarm {
    /// Resumes the stored membership. Without one, the engine runs alone.
    pub async fn start(context: NodeContext) -> Self {
        let context = Arc::new(context);
        let membership = member::Swarm::start(context.clone(), context.settings()).await;
        Self { context, membership: Arc::new(membership) }
    }

    /// Keeps the node's condition `disk`, its description and containers' name servers up to date, and tells the membership of new addresses. Never returns.
    pub async fn watch_machine(self) {
        let mut events = Events::of_addresses(&Ns::Host).ok();
        let mut known = None;
        let mut resolvers = runtime::FollowedResolvers::default();
        loop {
            concurrency::blocking(|| self.context.engine.follow_resolvers(&mut resolvers));
            let warning = disk::warning(&self.context.paths.data_root).await;
            let drivers = self.context.drivers();
            let context = self.context.clone();
            // An error means that the daemon is ending.
            let Ok(reading) = tokio::task::spawn_blocking(move || context.machine.read()).await else {
                return;
            };
            let addresses = kernel::facts::addresses().ok();
            if addresses != known || reading.addresses().is_some() {
                known = addresses;
                self.context.machine_changes.notify_one();
            }
            if self.with_member(|member| member.local_manager.api()).flatten().is_some() {
                Reserve::within(&self.context.paths.raft()).keep().await;
            }
            self.with_member(|member| {
                member.worker.set_disk_warning(warning);
                if let Some(addrs) = reading.addresses() {
                    member.worker.gossip().set_host_addrs(addrs);
                }
                member.worker.redescribe(|description| {
                    let hostname = description.hostname.clone();
                    description.drivers = drivers;
                    reading.update(description);
                    if description.hostname != hostname {
                        tracing::info!(
                            from = hostname,
                            to = description.hostname,
                            "the host name has changed"
                        );
                        member.worker.gossip().set_hostname(description.hostname.clone());
                    }
                });
            });
            let readdressed = async { events.as_mut()?.changed().await.ok() };
            tokio::select! {
                () = concurrency::next_tick(WATCH_INTERVAL) => {}
                Some(()) = readdressed => tokio::time::sleep(ADDRESS_DELAY).await,
            }
        }
    }
}
