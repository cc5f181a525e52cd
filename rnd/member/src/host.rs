//! What a member needs from its machine.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use manager::{
    api::validate::cluster::Limits,
    loops::LoopSettings,
    run::{Manager, ManagerConfig, Start},
    store::OpenDatabase,
};
use membership::{Machine, MemberSpec, VpnSpec};
use proto::{
    error::ApiError,
    model::{NodeDescription, Port},
};
use vpn::Vpn;
use worker::{agent::Links, worker::WorkerSetup};

pub struct Settings {
    pub data_root: PathBuf,
    pub default_advertise_addr: Option<String>,
    pub wireguard_port: Port,
    pub limits: Limits,
    pub loops: LoopSettings,
    pub database: OpenDatabase,
}

pub trait Host: Send + Sync + 'static {
    type Worker: Send + Sync;

    fn machine(&self) -> Result<Machine, ApiError>;
    /// Waits until [`Self::machine`] may have changed. Cancel safe.
    fn machine_changed(&self) -> impl Future<Output = ()> + Send;
    /// The address from which this machine would connect to another.
    fn source_towards(&self, other: SocketAddr) -> Option<IpAddr>;
    /// Finds what would keep a new member from starting, before anything is created.
    fn check(&self, spec: &MemberSpec, needs_wireguard: bool) -> Result<(), ApiError>;
    fn describe(&self, spec: &MemberSpec) -> NodeDescription;

    fn start_manager(
        &self,
        config: ManagerConfig,
        start: Start,
    ) -> impl Future<Output = Result<Manager, ApiError>> + Send;
    /// The manager has been shut down for this error, or has not started.
    fn manager_failed(&self, error: &ApiError) -> impl Future<Output = ()> + Send;

    fn start_worker(
        &self,
        setup: WorkerSetup,
    ) -> impl Future<Output = Result<(Self::Worker, Links), ApiError>> + Send;
    /// Containers and their networks continue.
    fn stop_worker(&self, worker: Self::Worker) -> impl Future<Output = ()> + Send;
    /// Ends the swarm's tasks and networks here. A worker that still runs tells the other nodes.
    fn leave(&self, worker: Option<Self::Worker>) -> impl Future<Output = ()> + Send;
    /// There is no stored membership.
    fn stand_alone(&self) -> impl Future<Output = ()> + Send;

    fn start_vpn(&self, spec: VpnSpec) -> impl Future<Output = io::Result<Vpn>> + Send;
    /// Removes a VPN that has stopped. With `keeps_device`, encrypted overlays go on without a pause.
    fn remove_vpn(&self, keeps_device: bool);
}
