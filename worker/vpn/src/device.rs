//! WireGuard's device, and the probes that share its port.

use std::{
    future::pending,
    io,
    net::{SocketAddr, UdpSocket},
    time::{Duration, Instant},
};

use kernel::{
    IpFamily, Kernel, KernelError, LinuxKernel, Ns, Step, WireguardObserved, WireguardPeer, facts,
    shared_port::{Datagram, SharedPort},
};
use membership::VpnSpec;
use network::{
    desired::TUNNEL_NETNS,
    plan::{
        vpn::{self, DesiredVpn},
        wireguard,
    },
};
use proto::model::{VpnNumber, VpnPeer, VpnStage};

use crate::{Config, probe};

/// The kernel reports changes by others, except for those of sysctls.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// WireGuard's header with UDP and IPv6, since a path may have either family.
const OVERHEAD_BYTES: u32 = 80;
const ETHERNET_MTU: u32 = 1500;
const PADDING_BYTES: u32 = 16;
/// A datagram from the device's namespace to the host gets so many attempts, each with so much time. A new link loses its first
/// ARP request, which is repeated after a second.
const DELIVERY_ATTEMPTS: usize = 30;
const DELIVERY_TIMEOUT: Duration = Duration::from_millis(100);

/// The MTU inside. `wireguard-go` pads packets beyond an MTU that is not its default, unless that is a multiple of the padding.
fn inner_mtu(outer: Option<u32>) -> u32 {
    match outer.unwrap_or(ETHERNET_MTU) {
        ETHERNET_MTU => ETHERNET_MTU - OVERHEAD_BYTES,
        outer => {
            outer.min(kernel::facts::MAX_MTU).saturating_sub(OVERHEAD_BYTES) / PADDING_BYTES * PADDING_BYTES
        }
    }
}

/// What the VPN needs from its machine, so that the simulation can stand in for it.
pub trait Device: Send + 'static {
    /// Sets up all but the peers, and looks at the device again.
    fn reconcile(&mut self, spec: &VpnSpec, now: Instant) -> Result<(), KernelError>;
    fn seen(&self) -> &WireguardObserved;
    /// Whether the host's firewall drops what comes out of it.
    fn is_blocked(&self) -> bool;
    fn set_peers(&mut self, wanted: &[WireguardPeer]) -> Result<(), KernelError>;
    /// The peers go too, so that each is met like a new one.
    fn renew_key(&mut self) -> Result<(), KernelError>;
    fn send(&self, probe: &Datagram);
    /// Cancel safe.
    fn receive(&mut self) -> impl Future<Output = Datagram> + Send;
}

pub struct LinuxDevice {
    config: Config,
    kernel: LinuxKernel,
    ns: Ns,
    /// For IPv4 and IPv6. A machine may lack either.
    ports: [Option<SharedPort>; 2],
    seen: WireguardObserved,
    is_blocked: bool,
    applied: Option<(DesiredVpn, Instant)>,
}

impl LinuxDevice {
    pub fn new(config: Config) -> Self {
        let open = |family| {
            let opened = SharedPort::open(family, config.port, probe::FIRST_BYTE);
            opened
                .inspect_err(|error| tracing::warn!(?family, %error, "cannot probe paths for WireGuard"))
                .ok()
        };
        Self {
            kernel: LinuxKernel::new(),
            ns: config.netns_dir.join(TUNNEL_NETNS).into(),
            ports: [IpFamily::V4, IpFamily::V6].map(open),
            seen: WireguardObserved::default(),
            is_blocked: false,
            applied: None,
            config,
        }
    }

    fn desired(&self, spec: &VpnSpec) -> DesiredVpn {
        let VpnSpec { table, outer, manager_listener, .. } = spec;
        let endpoint = |peer: &VpnPeer| peer.outer.as_ref()?.endpoints.first().map(SocketAddr::port);
        DesiredVpn {
            daemon: self.config.daemon.clone(),
            ns: self.ns.clone(),
            own: table.own.number,
            port: self.config.port,
            mtu: self.mtu(spec),
            outer: (table.stage != VpnStage::Complete).then_some(outer.data_path),
            others: table
                .peers
                .iter()
                .map(|peer| (peer.number, endpoint(peer).unwrap_or(self.config.port)))
                .collect(),
            manager_listener: *manager_listener,
            container_ports: self.config.container_ports.clone(),
        }
    }

