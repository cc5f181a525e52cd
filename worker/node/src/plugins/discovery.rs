//! Tells network plugins the machines of the swarm, which they cannot find out otherwise. Each plugin is told separately,
//! with retries until it answers.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use concurrency::Backoff;
use gossip::PeerView;
use network::assigned::Assigned;
use plugin::{CallError, PluginError};
use proto::model::NodeId;
use tokio::{sync::watch, task::JoinSet, time::sleep};

use super::{PluginNetworks, driver_of};

/// First delay before a retry; doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// A machine's address, and whether it is this one.
type Machine = (IpAddr, bool);
type Machines = BTreeSet<Machine>;
/// The machines that a plugin was told about. False if it did not answer, in which case it may know the machine or not.
type Known = BTreeMap<Machine, bool>;

/// Plugins with a network on this node, which have to know the other machines.
fn drivers(assigned: &Assigned) -> BTreeSet<&str> {
    assigned.networks.values().filter_map(|network| driver_of(network)).collect()
}

fn machines(view: &PeerView, me: &NodeId, own: IpAddr) -> Machines {
    let others = view.nodes.iter().filter(|(id, _)| *id != me).map(|(_, node)| (node.vtep, false));
    others.chain([(own, true)]).collect()
}

/// What a plugin has to be told: first machines that are gone, then new ones.
fn news(known: &Known, wanted: &Machines) -> Vec<(Machine, bool)> {
    let gone = known.keys().filter(|machine| !wanted.contains(*machine)).map(|machine| (*machine, false));
    let come = wanted.iter().filter(|machine| known.get(*machine) != Some(&true));
    gone.chain(come.map(|machine| (*machine, true))).collect()
}

