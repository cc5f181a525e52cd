//! A model of what is in front of the swarm: floating addresses on the hosts' devices, ARP, a cloud's route, and the clients.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use floating::{HookAction, Neighbours, Pending, Platform};
use gossip::PeerView;
use kernel::{
    KernelError, Ruleset,
    lease::{Interface, Location},
    neighbour_discovery::{Heard, Message},
};
use network::{assigned::Assigned, services::ServiceTable};
use proto::model::{Mac, NodeId, Port, PublishMode, Task, TaskId, TaskState};
use rand::RngExt;

use crate::{
    net::{Inner, Net},
    site::{ROUTER, Site, VXLAN_PORT, address, router_mac},
};

/// The service behind the floating address, and its port.
pub const SERVICE: &str = "front";
pub const PORT: Port = 80;

/// A host's kernel, as far as clients meet it.
#[derive(Default)]
pub struct Entry {
    /// Its floating addresses, each with the end of its lease.
    leases: BTreeMap<IpAddr, u64>,
    frames: Vec<Heard>,
    /// For each port of the mesh: the data-path addresses of its backends' nodes, with the tasks there.
    pub mesh: BTreeMap<Port, Vec<(IpAddr, TaskId)>>,
}

/// What a node's reconciler would give its kernel for the port of the front.
pub fn mesh(assigned: &Assigned, view: &PeerView, me: &NodeId) -> BTreeMap<Port, Vec<(IpAddr, TaskId)>> {
    let is_published = |task: &&Arc<Task>| {
        let mut ports = task.allocation.iter().flat_map(|allocation| &allocation.ports);
        task.desired == TaskState::Running
            && ports.any(|port| port.mode == PublishMode::Host && port.published == PORT)
    };
    if let Some((task, own)) = assigned.tasks.values().find(is_published).zip(view.nodes.get(me)) {
        return [(PORT, vec![(own.vtep, task.id.clone())])].into();
    }
    let Some(front) = assigned.services.values().find(|service| service.name == SERVICE) else {
        return BTreeMap::new();
    };
    let table = ServiceTable::compute(assigned, view, me);
    let backends = table.mesh_backends_of(&front.id).iter();
    [(
        PORT,
        backends.filter_map(|task| Some((view.nodes.get(&task.node)?.vtep, task.task.clone()))).collect(),
    )]
    .into()
}

impl Inner {
    fn has(&self, host: usize, addr: IpAddr) -> bool {
        self.hosts[host].on && self.hosts[host].entry.leases.get(&addr).is_some_and(|until| self.now < *until)
    }

    /// The host that gets the packets of this LAN's clients: by the cloud's route, or by the last announcement.
    pub fn entry_of(&self, lan: usize, addr: IpAddr) -> Option<usize> {
        self.routes.get(&(lan, addr)).copied().filter(|host| self.has(*host, addr))
    }

    /// Whether all connections that enter at this host reach a running task.
    pub fn serves(&mut self, host: usize, port: Port) -> bool {
        let backends = self.hosts[host].entry.mesh.get(&port).cloned().unwrap_or_default();
        let mut reaches = |(vtep, task): &(IpAddr, _)| {
            let Some(there) = self.carry(host, VXLAN_PORT, (*vtep, VXLAN_PORT).into()) else { return false };
            self.carry(there.host, VXLAN_PORT, there.source).is_some()
                && self.hosts[there.host].containers.lock().get(task) == Some(&TaskState::Running)
        };
        !backends.is_empty() && backends.iter().all(&mut reaches)
    }

    fn broadcast(&mut self, from: usize, message: Message) {
        let (lan, mac) = (self.hosts[from].place.lan, self.hosts[from].place.mac);
        let (asked, said, bid) = match message {
            Message::Solicit(addr) => (Some(addr), Some(self.hosts[from].place.addr.into()), None),
            Message::Probe(addr) => (Some(addr), None, None),
            Message::Bid(bid) => (Some(bid.addr), None, Some(bid)),
            Message::Announce(addr) => (None, Some(addr), None),
        };
        if let Some(addr) = said.filter(|_| asked.is_none() && self.site != Site::Cloud) {
            self.routes.insert((lan, addr), from);
        }
        if asked == Some(address(lan, ROUTER).into()) {
            self.hosts[from].entry.frames.push(Heard { from: router_mac(lan), addr: asked, bid: None });
        }
        for other in (0..self.hosts.len()).filter(|other| *other != from) {
            if self.hosts[other].place.lan != lan || self.is_cut(from, other) {
                continue;
            }
            self.hosts[other].entry.frames.push(Heard { from: mac, addr: said, bid });
            let has_it =
                asked.is_some_and(|addr| self.hosts[other].place.addr == addr || self.has(other, addr));
            if has_it && !self.is_cut(other, from) {
                let answer = Heard { from: self.hosts[other].place.mac, addr: asked, bid: None };
                self.hosts[from].entry.frames.push(answer);
            }
        }
    }
}

