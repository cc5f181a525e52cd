//! Judges of the floating addresses on the site `front`.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};

use super::Case;
use crate::{
    Site,
    chaos::{roster::HostId, world::World},
    front::{self, OpenConnections},
};

pub fn addresses(world: &World) -> Vec<IpAddr> {
    if world.cluster.lan.site() == Site::Front { vec![front::V4, front::V6] } else { Vec::new() }
}

pub fn holders(case: &Case<'_>) -> Vec<String> {
    let check = |addr| {
        let holder = HostId(front::holder(&case.world.cluster, addr)?);
        ensure!(case.roster.active().contains(&holder), "{holder} holds {addr}, and is not active");
        Ok(())
    };
    addresses(case.world).into_iter().filter_map(|addr| Some(format!("{:#}", check(addr).err()?))).collect()
}

/// Unlike the other rules, this one has to hold at the first attempt.
pub fn connections_survive_a_move(case: &Case<'_>) -> Result<()> {
    let (cluster, swarm) = (&case.world.cluster, case.survey.swarm());
    let served = swarm.services.iter().filter(|service| !case.survey.tasks_of(&service.name).is_empty());
    for addr in addresses(case.world) {
        let mut open = OpenConnections::default();
        for port in served.clone().filter_map(|service| service.port) {
            open.open(cluster, SocketAddr::new(addr, port), 3)?;
        }
        let mut others =
            case.roster.active().into_iter().filter(|host| !front::has(case.world.host(*host), addr));
        let next = others.next().context("all hosts have the address")?;
        case.world.rnctl(swarm.told_by, &format!("address move {addr} {next}"))?;
        open.check()
            .with_context(|| format!("violated: connections survive the move of {addr} to {next}"))?;
    }
    Ok(())
}
