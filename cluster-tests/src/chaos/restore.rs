//! The managers are lost, and the swarm goes on from a backup that was taken before the first fault.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;

use super::{
    ledger::Ledger,
    membership::Move,
    roster::{HostId, Roster},
    survey::items,
    world::World,
};
use crate::wait;

pub struct Backup {
    file: String,
    /// What had been acknowledged.
    ledger: Ledger,
}

impl Backup {
    pub fn take(world: &World) -> Result<Self> {
        let file = world.host(HostId(0)).dir().join("early.backup").display().to_string();
        world.rnctl(HostId(0), &format!("swarm backup {file}"))?;
        Ok(Self { file, ledger: world.ledger.clone() })
    }

    /// Restores it on the machine of a manager, while the other managers are down. They come back, and all are brought to the
    /// places that `roster` has for them, as the manual says.
    pub fn restore(self, world: &mut World, roster: &Roster) -> Result<()> {
        let managers = roster.managers();
        let (&heir, others) = managers.split_first().context("no manager")?;
        others.iter().try_for_each(|host| world.cluster.hosts[host.0].stop(Signal::SIGKILL))?;
        world.rnctl(heir, "swarm leave --force")?;
        world.note_departure(heir);
        let addr = world.host(heir).advertised();
        world.rnctl(heir, &format!("swarm restore --detach --advertise-addr {addr} {}", self.file))?;
        world.ledger.go_back_to(self.ledger);
        others.iter().try_for_each(|host| world.cluster.hosts[host.0].start())?;
        for host in roster.members().into_iter().filter(|host| *host != heir) {
            wait::until(&format!("{host} is a worker of {heir}"), wait::LONG, || bring(world, host, heir))?;
        }
        wait::until("the nodes that are gone are removed", wait::LONG, || {
            remove_absent(world, roster, heir)
        })?;
        let moves =
            others.iter().map(|host| (*host, Move::Promote)).chain(roster.drained.map(|h| (h, Move::Drain)));
        moves.into_iter().try_for_each(|(host, what)| {
            wait::until(&format!("{what:?} of {host}"), wait::LONG, || what.attempt(world, host))
        })
    }
}

/// Lets a host follow, or join again if the backup does not have it.
fn bring(world: &mut World, host: HostId, heir: HostId) -> Result<()> {
    let manager = world.host(heir).manager_addr();
    let Err(refusal) = world.rnctl(host, &format!("swarm follow {manager}")) else { return Ok(()) };
    let refusal = format!("{refusal:#}");
    ensure!(refusal.contains("join again") || refusal.contains("not part of a swarm"), "{refusal}");
    let _ = world.rnctl(host, "swarm leave --force");
    world.note_departure(host);
    let (token, own) = (world.rnctl(heir, "swarm join-token -q worker")?, world.host(host).advertised());
    world.rnctl(host, &format!("swarm join --token {token} --advertise-addr {own} {manager}")).map(drop)
}

fn remove_absent(world: &World, roster: &Roster, heir: HostId) -> Result<()> {
    let id = |host| Ok(world.get(host, "/info")?["Swarm"]["NodeID"].clone());
    let present = roster.members().into_iter().map(id).collect::<Result<Vec<_>>>()?;
    let nodes = world.get(heir, "/nodes")?;
    items(&nodes).filter(|node| !present.contains(&node["ID"])).try_for_each(|node| {
        world.rnctl(heir, &format!("node rm --force {}", node["ID"].as_str().context("no id")?)).map(drop)
    })
}