#[derive(Clone)]
pub struct Kernel {
    pub net: Net,
    pub host: usize,
}

impl Neighbours for Kernel {
    fn send(&self, message: Message) {
        self.net.inner().broadcast(self.host, message);
    }

    fn receive(&self) -> Vec<Heard> {
        std::mem::take(&mut self.net.inner().hosts[self.host].entry.frames)
    }
}

impl Platform for Kernel {
    fn locate(&self, addr: IpAddr) -> Result<Location, KernelError> {
        let inner = self.net.inner();
        let place = &inner.hosts[self.host].place;
        let is_on_link = matches!(addr, IpAddr::V4(addr) if addr == address(place.lan, addr.octets()[3]));
        let interface = is_on_link.then(|| Interface {
            name: "eth0".into(),
            index: 2,
            mac: place.mac,
            addr: place.addr.into(),
        });
        let leased_on = inner.has(self.host, addr).then(|| if is_on_link { "eth0" } else { "lo" }.into());
        Ok(Location { interface, has_carrier: true, leased_on, is_foreign: false })
    }

    fn renew(&self, _: &str, addr: IpAddr, lifetime: Duration) -> Result<(), KernelError> {
        let mut inner = self.net.inner();
        let until = inner.now + lifetime.as_micros() as u64;
        inner.hosts[self.host].entry.leases.insert(addr, until);
        Ok(())
    }

    fn release(&self, _: &str, addr: IpAddr) -> Result<(), KernelError> {
        self.net.inner().hosts[self.host].entry.leases.remove(&addr);
        Ok(())
    }

    fn is_own_mac(&self, mac: Mac) -> bool {
        self.net.inner().hosts[self.host].place.mac == mac
    }

    fn router(&self, _: &Interface) -> Option<IpAddr> {
        Some(address(self.net.inner().hosts[self.host].place.lan, ROUTER).into())
    }

    fn open(&self, _: &Interface) -> io::Result<Box<dyn Neighbours>> {
        self.receive();
        Ok(Box::new(self.clone()))
    }

    /// The provider's API takes its time, and is reached whatever has happened to the swarm's network.
    fn run_hook(&self, _: PathBuf, action: HookAction, addr: IpAddr) -> Pending<Result<(), String>> {
        let Self { net, host } = self.clone();
        Box::pin(async move {
            let takes = Duration::from_millis(net.inner().rng.random_range(100..1200));
            tokio::time::sleep(takes).await;
            let mut inner = net.inner();
            if action != HookAction::Release {
                let lan = inner.hosts[host].place.lan;
                inner.routes.insert((lan, addr), host);
                inner.trace.line(format_args!("the route to {addr} leads to host {host}"));
                inner.trace.count("routes moved by hooks", 1);
            }
            Ok(())
        })
    }

    fn connect(&self, to: SocketAddr) -> Pending<io::Result<()>> {
        let mut inner = self.net.inner();
        let lan = inner.hosts[self.host].place.lan;
        let entry =
            if inner.has(self.host, to.ip()) { Some(self.host) } else { inner.entry_of(lan, to.ip()) };
        let entry =
            entry.filter(|entry| !inner.is_cut(self.host, *entry) && !inner.is_cut(*entry, self.host));
        let result = match entry {
            Some(entry) if inner.serves(entry, to.port()) => Ok(()),
            Some(entry) if inner.hosts[entry].entry.mesh.get(&to.port()).is_none_or(Vec::is_empty) => {
                Err(io::ErrorKind::ConnectionRefused.into())
            }
            _ => return Box::pin(std::future::pending()),
        };
        Box::pin(std::future::ready(result))
    }

    fn set_table(&self, _: IpAddr, _: Option<Ruleset>) -> Result<(), KernelError> {
        Ok(())
    }

    fn is_conntrack_loose(&self) -> bool {
        true
    }

    fn has_connections(&self, _: IpAddr) -> bool {
        false
    }

    fn forget_stale_flows(&self, _: IpAddr) -> Result<(), KernelError> {
        Ok(())
    }
}
