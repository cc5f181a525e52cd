//! WireGuard between all nodes, wherever they are. It runs below the membership, which needs it to reach the managers.
//!
//! * Pure: the datagrams of a `probe`, the choice among the `paths` to a node, and what follows for it as a `peer`.
//! * `device` changes the kernel, by the planner `network::plan::vpn`. `actor` runs it all.

mod actor;
mod device;
mod paths;
mod peer;
mod probe;

use std::{io, path::PathBuf};

pub use device::{Device, remove};
use diagnosis::facts::VpnFacts;
use membership::VpnSpec;
#[cfg(fuzzing)]
pub use probe::fuzz;
use proto::model::Port;
use tokio::sync::watch;

#[derive(Debug, Clone)]
pub struct Config {
    /// The daemon's id.
    pub daemon: String,
    pub netns_dir: PathBuf,
    pub port: Port,
    /// The host's own ports that containers may reach at its inner address.
    pub container_ports: Vec<Port>,
}

/// The running VPN. When it is dropped, packets go on along the paths that they have.
pub struct Vpn {
    input: watch::Sender<VpnSpec>,
    status: watch::Receiver<VpnFacts>,
}

impl Vpn {
    /// Returns after the first attempt to set the device up. It gets a thread of its own, so that a busy node still answers.
    pub async fn start(config: Config, first: VpnSpec) -> io::Result<Self> {
        let (vpn, actor) = Self::with_actor(config.port, || device::LinuxDevice::new(config), first);
        concurrency::priority::spawn_urgent("rn-vpn", actor)?;
        vpn.started().await
    }

    /// The same with any device, and on the caller's runtime.
    pub async fn start_on(port: Port, device: impl Device, first: VpnSpec) -> io::Result<Self> {
        let (vpn, actor) = Self::with_actor(port, || device, first);
        tokio::spawn(actor);
        vpn.started().await
    }

    /// The device is opened on the actor's runtime, which watches its sockets.
    fn with_actor<D: Device>(
        port: Port,
        open: impl FnOnce() -> D,
        first: VpnSpec,
    ) -> (Self, impl Future<Output = ()>) {
        let (input, inputs) = watch::channel(first.clone());
        let (report, status) = watch::channel(VpnFacts::default());
        (
            Self { input, status },
            async move { actor::Actor::new(port, open(), first).run(inputs, report).await },
        )
    }

    async fn started(mut self) -> io::Result<Self> {
        self.status.changed().await.map_err(io::Error::other)?;
        Ok(self)
    }

    pub fn follow(&self, spec: VpnSpec) {
        self.input.send_replace(spec);
    }

    pub fn status(&self) -> watch::Receiver<VpnFacts> {
        self.status.clone()
    }

    /// Waits until the kernel is left alone.
    pub async fn stop(mut self) {
        drop(self.input);
        while self.status.changed().await.is_ok() {}
    }
}
