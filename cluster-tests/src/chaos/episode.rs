//! Faults that begin and end between two rounds, in a swarm that is well. So what rn promises for them is judged while they last.

use std::{
    net::{Ipv4Addr, SocketAddr},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;

use super::{fault::Outage, roster::HostId, world::World};
use crate::{Host, Site, doctor, front, image::IMAGE, lan::SWARM_PORTS, probe, wait};

/// No other service of a run publishes it.
const PORT: u16 = 8999;
/// Long enough for a node to be declared down, and for others to take a wrong decision.
const CUT_TIME: Duration = Duration::from_secs(9);
/// So many answers in a row show that the address has found its place.
const REQUESTS: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Episode {
    /// The holder of the floating addresses loses this port of the swarm, or all, and keeps its LAN.
    HalfCut { holder: HostId, port: Option<u16>, server: HostId },
    /// The host's membership is copied to another machine.
    Clone(HostId),
    /// The host gets another address, and then its own again.
    NewAddress(HostId),
    /// The manager reboots while the swarm has autolock.
    LockedReboot(HostId),
}

impl Episode {
    /// `members` are the hosts in the swarm.
    pub fn run(self, world: &mut World, members: &[HostId]) -> Result<()> {
        match self {
            Self::HalfCut { holder, port, server } => half_cut(world, holder, port, server),
            Self::Clone(host) => copy(world, host),
            Self::NewAddress(host) => {
                for addr in [Ipv4Addr::new(10, 77, 0, 150), world.host(host).port.v4] {
                    world.cluster.hosts[host.0].renumber(addr)?;
                    await_members(world, members)?;
                }
                Ok(())
            }
            Self::LockedReboot(host) => {
                manage(world, "swarm update --autolock")?;
                let key = manage(world, "swarm unlock-key -q")?;
                Outage::PowerOff.begin(world, host)?;
                Outage::PowerOff.end(world, host)?;
                doctor::finds_among_others(world.host(host), "membership-failed", &["swarm unlock"])?;
                world.rnctl_with(host, "swarm unlock", &key)?;
                await_members(world, members)?;
                manage(world, "swarm update --autolock=false").map(drop)
            }
        }
    }
}

/// Repeats a command that may meet an election.
fn manage(world: &World, line: &str) -> Result<String> {
    wait::until(line, wait::LONG, || world.rnctl(world.any_manager()?, line))
}

fn half_cut(world: &World, holder: HostId, port: Option<u16>, server: HostId) -> Result<()> {
    let cluster = &world.cluster;
    let flags =
        format!("-q --name front -p{PORT}:80 --no-resolve-image --constraint node.hostname=={server}");
    world.rnctl(world.any_manager()?, &format!("service create {flags} {IMAGE} rn-testd"))?;
    let addresses = if cluster.lan.site() == Site::Front { vec![front::V4, front::V6] } else { Vec::new() };
    for addr in &addresses {
        manage(world, &format!("address move {addr} {holder}"))?;
    }
    cluster
        .lan
        .close_ports(&world.host(holder).port, port.as_ref().map_or(&SWARM_PORTS, std::slice::from_ref))?;
    thread::sleep(CUT_TIME);
    let floating = addresses.iter().map(|addr| SocketAddr::new(*addr, PORT));
    for at in floating.chain([world.host(server).first_at(PORT)]) {
        wait::until(&format!("violated: {at} answers, since {server} can serve it"), wait::LONG, || {
            (0..REQUESTS).try_for_each(|_| probe::get_from(&cluster.client.path(), at, "/").map(drop))
        })?;
    }
    cluster.lan.open_ports()?;
    manage(world, "service rm front").map(drop)
}

fn copy(world: &World, id: HostId) -> Result<()> {
    let original = world.host(id);
    let root = tempfile::tempdir_in(original.dir().parent().context("the run's directory")?)?;
    let mut copy = Host::new(&world.cluster.lan, root.path(), "copy")?;
    copy.copy_from(original, "swarm")?;
    copy.start()?;
    doctor::finds_among_others(&copy, "node-cloned", &["rnctl swarm leave"])?;
    ensure!(copy.containers()?.is_empty(), "violated: a clone runs nothing");
    copy.rnctl(&["swarm", "leave"])?;
    copy.stop(Signal::SIGTERM)
}

/// Waits until all have sessions. Where that cannot happen by itself, does what `doctor` says.
fn await_members(world: &World, members: &[HostId]) -> Result<()> {
    wait::until("violated: the swarm heals, or doctor's advice heals it", 3 * wait::LONG, || {
        let asking = if world.cluster.lan.site() == Site::Homes { HostId(0) } else { world.any_manager()? };
        let reached = members
            .iter()
            .try_for_each(|host| world.rnctl(asking, &format!("--node {host} version")).map(drop));
        if reached.is_err()
            && let Some(manager) = doctor::manager_to_follow(world.host(asking))?
        {
            for host in members.iter().filter(|host| **host != asking) {
                // Until enough have followed, there is no leader, and the command says so.
                let _ = world.rnctl(*host, &format!("swarm follow {manager}"));
            }
        }
        reached.and(world.rnctl(asking, "wait --converged --timeout 20s").map(drop))
    })
}
