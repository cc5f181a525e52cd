//! All that floating addresses need from the machine, so that the simulation can stand in for it.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    pin::Pin,
    time::Duration,
};

use kernel::{
    ConntrackFilter, IpFamily, Kernel, KernelError, Links, LinuxKernel, NamespaceScope, Ns, Ruleset, Scope,
    Step, facts,
    lease::{self, Interface, Location},
    neighbour_discovery::{Heard, Message, NeighbourSocket},
};
use proto::model::{Mac, Protocol};

use crate::{HookAction, handover, hook};

pub type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

pub trait Platform: Send + Sync {
    fn locate(&self, addr: IpAddr) -> Result<Location, KernelError>;
    fn renew(&self, device: &str, addr: IpAddr, lifetime: Duration) -> Result<(), KernelError>;
    fn release(&self, device: &str, addr: IpAddr) -> Result<(), KernelError>;
    fn is_own_mac(&self, mac: Mac) -> bool;
    /// The next hop of the default route, if that leaves by this interface.
    fn router(&self, interface: &Interface) -> Option<IpAddr>;
    fn open(&self, interface: &Interface) -> io::Result<Box<dyn Neighbours>>;
    fn run_hook(&self, program: PathBuf, action: HookAction, addr: IpAddr) -> Pending<Result<(), String>>;
    /// Opens a TCP connection as a client would, and closes it.
    fn connect(&self, to: SocketAddr) -> Pending<io::Result<()>>;

    /// Sets the rules for a handover of open connections.
    fn set_table(&self, addr: IpAddr, ruleset: Option<Ruleset>) -> Result<(), KernelError>;
    /// Whether conntrack takes a connection up in the middle.
    fn is_conntrack_loose(&self) -> bool;
    fn has_connections(&self, addr: IpAddr) -> bool;
    fn forget_stale_flows(&self, addr: IpAddr) -> Result<(), KernelError>;
}

/// The other machines on one interface's LAN.
pub trait Neighbours: Send + Sync {
    fn send(&self, message: Message);
    /// What has arrived since the last call.
    fn receive(&self) -> Vec<Heard>;
}

impl Neighbours for NeighbourSocket {
    fn send(&self, message: Message) {
        self.send(message);
    }

    fn receive(&self) -> Vec<Heard> {
        self.receive()
    }
}

pub struct Linux;

impl Platform for Linux {
    fn locate(&self, addr: IpAddr) -> Result<Location, KernelError> {
        lease::locate(addr)
    }

    fn renew(&self, device: &str, addr: IpAddr, lifetime: Duration) -> Result<(), KernelError> {
        lease::renew(device, addr, lifetime)
    }

    fn release(&self, device: &str, addr: IpAddr) -> Result<(), KernelError> {
        lease::release(device, addr)
    }

    fn is_own_mac(&self, mac: Mac) -> bool {
        lease::is_own_mac(mac)
    }

    fn router(&self, interface: &Interface) -> Option<IpAddr> {
        // Nothing is sent to these addresses, which are reserved for documents. They only find the default route.
        let far = match interface.addr {
            IpAddr::V4(_) => Ipv4Addr::new(203, 0, 113, 1).into(),
            IpAddr::V6(_) => Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1).into(),
        };
        facts::route_to(far).filter(|route| route.dev == interface.name)?.via
    }

    fn open(&self, interface: &Interface) -> io::Result<Box<dyn Neighbours>> {
        Ok(Box::new(NeighbourSocket::open(interface)?))
    }

    fn run_hook(&self, program: PathBuf, action: HookAction, addr: IpAddr) -> Pending<Result<(), String>> {
        Box::pin(async move { hook::run(&program, action, addr).await })
    }

    fn connect(&self, to: SocketAddr) -> Pending<io::Result<()>> {
        Box::pin(async move { tokio::net::TcpStream::connect(to).await.map(drop) })
    }

    fn set_table(&self, addr: IpAddr, ruleset: Option<Ruleset>) -> Result<(), KernelError> {
        let (kernel, key) = (LinuxKernel::new(), handover::table(addr));
        let tables = NamespaceScope { links: Links::NONE, ..NamespaceScope::default() };
        let seen = kernel.observe(&Scope { namespaces: [(Ns::Host, tables)].into(), ..Scope::default() });
        let digest = seen.ok().and_then(|seen| seen.ns(&Ns::Host)?.tables.get(&key)?.digest.clone());
        if digest == ruleset.as_ref().map(Ruleset::digest) {
            return Ok(());
        }
        kernel.execute(&match ruleset {
            Some(ruleset) => Step::ApplyRuleset { ns: Ns::Host, ruleset },
            None => Step::DeleteTable { ns: Ns::Host, family: key.0, table: key.1 },
        })
    }

    fn is_conntrack_loose(&self) -> bool {
        facts::number("net/netfilter/nf_conntrack_tcp_loose") != Some(0)
    }

    fn has_connections(&self, addr: IpAddr) -> bool {
        lease::has_connections(addr).unwrap_or(false)
    }

    /// A sender on this node that never pauses would keep its way to the former holder, past the published port. And a closed
    /// connection from this node's last term would catch the packets of one that has taken its port since, at another holder.
    fn forget_stale_flows(&self, addr: IpAddr) -> Result<(), KernelError> {
        let all = ConntrackFilter::family(IpFamily::of(addr));
        let filters = vec![
            ConntrackFilter { proto: Some(Protocol::Udp.number()), reply_src: Some(addr), ..all.clone() },
            ConntrackFilter { closed_to: Some(addr), ..all },
        ];
        LinuxKernel::new().execute(&Step::FlushConntrack { ns: Ns::Host, filters })
    }
}