    /// It follows the routes to the peers. Until those are known, it stays as it is, or follows the node's own interface.
    fn mtu(&self, spec: &VpnSpec) -> u32 {
        let used = self.seen.peers.values().filter_map(|peer| Some(peer.endpoint?.ip()));
        let routed = facts::smallest_mtu(None, used.filter(|addr| VpnNumber::of(*addr).is_none()));
        match facts::mtu(vpn::LINK) {
            Some(present) if routed.is_none() => present,
            _ => inner_mtu(routed.or_else(|| facts::mtu(&facts::device_with(spec.outer.data_path)?))),
        }
    }

    fn reaches_host(&self, desired: &DesiredVpn) -> io::Result<bool> {
        let sender = kernel::netns::in_ns(&self.ns, || UdpSocket::bind((desired.own.device(), 0)))??;
        let receiver = UdpSocket::bind((desired.own.host(), 0))?;
        receiver.set_read_timeout(Some(DELIVERY_TIMEOUT))?;
        sender.connect(receiver.local_addr()?)?;
        let attempts = if self.is_blocked { 1 } else { DELIVERY_ATTEMPTS };
        Ok((0..attempts).any(|_| sender.send(&[0]).and(receiver.recv(&mut [0])).is_ok()))
    }

    fn observe(&mut self) -> Result<(), KernelError> {
        let mut observed = self.kernel.observe(&wireguard::scope(&self.ns))?;
        self.seen = observed.namespaces.remove(&self.ns).and_then(|ns| ns.wireguard).unwrap_or_default();
        Ok(())
    }
}

impl Device for LinuxDevice {
    fn reconcile(&mut self, spec: &VpnSpec, now: Instant) -> Result<(), KernelError> {
        let desired = self.desired(spec);
        let changes = self.kernel.changes();
        // A new namespace would find its port taken by the device in this one.
        if let Some((from, path)) =
            changes.get(&self.ns).and_then(|changes| changes.unmounted.clone()).zip(self.ns.path())
        {
            self.kernel.execute(&Step::BindNetns { from, path: path.to_owned() })?;
        }
        self.applied.take_if(|(applied, at)| {
            *applied != desired || !changes.is_empty() || now > *at + FULL_CHECK_INTERVAL
        });
        if self.applied.is_none() {
            self.kernel.execute_all(&vpn::plan(&desired, &self.kernel.observe(&vpn::scope(&self.ns))?))?;
            self.is_blocked = !self.reaches_host(&desired).unwrap_or(true);
            // Nothing reports that a firewall has been opened.
            self.applied = (!self.is_blocked).then_some((desired, now));
        }
        self.observe()
    }

    fn seen(&self) -> &WireguardObserved {
        &self.seen
    }

    fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    fn set_peers(&mut self, wanted: &[WireguardPeer]) -> Result<(), KernelError> {
        let steps = wireguard::peers(&self.ns, wanted, &self.seen);
        self.kernel.execute_all(&steps)?;
        if steps.is_empty() { Ok(()) } else { self.observe() }
    }

    fn renew_key(&mut self) -> Result<(), KernelError> {
        self.set_peers(&[])?;
        self.kernel.execute(&wireguard::renew_key(&self.ns))?;
        self.observe()
    }

    fn send(&self, probe: &Datagram) {
        if let Some(port) = &self.ports[usize::from(probe.remote.is_ipv6())] {
            port.send(probe);
        }
    }

    async fn receive(&mut self) -> Datagram {
        async fn at(port: Option<&SharedPort>) -> Datagram {
            let Some(port) = port else { return pending().await };
            port.receive().await
        }
        tokio::select! {
            datagram = at(self.ports[0].as_ref()) => datagram,
            datagram = at(self.ports[1].as_ref()) => datagram,
        }
    }
}

/// Removes a VPN that has stopped. With `keeps_device`, encrypted overlays go on without a pause. Blocks.
pub fn remove(config: &Config, keeps_device: bool) -> Result<(), KernelError> {
    let (kernel, ns) = (LinuxKernel::new(), Ns::from(config.netns_dir.join(TUNNEL_NETNS)));
    let mut steps = vpn::removal(&config.daemon, &ns, &kernel.observe(&vpn::scope(&ns))?);
    steps.extend(ns.path().filter(|_| !keeps_device).map(|path| Step::DeleteNetns { path: path.to_owned() }));
    kernel.execute_all(&steps)
}
