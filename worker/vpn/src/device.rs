//! Keeps the kernel's side of the VPN as it is planned.

use std::{
    io,
    net::UdpSocket,
    path::Path,
    time::{Duration, Instant},
};

use kernel::{Kernel, KernelError, LinuxKernel, Ns, Step, WireguardObserved, WireguardPeer};
use network::{
    desired::TUNNEL_NETNS,
    plan::vpn::{self, DesiredVpn},
};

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
pub fn inner_mtu(outer: Option<u32>) -> u32 {
    match outer.unwrap_or(ETHERNET_MTU) {
        ETHERNET_MTU => ETHERNET_MTU - OVERHEAD_BYTES,
        outer => {
            outer.min(kernel::facts::MAX_MTU).saturating_sub(OVERHEAD_BYTES) / PADDING_BYTES * PADDING_BYTES
        }
    }
}

pub struct Device {
    kernel: LinuxKernel,
    pub ns: Ns,
    pub seen: WireguardObserved,
    /// The host's firewall drops what comes out of the device.
    pub is_blocked: bool,
    applied: Option<(DesiredVpn, Instant)>,
}

impl Device {
    pub fn new(netns_dir: &Path) -> Self {
        Self {
            kernel: LinuxKernel::new(),
            ns: netns_dir.join(TUNNEL_NETNS).into(),
            seen: WireguardObserved::default(),
            is_blocked: false,
            applied: None,
        }
    }

    pub fn reconcile(&mut self, desired: DesiredVpn, now: Instant) -> Result<(), KernelError> {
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

    fn reaches_host(&self, desired: &DesiredVpn) -> io::Result<bool> {
        let sender = kernel::netns::in_ns(&self.ns, || UdpSocket::bind((desired.own.device(), 0)))??;
        let receiver = UdpSocket::bind((desired.own.host(), 0))?;
        receiver.set_read_timeout(Some(DELIVERY_TIMEOUT))?;
        sender.connect(receiver.local_addr()?)?;
        let attempts = if self.is_blocked { 1 } else { DELIVERY_ATTEMPTS };
        Ok((0..attempts).any(|_| sender.send(&[0]).and(receiver.recv(&mut [0])).is_ok()))
    }

    fn observe(&mut self) -> Result<(), KernelError> {
        let mut observed = self.kernel.observe(&vpn::device_scope(&self.ns))?;
        self.seen = observed.namespaces.remove(&self.ns).and_then(|ns| ns.wireguard).unwrap_or_default();
        Ok(())
    }

    pub fn set_peers(&mut self, wanted: &[WireguardPeer]) -> Result<(), KernelError> {
        let steps = vpn::peers(&self.ns, wanted, &self.seen);
        self.kernel.execute_all(&steps)?;
        if steps.is_empty() { Ok(()) } else { self.observe() }
    }

    /// The peers go too, so that each is met like a new one.
    pub fn renew_key(&mut self) -> Result<(), KernelError> {
        self.set_peers(&[])?;
        self.kernel.execute(&Step::RenewWireguardKey { ns: self.ns.clone(), link: vpn::DEVICE.into() })?;
        self.observe()
    }

    pub fn remove(&self, daemon: &str, keeps_device: bool) -> Result<(), KernelError> {
        let mut steps = vpn::removal(daemon, &self.ns, &self.kernel.observe(&vpn::scope(&self.ns))?);
        steps.extend(
            self.ns.path().filter(|_| !keeps_device).map(|path| Step::DeleteNetns { path: path.to_owned() }),
        );
        self.kernel.execute_all(&steps)
    }
}