impl PluginNetworks {
    /// Runs until the membership ends.
    pub(crate) async fn follow(
        self,
        me: NodeId,
        own: IpAddr,
        mut view: watch::Receiver<Arc<PeerView>>,
        mut assigned: watch::Receiver<Arc<Assigned>>,
    ) {
        let mut telling = JoinSet::new();
        let mut wanted: BTreeMap<String, watch::Sender<Machines>> = BTreeMap::new();
        loop {
            let now = assigned.borrow_and_update().clone();
            let peers = view.borrow_and_update().clone();
            let here = drivers(&now);
            for driver in &here {
                wanted.entry((*driver).to_owned()).or_insert_with(|| {
                    let (sender, receiver) = watch::channel(Machines::new());
                    telling.spawn(self.clone().keep_told((*driver).to_owned(), receiver));
                    sender
                });
            }
            for (driver, sender) in &wanted {
                let new =
                    if here.contains(driver.as_str()) { machines(&peers, &me, own) } else { Machines::new() };
                sender.send_if_modified(|old| {
                    let is_new = *old != new;
                    *old = new;
                    is_new
                });
            }
            drop(peers);
            let changed = tokio::select! {
                changed = view.changed(), if !here.is_empty() => changed,
                changed = assigned.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Keeps one plugin informed of the `wanted` machines; none while it has no network here.
    async fn keep_told(self, driver: String, mut wanted: watch::Receiver<Machines>) {
        let mut known = Known::new();
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        loop {
            let machines = wanted.borrow_and_update().clone();
            match self.tell(&driver, &mut known, &machines).await {
                Ok(()) => {
                    backoff.reset();
                    if wanted.changed().await.is_err() {
                        return;
                    }
                }
                Err(error) => {
                    let delay = backoff.next_delay();
                    if delay == MIN_BACKOFF {
                        tracing::warn!(driver, %error, "cannot tell a driver about the other machines; trying again");
                    }
                    sleep(delay).await;
                }
            }
        }
    }

    /// Tells a plugin what it may not know yet, until a call remains unanswered.
    async fn tell(&self, driver: &str, known: &mut Known, wanted: &Machines) -> Result<(), PluginError> {
        if wanted.is_empty() {
            // It is not needed now. When it is again, another instance may run that knows nothing.
            for is_sure in known.values_mut() {
                *is_sure = false;
            }
            return Ok(());
        }
        let plugin = self.0.plugins.network(driver).await?;
        for (machine, there) in news(known, wanted) {
            known.insert(machine, false);
            let (addr, is_self) = machine;
            match plugin.discover(addr, is_self, there).await {
                Err(
                    error @ PluginError::Call {
                        trouble: CallError::Unreachable(_) | CallError::Silent(_),
                        ..
                    },
                ) => return Err(error),
                // It has received the call; repeating it would not help.
                Err(error) => tracing::warn!(%addr, %error, "cannot tell a driver about a machine"),
                Ok(()) => {}
            }
            if there {
                known.insert(machine, true);
            } else {
                known.remove(&machine);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::path::Path;

    use kernel::FakeKernel;
    use network::fixture::{World, id};
    use plugin::{Directories, Plugins};
    use proto::model::{NetworkDriver, NetworkId, NetworkScope, PluginDriver};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::UnixListener,
        sync::mpsc,
        time::timeout,
    };

    use super::*;

    /// Gives the network `name` a plugin driver of the same name.
    fn give(world: &mut World, name: &str) {
        let driver =
            PluginDriver { name: name.into(), scope: NetworkScope::Swarm, options: Default::default() };
        let network = world.assigned.networks.get_mut(&id::<NetworkId>(name)).unwrap();
        Arc::make_mut(network).spec.driver = NetworkDriver::Plugin(driver);
    }

    #[test]
    fn only_drivers_with_a_network_here_are_told() {
        let mut world = World::new();
        let all = machines(&world.view, &id("a"), "10.77.0.1".parse().unwrap());
        assert_eq!(all.iter().filter(|(_, is_self)| *is_self).count(), 1);
        assert_eq!(all.len(), world.view.nodes.len());
        assert!(drivers(&world.assigned).is_empty());
        give(&mut world, "app");
        assert!(drivers(&world.assigned).into_iter().eq(["app"]));
    }

    #[test]
    fn what_a_driver_may_not_have_heard_is_said_again() {
        let machine = |n: u8| (IpAddr::from([10, 77, 0, n]), false);
        let known = [(machine(1), true), (machine(2), false), (machine(3), true), (machine(4), false)].into();
        let wanted = [machine(1), machine(2), machine(5)].into();
        assert_eq!(
            news(&known, &wanted),
            [(machine(3), false), (machine(4), false), (machine(2), true), (machine(5), true)]
        );
    }

    /// A plugin at this socket. The returned channel gets a `()` for each machine that the plugin is told about.
    fn listen(socket: &Path) -> mpsc::UnboundedReceiver<()> {
        let (heard, hears) = mpsc::unbounded_channel();
        let listener = UnixListener::bind(socket).unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = vec![0; 4096];
                let length = stream.read(&mut request).await.unwrap();
                if String::from_utf8_lossy(&request[..length]).starts_with("POST /NetworkDriver.DiscoverNew ")
                {
                    _ = heard.send(());
                }
                let body = r#"{"Implements":["NetworkDriver"]}"#;
                let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                _ = stream.write_all(answer.as_bytes()).await;
            }
        });
        hears
    }

    #[tokio::test]
    async fn a_driver_that_is_down_hears_later_and_one_that_hangs_delays_nobody() {
        let dir = tempfile::tempdir().unwrap();
        let socket = |name: &str| dir.path().join(format!("{name}.sock"));
        let directories = Directories { sockets: vec![dir.path().into()], files: vec![] };
        let (plugins, kernel) = (Plugins::new(directories), Arc::new(FakeKernel::new()));
        let plugins = PluginNetworks::open(dir.path().join("made"), plugins, kernel).unwrap();
        let mut world = World::new();
        for name in ["down", "hangs", "quick"] {
            world.network(name, 5000, &["10.1.0.0/24"], false);
            give(&mut world, name);
        }
        let _hangs = UnixListener::bind(socket("hangs")).unwrap();
        let mut quick = listen(&socket("quick"));
        let (_view, view) = watch::channel(Arc::new(world.view.clone()));
        let (_assigned, assigned) = watch::channel(Arc::new(world.assigned));
        tokio::spawn(plugins.follow(id("a"), "10.77.0.1".parse().unwrap(), view, assigned));
        // Shorter than the time limit for a plugin's answer.
        let limit = Duration::from_secs(8);
        for _ in &world.view.nodes {
            timeout(limit, quick.recv()).await.unwrap().unwrap();
        }
        let mut down = listen(&socket("down"));
        for _ in &world.view.nodes {
            timeout(limit, down.recv()).await.unwrap().unwrap();
        }
    }
}
